"""The bindings of the queue that the actors of a process share, on a simulated broker."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from roleml.messaging.rabbitmq.bindings import Bindings
from roleml.messaging.rabbitmq.steps import ChannelSteps, Steps
from roleml.messaging.rabbitmq.topology import presence_binding
from roleml.shared.deadline import StopDeadline

WANTED = presence_binding("a")


class Broker:
    """A broker that answers at once. It is the connection, its channels and the operations, too."""

    def __init__(self) -> None:
        self.channels = self
        self.bound: set[str] = set()
        #: called before the answer to an operation that removes a binding
        self.meanwhile: Callable[[], Any] = list

    def run(self, make_steps: ChannelSteps, stop: StopDeadline | None = None) -> None:
        self._go_on(make_steps(cast(Any, self)), None)

    run_if_ready = run

    def aside(self, make_steps: ChannelSteps) -> Callable[..., None]:
        def begin(*, callback: Callable[[Any], None]) -> None:
            self.run(make_steps)
            callback(None)

        return begin

    def _go_on(self, steps: Steps, answer: Any) -> None:
        with contextlib.suppress(StopIteration):
            steps.send(answer)(callback=lambda answer: self._go_on(steps, answer))

    def queue_bind(self, queue: str, exchange: str, key: str, _: Any, callback: Callable[..., Any]) -> None:
        self.bound.add(key)
        callback(SimpleNamespace())

    def queue_unbind(self, queue: str, exchange: str, key: str, _: Any, callback: Callable[..., Any]) -> None:
        self.bound.discard(key)
        self.meanwhile()
        callback(SimpleNamespace())


def test_a_binding_that_is_wanted_again_while_it_is_removed_is_made_again() -> None:
    broker = Broker()
    bindings = Bindings(cast(Any, broker))
    bindings.add("first", [WANTED], StopDeadline())
    broker.meanwhile = lambda: bindings.add("second", [WANTED], StopDeadline())
    bindings.remove("first", [WANTED], StopDeadline())
    assert broker.bound == {WANTED.key}
    broker.meanwhile = list
    bindings.remove("second", [WANTED], StopDeadline())
    assert not broker.bound
