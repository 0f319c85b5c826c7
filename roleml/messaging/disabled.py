"""The transport without a broker: the roles of an actor reach only each other."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.filters import Filters, Stamps
from roleml.messaging.transport import Absence, Presence, Receiver, RollCall, Stats, Transport


class DisabledTransport(Transport):
    """A transport that returns every message, with the reason ``DISABLED``. Its URL is ``disabled://``."""

    _absence = Absence.DISABLED

    def __init__(self, name: str, url: str = "disabled://") -> None:
        super().__init__(name)
        self._receiver: Receiver | None = None

    @classmethod
    def check(cls, url: str, name: str) -> None: ...

    def start(self, receiver: Receiver) -> None:
        self._receiver = receiver

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        if self._receiver is not None:
            for envelope in envelopes:
                self._receiver.returned(envelope, self._absence)

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None: ...
    def open(self, endpoint: str) -> None: ...
    def forgive(self, tasks: Iterable[tuple[str, str]]) -> None: ...
    def unbind(self, endpoint: str, *, keep_tasks: bool = False) -> None: ...
    def complete_upload(self, task_id: str) -> None: ...
    def offer(self, endpoint: str, channel: str) -> None: ...
    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None: ...
    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        return True

    def unsubscribe(self, source: Address, channel: str) -> None: ...
    def watch(self, actor: str) -> None: ...
    def unwatch(self, actor: str) -> None: ...
    def announce(self, state: Presence) -> None: ...

    def follow(self, source: Address, channel: str, stream: int | None) -> None: ...
    def is_awaited(self, roll_call: RollCall) -> bool:
        return False

    def is_dormant(self, address: Address) -> bool:
        return False

    def stats(self) -> Stats:
        return super().stats()

    def mark_killed(self) -> None: ...

    def stop(self) -> None: ...


class ForkedTransport(DisabledTransport):
    """The replacement, in a forked child, for a transport that works only in the parent."""

    _absence = Absence.FORKED

    @property
    def has_broker(self) -> bool:
        return False

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None:
        self.open(endpoint)

    def open(self, endpoint: str) -> None:
        raise MsgConnectionError(f"cannot serve {self.name}/{endpoint}: {self._absence.value}")
