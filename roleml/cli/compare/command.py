"""`roleml compare`: compares recorded runs in a table and a plot."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, require_plots
from roleml.runs.folder import RUNS
from roleml.shared.output import print_path
from roleml.shared.paths import common_folder
from roleml.shared.replacing import replace_text
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.runs.compare.comparison import Comparison


DESCRIPTION = """\
Compare recorded runs: the settings in which they differ, and the final and the best value of each metric.
Runs that differ only in their seeds are one row, with the mean and the standard deviation. Test scores
have a confidence interval. The curves are drawn in one plot, by rounds, bytes, seconds or samples.
In a folder of runs, such as a sweep's, all runs are compared. Incomplete runs are listed and skipped."""

PLOT = "comparison.png"
_INTERVALS = "95% CI: the uncertainty from the test set's size, and from the seeds if a row has several runs"
_MODELS = (
    "local models: the average score of the clients' models; mean model: the score of their averaged "
    "weights. If all clients share one global model, both are its score"
)


def register(commands: Any) -> None:
    """Add `compare` to the command line."""
    parser = commands.add_parser(
        "compare",
        help="compare recorded runs in a table and a plot",
        description=DESCRIPTION,
        epilog="exit codes: 0 success; 2 there are no runs to compare",
    )
    parser.add_argument(
        "folders",
        metavar="RUN",
        type=Path,
        nargs="*",
        default=[RUNS],
        help="folder with runs, id of a run, or 'last' (default: runs)",
    )
    add_output(parser)
    parser.set_defaults(run=run)


def add_output(parser: argparse.ArgumentParser) -> None:
    """Add the options for the table and the plot."""
    add = parser.add_argument
    add(
        "-m",
        "--metric",
        dest="metrics",
        metavar="NAME",
        action="append",
        help="metric to compare, such as accuracy or trainer.loss; may be repeated (default: the metrics of "
        "the role that the fewest actors have, such as a server). For a best value, add :min or :max to "
        "unusual names, as in cost:min",
    )
    add(
        "--last",
        type=at_least(1),
        default=1,
        metavar="N",
        help="use the mean of the last N steps as the final value (default: %(default)s)",
    )
    add(
        "-x",
        "--x-axis",
        dest="x_axes",
        choices=("rounds", "bytes", "seconds", "samples"),
        action="append",
        help="horizontal axis of the plot; may be repeated (default: rounds, and bytes if they differ)",
    )
    add(
        "--target",
        metavar="[NAME=]VALUE",
        help="show the rounds, bytes, seconds and samples up to this value of the first curve, such as 0.9, "
        "or of another metric, such as loss=0.3",
    )
    add("--markdown", metavar="FILE", type=Path, help="also write the table as Markdown")
    add("--csv", metavar="FILE", type=Path, help="also write the table as CSV, with unrounded values")
    add("--latex", metavar="FILE", type=Path, help="also write the table for LaTeX, with booktabs")
    add(
        "--plot",
        metavar="FILE",
        type=Path,
        help=f"file for the plot: png, pdf or svg (default: {PLOT} in the folder that contains the runs)",
    )


def check_output(arguments: argparse.Namespace) -> None:
    """Raise CommandError for a target that is wrong whatever the runs are."""
    from roleml.runs.compare.comparison import parse_target

    if arguments.target is not None:
        parse_target(arguments.target)


def run(arguments: argparse.Namespace) -> int:
    """Compare the runs, and return the exit code."""
    require_plots()
    from roleml.runs.compare.recorded_run import find_runs

    show(find_runs(arguments.folders), arguments)
    return 0


def show(
    folders: Sequence[Path],
    arguments: argparse.Namespace,
    labels: Mapping[Path, Mapping[str, str]] | None = None,
    *,
    draws: bool = True,
) -> Comparison:
    """Print the table of these runs, and write the files. The plot is among them if `draws` is true."""
    from roleml.runs.compare.comparison import compare
    from roleml.runs.compare.recorded_run import read_run
    from roleml.runs.compare.table import ComparisonTable, to_csv, to_latex, to_markdown
    from roleml.runs.finding import shown_path

    comparison = compare(
        [read_run(folder) for folder in folders], arguments.metrics, labels, arguments.target
    )
    if not comparison.metrics:
        raise CommandError("these runs have no metrics: no role has logged numbers")
    print(ComparisonTable(comparison, arguments.last), flush=True)
    if any(group.runs[1:] for group in comparison.groups):
        print("values are the mean and standard deviation over a row's runs", file=sys.stderr)
    if any(group.interval(name) for group in comparison.groups for name in comparison.metrics):
        print(_INTERVALS, file=sys.stderr)
    if comparison.has_own_models:
        print(_MODELS, file=sys.stderr)
    if comparison.others:
        names = ", ".join(comparison.others[:10]) + (", ..." if len(comparison.others) > 10 else "")
        print(
            f"the configurations differ in {counted(len(comparison.others), 'setting')}: {names}",
            file=sys.stderr,
        )
    parents = [folder.parent.absolute() for folder in folders]
    picture = arguments.plot or shown_path(common_folder(parents)) / PLOT
    files: list[tuple[Path | None, Callable[[Comparison, Path], object]]] = [
        (picture if draws else None, lambda found, file: _plot(found, file, arguments.x_axes or ())),
        (arguments.csv, lambda found, file: replace_text(file, to_csv(found, arguments.last))),
        (arguments.latex, lambda found, file: replace_text(file, to_latex(found, arguments.last))),
        (arguments.markdown, lambda found, file: replace_text(file, to_markdown(found, arguments.last))),
    ]
    for file, write in files:
        if file is not None:
            try:
                write(comparison, file)
            except OSError as error:
                raise CommandError(f"{file} cannot be written: {error.strerror}") from error
            except ValueError as error:  # of matplotlib, for an unknown format
                raise CommandError(f"{file} cannot be written: {error}") from error
            print_path("saved", file)
    return comparison


def _plot(comparison: Comparison, file: Path, axes: Sequence[str]) -> None:
    from roleml.runs.compare.plot import plot  # needs matplotlib

    plot(comparison, file, axes)
