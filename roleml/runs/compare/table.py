"""A comparison as a table: for the console, for LaTeX, and as CSV."""

from __future__ import annotations

import io
import math
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from roleml.runs.compare.comparison import Comparison, Group, Value
from roleml.shared.printable import printable, write_rows

__all__ = ["ComparisonTable", "aligned", "to_csv", "to_latex", "to_text"]

_MOST_DECIMALS = 6
#: Other numbers are written with an exponent.
_SMALLEST, _LARGEST = 1e-4, 1e9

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

    def __repr__(self) -> str:
        return "\n".join([to_text(self.comparison, self.last), *_remarks(self.comparison)])


class _Column(NamedTuple):
    """The values of a metric, one for each group."""

    name: str
    values: Sequence[Value | None]
    #: the number of runs in each mean, if only some runs of the group have the metric
    fewer: Sequence[int | None]

    def cells(self, plus_minus: str) -> list[str]:
        """Return the values as text, with the same number of decimals where that keeps their digits."""
        usual = _decimals([value for value in self.values if value is not None])
        return [
            ""
            if value is None
            else plus_minus.join(_numbers(value, usual)) + ("" if count is None else f" (n={count})")
            for value, count in zip(self.values, self.fewer, strict=True)
        ]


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
    return aligned(_rows(comparison, last, " ± ", printable))


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """Return rows of cells as lines with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows
    )


def to_latex(comparison: Comparison, last: int = 1) -> str:
    """Return the table for the package booktabs."""
    header, *rows = _rows(comparison, last, r" \pm ", escaped)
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
    return cell and "$" + re.sub(r"e\+?(-?)0*(\d+)", r" \\cdot 10^{\1\2}", cell) + "$"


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
    for name, values, fewer in _columns(comparison, last):
        columns.append([name, *(each and each.mean for each in values)])
        columns.append([f"{name} deviation", *(each and each.deviation for each in values)])
        if any(fewer):
            counts = (len(each.runs) if n is None else n for each, n in zip(groups, fewer, strict=True))
            columns.append([f"{name} runs", *counts])
    columns.append(["ids", *map(_ids, groups)])
    taken = {column[0] for column in columns}
    columns += [[name, *texts] for name, texts in comparison.other_names.items() if name not in taken]
    return [list(row) for row in zip(*columns, strict=True)]


def _ids(group: Group) -> str:
    return " ".join(each.run.id for each in group.runs if each.run is not None)


def escaped(text: str) -> str:
    """Return text with the characters escaped that have a meaning in LaTeX."""
    return text.translate(_ESCAPES)


def _rows(
    comparison: Comparison, last: int, plus_minus: str, escape: Callable[[str], str]
) -> list[list[str]]:
    columns = _columns(comparison, last)
    header = [*comparison.settings, "runs", *(column.name for column in columns)]
    cells: Iterable[Sequence[str]] = [column.cells(plus_minus) for column in columns]
    return [
        [escape(name) for name in header],
        *(
            [*map(escape, group.settings.values()), str(len(group.runs)), *row]
            for group, *row in zip(comparison.groups, *cells, strict=True)
        ),
    ]


def _columns(comparison: Comparison, last: int) -> list[_Column]:
    """Return the final values of each metric, and the best ones if the direction of the metric is known."""
    columns = []
    for name in comparison.metrics:
        fewer = [
            each.count(name) if each.count(name) < len(each.runs) else None for each in comparison.groups
        ]
        title = f"final {name}" if name in (*comparison.settings, "runs", "ids") else name
        columns.append(_Column(title, [group.final(name, last) for group in comparison.groups], fewer))
        if mode := comparison.modes.get(name):
            columns.append(
                _Column(f"best {name}", [group.best(name, mode) for group in comparison.groups], fewer)
            )
    return columns
