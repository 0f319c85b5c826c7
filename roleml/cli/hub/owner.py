"""The commands of a site's owner: `roleml runs`, `stop` and `ui` for the record in the site's folder."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from roleml.cli.hub.user import print_listing, say
from roleml.shared.paths import exists, is_file
from roleml.shared.printable import printable, strict_json
from roleml.shared.shell import quote_path
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.hub.common.record import Line
    from roleml.hub.site_rules.site_record import SiteRecord, SiteRun

#: the flags of `roleml runs` that only a site's owner uses, by the names of their values
DECISIONS = {"approve": "--approve", "trial": "--try", "trust": "--trust", "accept_keys": "--accept-keys"}
#: the number of ended runs that a site's list has without `--all`
RECENT_RUNS = 10


def add_device(parser: argparse.ArgumentParser) -> None:
    """Add the flag `--device`, with which a command acts on a site's record instead of the hub."""
    parser.add_argument(
        "--device",
        metavar="PATH",
        type=Path,
        nargs="?",
        const=Path(),
        help="act as the owner of a site, without the hub: its file or folder (default: the one here)",
    )


def records_in(folder: Path, *, of_hubs: bool = False) -> list[Path]:
    """Return the record files in a site's folder, or else up to two levels below it.

    `folder` may also be the site's file of settings. With `of_hubs`, records of hubs count too.
    """
    from roleml.runs.folder import HUB_RECORD, SITE_RECORD

    if is_file(folder):
        folder = _device_folder(folder)
    names = [SITE_RECORD, HUB_RECORD] if of_hubs else [SITE_RECORD]
    for level in ("", "*/", "*/*/"):
        found = sorted(file for name in names for file in folder.glob(level + name))
        if found:
            return found
    return []


def _device_folder(file: Path) -> Path:
    """Return the folder of the site with this file. Its owner can act even while other keys are wrong."""
    from roleml.hub.common.formats import checked_content
    from roleml.hub.common.login import with_host
    from roleml.shared.yaml_files import YAMLError, load_yaml

    try:
        keys = checked_content(load_yaml(file), file)
    except YAMLError, ValueError:
        keys = None
    if not isinstance(keys, dict):
        keys = {}
    if keys.get("folder"):
        return file.parent / Path(str(keys["folder"])).expanduser()
    folder = Path(f"roleml-{with_host(str(keys.get('name') or file.stem))}")
    return folder if exists(folder) else file.parent / folder


def only_record(folder: Path, *, of_hubs: bool = False) -> Path:
    """Return the one record file in or below a folder. Raises CommandError if there is none, or several."""
    found = records_in(folder, of_hubs=of_hubs)
    if not found:
        raise CommandError(f"{folder} has no site's audit log; name its folder, such as roleml-north")
    if found[1:]:
        raise CommandError(
            f"there are several audit logs; name one of {', '.join(str(f.parent) for f in found)}"
        )
    return found[0]


def chosen_device(arguments: argparse.Namespace) -> SiteRecord | None:
    """Return the record of `--device`. Without any broker, a site in this folder needs no option."""
    from roleml.hub.common.login import INVITATION
    from roleml.hub.site_rules.site_record import SiteRecord

    names_hub = arguments.broker is not None or arguments.name is not None
    if arguments.device is not None and names_hub:
        raise CommandError("--device works without the hub; remove either --device, or --broker and --name")
    knows_hub = names_hub or os.environ.get("ROLEML_BROKER") or os.environ.get(INVITATION)
    if arguments.device is None and (knows_hub or not records_in(Path())):
        return None
    return SiteRecord(only_record(arguments.device or Path()).parent)


def list_site_runs(record: SiteRecord, *, as_json: bool, in_full: bool = False) -> int:
    """Print a site's runs, and the commands for each decision that waits. Return the exit code.

    Unless `in_full` or `as_json` is set, these are only the open runs and the recent ones.
    """
    from roleml.hub.site_rules.keyring import UNVERIFIED_NOTICE, keys_in_use, pending_key_change, trusts_hub
    from roleml.hub.ui.record_tables import site_table

    runs = record.runs()
    earlier = set()
    if not (in_full or as_json):
        earlier = set([run.id for run in runs if not run.is_open][:-RECENT_RUNS])
    runs = [run for run in runs if run.id not in earlier]
    print_listing(runs, site_table(record, runs, in_full=in_full), as_json=as_json, whole=True)
    if earlier:
        say(f"add --all to see {counted(len(earlier), 'earlier run')} and all details")
    for run in runs:
        _print_next_steps(record, run)
    if trusts_hub(record.folder):
        say(UNVERIFIED_NOTICE)
    in_use = keys_in_use(record.folder)
    if in_use is not None:
        say(*in_use.describe(record.folder))
    change = pending_key_change(record.folder)
    if change is not None:
        advice = (
            f"keys are waiting for your consent ({change.summary}). If the other sites confirm this "
            "fingerprint:"
        )
        say(
            change.describe_removal() if change.only_removes else advice,
            f"roleml runs {quote_path(record.folder)} --accept-keys {change.fingerprint}",
        )
    return _print_warnings(record.faults())


def _print_next_steps(record: SiteRecord, run: SiteRun) -> None:
    """Print the commands with which the owner decides about a run, if it waits."""
    if run.state != "waiting":
        return
    folder = quote_path(record.folder)
    decline = f"decline: roleml stop {run.number} --device {folder}"
    if run.use is not None and run.needs_trust:
        say(
            f"run {run.id} needs you to trust its code, which would get {run.use.rights}. Read the code "
            "first",
            f"trust:   roleml runs {folder} --trust {run.use.code_digest}",
            decline,
        )
    elif run.use is not None and run.use.only_delivers:
        say(
            f"the model of run {run.id} is waiting for your decision",
            f"approve: roleml runs {folder} --approve {run.id}",
            decline,
        )
    else:
        say(
            f"run {run.id} is waiting for your decision",
            f"dry run: roleml runs {folder} --try {run.id}",
            f"approve: roleml runs {folder} --approve {run.id}",
            decline,
        )


def print_lines(lines: Sequence[Line], faults: Sequence[str], *, as_json: bool) -> int:
    """Print the events of a record, and a warning for each fault of its file. Return the exit code."""
    from roleml.hub.common.record import UNVERIFIED
    from roleml.hub.ui.record_tables import line_table

    print_listing(lines, line_table(lines), as_json=as_json, whole=True)
    for line in lines:
        if line.event == UNVERIFIED:
            say(f"warning: {line.reason}")
    return _print_warnings(faults)


def add_decisions(add: Callable[..., object]) -> None:
    """Add the flags in `DECISIONS`, with a parser's method `add_argument`."""
    add("--approve", metavar="ID", help="as the owner of a site, approve a waiting run")
    add(
        "--try",
        metavar="ID",
        dest="trial",
        help="as the owner, try a waiting run on one batch; nothing is sent",
    )
    add(
        "--trust",
        metavar="DIGEST",
        help="as the owner, let one waiting run's code run with the site's permissions, or in its sandbox",
    )
    add("--accept-keys", metavar="FINGERPRINT", help="as the owner, confirm the keys, or accept new ones")


def decide_or_list(folder: Path, arguments: argparse.Namespace) -> int:
    """Carry out the owner's decision in the flags, or else list the site's runs. Return the exit code."""
    from roleml.hub.site_rules.keyring import consent_to_keys
    from roleml.hub.site_rules.site_record import SiteRecord
    from roleml.hub.ui.record_tables import site_table

    record = SiteRecord(only_record(folder).parent)
    if arguments.trial is not None:
        return _print_trial(record, arguments.trial, as_json=arguments.json)
    if arguments.accept_keys is not None:
        change = consent_to_keys(record.folder, arguments.accept_keys)
        if arguments.json:
            print(strict_json(asdict(change), indent=2))
        if change.summary:
            say(f"the site accepts the keys ({change.summary}) when it next reaches the hub")
        else:
            say("you have confirmed the keys in use; each further key needs your consent")
        return 0
    if arguments.trust is not None:
        run = record.trust(arguments.trust)
    elif arguments.approve is not None:
        run = record.approve(arguments.approve)
    else:
        return list_site_runs(record, as_json=arguments.json, in_full=arguments.all)
    if arguments.json:
        print(strict_json(asdict(run), indent=2, whole=True))
    else:
        print("\n".join(site_table(record, [run])), flush=True)
    _print_next_steps(record, run)
    return 0


def _print_trial(record: SiteRecord, id: str, *, as_json: bool) -> int:
    """Try a waiting run on one batch, and print the output. Return 0 if it has worked, and otherwise 1."""
    from roleml.hub.at_site.trial import try_run

    has_worked, output = try_run(record, id)
    if as_json:
        print(strict_json({"has_worked": has_worked, "output": output}, indent=2, whole=True))
    else:
        print(printable(output, indent=""), flush=True)
    if not has_worked:
        say(f"the trial of run {id} failed. RoleML sent nothing; the output may quote your data")
        return 1
    say(f"the trial of run {id} succeeded. RoleML sent nothing")
    return 0


def stop_here(record: SiteRecord, number: int, reason: str) -> int:
    """Stop or decline a run as the owner of a site, print the outcome, and return the exit code."""
    run = record.stop(number, reason)
    text = (
        f"is {run.state} at this site" if run.state in ("declined", "stopped") else "has already ended here"
    )
    print(printable(f"run {run.id} of {run.owner} {text}"))
    return 0


def _print_warnings(faults: Sequence[str]) -> int:
    for each in faults:
        say(f"warning: {each}")
    return 0
