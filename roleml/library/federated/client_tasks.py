"""The first contact with clients, which tells a server the requests that each of them understands."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import ChannelNotFoundError
from roleml.library.rounds.backend import backend_of

REPORT_TIMEOUT_S = 60.0


class ClientTasks:
    """The clients of a run, by the requests that they understand."""

    def __init__(self, role: Role) -> None:
        self._role = role
        #: the longest wait for a client's description; a client without one counts as having `train2`
        self.timeout_s: float | None = None
        self._with_train2: set[RoleInstanceID] = set()
        self._without_train2: set[RoleInstanceID] = set()

    def first_without_train2(self, clients: Collection[RoleInstanceID]) -> RoleInstanceID | None:
        """Return one of these clients that lacks the task `train2`, or None."""
        if self._without_train2.isdisjoint(clients):
            self._classify_new(clients)
        return next((client for client in clients if client in self._without_train2), None)

    def keep_only(self, clients: frozenset[RoleInstanceID]) -> None:
        """Forget all other clients. If one of them returns, it is asked again."""
        self._with_train2 &= clients
        self._without_train2 &= clients

    def _classify_new(self, clients: Collection[RoleInstanceID]) -> None:
        """Ask the clients that are not known yet whether they have the task `train2`, and remember it."""
        known = (self._with_train2, self._without_train2)
        actors = filter(backend_of(self._role).is_actor, clients)
        new = [client for client in actors if not any(client in each for each in known)]
        answers = dict(
            zip(new, self._role.base.parameters(self._role.name, new, "train2", self.timeout_s), strict=True)
        )
        self._with_train2.update(client for client in new if not isinstance(answers[client], Exception))
        # a role without the task raises this, and so does another implementation that lacks the question
        refused = [client for client in new if isinstance(answers[client], ChannelNotFoundError)]
        names = {client.actor_name for client in refused}
        if names:
            reports = self._role.base.reports_of(names, REPORT_TIMEOUT_S)
        else:
            reports = {}
        for client in refused:
            report = reports.get(client.actor_name)
            if not isinstance(report, Exception):  # else it has gone offline
                if isinstance(report, Mapping):
                    roles = report["roles"]
                else:
                    roles = {}
                tasks = roles.get(client.instance_name, {}).get("tasks", ())
                (self._with_train2 if "train2" in tasks else self._without_train2).add(client)
