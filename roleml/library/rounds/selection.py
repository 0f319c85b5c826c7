"""The selection of a round's cohort, and of replacements for the clients that give no answer."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.rounds.clients.absences import Absences
from roleml.library.rounds.clients.presence import Clients, advise_on_quorum
from roleml.library.rounds.clients.rotation import NO_SAMPLES, Rotation
from roleml.library.rounds.quorum import Quorum
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.grouped_sums import GroupedSums
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting_in_run
from roleml.shared.units import counted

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
    with ExitStack() as stall:
        return _select_or_wait(selector, quorum, logger, absences, stall, waits=waits)


def _select_or_wait(
    selector: Selector,
    quorum: Quorum,
    logger: logging.Logger,
    absences: Absences,
    stall: ExitStack,
    *,
    waits: bool,
) -> list[RoleInstanceID]:
    """Do the work of `select_from_pool`. Once the round lacks its quorum, `stall` keeps that visible."""
    deadline = Deadline()
    pool = quorum.pool
    this = quorum.total.round
    is_stalled = False
    while True:
        arrivals = pool.arrivals
        members = pool.all()  # a later removal counts only in the next pass, which lowers the quorum for it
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
        is_deserted = has_shrunk and not (done or members)  # Poisson sampling would go on without anybody
        if done >= members | set(selected) and not is_deserted:
            if len(this.answers) + len(this.empty) >= this.cohort.at_least:
                return []  # the others have no samples
            lacks_removed_clients = has_shrunk and len(done) < this.cohort.known
            if not lacks_removed_clients:
                raise this.failure(len(members)) from this.first_error
        if not (is_stalled or quorum.late.open.missing):  # a late client is an open call, which is visible
            is_stalled = True
            stall.enter_context(_stalled(quorum))
        text = "round %d is waiting for clients to return: it needs %d, and %s"
        deadline.report(logger, text, this.shown, max(this.cohort.at_least, 1), pool.describe_presence())
        needs_arrival = not (waits or quorum.late.open.missing) and pool.all() - done <= pool.away()
        if needs_arrival:
            absences.require_time_left(this.shown)
            absences.wait(this.shown, arrivals, this.waited_s + deadline.waited_s)
        else:
            pool.wait(arrivals)


@contextmanager
def _stalled(quorum: Quorum) -> Iterator[None]:
    """Show within a block that a round lacks its quorum. Its earlier stalls count for the duration."""
    stall = Deadline()
    with waiting_in_run(partial(_describe_stall, quorum, quorum.fewest_updates()), quorum.stalled_s):
        yield
    quorum.stalled_s += stall.waited_s


def _describe_stall(quorum: Quorum, fewest_updates: int) -> str:
    """Return the numbers and the remedy for a round that has nobody left to ask."""
    this = quorum.total.round
    needed = max(this.cohort.at_least, 1)
    reason = quorum.pool.describe_need(this.shown, needed)
    if this.failed:
        reason += f", but {counted(len(this.failed), 'client')} failed"
    if this.empty:
        reason += f", but {counted(len(this.empty), 'client')} had no samples"
    return f"{reason}; {advise_on_quorum(needed, fewest_updates)}"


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
