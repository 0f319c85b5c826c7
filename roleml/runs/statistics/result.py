"""The statistics of a study, as `federated.statistics` returns them."""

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
from roleml.shared.printable import printable, write_rows
from roleml.shared.replacing import replace_text, replacing

__all__ = ["Statistics"]

#: the numbers of categories and of findings in the terminal
CATEGORIES, FINDINGS = 4, 20


@dataclass(frozen=True, repr=False)
class Statistics:
    """The result of a study. It prints as a table, and a notebook shows its page."""

    #: the content of `statistics.json`
    study: Mapping[str, Any]
    #: the folder of the run
    folder: Path

    @staticmethod
    def of(result: Any, folder: Path) -> Statistics | None:
        """Return the statistics in the result of a run, or None if it was not a study."""
        match result:
            case {"statistics": {"format": 1, "min_count": _, "columns": _} as study}:
                return Statistics(study, folder)
        return None

    @staticmethod
    def read(folder: Path) -> Statistics | None:
        """Return the statistics of a finished run, or None. `run.json` leaves those of a large study out."""
        if not (folder / OUTCOME).exists():
            return None
        return Statistics.of(json.loads((folder / OUTCOME).read_bytes()).get("result"), folder)

    @property
    def page(self) -> Path:
        """The page with the plots."""
        return self.folder / "statistics.html"

    @property
    def columns(self) -> Mapping[str, Any]:
        """The figures by column, as in `columns["age"]["all"]["mean"]`. Hidden ones are absent, or None."""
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
        """Write the page, and beside it the figures as JSON and as CSV."""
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
        rows = [{"column": name, **cells(column, column["all"])} for name, column in self.columns.items()]
        keys = list(dict.fromkeys(key for row in sorted(rows, key=len, reverse=True) for key in row))
        rows.insert(0, {key: key for key in keys})
        widths = {key: max(len(row.get(key, "")) for row in rows) for key in keys}
        lines = [
            "  ".join(
                f"{row.get(key, ''):{'<' if key == 'column' else '>'}{widths[key]}}" for key in keys
            ).rstrip()
            + more
            for row, more in zip(rows, ["", *map(_most_frequent, self.columns.values())], strict=True)
        ]
        found = [
            f"{name}: {who} {text}" for name, each in self.columns.items() for who, text in findings(each)
        ]
        if len(found) > FINDINGS:
            found[FINDINGS:] = [f"The page has {len(found) - FINDINGS} more."]
        return "\n".join(map(printable, [*lines, "", *found, *([""] if found else []), *notes(self.study)]))

    def _repr_html_(self) -> str:
        return (
            f'<iframe srcdoc="{escape(page(self.study))}" style="border:0;height:40rem;width:100%"></iframe>'
        )


def _with_dates(row: dict[str, Any], column: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row with dates in place of days since 1970."""
    days = row.keys() - {"column", "client", "count", "missing", "std"} if column["kind"] == "date" else ()
    return row | {key: shown(row[key], column) for key in days}


def _most_frequent(column: Mapping[str, Any]) -> str:
    if column["kind"] != "category" or "counts" not in column["all"]:
        return ""
    counts = sorted(
        zip(labels(column), column["all"]["counts"], strict=True), key=lambda each: -(each[1] or 0)
    )
    named = [f"{name}: {shown(count)}" for name, count in counts if count != 0]
    return "  " + ", ".join(named[:CATEGORIES]) + (", ..." if len(named) > CATEGORIES else "")
