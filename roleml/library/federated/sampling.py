"""The clients that a coordinator asks in a round, with replacements for those that give no answer."""

from __future__ import annotations

from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.library.federated.server_roles import ServerRoles
from roleml.library.rounds.presence import LOOK_EVERY_S
from roleml.library.rounds.quorum import Quorum
from roleml.shared.deadline import Deadline
from roleml.shared.waiting import poll_s


def select_clients(roles: ServerRoles, quorum: Quorum, *, waits: bool) -> list[RoleInstanceID]:
    """Let the selector draw the clients that a round still needs. If none is available, wait for one.

    With `waits`, it may also draw clients that are offline.

    Raises:
        RuntimeError: too many clients have failed.
    """
    deadline, pool, this = Deadline(), quorum.pool, quorum.total.round
    while True:
        arrivals = pool.arrivals
        quorum.late.add_to(quorum.total)
        done = {*this.answers, *this.empty, *this.failed}
        without = {*done, *quorum.answers.missing, *quorum.late.open.missing, *(() if waits else pool.away())}
        if quorum.total.avoids_lost and len(pool.all() - without - this.lost) >= this.cohort.wanted:
            without |= this.lost
        probability = this.cohort.probability
        options: dict[str, Any] = {"without": sorted(without)}
        if probability is None:
            options["count"] = int(this.cohort.wanted) - len(this.answers)
        else:
            options["probability"] = probability
        selected, this.selected = this.selected or roles.select(options), None
        clients = [client for client in selected if client not in without]
        nobody_drawn = probability is not None and without < pool.all()
        if clients or quorum.answers.missing or nobody_drawn:
            return clients
        if selected and done.issuperset(selected):
            return []  # the selector insists on these
        if done >= pool.all() | set(selected):
            if len(this.answers) + len(this.empty) >= this.cohort.at_least:
                return []  # the others have no samples
            raise this.failure(len(pool.all())) from this.first_error
        deadline.report(roles.role.logger, "round %d is waiting for clients to return", this.shown)
        needs_arrival = not (waits or quorum.late.open.missing) and pool.all() - done <= pool.away()
        pool.wait(arrivals, poll_s(LOOK_EVERY_S) if needs_arrival else LOOK_EVERY_S)
