"""`roleml hub` and `roleml join`: the programs that stand by for submitted runs."""

from __future__ import annotations

import argparse
import os
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from roleml.cli.hub import init
from roleml.hosting.foreground import telling
from roleml.hosting.launch import BROKER_VARIABLE
from roleml.shared.extras import training_packages_advice
from roleml.shared.posix import has_posix, require_posix
from roleml.shared.usage import CommandError

HUB = """\
Queue submitted runs, assign sites to them, and run their servers. After a restart, all runs
continue. The file lists the users and the sites; changes apply immediately.

To begin, let 'roleml hub init' write that file and the invitations."""

JOIN = """\
Join a hub as a site, and wait for its runs. Its invitation, or another file, says what may leave
the site, whom it works for, and which code may run; changes apply immediately. Without a file, it works for
all users of the hub, but only with the classes of RoleML's library."""

EXIT_CODES = (
    "exit codes: 1 failure; 2 usage error; 3 cannot log in to the broker; 77 login revoked; 130, 143 stopped"
)


def register(commands: Any) -> None:
    """Add `hub` and `join` to the command line."""
    hub = commands.add_parser(
        "hub", help="queue runs and assign them to sites", description=HUB, epilog=EXIT_CODES
    )
    join = commands.add_parser(
        "join", help="join a hub as a site, and wait for runs", description=JOIN, epilog=EXIT_CODES
    )
    for add in (hub.add_argument, join.add_argument):
        add("file", metavar="FILE", type=Path, nargs="?", help="the settings; options replace its keys")
        add("--broker", metavar="URL", help="amqp[s]://NAME@host/vhost")
        add("--folder", metavar="FOLDER", help="folder for checkpoints and results (default: roleml-NAME)")
        add("--data", metavar="PATH", help="the data of this machine")
        add(
            "--allow",
            metavar="PATTERN",
            action="append",
            help="installed classes that unsigned runs may use, such as 'my_app.*'",
        )
        add(
            "--ready-file",
            metavar="FILE",
            type=Path,
            help="a file that is renewed every 2 s while the broker is connected",
        )
        add("--systemd", action="store_true", help="start nothing, and print a systemd unit for this command")
    init.register(hub)
    add = join.add_argument
    add("--name", metavar="NAME", help="name of this site, or {host} (default: the user in the URL)")
    add(
        "--label",
        metavar="WORD",
        dest="labels",
        action="append",
        help="a label that runs can require, such as gpu",
    )
    add("--script", metavar="FILE", help="train with this script, which uses federated.rounds()")
    add(
        "--accept-keys",
        metavar="FINGERPRINT",
        help="accept new and changed keys of other sites, if all keys have this fingerprint",
    )
    hub.set_defaults(run=run_hub)
    join.set_defaults(run=run_join)


@telling("roleml hub")
def run_hub(arguments: argparse.Namespace) -> int:
    require_posix("a hub")
    from roleml.hub.at_hub import program

    if find_spec("numpy") is None:
        raise CommandError(f"a hub trains models, but {training_packages_advice()}")
    options = _program_arguments(arguments)
    if arguments.systemd:
        return _print_unit("hub", options)
    return program.run_hub(**options)


@telling("roleml join")
def run_join(arguments: argparse.Namespace) -> int:
    from roleml.hub.at_site import program

    options = _program_arguments(arguments, "name", "labels", "script", "accept_keys")
    if arguments.systemd and not has_posix():
        raise CommandError(
            'Windows has no systemd; use the Task Scheduler, as "A site on Windows" in '
            "docs/reference/platforms.md describes"
        )
    if arguments.systemd:
        return _print_unit("join", options)
    return program.run_device(**options)


def _print_unit(command: str, options: dict[str, Any]) -> int:
    """Check the settings, and print the unit. Everybody can read a unit, so it gets no password."""
    from roleml.cli.systemd import unit, withheld_variables
    from roleml.hub.common.login import login
    from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings

    file = options.pop("file")
    given = {key: each for key, each in options.items() if key != "ready_file"}
    settings = read_settings(HubSettings if command == "hub" else DeviceSettings, file, **given)
    if not settings.password:
        options["broker"] = options["broker"] or os.environ.get(BROKER_VARIABLE)
    url = options["broker"] or settings.broker or ""
    login(url, getattr(settings, "name", command), password=settings.password, proxy=settings.proxy)
    in_environment = "ROLEML_BROKER_PASSWORD" in os.environ and not settings.password
    in_unit = urlsplit(options["broker"] or "")
    has_proxy_login = "@" in dict(parse_qsl(in_unit.query)).get("proxy", "")
    if in_unit.password or has_proxy_login or (in_environment and "password_file=" not in url):
        raise CommandError(
            "a systemd unit is world-readable, so it gets no password; write 'broker' and 'password' into "
            "FILE"
        )
    words = [command]
    if file:
        words.append(str(file))
    for key, value in options.items():
        flag = "--label" if key == "labels" else f"--{key.replace('_', '-')}"
        for each in filter(None, value if isinstance(value, list) else [value]):
            words += [flag, str(each)]
    paths = [file, settings.folder, getattr(settings, "script", None), *settings.data.values()]
    further_variables = []
    if settings.sandbox is not None:
        paths += settings.sandbox.read
        further_variables.append("PATH")  # for a bwrap that the owner has installed without root
    print(unit(words, filter(None, paths), further_variables=further_variables), end="")
    withheld = withheld_variables()
    if withheld:
        print(
            f"warning: a systemd unit is world-readable, so it does not get {', '.join(withheld)}. If runs "
            f"need such a variable, add it under 'environment' in {file or 'a settings file'}",
            file=sys.stderr,
        )
    return 0


def _program_arguments(arguments: argparse.Namespace, *more: str) -> dict[str, Any]:
    """Return the values of the flags that `hub` and `join` share, and of the flags `more`, by name."""
    return {
        key: getattr(arguments, key)
        for key in ("file", "ready_file", "broker", "folder", "data", "allow", *more)
    }
