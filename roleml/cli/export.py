"""`roleml export`: writes the model of a finished run as an ONNX file."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.cli.stored_model import add_model_flags, add_run_argument, find_run, load_model, usage_errors
from roleml.shared.output import fitted
from roleml.shared.printable import printable
from roleml.shared.units import counted, some_of

DESCRIPTION = """\
Write the model of a finished run as one ONNX file, as in 'roleml export last wear.onnx'. The file takes raw
columns by their names, and gives what 'roleml predict' gives. It covers mlp, scikit-learn's linear models,
torch and Lightning modules, and Keras models on the torch backend, on tables and windows. The command
compares the file with 'predict' before it replaces an earlier one, and prints what the caller must know. It
needs the extra 'onnx'."""

EXIT_CODES = "exit codes: 0 success; 2 usage error, or the model cannot be exported"

_MOST_NAMES = 12
_LABEL_WIDTH = 9


def register(commands: Any) -> None:
    """Add `export` to the command line."""
    parser = commands.add_parser(
        "export",
        help="write the model of a run as an ONNX file",
        usage="%(prog)s RUN FILE [options]",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add_run_argument(parser)
    parser.add_argument("file", metavar="FILE", help="the file to write or replace, such as wear.onnx")
    add_model_flags(parser)
    parser.add_argument(
        "--series",
        metavar="NAME",
        help="the series whose scales and threshold the file gets, if each has its own",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Export the model, print its contract, and return the exit code."""
    from roleml.runs.newest_model import newest_model_in

    folder = find_run(arguments)
    while True:
        model_folder = newest_model_in(folder)
        with usage_errors(folder):
            contract = load_model(model_folder, arguments).export(arguments.file, series=arguments.series)
        if newest_model_in(folder) == model_folder:  # systemd reports no change while this command runs
            break
    for label, text in [("wrote", arguments.file), *contract_lines(contract)]:
        print(fitted(f"{label:{_LABEL_WIDTH}}{printable(text)}", sys.stdout))
    return 0


def contract_lines(contract: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line that describes a file."""
    owners = "".join(f", {key} {contract[key]}" for key in ("client", "series") if key in contract)
    yield "run", f"{contract['run']}{owners}; checksum {contract['checksum'][:16]}"
    for column in contract["inputs"]:
        yield "input", "; ".join([_signature(column), *_input_facts(column)])
    for output in contract["outputs"]:
        yield "output", f"{_signature(output)}; {_output_meaning(output, contract)}"
    for duty in _duties(contract):
        yield "caller", duty
    if "window" in contract:
        yield (
            "note",
            "a window that begins with a missing value may differ from predict, which sees earlier rows",
        )


def _signature(value: Mapping[str, Any]) -> str:
    return f"{value['name']}: {value['type']}[{', '.join(map(str, value['shape']))}]"


def _names(values: list[Any]) -> str:
    return some_of([f"{each:.12g}" if isinstance(each, float) else str(each) for each in values], _MOST_NAMES)


def _input_facts(column: Mapping[str, Any]) -> Iterator[str]:
    if "aliases" in column:
        yield f"renamed from {_names(column['aliases'])}"
    if "categories" in column:
        yield f"the categories are {_names(column['categories'])}"
    if column["kind"] == "date":
        yield "days since 1970 in UTC"
    if "unit" in column:
        yield "a fraction, so 0.5 for 50%" if column["unit"] == "%" else f"in {column['unit']}"
    if "valid" in column:
        ends = zip(("from", "up to"), column["valid"], strict=True)
        yield " ".join(["valid", *(f"{word} {end:.12g}" for word, end in ends if end is not None)])
    if "missing" in column:
        yield f"missing if {_names(column['missing'])}"
    for word, number in column.get("words", {}).items():
        yield f"pass {number:.12g} for {word!r}"


def _output_meaning(output: Mapping[str, Any], contract: Mapping[str, Any]) -> str:
    if output["role"] == "score":
        return "the mean squared error of the reconstruction"
    if output["role"] == "anomaly":
        return f"true if the score is above {contract['threshold']:.6g}"
    if "classes" in contract:
        is_one_class = output["shape"] == ["batch"]
        return f"{'one of' if is_one_class else 'for'} {_names(contract['classes'])}"
    targets = _names(contract.get("target", ["the target"]))
    if "horizon" in contract:
        return f"{targets} in the next {counted(contract['horizon'], 'step')}"
    return targets


def _duties(contract: Mapping[str, Any]) -> Iterator[str]:
    yield "parses the text, and passes NaN for a missing number and '' for a missing category"
    if "bad_lines" in contract:
        yield "skips torn lines, and a last line without a line end"
    if "window" not in contract:
        return
    series = f" ({_names(contract['series_columns'])})" if "series_columns" in contract else ""
    order = f" by {contract['time_column']!r}" if "time_column" in contract else ""
    rows = counted(contract["window"], "step" if "resample" in contract else "row")
    yield f"passes {rows} of one series{series}, the oldest{order} first"
    if "resample" in contract:
        yield (
            f"resamples to steps of {contract['resample']}: the mean of the numbers that are valid and not "
            "missing, and the last category. An empty step is missing"
        )
    elif "step" in contract:
        yield f"keeps the training's step between rows, which is {contract['step']:g} (seconds, for dates)"
    if "whole_steps_only" in contract:
        yield "leaves out the step of the newest reading, which is unfinished and can cause a false alarm"
    if "time_column" in contract:
        yield f"begins a new window if two readings are more than {contract['gap_steps']} steps apart"
