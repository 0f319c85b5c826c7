"""The server and the clients of a study."""

from __future__ import annotations

import copy
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any, Literal

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.library.analytics.client import TableClient
from roleml.library.analytics.integers import Array
from roleml.library.analytics.search import Columns, find_categories
from roleml.library.analytics.server import TableServer
from roleml.library.analytics.table import (
    by_name,
    common_kinds,
    incomplete_tables,
    lacking,
    mismatched_tables,
)
from roleml.library.floors import floors
from roleml.library.statistics.differences import differences
from roleml.library.statistics.figures import (
    Figures,
    Layout,
    columns_lacking_categories,
    exact_figures,
    tally,
)
from roleml.library.statistics.hiding import hide_clients, hide_groups
from roleml.library.statistics.noise import deviation_for, noisy_figures
from roleml.library.statistics.options import StatisticsOptions
from roleml.shared.suggestions import did_you_mean

SHARE = "ROLEML_SHARE"
#: the reasons why an open run leaves out a site: the key in the result, the search, and the words of an error
_FAULTS = (
    ("mismatched", mismatched_tables, "has a different type of values in the column"),
    ("incomplete", incomplete_tables, "lacks the column"),
)


class StatisticsClient(TableClient):
    """A client that adds to the figures of all, and shows its own if it agrees."""

    answers_in_sums = True  # `show` needs the consent of the site's owner
    honours = TableClient.honours

    def __init__(self, share: Sequence[Literal["own", "extremes"]] = ()) -> None:
        """
        Args:
            share: `own` allows this client's own figures in the result, and `extremes` its smallest and
                largest values. The environment variable `ROLEML_SHARE` replaces this option, so that the
                owner of a machine decides: `none`, `own`, or `own,extremes`.
        """
        super().__init__()
        self.share = set(os.environ.get(SHARE, ",".join(share)).replace(",", " ").split()) - {"none"}
        if unknown := self.share - {"own", "extremes"}:
            where = SHARE if SHARE in os.environ else "'share'"
            raise ValueError(f"{where} has {min(unknown)!r}; write own, extremes, both, or none")

    def questions(self, columns: Columns) -> Mapping[str, Callable[..., Array]]:
        return {**super().questions(columns), "tally": partial(tally, columns)}

    @Task(expand=True, self_contained=True)
    def describe(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the name of the table, the kinds of its columns, and what this client agrees to share."""
        with self.lock:
            return {**self.dataset().describe(), "share": sorted(self.share)}

    @Task(expand=True, self_contained=True)
    def show(self, _: RoleInstanceID, layout: Layout, options: Mapping[str, Any], noise: float) -> Any:
        """Return this client's figures and extremes, as far as it agrees. The server hides small groups."""
        wanted, least = StatisticsOptions(**options), floors().min_count
        self.require(wanted.min_count >= least, f"its rule 'min_count' needs 'min_count: {least}' or more")
        shown: dict[str, dict[str, Figures]] = {"own": {}, "extremes": {}}
        with self.lock:
            if "own" in self.share and noise:
                shown["own"] = noisy_figures(self.ask_self, layout, wanted, noise, public=True)
            elif "own" in self.share:
                shown["own"] = exact_figures(self.ask_self, layout, wanted)
            if "extremes" in self.share and not noise:
                columns = self.dataset().columns("all")
                for name, column in layout.items():
                    if column["kind"] != "category" and len(values := columns.present(name)):
                        shown["extremes"][name] = {"min": float(values[0]), "max": float(values[-1])}
        return shown


class StatisticsServer(TableServer):
    """The role that calculates the statistics of its clients' tables."""

    def __init__(
        self, statistics: Mapping[str, Any] | None = None, *, measures_numbers: bool = True, **options: Any
    ) -> None:
        """
        Args:
            statistics: see `StatisticsOptions`.
            measures_numbers: with False, no client is asked about the values of numbers and dates. The
                result only names these columns, under `unmeasured`.
            options: see `TableServer`.
        """
        super().__init__(**options)
        self.options = StatisticsOptions(**(statistics or {}))
        self._measures_numbers = measures_numbers

    @Task(expand=True, self_contained=True)
    def run(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the statistics in JSON types. All figures are of the same clients, also if some leave."""
        names: dict[RoleInstanceID, str] = {}
        with self.running():
            result = self.completely(lambda: self._study(names))
            fleet_size = self._fleet_size()
            if fleet_size is not None:
                return {"statistics": {**result, "absent": [], "sampled_from": fleet_size}}
            absent = sorted(self.clients.all().difference(self.members))
            return {"statistics": {**result, "absent": [names.get(each, each.actor_name) for each in absent]}}

    def _study(self, names: dict[RoleInstanceID, str]) -> dict[str, Any]:
        options, answers = self.options, self.each("describe", {})
        tables = by_name(answers)
        names.update(zip(answers, tables, strict=True))
        omitted = {}
        for key, find, fault in _FAULTS if self._fleet_size() is not None else ():
            faulty = find(tables)
            if faulty:  # a few sick or misconfigured sites must not take a column from the whole fleet
                omitted[key] = faulty
                first = min(faulty)
                self._leave_out_of_sample(
                    [client for client in answers if names[client] in faulty],
                    f"{first} {fault} {faulty[first][0]!r}",
                )
                tables = {names[client]: answers[client] for client in self.members}
        layout, noise = self._layout(common_kinds(tables)), 0.0
        unmeasured = {}
        for name, described in list(layout.items()):
            if described["kind"] != "category" and not self._measures_numbers:
                unmeasured[name] = {**layout.pop(name), "lacking": lacking(tables, name)}
        if options.epsilon is None:
            figures = exact_figures(self.total, layout, options)
        else:
            least = dict.fromkeys(columns_lacking_categories(layout), options.min_count)
            for name, categories in find_categories(self.total, least).items():
                layout[name]["categories"] = categories
            releases = 1 + any("own" in table["share"] for table in tables.values())
            noise = deviation_for(layout, options.epsilon, options.delta, releases)
            unnamed = sum(table.get("min_count", 1) - 1 for table in tables.values())
            figures = noisy_figures(self.total, layout, options, noise, unnamed=unnamed)
        answers = self.each("show", {"layout": layout, "options": asdict(options), "noise": noise})
        shown = {names[client]: answer for client, answer in answers.items()}
        columns = {}
        for name, total in figures.items():
            own = {client: each["own"][name] for client, each in shown.items() if each["own"]}
            column = {**layout[name], "lacking": lacking(tables, name), "all": total, "clients": own}
            if not noise:
                hide_clients(total, list(own.values()), options.min_count)
            exact = copy.deepcopy(column)
            step = options.min_count if not noise and hide_groups(column, options.min_count) else 1
            _add_extremes(column, {client: each["extremes"].get(name) for client, each in shown.items()})
            columns[name] = {**column, "differences": differences(exact, len(figures), noise, step)}
        return {
            "format": 1,
            "clients": list(tables),
            "min_count": options.min_count,
            "secure": bool(self.secure),
            "noise": {"epsilon": options.epsilon, "delta": options.delta, "std": noise} if noise else None,
            "columns": columns,
            **({"unmeasured": unmeasured} if unmeasured else {}),
            **omitted,
        }

    def _layout(self, kinds: Mapping[str, str]) -> Layout:
        numbers = [name for name, kind in kinds.items() if kind in ("number", "date")]
        layout: Layout = {name: {"kind": kinds[name] if name in numbers else "category"} for name in kinds}
        for name, (low, high) in (self.options.ranges or {}).items():
            hint = did_you_mean(name, numbers)
            self.require(name in numbers, f"'ranges' has {name!r}, which is not a column of numbers{hint}")
            edges = np.linspace(low, high, self.options.bins + 1)
            layout[name]["edges"] = [float(f"{edge:.15g}") for edge in edges]
        return layout


def _add_extremes(column: Mapping[str, Any], extremes: Mapping[str, Any]) -> None:
    """Add the extremes that clients have allowed. Those of all rows need the consent of all clients."""
    for client, figures in column["clients"].items():
        if figures and extremes[client]:
            figures.update(extremes[client])
    needed = [each for client, each in extremes.items() if client not in column["lacking"]]
    if column["all"] and needed and all(needed):
        column["all"].update(min=min(each["min"] for each in needed), max=max(each["max"] for each in needed))
