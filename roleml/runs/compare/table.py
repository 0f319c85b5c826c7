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

from roleml.library.rounds.metrics import CLIENTS
from roleml.runs.compare.comparison import Comparison, Group, Value
from roleml.runs.compare.costs import AXES, BYTES, ROUNDS, SECONDS, Target, needed
from roleml.runs.compare.recorded_run import is_test
from roleml.shared.intervals import ENDS
from roleml.shared.printable import printable, write_rows

if TYPE_CHECKING:
    from matplotlib.figure import Figure

__all__ = ["ComparisonTable", "aligned", "to_csv", "to_latex", "to_markdown", "to_text"]

_MOST_DECIMALS = 6
#: Other numbers are written with an exponent.
_SMALLEST, _LARGEST = 1e-4, 1e9

_UNITS = (("GB", 1e9), ("MB", 1e6), ("kB", 1e3))
_NEVER = "not reached"

_ESCAPES = str.maketrans(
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
    """A comparison that is shown as a table."""

    comparison: Comparison
    last: int = 1

    def rows(self) -> list[dict[str, Any]]:
        """Return the rows of :meth:`to_csv`, for `pandas.DataFrame`."""
        header, *rows = _exact_rows(self.comparison, self.last)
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

        `x` is `rounds`, `bytes` or `seconds`, or a list of them.
        """
        from roleml.runs.compare.plot import figure_of, plot  # needs the extra `plot`

        axes = [x] if isinstance(x, str) else x
        return figure_of(self.comparison, axes) if file is None else plot(self.comparison, Path(file), axes)

    def __repr__(self) -> str:
        return "\n".join([to_text(self.comparison, self.last), *_remarks(self.comparison)])


class _Column(NamedTuple):
    """A column after the settings, with a cell for each group."""

    name: str
    #: empty if only the CSV file has the column
    cells: Sequence[str]
    #: the unrounded values, as columns by their names
    exact: Mapping[str, Sequence[Any]]
    #: In a CSV file, intervals and costs come last, since its readers may count the columns of metrics.
    of_metric: bool = False


def _decimals(values: Sequence[Value]) -> int:
    """Return the decimals for two digits of the largest deviation, or four of the largest mean."""
    deviations = [value.deviation for value in values if value.deviation]
    means = [abs(value.mean) for value in values if 0 < abs(value.mean) < math.inf]
    largest, digits = (max(deviations), 2) if deviations else (max(means, default=1.0), 4)
    return max(0, min(_MOST_DECIMALS, digits - 1 - math.floor(math.log10(largest))))


def _numbers(value: Value, decimals: int) -> list[str]:
    """Return the mean and the deviation as text. A row that has diverged must not round the others to 0."""
    numbers, size = [each for each in value if each is not None], abs(value.mean)
    if size >= _LARGEST or 0 < max(size, value.deviation or 0) < _SMALLEST:
        return [f"{each:.2e}" for each in numbers]
    unit = 10.0**-decimals
    vanishes = value.deviation < unit if value.deviation else 0 < size < 10 * unit
    if vanishes:
        decimals = _decimals([value])
    return [f"{each:.{decimals}f}" for each in numbers]


def _remarks(comparison: Comparison) -> list[str]:
    """Return the lines below a table."""
    left_out = (f"left out: {each}" for each in comparison.left_out)
    return [printable(each) for each in (*left_out, *(f"warning: {each}" for each in comparison.warnings))]


def to_text(comparison: Comparison, last: int = 1) -> str:
    """Return the table with aligned columns."""
    return aligned(_rows(comparison, last, printable))


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """Return rows of cells as lines with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows
    )


def to_latex(comparison: Comparison, last: int = 1) -> str:
    """Return the table for the package booktabs."""
    header, *rows = _rows(comparison, last, escaped)
    header = [
        each.replace(r"\textless{}=", r"$\le$").replace(r"\textgreater{}=", r"$\ge$") for each in header
    ]
    texts = len(comparison.settings)
    lines = [[*row[: texts + 1], *map(_formula, row[texts + 1 :])] for row in rows]
    columns = "l" * texts + "r" * (len(header) - texts)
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
            *(f"% runs of row {i}: {_ids(group)}" for i, group in enumerate(comparison.groups, 1)),
            *(f"% {each}" for each in _remarks(comparison)),
            "",
        ]
    )


def _formula(cell: str) -> str:
    if not cell or cell == _NEVER:
        return cell
    cell = re.sub(r"e\+?(-?)0*(\d+)", r" \\cdot 10^{\1\2}", cell).replace("±", r"\pm")
    return "$" + cell.replace(" of ", r" \mbox{ of } ") + "$"


def to_markdown(comparison: Comparison, last: int = 1) -> str:
    """Return the table as Markdown, with its remarks below it."""
    header, *rows = _rows(comparison, last, _for_markdown)
    texts = len(comparison.settings)
    lines = [header, ["---"] * texts + ["--:"] * (len(header) - texts), *rows]
    remarks = (f"\n{_for_markdown(each)}\n" for each in _remarks(comparison))
    return "".join([*(f"| {' | '.join(line)} |\n" for line in lines), *remarks])


def _for_markdown(text: str) -> str:
    return re.sub(r"[\\|*`<$]|(?<!\w)_", r"\\\g<0>", printable(text))


def to_csv(comparison: Comparison, last: int = 1) -> str:
    """Return a row for each group, with unrounded means and standard deviations, and the ids of its runs."""
    text = io.StringIO()
    write_rows(text, _exact_rows(comparison, last))
    return text.getvalue()


def _exact_rows(comparison: Comparison, last: int) -> list[list[Any]]:
    groups = comparison.groups
    columns: list[list[Any]] = [
        [name, *(each.settings[name] for each in groups)] for name in comparison.settings
    ]
    columns.append(["runs", *(len(each.runs) for each in groups)])
    found = list(_columns(comparison, last))
    columns += [[name, *each.exact[name]] for each in found if each.of_metric for name in each.exact]
    columns.append(["ids", *map(_ids, groups)])
    taken = {column[0] for column in columns}
    columns += [[name, *texts] for name, texts in comparison.other_names.items() if name not in taken]
    columns += [[name, *each.exact[name]] for each in found if not each.of_metric for name in each.exact]
    if "clock" not in taken and any(virtual := [each.runs[0].is_virtual for each in groups]):
        columns.append(["clock", *("virtual" if each else "real" for each in virtual)])
    return [list(row) for row in zip(*columns, strict=True)]


def _ids(group: Group) -> str:
    return " ".join(each.run.id for each in group.runs if each.run is not None)


def escaped(text: str) -> str:
    """Return text with the characters escaped that have a meaning in LaTeX."""
    return text.translate(_ESCAPES)


def _rows(comparison: Comparison, last: int, escape: Callable[[str], str]) -> list[list[str]]:
    columns = [column for column in _columns(comparison, last) if column.cells]
    header = [*comparison.settings, "runs", *(column.name for column in columns)]
    return [
        [escape(name) for name in header],
        *(
            [*map(escape, group.settings.values()), str(len(group.runs)), *row]
            for group, *row in zip(comparison.groups, *(column.cells for column in columns), strict=True)
        ),
    ]


def _columns(comparison: Comparison, last: int) -> Iterator[_Column]:
    """Yield the columns of each metric, and then those of the costs."""
    groups = comparison.groups
    for name in comparison.metrics:
        hidden = not comparison.chosen and (
            _repeats_the_server(comparison, name, last) or _is_rare(comparison, name)
        )
        for column in _of_metric(comparison, name, last):
            yield column._replace(cells=()) if hidden else column
    if comparison.target is not None:
        yield from _of_target(comparison, comparison.target)
    elif not comparison.chosen:
        for axis in (BYTES, SECONDS):
            name = f"total_{axis}"
            if any(values := [group.final(name) for group in groups]):
                yield _of_costs(comparison, name, axis, values)


def _is_rare(comparison: Comparison, name: str) -> bool:
    """Tell whether most rows lack a test score, while all have another one."""
    groups = comparison.groups
    rows = {
        each: sum(group.count(each) > 0 for group in groups) for each in comparison.metrics if is_test(each)
    }
    return name in rows and 2 * rows[name] < len(groups) == max(rows.values())


def _repeats_the_server(comparison: Comparison, name: str, last: int) -> bool:
    """Tell whether the clients' data together give the server's numbers, as they do in most simulations."""
    own = name.removeprefix(CLIENTS)
    pairs = ((group.final(name, last), group.final(own, last)) for group in comparison.groups)
    return (
        own != name
        and own in comparison.metrics
        and all(a is None or (b is not None and math.isclose(a.mean, b.mean, rel_tol=1e-5)) for a, b in pairs)
    )


def _of_metric(comparison: Comparison, name: str, last: int) -> Iterator[_Column]:
    """Yield the final values of a metric, their intervals, and the best ones if its direction is known."""
    groups = comparison.groups
    counts = [group.count(name) for group in groups]
    title = f"final {name}" if name in (*comparison.settings, "runs", "ids") else name
    finals = [group.final(name, last) for group in groups]
    column = _of_values(title, finals, groups, counts)
    yield column._replace(name=comparison.title(title))
    if any(intervals := [group.interval(name) for group in groups]):
        halves = [Value(each[1], (each[1] - each[0]) / 2) for each in intervals if each]
        decimals = max(_decimals(halves), min(3, _decimals([each for each in finals if each])))
        ends = [each and [_numbers(Value(end, None), decimals)[0] for end in each] for each in intervals]
        exact = {name + end: [each and each[at] for each in intervals] for at, end in enumerate(ENDS)}
        yield _Column("95% CI", [f"[{', '.join(each)}]" if each else "" for each in ends], exact)
    if mode := comparison.modes.get(name):
        yield _of_values(f"best {name}", [group.best(name, mode) for group in groups], groups, counts)


def _of_values(
    name: str, values: Sequence[Value | None], groups: Sequence[Group], counts: Sequence[int]
) -> _Column:
    """Return a column of means, with the same number of decimals where that keeps their digits."""
    usual = _decimals([value for value in values if value is not None])
    fewer = [f" (n={n})" if 0 < n < len(group.runs) else "" for group, n in zip(groups, counts, strict=True)]
    cells = [
        " ± ".join(_numbers(each, usual)) + n if each else "" for each, n in zip(values, fewer, strict=True)
    ]
    return _Column(name, cells, _exact(name, values) | ({f"{name} runs": counts} if any(fewer) else {}), True)


def _exact(name: str, values: Sequence[Value | None]) -> dict[str, Sequence[Any]]:
    return {
        name: [each and each.mean for each in values],
        f"{name} deviation": [each and each.deviation for each in values],
    }


def _of_target(comparison: Comparison, target: Target) -> Iterator[_Column]:
    """Yield how many runs have reached a target, and at what cost.

    The mean of only the runs that have reached it would flatter a group. So the others count with all that
    they have spent, and the mean is a lower bound.
    """
    groups = comparison.groups
    counts = [
        sum(each.reached for run in group.runs if (each := needed(run, target, ROUNDS))) for group in groups
    ]
    name = f"{target.metric} {'<=' if target.mode == 'min' else '>='} {target.value:g}"
    cells = [f"{n} of {len(group.runs)}" for group, n in zip(groups, counts, strict=True)]
    yield _Column(name, cells, {"runs at target": counts})
    for axis in AXES:
        found = [[needed(run, target, axis) for run in group.runs] for group in groups]
        values = [None if None in own else Value.of([each.cost for each in own if each]) for own in found]
        if not any(values):
            continue
        short = [
            value is not None and n < len(own) for value, n, own in zip(values, counts, found, strict=True)
        ]
        name = f"{axis} to target"
        bounds = [Value(a.mean, None) if a and b else a for a, b in zip(values, short, strict=True)]
        column = _of_costs(comparison, name, axis, bounds)
        cells = [
            cell if not is_short else f"> {cell}" if n and value and value.mean else cell if n else _NEVER
            for cell, is_short, n, value in zip(column.cells, short, counts, values, strict=True)
        ]
        exact = _exact(name, [None if b else a for a, b in zip(values, short, strict=True)])
        exact[f"{name} at least"] = [a.mean if a and b else None for a, b in zip(values, short, strict=True)]
        yield _Column(column.name, cells, exact)


def _of_costs(comparison: Comparison, name: str, axis: str, values: Sequence[Value | None]) -> _Column:
    """Return a column of rounds, bytes or seconds. Its title has the unit."""
    unit, size = axis, 1.0
    if axis == BYTES:
        least = min((each.mean for each in values if each and each.mean > 0), default=0)
        unit, size = next((each for each in _UNITS if least >= each[1] / 10), (axis, size))
    elif axis == SECONDS:
        _, unit, size = comparison.time_unit(max((each.mean for each in values if each), default=0))
        unit = f"simulated {unit}" if comparison.is_virtual else unit
    cells = []
    for each in values:
        mean = each.mean / size if each else 0.0
        decimals = max(0, 2 - math.floor(math.log10(mean))) if 0 < mean < math.inf else 0
        decimals = min(decimals, 1) if axis == ROUNDS else decimals
        numbers = [mean, each.deviation / size] if each and each.deviation else [mean]
        cells.append(" ± ".join(f"{number:.{decimals}f}" for number in numbers) if each else "")
    return _Column(name.replace(axis, unit).replace("_", " "), cells, _exact(name, values))
