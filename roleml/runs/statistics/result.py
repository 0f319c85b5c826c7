"""The result of `federated.statistics`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import Any

from roleml.runs.folder import OUTCOME
from roleml.runs.statistics.page import page
from roleml.runs.statistics.text import cells, findings, labels, notes, shown
from roleml.shared.paths import exists
from roleml.shared.printable import printable, write_rows
from roleml.shared.replacing import replace_text, replacing

#: the numbers of categories and of findings in the terminal
MOST_CATEGORIES = 4
MOST_FINDINGS = 20


@dataclass(frozen=True, repr=False)
class Statistics:
    """The statistics of the clients' tables. They print as a table, and a notebook shows their plots."""

    #: the content of `statistics.json`
    study: Mapping[str, Any]
    #: the folder of the run
    folder: Path

    @staticmethod
    def of(result: Any, folder: Path) -> Statistics | None:
        """Return the federated statistics in the `result` of the run in `folder`, or None if it has none."""
        match result:
            case {"statistics": {"format": 1, "min_count": _, "columns": _} as study}:
                return Statistics(study, folder)
        return None

    @staticmethod
    def read(folder: Path) -> Statistics | None:
        """Load the federated statistics of the finished run in `folder`, or return None if it has none.

        They are read from the run's outcome, since `run.json` leaves large results out.
        """
        if not exists(folder / OUTCOME):
            return None
        return Statistics.of(json.loads((folder / OUTCOME).read_bytes()).get("result"), folder)

    @property
    def page(self) -> Path:
        """The path of the HTML page with the plots."""
        return self.folder / "statistics.html"

    @property
    def columns(self) -> Mapping[str, Any]:
        """The statistics by column, as in `columns["age"]["all"]["mean"]`.

        Values that are hidden for privacy are absent, or None.
        """
        return dict(self.study["columns"])

    def rows(self) -> list[dict[str, Any]]:
        """Return a row for each column and client, for `pandas.DataFrame`. The totals have no `client`."""
        rows = []
        for name, column in self.columns.items():
            for client, figures in [(None, column["all"]), *column["clients"].items()]:
                plain = {key: value for key, value in figures.items() if key not in ("counts", "quantiles")}
                rows.append({"column": name, "client": client, **plain, **figures.get("quantiles", {})})
                if column["kind"] == "category" and "counts" in figures:
                    rows[-1]["categories"] = dict(zip(labels(column), figures["counts"], strict=True))
        return rows

    def write(self) -> None:
        """Write `statistics.html`, `statistics.json` and `statistics.csv` into the run's folder."""
        replace_text(self.page, page(self.study))
        replace_text(self.page.with_suffix(".json"), json.dumps(self.study, indent=1))
        rows = [_with_dates(row, self.study["columns"][row["column"]]) for row in self.rows()]
        with (
            replacing(self.page.with_suffix(".csv")) as draft,
            draft.open("w", encoding="utf-8", newline="") as file,
        ):
            keys = list(dict.fromkeys(key for row in rows for key in row))
            write_rows(file, [keys, *(map(row.get, keys) for row in rows)])

    def __repr__(self) -> str:
        """Return a text table of the totals, followed by the clients that differ, and by notes."""
        rows = [{"column": name, **cells(column, column["all"])} for name, column in self.columns.items()]
        keys = list(dict.fromkeys(key for row in sorted(rows, key=len, reverse=True) for key in row))
        rows.insert(0, {key: key for key in keys})
        widths = {key: max(len(row.get(key, "")) for row in rows) for key in keys}
        lines = []
        for row, categories in zip(rows, ["", *map(_most_frequent, self.columns.values())], strict=True):
            padded = []
            for key in keys:
                alignment = "<" if key == "column" else ">"
                padded.append(f"{row.get(key, ''):{alignment}{widths[key]}}")
            lines.append("  ".join(padded).rstrip() + categories)
        differences = []
        for name, column in self.columns.items():
            differences += [f"{name}: {client} {text}" for client, text in findings(column)]
        if len(differences) > MOST_FINDINGS:
            differences[MOST_FINDINGS:] = [f"The page has {len(differences) - MOST_FINDINGS} more."]
        if differences:
            lines += ["", *differences]
        return "\n".join(map(printable, [*lines, "", *notes(self.study)]))

    def _repr_html_(self) -> str:
        """Return the page with the plots in an iframe, for a notebook."""
        return (
            f'<iframe srcdoc="{escape(page(self.study))}" style="border:0;height:40rem;width:100%"></iframe>'
        )


def _with_dates(row: dict[str, Any], column: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row of a date column's statistics with ISO dates in place of days since 1970.

    Rows of other columns keep their values.
    """
    if column["kind"] != "date":
        return row
    days = row.keys() - {"column", "client", "count", "missing", "std"}
    return row | {key: shown(row[key], column) for key in days}


def _most_frequent(column: Mapping[str, Any]) -> str:
    """List a categorical column's most frequent values, as in "  a: 30, b: 12". Other columns give ""."""
    if column["kind"] != "category" or "counts" not in column["all"]:
        return ""
    counts = sorted(
        zip(labels(column), column["all"]["counts"], strict=True), key=lambda category: -(category[1] or 0)
    )
    named = [f"{name}: {shown(count)}" for name, count in counts if count != 0]
    return "  " + ", ".join(named[:MOST_CATEGORIES]) + (", ..." if len(named) > MOST_CATEGORIES else "")
