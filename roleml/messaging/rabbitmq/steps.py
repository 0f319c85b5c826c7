"""Sequences of operations on a channel, written as generators. `operations` runs them.

``answer = yield step`` works like ``await``: it begins the step, and continues with the broker's answer.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

import pika
import pika.channel
import pika.exceptions
from pika.spec import Basic

from roleml.messaging.exceptions import MsgConnectionError

#: Yields functions that begin an operation of a channel, and call their ``callback`` when the broker answers.
Steps = Generator[Callable[..., Any], Any]
ChannelSteps = Callable[[pika.channel.Channel], Steps]


def together(*operations: Callable[..., Any]) -> Callable[..., Any]:
    """Return several operations on one channel as one step, whose answer is that to the last one.

    The broker works on them in order. If it refuses one, it closes the channel and ignores the others.
    They take one round trip, and one more for each earlier ``queue_unbind``, whose answer pika awaits.
    """

    def begin(*, callback: Callable[..., Any]) -> None:
        for operation in operations[:-1]:
            operation()
        operations[-1](callback=callback)

    return begin


def at_once(*steps: Callable[..., Any]) -> Callable[..., Any]:
    """Return steps on different channels as one step, whose answer is the list of theirs.

    They take one round trip together. The broker works on them in any order.
    """

    def begin(*, callback: Callable[[list[Any]], Any]) -> None:
        answers: dict[int, Any] = {}

        def take_answer(position: int, answer: Any) -> None:
            answers[position] = answer
            if len(answers) == len(steps):
                callback([answers[each] for each in range(len(steps))])

        for position, step in enumerate(steps):
            step(callback=partial(take_answer, position))

    return begin


def one(operation: str, *arguments: Any, **options: Any) -> ChannelSteps:
    """Return a sequence of a single operation, given the name of the channel's method."""

    def steps(channel: pika.channel.Channel) -> Steps:
        yield partial(getattr(channel, operation), *arguments, **options)

    return steps


def consume(channel: pika.channel.Channel, queue: str, take: Callable[..., Any], **options: Any) -> Steps:
    """Begin to consume on a channel that is not borrowed. If the broker closes it, raise the reason."""

    def begin(*, callback: Callable[[Any], Any]) -> None:
        def closed(_: Any, reason: BaseException) -> None:
            callback(reason)

        def begun(answer: Any) -> None:
            channel.remove_on_close_callback(closed)
            callback(answer)

        channel.add_on_close_callback(closed)
        channel.basic_consume(queue, take, callback=begun, **options)

    answer = yield begin
    if isinstance(answer, BaseException):
        raise answer


def delete_unused(queue: str) -> ChannelSteps:
    """Delete a queue without messages and consumers. Raises ``MsgConnectionError`` if it has some.

    This is for replicated queues, which do not support conditions.
    """

    def get(channel: pika.channel.Channel, *, callback: Callable[[Any], Any]) -> None:
        channel.add_callback(lambda _: callback(None), [Basic.GetEmpty])
        channel.basic_get(queue, lambda *message: callback(message))

    def steps(channel: pika.channel.Channel) -> Steps:
        declared = (yield partial(channel.queue_declare, queue, passive=True)).method
        if not declared.message_count and not declared.consumer_count:
            # These numbers may be 0 because the queue is slow. The next answer is certain.
            if (yield partial(get, channel)) is None:
                yield partial(channel.queue_delete, queue)
                return
            channel.close()  # requeues the message
        raise MsgConnectionError(f"the queue {queue} is not empty, or in use")

    return steps
