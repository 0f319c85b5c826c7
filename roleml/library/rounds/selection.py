"""The selection of a round's cohort, and of replacements for the clients that give no answer."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.library.rounds.absences import Absences
from roleml.library.rounds.grouped_sums import GroupedSums
from roleml.library.rounds.quorum import Quorum
from roleml.shared.deadline import Deadline

#: A function that draws clients. It gets the args of the service `select-client`, such as `count`.
Selector = Callable[[Mapping[str, Any]], list[RoleInstanceID]]


def select_from_pool(
    selector: Selector, quorum: Quorum, logger: logging.Logger, absences: Absences, *, waits: bool
) -> list[RoleInstanceID]:
    """Let a selector draw the clients that a round still needs. If none is available, wait for one.

    With `waits`, it may also draw clients that are offline.

    Raises:
        RuntimeError: too many clients have failed.
        UnreachableQuorumError: the run has reached `max_seconds` while no client was available.
    """
    deadline = Deadline()
    pool = quorum.pool
    this = quorum.total.round
    while True:
        arrivals = pool.arrivals
        quorum.late.add_to(quorum.total)
        done = {*this.answers, *this.empty, *this.failed}
        without = {*done, *quorum.answers.missing, *quorum.late.open.missing}
        if not waits:
            without |= pool.away()
        if quorum.total.avoids_lost and len(pool.all() - without - this.lost) >= this.cohort.wanted:
            without |= this.lost
        probability = this.cohort.probability
        options: dict[str, Any] = {"without": sorted(without)}
        if probability is None:
            options["count"] = int(this.cohort.wanted) - len(this.answers)
        else:
            options["probability"] = probability
        selected = this.selected or selector(options)
        this.selected = None
        clients = [client for client in selected if client not in without]
        nobody_drawn = probability is not None and without < pool.all()
        if clients or quorum.answers.missing or nobody_drawn:
            this.waited_s += deadline.waited_s
            return clients
        if selected and done.issuperset(selected):
            return []  # the selector insists on these
        if done >= pool.all() | set(selected):
            if len(this.answers) + len(this.empty) >= this.cohort.at_least:
                return []  # the others have no samples
            raise this.failure(len(pool.all())) from this.first_error
        deadline.report(logger, "round %d is waiting for clients to return", this.shown)
        needs_arrival = not (waits or quorum.late.open.missing) and pool.all() - done <= pool.away()
        if needs_arrival:
            absences.require_time_left(this.shown)
            absences.wait(this.shown, arrivals, this.waited_s + deadline.waited_s)
        else:
            pool.wait(arrivals)


def select_from_groups(sums: GroupedSums, quorum: Quorum, draws: random.Random) -> list[RoleInstanceID]:
    """Draw the clients that a round still needs from the members of its groups. This never waits."""
    busy = quorum.answers.missing
    idle = [client for client in sums.candidates() if client not in busy]
    return draw_up_to(int(sums.round.cohort.wanted) - len(sums.round.answers), idle, draws)


def draw_up_to(count: int, clients: list[RoleInstanceID], draws: random.Random) -> list[RoleInstanceID]:
    """Return a random sample of `count` clients, or all clients if there are no more than that."""
    if count >= len(clients):
        return clients
    return sorted(draws.sample(clients, max(count, 0)))
