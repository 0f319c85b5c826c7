"""`roleml data`: tells how data are understood, without training."""

from __future__ import annotations

import argparse
import sys
from typing import TYPE_CHECKING, Any

from roleml.cli.flags import add_flags, given_data, given_flags
from roleml.shared.extras import missing_extra
from roleml.shared.output import fitted
from roleml.shared.printable import printable, strict_json
from roleml.shared.system_errors import is_disk_full
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.library.data.data import Data


DESCRIPTION = """\
Read data as a run would, and show their samples, classes, splits and columns, all guesses, and who has
what. For example: 'roleml data photos --clients 10 --alpha 0.3', or 'roleml data config.yaml'."""

EXIT_CODES = "exit codes: 0 success; 2 usage error, or the data cannot be read or are ambiguous"


def register(commands: Any) -> None:
    """Add `data` to the command line."""
    parser = commands.add_parser(
        "data",
        help="show how your data are understood and divided",
        usage="%(prog)s FILE_OR_CONFIG [options]",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add(
        "sources",
        metavar="FILE_OR_CONFIG",
        nargs="+",
        help="folder or file, one for each client, or a YAML file",
    )
    add("--json", action="store_true", help="print the classes, columns and scales, for the option 'schema'")
    parser.set_defaults(run=run)
    parser.reads_tables = True
    parser.later = lambda own: add_flags(own.add_argument_group("the data"), _options())


def run(arguments: argparse.Namespace) -> int:
    """Describe the data, and return the exit code."""
    try:
        from roleml.library.data.description import aligned, plot

        found, others = _read(arguments.sources, given_flags(arguments, _options()))
        if arguments.json:
            if not found:
                raise CommandError("--json needs datasets with the constructor data, table or images")
            print(strict_json(_common_schema(found), indent=1, whole=True))
            return 0
    except (OSError, ValueError, TypeError, ImportError) as error:
        if is_disk_full(error):
            raise
        raise CommandError(missing_extra(error) or str(error), of=error) from error
    encoding = sys.stdout.encoding or "utf-8"
    marks = "·▁▂▃▄▅▆▇█" if "utf" in encoding.lower() else " .:+#"

    def table(rows: Any) -> list[str]:
        return [fitted(line, sys.stdout) for line in aligned(rows)]

    blocks = [
        each for data in found for each in (table(data.describe()), plot(data.targets, data.parts, marks))
    ]
    text = "\n\n".join("\n".join(lines) for lines in [*blocks, table(others)] if lines)
    print(printable(text, indent="").encode(encoding, "backslashreplace").decode(encoding))
    return 0


def _common_schema(found: list[Data]) -> dict[str, Any]:
    """Return the option `schema` for these data. Raise CommandError if outliers would set a scale."""
    from roleml.library.data.common.positive_class import with_positive_last
    from roleml.library.data.common.schema import Schema
    from roleml.library.data.divided_data import count_classes, describe_outliers, has_open_class_order

    for message in filter(None, map(describe_outliers, found)):
        raise CommandError(message)
    schema = Schema.merged(data.schema.to_dict() for data in found).to_dict()
    if len(found) == 1 and has_open_class_order(found[0]):  # the roles of a configuration keep their order
        schema["classes"] = with_positive_last(schema["classes"], count_classes(found[0]))
    return schema


def _options() -> Any:
    from roleml.core.builders.value_types import Record
    from roleml.library.data.common.options import DataOptions

    return Record.of(DataOptions, "data", "data", checks_ranges=False).fields


def _read(sources: list[str], options: dict[str, Any]) -> tuple[list[Data], list[tuple[str, str]]]:
    if not sources[0].lower().endswith((".yaml", ".yml")):
        from roleml.library.data.data import read

        return [read(given_data(sources), in_steps=False, **options)], []
    from roleml.experiments.datasets import data_of, other_datasets
    from roleml.simulation.command_line import read_experiment

    if options or sources[1:]:
        raise CommandError(f"{sources[0]} is a configuration; write the data and their options there")
    experiment = read_experiment(sources[0])
    found = data_of(experiment), other_datasets(experiment)
    if not any(found):
        raise CommandError(f"no role in {sources[0]} has an element whose name begins with 'dataset'")
    return found
