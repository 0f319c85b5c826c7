"""The main thread waits until something happens, or a signal arrives."""

from __future__ import annotations

import queue
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future

import pytest

import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context
from roleml.shared.waiting import Milestone, first_result, take
from tests.actors import DEADLINE_S, in_thread


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda: take(queue.SimpleQueue()), id="for an item"),
        pytest.param(lambda: first_result(Future()), id="for a result"),
        pytest.param(lambda: Milestone().wait(), id="for a milestone"),
    ],
)
def test_a_signal_that_another_thread_receives_ends_the_wait(wait: Callable[[], object]) -> None:
    """Python runs the signal handler in the main thread, which must wake up from its wait for this."""
    with pytest.raises(KeyboardInterrupt):
        _interrupted(wait)


@pytest.mark.slow
def test_a_signal_that_another_thread_receives_ends_the_wait_for_an_actor() -> None:
    with rml.Actor(Context.build(ActorProfile("alone"))) as actor:
        actor.start()  # on a busy machine, the signal would interrupt this instead of the wait
        with pytest.raises(KeyboardInterrupt):
            _interrupted(actor.wait)


def _interrupted(wait: Callable[[], object]) -> None:
    threading.Timer(0.2, signal.raise_signal, [signal.SIGINT]).start()
    wait()


def test_a_milestone_ends_the_wait_of_each_thread() -> None:
    milestone = Milestone()
    waits = [in_thread(milestone.wait) for _ in range(3)]
    milestone.reach()
    for wait in [*waits, in_thread(milestone.wait)]:
        wait.result(DEADLINE_S)


def test_the_first_result_is_returned_and_the_first_error_raised() -> None:
    open_one, done, failed = Future[int](), Future[int](), Future[int]()
    done.set_result(1)
    failed.set_exception(ValueError("no"))
    assert first_result(open_one, done, failed) == 1
    with pytest.raises(ValueError, match="no"):
        first_result(open_one, failed, done)
