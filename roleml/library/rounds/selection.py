"""The selection of a round's cohort, and of replacements for the clients that give no answer."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.rounds.clients.absences import Absences
from roleml.library.rounds.clients.presence import Clients
from roleml.library.rounds.clients.rotation import NO_SAMPLES, Rotation
from roleml.library.rounds.quorum import Quorum
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.grouped_sums import GroupedSums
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
        has_shrunk = pool.removals() > 0
        if has_shrunk:
            at_least = this.cohort.at_least
            quorum.replan()
            if this.cohort.at_least <= len(this.answers) < at_least:
                return []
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
        selected = this.selected or select_among_members(selector, options, pool)
        this.selected = None
        clients = [client for client in selected if client not in without]
        if has_shrunk:  # a selector may have its own list of clients
            clients = [client for client in clients if client in pool.all() or not pool.is_away(client)]
        nobody_drawn = probability is not None and without < pool.all()
        if clients or quorum.answers.missing or nobody_drawn:
            this.waited_s += deadline.waited_s
            return clients
        if selected and done.issuperset(selected):
            return []  # the selector insists on these
        is_deserted = has_shrunk and not (done or pool.all())  # Poisson sampling would go on without anybody
        if done >= pool.all() | set(selected) and not is_deserted:
            if len(this.answers) + len(this.empty) >= this.cohort.at_least:
                return []  # the others have no samples
            lacks_removed_clients = has_shrunk and len(done) < this.cohort.known
            if not lacks_removed_clients:
                raise this.failure(len(pool.all())) from this.first_error
        deadline.report(logger, "round %d is waiting for clients to return", this.shown)
        needs_arrival = not (waits or quorum.late.open.missing) and pool.all() - done <= pool.away()
        if needs_arrival:
            absences.require_time_left(this.shown)
            absences.wait(this.shown, arrivals, this.waited_s + deadline.waited_s)
        else:
            pool.wait(arrivals)


def select_among_members(
    selector: Selector, options: Mapping[str, Any], pool: Clients
) -> list[RoleInstanceID]:
    """Call a selector. After a removal, ask it for no more clients than there are, since it may refuse."""
    while True:
        members = pool.all()
        possible = dict(options)
        if pool.removals():
            if not members:
                return []
            if options.get("count"):
                possible["count"] = min(options["count"], len(members))
        try:
            return selector(possible)
        except RoleInteractionError:
            if pool.all() >= members:  # otherwise, a client was removed during the call
                raise


def select_from_fleet(rotation: Rotation, quorum: Quorum, absences: Absences) -> list[RoleInstanceID]:
    """Return the clients that a round of an open run asks next: its cohort, and then any replacements.

    If no client is left to wait for, this waits for further sites to start.

    Raises:
        UnreachableQuorumError: too many sites have failed, or the run has reached `max_seconds`.
    """
    this = quorum.total.round
    quorum.answers.cancel_absent()  # a lost site may rest, which deletes its tasks
    release_dropouts(rotation, this)
    rotation.require_hope()
    while True:
        taken = rotation.taken()
        idle = [each for each in taken if each not in this.answers and each not in quorum.answers.pending]
        lacking = int(this.cohort.wanted) - len(this.answers) - len(idle)
        replacements = rotation.take(min(lacking, 2 * rotation.sizes.cohort - len(taken)))
        for client in replacements:  # a small fleet has no other sites
            this.failed.pop(client, None)
            this.empty.discard(client)
            this.lost.discard(client)
        if idle or replacements or quorum.answers.pending:
            return sorted([*idle, *replacements])
        absences.require_time_left(this.shown)
        rotation.wait()


def release_dropouts(rotation: Rotation, this: Round) -> None:
    """Release the clients that a round has taken in vain, and count the failures among them."""
    for client in rotation.taken():
        if client in this.failed:
            rotation.record_failure(client, this.failed[client])
        elif client in this.empty:
            rotation.record_failure(client, NO_SAMPLES)
    rotation.release([*this.failed, *this.empty, *this.lost])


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
