"""`roleml check`: finds all errors in configurations, without running anything."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.shared.output import fitted
from roleml.shared.printable import strict_json
from roleml.shared.units import counted
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.experiments.checks.findings import Findings
    from roleml.shared.yaml_files import Mark


DESCRIPTION = """\
Check configurations of actors, lists of actors, run configurations, and the files of hubs and sites.
All errors are listed at once, with file, line and column. The modules that a configuration names are
imported, but nothing runs, and no broker is needed."""

EXIT_CODES = """\
exit codes: 0 no errors (there may be warnings); 1 errors, or warnings with --strict; 2 a file cannot be
read"""


def register(commands: Any) -> None:
    """Add `check` to the command line."""
    parser = commands.add_parser(
        "check", help="check configurations for errors", description=DESCRIPTION, epilog=EXIT_CODES
    )
    parser.add_argument("configs", metavar="CONFIG", nargs="+", help="YAML or JSON files")
    parser.add_argument("--strict", action="store_true", help="treat warnings as errors, but not notes")
    parser.add_argument("--json", action="store_true", help="print the findings as a JSON list")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Check the files, print what was found, and return the exit code."""
    from roleml.experiments.checks.files import read_or_refuse

    rows: list[dict[str, Any]] = []
    unreadable = False
    for path in arguments.configs:
        try:
            findings = _of_machine(path) or read_or_refuse(path).findings
        except CommandError as error:  # continue with the other files
            rows += _unread(path, error)
            unreadable = True
        else:
            found = [*findings.sorted(), *(("note", note) for note in findings.notes)]
            rows += [
                _row(severity, path, problem.mark, str(problem), problem.code) for severity, problem in found
            ]
    errors = sum(row["severity"] == "error" for row in rows)
    warnings = sum(row["severity"] == "warning" for row in rows)
    if arguments.json:
        print(strict_json(rows, indent=2))
    else:
        for row in rows:
            place = ":".join(str(row[key]) for key in ("file", "line", "column") if row[key] is not None)
            print(fitted(f"{place}: {row['severity']}: {row['text']} [{row['code']}]", sys.stdout))
        checked = counted(len(arguments.configs), "file")
        print(f"{checked} checked: {counted(errors, 'error')}, {counted(warnings, 'warning')}")
    return 2 if unreadable else 1 if errors or (arguments.strict and warnings) else 0


def _of_machine(path: str) -> Findings | None:
    """Check the file of a hub or a site. Return None if it has the keys of another kind."""
    from roleml.core.builders.errors import ConfigError, Problem
    from roleml.core.builders.keys import ACTOR
    from roleml.experiments.checks.findings import Findings
    from roleml.experiments.short_form.choices.options import TRAINING, is_short
    from roleml.hub.common.formats import checked_content
    from roleml.hub.site_rules.settings import (
        DEVICE_FILE,
        HUB_FILE,
        DeviceSettings,
        HubSettings,
        read_settings,
    )
    from roleml.library.conductor.types import RUN, TEMPLATE
    from roleml.shared.yaml_files import load_yaml

    with reading(path):
        document = load_yaml(path)
    if not isinstance(document, Mapping) or is_short(document):
        return None
    own = {*DEVICE_FILE.fields, *HUB_FILE.fields}
    others = {*ACTOR.fields, *RUN.fields, *TEMPLATE.fields, *TRAINING.fields}
    if document.keys() & (others - own) or not document.keys() & (own - set(ACTOR.fields)):
        return None
    checked_content(document, path)  # unlike a missing path, a later format is not only a warning
    is_hub = document.keys() & (HUB_FILE.fields.keys() - DEVICE_FILE.fields.keys())
    try:
        read_settings(HubSettings if is_hub else DeviceSettings, Path(path))
    except ConfigError as error:
        return Findings(errors=list(error.problems))
    except CommandError as error:  # the file may be meant for another machine
        return Findings(warnings=[Problem((), f"{error} on this machine", ConfigError)])
    return Findings()


def _unread(path: str, error: CommandError) -> list[dict[str, Any]]:
    """Return the rows for a file that cannot be read, with a position if the error is within the file."""
    from roleml.core.builders.errors import ConfigError
    from roleml.shared.yaml_files import BrokenFileError

    cause = error.__cause__
    if isinstance(cause, ConfigError):
        return [_row("error", path, each.mark, str(each), each.code) for each in cause.problems]
    if isinstance(cause, BrokenFileError):
        return [_row("error", path, cause.mark, str(cause), cause.code)]
    return [_row("error", path, None, str(error), error.code)]


def _row(severity: str, path: str, mark: Mark | None, text: str, code: str) -> dict[str, Any]:
    return {
        "severity": severity,
        "code": code,
        "file": mark.file if mark else str(path),
        "line": mark.line if mark else None,
        "column": mark.column if mark else None,
        "text": text.removeprefix(f"{mark or path}: "),
    }
