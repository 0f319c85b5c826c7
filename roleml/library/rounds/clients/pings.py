"""Pings, which tell an absent client from a busy one when presence does not show its outage."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.library.rounds.backend import backend_of
from roleml.library.rounds.clients.answers import Answer, Answers
from roleml.shared.deadline import Deadline

#: the time from a call to the first ping; each further ping doubles the time since the call
FIRST_PING_S = 60.0
#: the time limit for a ping during a task. It is long, since a ping queues behind the task's model.
BUSY_TIMEOUT_S = 600.0
#: the time limit for a ping to a client that has no task
IDLE_TIMEOUT_S = 5.0


class Pings:
    """A failure detector for tasks that have no deadline. An actor replies to pings while its roles work."""

    def __init__(self, role: Role) -> None:
        self._role = role
        #: the actors that have not replied to their last ping
        self._silent: set[str] = set()

    def reachable(self, clients: Collection[RoleInstanceID]) -> list[RoleInstanceID]:
        """Return the clients without those that have missed a ping before, and miss another one now."""
        self._ping([client for client in clients if client.actor_name in self._silent], IDLE_TIMEOUT_S)
        return [client for client in clients if client.actor_name not in self._silent]

    def keep_only(self, clients: Collection[RoleInstanceID]) -> None:
        """Forget the missed pings of all other clients."""
        self._silent &= {client.actor_name for client in clients}

    def answers(self, calls: Answers) -> Iterator[Answer]:
        """Yield the answers of all calls. Once one has succeeded, a client that misses a ping is lost."""
        wait = Deadline()
        durations_s = []
        while calls.pending:
            for answer in calls.until(Deadline(max(FIRST_PING_S, wait.waited_s))):
                if answer.error is None:
                    durations_s.append(answer.seconds)
                yield answer
                del answer  # with its update, before the next one is decoded
            if durations_s:
                for client in self._ping(sorted(calls.pending), max(BUSY_TIMEOUT_S, *durations_s)):
                    calls.lose(client)

    def _ping(self, clients: Collection[RoleInstanceID], timeout_s: float) -> list[RoleInstanceID]:
        """Ping the clients' actors, and return the clients without any reply. An error is a reply, too."""
        targets = list(filter(backend_of(self._role).is_actor, clients))
        if not targets:
            return []
        replies = self._role.base.parameters(self._role.name, targets, "train2", timeout_s)
        silent = []
        for client, reply in zip(targets, replies, strict=True):
            self._silent.discard(client.actor_name)
            if isinstance(reply, TimeoutError):
                self._silent.add(client.actor_name)
                silent.append(client)
        return silent
