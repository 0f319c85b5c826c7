"""The client pool: it asks the members of a relationship, and yields their answers as they arrive."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from weakref import WeakKeyDictionary

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange
from roleml.library.rounds.backend import Messages
from roleml.library.rounds.clients.answers import RETURN_S, Answer, Answers
from roleml.library.rounds.clients.pings import Pings
from roleml.library.rounds.clients.presence import CLIENT, Clients
from roleml.library.rounds.transfers.sent_models import KeptModels, SentModels, broker_mailbox
from roleml.messaging.mailbox import Mailbox
from roleml.shared.deadline import Deadline
from roleml.shared.errors import option_error


class ClientPool(Clients):
    """The members of a relationship, as a role asks them. A lost or broken client does not stop the others.

    The role reports their presence from a member handler::

        @MemberHandler("client")
        def on_client(self, client, change):
            self.pool.record(client, change)

    Without it, all clients count as online, and RabbitMQ keeps the task of a lost one until it is back.
    """

    def __init__(self, role: Role, relationship: str = CLIENT) -> None:
        super().__init__(role, relationship)
        #: ordered by age, and not by address, so that a run with the virtual clock repeats
        self._open: WeakKeyDictionary[Answers, None] = WeakKeyDictionary()
        self._open_lock = threading.Lock()
        self._listeners: list[Callable[[RoleInstanceID], object]] = []
        self._kept_models = KeptModels()
        self._pings = Pings(role)
        self._is_pinging = False
        self._expects_returns = False
        #: for each client that was called while online: infinity, or `RETURN_S` after its loss
        self._back_by_s: dict[RoleInstanceID, float] = {}

    def expect_returns(self) -> None:
        """Give each lost client a minute to return, even in calls that do not wait for offline clients.

        A real broker keeps the client's task meanwhile, so a reset of its line costs no answer. Without a
        broker, this has no effect.
        """
        self._expects_returns = broker_mailbox(self._role) is not None

    def is_expected(self, client: RoleInstanceID) -> bool:
        """Return True if a client is online, or may still return: see `expect_returns`."""
        return not self.is_away(client) or self._back_by_s.get(client, -math.inf) > time.monotonic()

    def expected(self) -> list[RoleInstanceID]:
        """Return the `online` clients and those that may still return, in the order of their names."""
        online = self.online()
        returning = [client for client in list(self._back_by_s) if self.is_expected(client)]
        return sorted(self.all().intersection(returning).union(online)) if returning else online

    @contextmanager
    def pinging(self) -> Iterator[None]:
        """Within a block, let calls without a time limit give up the clients that do not reply to a ping.

        This ends the wait for a client whose outage is hidden from presence. A busy client is waited for.
        A pool that expects returns relies on presence instead, since a ping may queue behind a slow download.
        """
        self._is_pinging = not self._expects_returns
        try:
            yield
        finally:
            self._is_pinging = False

    def reachable(self) -> list[RoleInstanceID]:
        """Return the `expected` clients, without those that `pinging` has given up and that stay silent."""
        return self._pings.reachable(self.expected())

    def add_listener(self, listener: Callable[[RoleInstanceID], object]) -> None:
        """Call a function with each client whose presence has changed. It runs in the member handler."""
        self._listeners.append(listener)

    def online(self) -> list[RoleInstanceID]:
        """Return the clients that are not known to be offline, in the order of their names."""
        return sorted(self.all() - self.away())

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Report that a client has joined, is lost, is back or has left, so that no call waits in vain."""
        with self._open_lock:
            is_gone = change == "left" and client in self._away
            super().record(client, change)
            if change == "left":
                self._back_by_s.pop(client, None)
            elif client in self._back_by_s:
                self._back_by_s[client] = time.monotonic() + RETURN_S if change == "lost" else math.inf
            waiting = list(self._open)
        for answers in waiting:
            if is_gone:
                answers.give_up(client)
            else:
                answers.record(client, change)
        for listener in self._listeners:
            listener(client)

    def forget_former_clients(self) -> None:
        """Drop all that is known of the clients that have left, such as the models that they have kept."""
        super().forget_former_clients()
        self._kept_models.keep_only(self.all())
        self._pings.keep_only(self.all())

    def ask(
        self,
        channel: str,
        messages: Messages,
        *,
        timeout_s: float | None = None,
        quorum: int | None = None,
        waits: bool = False,
        key: str = "",
    ) -> Iterator[Answer]:
        """Call a task of each client with its message, and yield the outcomes as they arrive.

        The calls begin with the iteration. When it ends, also by `break`, the remaining tasks are cancelled.
        A client that is lost or whose task fails yields an answer with an `error`. A late one yields nothing.
        If all tasks fail, a warning says so.

        Args:
            timeout_s: end after this many seconds.
            quorum: end after this many answers without an error.
            waits: wait for clients that go offline, instead of giving them up.
            key: the key of the tasks: see `Role.call_task`.
        """
        if quorum is not None and quorum < 1:
            raise option_error("quorum", f"is {quorum}; write a number of answers, at least 1")
        with self.calls(channel, key=key, waits=waits) as answers:
            answers.ask(messages)
            arrived = 0
            failed: list[Answer] = []
            for answer in answers.until(Deadline(timeout_s)):
                if answer.error is not None and not answer.lost:
                    failed.append(answer)
                yield answer
                if answer.error is None:
                    arrived += 1
                if arrived == quorum:
                    break
            if len(failed) == len(messages):
                warn_that_all_failed(self._role, channel, failed)
            late = answers.missing
            if late:
                names = ", ".join(map(str, sorted(late)[:5])) + ", ..." * (len(late) > 5)
                self._role.logger.info("no longer waiting for %s of %s", channel, names)

    def calls(self, channel: str, *, key: str = "", waits: bool = False) -> Answers:
        """Return an empty set of open calls of the task `channel`, to which `Answers.ask` adds clients.

        `key` is the key of the tasks: see `Role.call_task`.
        """
        answers = _PoolAnswers(self, channel, key, waits)
        with self._open_lock:
            self._open[answers] = None
        return answers


def warn_that_all_failed(role: Role, task: str, failed: list[Answer]) -> None:
    """Log once that a task has failed at every client that was called, with the first client's error."""
    if failed:
        first = min(failed, key=lambda answer: answer.client)
        warn_once(
            role.logger, f"every call of {task!r} failed; the error of {first.client} is: {first.error}"
        )


class _PoolAnswers(Answers):
    """Calls that know from their pool which clients are offline."""

    def __init__(self, pool: ClientPool, channel: str, key: str, waits: bool) -> None:
        super().__init__(pool._role, channel, key=key, waits=waits)
        self._pool = pool
        #: the names of called roles that are not in the pool, such as a peer beside each trainer
        self._other_roles: frozenset[str] = frozenset()

    @cached_property
    def _sent_models(self) -> SentModels | None:  # in the constructor, the role may have no actor yet
        kept = self._pool._kept_models
        mailbox = getattr(self._role.base, "_mailbox", None)
        if not isinstance(mailbox, Mailbox):
            return None
        if kept.sends_changes:
            from roleml.library.rounds.transfers.sent_changes import SentChanges  # needs NumPy

            return SentChanges(self._role, self._channel, mailbox, kept)
        return SentModels(self._role, self._channel, mailbox, kept) if mailbox.transport.keeps_tasks else None

    def ask(self, messages: Messages) -> None:
        members = self._pool.all()
        self._other_roles |= {client[1] for client in messages if client not in members}
        if self._pool._expects_returns:
            with self._pool._open_lock:
                online = members.intersection(messages) - self._pool.away()
                self._pool._back_by_s |= dict.fromkeys(online, math.inf)
        super().ask(messages)
        for client in filter(self._pool.is_away, messages):  # offline since it was selected
            self._record_offline(client)
        if self._other_roles:
            offline_actors = {client.actor_name for client in self._pool.away() & members}
            for client in messages:
                if client not in members and client[0] in offline_actors:
                    self._record_offline(client)

    def _record_offline(self, client: RoleInstanceID) -> None:
        """Give up a client that was called while offline, unless it may still return."""
        if self._pool.is_away(client) and client not in self._pool.all():
            self.give_up(client)
        elif self._expected_back_s(client) > time.monotonic():
            self.record(client, "lost")
        else:
            self.lose(client)

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Record a change of a client's presence, which also holds for the other roles of its actor."""
        super().record(client, change)
        if change in ("lost", "back"):
            for name in sorted(self._other_roles - {client.instance_name}):
                super().record(RoleInstanceID(client.actor_name, name), change)

    def until(self, deadline: Deadline) -> Iterator[Answer]:
        if self._pool._is_pinging and deadline.timeout_s is None and not self._waits:
            return self._pool._pings.answers(self)
        return super().until(deadline)

    def _known_away(self) -> set[RoleInstanceID]:
        return self._pool.away()

    def _expected_back_s(self, client: RoleInstanceID) -> float:
        if not self.awaits_returns:
            return -math.inf
        back_by_s = self._pool._back_by_s
        if client[1] in self._other_roles:  # it returns with the member in its actor
            client = next((each for each in list(back_by_s) if each[0] == client[0]), client)
        return back_by_s.get(client, -math.inf)
