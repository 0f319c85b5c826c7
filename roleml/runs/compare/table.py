"""A comparison as a table: for the console, for LaTeX, as Markdown and as CSV."""

from __future__ import annotations

import io
import math
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.library.recorder.entries import NOT_SCORES
from roleml.library.rounds.metrics import CLIENTS
from roleml.runs.compare.comparison import Comparison, Group, Value
from roleml.runs.compare.costs import AXES, BYTES, ROUNDS, SECONDS, Target, cost_to_target
from roleml.runs.compare.differences import setting_title
from roleml.runs.compare.own_models import names_model
from roleml.runs.compare.recorded_run import is_test
from roleml.runs.reading.scores import HIDDEN, is_hidden
from roleml.shared.intervals import ENDS
from roleml.shared.printable import LONGEST_NAME, column_width, printable, shortened, write_rows

if TYPE_CHECKING:
    from matplotlib.figure import Figure


_MOST_DECIMALS = 6
#: The scores of the clients' own models and of their mean are rounded as in a run's summary.
_DECIMALS_OF_OWN_MODELS = 3
#: Other numbers are written with an exponent.
_SMALLEST = 1e-4
_LARGEST = 1e9

_BYTE_UNITS = (("GB", 1e9), ("MB", 1e6), ("kB", 1e3))
_NOT_REACHED = "not reached"

_LATEX_ESCAPES = str.maketrans(
    {
        "\\": r"\textbackslash{}",
        "~": r"\textasciitilde{}",
        "^": r"\textasciicircum{}",
        "<": r"\textless{}",
        ">": r"\textgreater{}",
        "|": r"\textbar{}",
        **{character: f"\\{character}" for character in "&%$#_{}"},
    }
)


@dataclass(frozen=True, repr=False)
class ComparisonTable:
    """The result of `runs.compare`: a table with a row for each group of runs that differ only in seed.

    A run's final value of a metric is the mean of its `last` steps.
    """

    comparison: Comparison
    last: int = 1

    def rows(self) -> list[dict[str, Any]]:
        """Return a dictionary of unrounded values for each row, ready for `pandas.DataFrame`."""
        header, *rows = _csv_rows(self.comparison, self.last)
        return [dict(zip(header, row, strict=True)) for row in rows]

    def to_csv(self) -> str:
        """Return the table as CSV, with unrounded numbers."""
        return to_csv(self.comparison, self.last)

    def to_latex(self) -> str:
        """Return the table for LaTeX."""
        return to_latex(self.comparison, self.last)

    def to_markdown(self) -> str:
        """Return the table as Markdown."""
        return to_markdown(self.comparison, self.last)

    def plot(self, file: str | os.PathLike[str] | None = None, x: str | Sequence[str] = ()) -> Figure:
        """Return the curves as a figure of matplotlib, and save it if there is a `file`: png, pdf or svg.

        `x` is `rounds`, `bytes`, `seconds` or `samples`, or a list of them.
        """
        from roleml.runs.compare.plot import figure_of, plot  # needs the extra `plot`

        axes = [x] if isinstance(x, str) else x
        if file is None:
            return figure_of(self.comparison, axes)
        return plot(self.comparison, Path(file), axes)

    def __repr__(self) -> str:
        """Return the table as aligned text, followed by the excluded runs and the warnings."""
        return "\n".join([to_text(self.comparison, self.last), *_footnotes(self.comparison)])


class _Column(NamedTuple):
    """A column after the settings, with a cell for each group."""

    name: str
    #: empty if only the CSV file has the column
    cells: Sequence[str]
    #: the unrounded values, as columns by their names
    exact: Mapping[str, Sequence[Any]]
    #: In a CSV file, intervals and costs come last, since its readers may count the columns of metrics.
    of_metric: bool = False


def _decimal_places(values: Sequence[Value]) -> int:
    """Choose the decimal places for a column of means and standard deviations.

    They show two significant digits of the largest deviation or, without any, four of the largest mean.
    """
    deviations = [value.deviation for value in values if value.deviation]
    means = [abs(value.mean) for value in values if 0 < abs(value.mean) < math.inf]
    if deviations:
        largest = max(deviations)
        digits = 2
    else:
        largest = max(means, default=1.0)
        digits = 4
    return max(0, min(_MOST_DECIMALS, digits - 1 - math.floor(math.log10(largest))))


def _format_value(value: Value, decimals: int) -> list[str]:
    """Format a mean, and its standard deviation if it has one, with `decimals` decimal places.

    A value that would round to 0, as beside a diverged run, gets more places. Extreme values get an exponent.
    """
    numbers = [number for number in value if number is not None]
    size = abs(value.mean)
    if size >= _LARGEST or 0 < max(size, value.deviation or 0) < _SMALLEST:
        return [f"{number:.2e}" for number in numbers]
    unit = 10.0**-decimals
    if value.deviation:
        vanishes = value.deviation < unit
    else:
        vanishes = 0 < size < 10 * unit
    if vanishes:
        decimals = _decimal_places([value])
    return [f"{number:.{decimals}f}" for number in numbers]


def _footnotes(comparison: Comparison) -> list[str]:
    """Return the lines below a comparison table: the runs that were left out, and the warnings."""
    left_out = (f"skipped: {line}" for line in comparison.left_out)
    return [printable(line) for line in (*left_out, *(f"warning: {line}" for line in comparison.warnings))]


def to_text(comparison: Comparison, last: int = 1) -> str:
    """Format a comparison as a plain-text table. Final values are means of each run's `last` steps."""
    return align_columns(
        _display_rows(comparison, last, lambda text: printable(shortened(text, LONGEST_NAME)))
    )


def align_columns(rows: Sequence[Sequence[str]]) -> str:
    """Return rows of cells as lines with aligned columns."""
    widths = [column_width(column) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows
    )


def to_latex(comparison: Comparison, last: int = 1) -> str:
    """Format a comparison as a LaTeX table for booktabs.

    Final values are means of each run's `last` steps.
    """
    header, *rows = _display_rows(comparison, last, _escape_latex)
    header = [
        each.replace(r"\textless{}=", r"$\le$").replace(r"\textgreater{}=", r"$\ge$") for each in header
    ]
    setting_count = len(comparison.settings)
    lines = [[*row[: setting_count + 1], *map(_latex_math, row[setting_count + 1 :])] for row in rows]
    columns = "l" * setting_count + "r" * (len(header) - setting_count)
    return "\n".join(
        [
            r"% needs \usepackage{booktabs}",
            rf"\begin{{tabular}}{{{columns}}}",
            r"  \toprule",
            f"  {' & '.join(header)} \\\\",
            r"  \midrule",
            *(f"  {'{}' * line[0].startswith(('[', '*'))}{' & '.join(line)} \\\\" for line in lines),
            r"  \bottomrule",
            r"\end{tabular}",
            *(f"% runs of row {i}: {_run_ids(group)}" for i, group in enumerate(comparison.groups, 1)),
            *(f"% {each}" for each in _footnotes(comparison)),
            "",
        ]
    )


def _latex_math(cell: str) -> str:
    """Convert a numeric table cell such as "0.95 ± 0.01" to LaTeX math."""
    if not cell or cell == _NOT_REACHED:
        return cell
    cell = re.sub(r"e\+?(-?)0*(\d+)", r" \\cdot 10^{\1\2}", cell).replace("±", r"\pm")
    return "$" + cell.replace(" of ", r" \mbox{ of } ") + "$"


def to_markdown(comparison: Comparison, last: int = 1) -> str:
    """Format a comparison and its warnings as Markdown. Final values are means of each run's `last` steps."""
    header, *rows = _display_rows(comparison, last, _escape_markdown)
    setting_count = len(comparison.settings)
    lines = [header, ["---"] * setting_count + ["--:"] * (len(header) - setting_count), *rows]
    remarks = (f"\n{_escape_markdown(each)}\n" for each in _footnotes(comparison))
    return "".join([*(f"| {' | '.join(line)} |\n" for line in lines), *remarks])


def _escape_markdown(text: str) -> str:
    return re.sub(r"[\\|*`<$]|(?<!\w)_", r"\\\g<0>", printable(text))


def to_csv(comparison: Comparison, last: int = 1) -> str:
    """Format a comparison as CSV, with unrounded means and standard deviations, and the ids of the runs.

    Final values are means of each run's `last` steps.
    """
    text = io.StringIO()
    write_rows(text, _csv_rows(comparison, last))
    return text.getvalue()


def _csv_rows(comparison: Comparison, last: int) -> list[list[Any]]:
    """Return the header and an unrounded row for each group. Final values are means of the `last` steps."""
    groups = comparison.groups
    columns: list[list[Any]] = [
        [name, *(each.settings[name] for each in groups)] for name in comparison.settings
    ]
    columns.append(["runs", *(len(each.runs) for each in groups)])
    result_columns = list(_result_columns(comparison, last))
    columns += [[name, *each.exact[name]] for each in result_columns if each.of_metric for name in each.exact]
    columns.append(["ids", *map(_run_ids, groups)])
    taken = {column[0] for column in columns}
    columns += [[name, *texts] for name, texts in comparison.other_names.items() if name not in taken]
    columns += [
        [name, *each.exact[name]] for each in result_columns if not each.of_metric for name in each.exact
    ]
    virtual = [group.runs[0].is_virtual for group in groups]
    if "clock" not in taken and any(virtual):
        columns.append(["clock", *("virtual" if is_virtual else "real" for is_virtual in virtual)])
    return [list(row) for row in zip(*columns, strict=True)]


def _run_ids(group: Group) -> str:
    """Return the ids of a group's runs, separated by spaces."""
    return " ".join(recorded.run.id for recorded in group.runs if recorded.run is not None)


def _escape_latex(text: str) -> str:
    """Escape the characters that have a meaning in LaTeX."""
    return text.translate(_LATEX_ESCAPES)


def _display_rows(comparison: Comparison, last: int, escape: Callable[[str], str]) -> list[list[str]]:
    """Return the header and a row of formatted cells for each group of runs.

    Final values are means of the `last` steps. `escape` is applied to the header and the settings.
    """
    columns = [column for column in _result_columns(comparison, last) if column.cells]
    header = [*map(setting_title, comparison.settings), "runs", *(column.name for column in columns)]
    rows = [[escape(name) for name in header]]
    for index, group in enumerate(comparison.groups):
        settings = [escape(value) for value in group.settings.values()]
        results = [column.cells[index] for column in columns]
        rows.append([*settings, str(len(group.runs)), *results])
    return rows


def _result_columns(comparison: Comparison, last: int) -> Iterator[_Column]:
    """Yield the table's columns for each metric, and then those for bytes and seconds.

    Final values are means of each run's `last` steps.
    """
    groups = comparison.groups
    shown = [name for name in comparison.metrics if not _is_redundant(comparison, name, last)]
    if comparison.has_own_models:
        for name in comparison.by_model(shown):
            for column in _metric_columns(comparison, name, last):
                # the stored metrics keep their places in a CSV file
                exact = {} if name in comparison.metrics else column.exact
                yield _Column(column.name, column.cells, exact)
        shown = []
    for name in comparison.metrics:
        for column in _metric_columns(comparison, name, last):
            yield column if name in shown else column._replace(cells=())
    if comparison.target is not None:
        yield from _target_columns(comparison, comparison.target)
    elif not comparison.chosen:
        for axis in (BYTES, SECONDS):
            name = f"total_{axis}"
            values = [group.final(name) for group in groups]
            if any(values):
                yield _cost_column(comparison, name, axis, values)


def _is_redundant(comparison: Comparison, metric: str, last: int) -> bool:
    """Return True if only the CSV file needs a metric: a count, a repetition, or one that few rows have."""
    if comparison.chosen:
        return False
    if metric in NOT_SCORES:
        return True
    return _duplicates_server_metric(comparison, metric, last) or _is_mostly_missing(comparison, metric)


def _is_mostly_missing(comparison: Comparison, metric: str) -> bool:
    """Return True for a test metric that under half of the rows have, if all rows have another one."""
    groups = comparison.groups
    row_counts = {}
    for test_metric in filter(is_test, comparison.metrics):
        row_counts[test_metric] = sum(group.count(test_metric) > 0 for group in groups)
    if metric not in row_counts:
        return False
    return 2 * row_counts[metric] < len(groups) and max(row_counts.values()) == len(groups)


def _duplicates_server_metric(comparison: Comparison, metric: str, last: int) -> bool:
    """Return True if a metric such as `clients.accuracy` equals the server's `accuracy` in every row.

    That is so in most simulations. The means of the `last` steps are compared.
    """
    server_metric = metric.removeprefix(CLIENTS)
    if server_metric == metric or server_metric not in comparison.metrics:
        return False
    for group in comparison.groups:
        at_clients = group.final(metric, last)
        at_server = group.final(server_metric, last)
        if at_clients is None:
            continue
        if at_server is None or not math.isclose(at_clients.mean, at_server.mean, rel_tol=1e-5):
            return False
    return True


def _metric_columns(comparison: Comparison, metric: str, last: int) -> Iterator[_Column]:
    """Yield a metric's table columns: its final value and, if known, its confidence interval and best value.

    The final value is the mean of each run's `last` steps.
    """
    groups = comparison.groups
    counts = [group.count(metric) for group in groups]
    if metric in (*comparison.settings, "runs", "ids"):
        title = f"final {metric}"
    else:
        title = metric
    finals = [group.final(metric, last) for group in groups]
    column = _mean_column(title, metric, finals, groups, counts)
    yield column._replace(name=comparison.title(title))
    intervals = [group.interval(metric) for group in groups]
    if any(intervals):
        half_widths = [Value(high, (high - low) / 2) for low, high in filter(None, intervals)]
        final_decimals = _decimal_places([final for final in finals if final])
        decimals = max(_decimal_places(half_widths), min(3, final_decimals))
        cells = [_format_interval(interval, decimals) for interval in intervals]
        exact = {}
        for index, suffix in enumerate(ENDS):
            exact[metric + suffix] = [interval and interval[index] for interval in intervals]
        yield _Column("95% CI", cells, exact)
    mode = comparison.modes.get(metric)
    if mode:
        yield _mean_column(
            f"best {metric}", metric, [group.best(metric, mode) for group in groups], groups, counts
        )


def _format_interval(interval: Sequence[float] | None, decimals: int) -> str:
    """Format a confidence interval as "[0.91, 0.95]", or None as an empty cell."""
    if not interval:
        return ""
    bounds = [_format_value(Value(bound, None), decimals)[0] for bound in interval]
    return f"[{', '.join(bounds)}]"


def _mean_column(
    name: str, metric: str, values: Sequence[Value | None], groups: Sequence[Group], counts: Sequence[int]
) -> _Column:
    """Build a table column with a cell "mean ± deviation" for each group of runs.

    `counts` has the number of runs behind each value. If that is not the whole group, the cell adds "(n=2)".
    """
    decimals = _decimal_places([value for value in values if value is not None])
    if names_model(name):
        decimals = min(decimals, _DECIMALS_OF_OWN_MODELS)
    exact = _csv_columns(name, values)
    cells = []
    for value, group, count in zip(values, groups, counts, strict=True):
        suffix = ""
        if 0 < count < len(group.runs):
            suffix = f" (n={count})"
            exact[f"{name} runs"] = counts
        if value is None:
            cells.append("")
        elif any(is_hidden(metric, value.mean, run.caveats) for run in group.runs):
            cells.append(HIDDEN)
        else:
            cells.append(" ± ".join(_format_value(value, decimals)) + suffix)
    return _Column(name, cells, exact, of_metric=True)


def _csv_columns(name: str, values: Sequence[Value | None]) -> dict[str, Sequence[Any]]:
    """Return two unrounded columns for the CSV file: the means as `name`, and `<name> deviation`."""
    return {
        name: [value and value.mean for value in values],
        f"{name} deviation": [value and value.deviation for value in values],
    }


def _target_columns(comparison: Comparison, target: Target) -> Iterator[_Column]:
    """Yield the columns with the number of runs that reached a target score, and the cost of reaching it.

    The mean of only the runs that have reached it would flatter a group. So the others count with all that
    they have spent, and the mean is a lower bound.
    """
    groups = comparison.groups
    counts = []
    for group in groups:
        outcomes = [cost_to_target(run, target, ROUNDS) for run in group.runs]
        counts.append(sum(outcome.reached for outcome in outcomes if outcome))
    name = f"{target.metric} {'<=' if target.mode == 'min' else '>='} {target.value:g}"
    cells = [f"{count} of {len(group.runs)}" for group, count in zip(groups, counts, strict=True)]
    yield _Column(name, cells, {"runs at target": counts})
    for axis in AXES:
        costs = [_mean_cost_to_target(group, target, axis) for group in groups]
        if any(costs):
            yield _cost_to_target_column(comparison, axis, costs, counts)


def _mean_cost_to_target(group: Group, target: Target, axis: str) -> Value | None:
    """Average the rounds, bytes or seconds that runs took to reach a target. None if any is unknown."""
    outcomes = [cost_to_target(run, target, axis) for run in group.runs]
    if None in outcomes:
        return None
    return Value.of([outcome.cost for outcome in outcomes if outcome])


def _cost_to_target_column(
    comparison: Comparison, axis: str, costs: Sequence[Value | None], reached_counts: Sequence[int]
) -> _Column:
    """Build a column such as "rounds to target", from each group's mean cost and number of successful runs.

    If only some runs of a group reached the target, its cell is a lower bound, such as "> 12".
    """
    name = f"{axis} to target"
    shown_costs = list(costs)
    exact_costs = list(costs)
    lower_bounds: dict[int, float] = {}
    for row, cost in enumerate(costs):
        if cost is not None and reached_counts[row] < len(comparison.groups[row].runs):
            lower_bounds[row] = cost.mean
            shown_costs[row] = Value(cost.mean, None)
            exact_costs[row] = None
    column = _cost_column(comparison, name, axis, shown_costs)
    cells = list(column.cells)
    for row, bound in lower_bounds.items():
        if not reached_counts[row]:
            cells[row] = _NOT_REACHED
        elif bound:
            cells[row] = f"> {cells[row]}"
    exact = _csv_columns(name, exact_costs)
    exact[f"{name} at least"] = [lower_bounds.get(row) for row in range(len(costs))]
    return _Column(column.name, cells, exact)


def _cost_column(comparison: Comparison, name: str, axis: str, values: Sequence[Value | None]) -> _Column:
    """Build a table column of "rounds", "bytes" or "seconds" (the `axis`), with a value for each group.

    The values are scaled to a readable unit, which the title shows: `total_bytes` becomes "total MB".
    """
    unit = axis
    unit_size = 1.0
    if axis == BYTES:
        least = min((each.mean for each in values if each and each.mean > 0), default=0)
        unit, unit_size = next((each for each in _BYTE_UNITS if least >= each[1] / 10), (axis, unit_size))
    elif axis == SECONDS:
        _, unit, unit_size = comparison.time_unit(max((each.mean for each in values if each), default=0))
        if comparison.is_virtual:
            unit = f"simulated {unit}"
    cells = []
    for value in values:
        if value is None:
            cells.append("")
            continue
        mean = value.mean / unit_size
        decimals = 0
        if 0 < mean < math.inf:
            decimals = max(0, 2 - math.floor(math.log10(mean)))
        if axis == ROUNDS:
            decimals = min(decimals, 1)
        cell = f"{mean:.{decimals}f}"
        if value.deviation:
            cell += f" ± {value.deviation / unit_size:.{decimals}f}"
        cells.append(cell)
    return _Column(name.replace(axis, unit).replace("_", " "), cells, _csv_columns(name, values))
