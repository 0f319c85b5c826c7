"""A server with clients that each read a table of their own, and that can leave at a chosen moment."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.analytics.server import TableServer
from roleml.library.analytics.table import read_columns
from roleml.library.statistics.roles import StatisticsClient
from roleml.library.trees.client import TreeClient
from roleml.library.trees.server import TreeServer
from tests.actors import DEADLINE_S, Actors, Probe, in_thread

Rows = dict[str, Any]


def patients(size: int, seed: int = 0) -> Rows:
    """Return a table with missing values and categories. Its last column follows from the others."""
    random = np.random.default_rng(seed)
    age, sugar = random.integers(20, 90, size).astype(float), random.lognormal(1.7, 0.3, size).round(1)
    ward = random.choice(list("abcde"), size).astype(object)
    sugar[random.random(size) < 0.15] = np.nan
    risk = (age - 55) / 15 + np.nan_to_num(sugar - 6, nan=2) + 2 * np.isin(ward, ["b", "d"])
    return {"age": age, "sugar": sugar, "ward": ward, "risk": (risk + random.normal(0, 0.5, size)).round(3)}


def with_classes(rows: Rows, *limits: float) -> Rows:
    return {**rows, "risk": np.array(list("ABCD"), object)[np.searchsorted(limits, rows["risk"])]}


def together(tables: Sequence[Rows]) -> Rows:
    return {name: np.concatenate([each[name] for each in tables]) for name in tables[0]}


class Clinics:
    """The actors of a run. `before` is called with a client's number and phase; `seen` has their answers."""

    def __init__(
        self,
        server: TableServer,
        tables: Sequence[Rows],
        *,
        share: Mapping[int, Sequence[str]] | None = None,
        **reading: Any,
    ) -> None:
        self.actors, self.server, self.probe = Actors(), server, Probe()
        self.before: Callable[[int, str], Any] = lambda number, phase: None
        self.seen: list[tuple[int, str, Any]] = []
        self._tables, self._share = tables, share or {}
        self._trees = isinstance(server, TreeServer)
        self._reading = {"test": 0, "validation": 0, "target": "risk" if self._trees else False, **reading}
        self.clients = [self.start(number) for number in range(len(tables))]
        members = {"client": [f"c{number}/trainer" for number in range(len(tables))]}
        self.actors.make(
            "server", {"coordinator": server, "probe": self.probe}, relationships=members
        ).start()

    def start(self, number: int) -> rml.Actor:
        base: Any = TreeClient if self._trees else StatisticsClient

        def watched(name: str) -> Any:
            def handler(role: Any, caller: Any, args: Any, payloads: Any) -> Any:
                phase = payloads.get("question") or args.get("phase") or name
                self.before(number, phase)
                answer = getattr(base, name)(role, caller, args, payloads)
                self.seen.append((number, phase, answer))
                return answer

            return rml.Task(name)(handler)

        cls = type("Watched", (base,), {name: watched(name) for name in base.tasks.values()})
        role = cls() if self._trees else cls(self._share.get(number, ["own"]))
        actor = self.actors.make(f"c{number}", {"trainer": role})
        table = read_columns(self._tables[number], **self._reading)
        actor.implement_element("trainer", "dataset", ElementImplementation(impl=table))
        actor.start()
        return actor

    def at(self, client: int, phase: str, act: Callable[[], Any] | None = None, after: int = 0) -> Clinics:
        """Kill a client, or `act`, when it enters a phase that it has passed `after` times."""
        passed, earlier = [], self.before

        def before(*now: Any) -> None:
            earlier(*now)
            if now == (client, phase):
                passed.append(now)
                if len(passed) == after + 1:
                    in_thread(act or self.clients[client].kill).result(DEADLINE_S)

        self.before = before
        return self

    def run(self) -> Any:
        """Return the statistics, or the model."""
        self.result = self.probe.call_task("coordinator", "run").result(DEADLINE_S)
        return self.server.model() if isinstance(self.server, TreeServer) else self.result["statistics"]
