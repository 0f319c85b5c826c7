"""The shares of workers, and their calls as the main process sees them, without a process."""

from __future__ import annotations

import pickle
import queue
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from roleml.messaging.lines import Line
from roleml.simulation import Experiment, WorkerEndedError
from roleml.simulation.worker_processes.handles import reason, some_of
from roleml.simulation.worker_processes.placement import divide_among_workers
from roleml.simulation.worker_processes.remote import RemoteWorker
from roleml.simulation.worker_processes.serving import LOGGED, RETURNED, Setup

DEADLINE_S = 60


class Far:
    """A remote worker, with what it sends to the other machine and what it reports."""

    def __init__(self) -> None:
        self.sent: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self.reported: list[Any] = []
        self.line = Line(lambda objects: list(map(self.sent.put, objects)))
        setup = Setup(Experiment(Path("a.yaml"), {}), [{"name": "c1"}], "embedded://secret")
        report = self.reported.append
        self.worker = RemoteWorker("far", self.line, setup, lambda *what: report(what), report, report)

    def tell(self, *messages: tuple[Any, ...]) -> None:
        self.line.deliver([pickle.dumps(each) for each in messages])


@pytest.fixture
def far() -> Iterator[Far]:
    far = Far()
    yield far
    far.line.close(DEADLINE_S)


def test_a_remote_worker_is_not_told_the_url_of_the_broker(far: Far) -> None:
    far.worker.ask("start", {"c1"})
    setup, call = (pickle.loads(far.sent.get(timeout=DEADLINE_S)) for _ in range(2))
    assert (setup.broker, setup.configs, call) == ("", [{"name": "c1"}], (1, "start", ({"c1"},)))


def test_answers_find_their_calls_and_news_their_listeners(far: Far) -> None:
    first, second, error = far.worker.ask("a"), far.worker.ask("b"), KeyError("x")
    vars(error)["remote_traceback"] = "far away"
    far.tell((LOGGED, "line"), (2, None, error), (RETURNED, "c1", "x", None), (1, "value", None))
    assert (first.get(DEADLINE_S), far.reported) == ("value", ["line", ("c1", "x", None)])
    with pytest.raises(KeyError) as raised:
        second.get(DEADLINE_S)
    assert "far away" in str(raised.value.__cause__)


@pytest.mark.parametrize(("first", "is_reported"), [("build", True), ("stop", False)])
def test_all_calls_of_a_lost_worker_fail_and_its_loss_counts_only_before_the_stop(
    far: Far, first: str, is_reported: bool
) -> None:
    waiting = far.worker.ask(first)
    far.line.close()
    with pytest.raises(WorkerEndedError, match="far with c1 has left the broker"):
        waiting.get(DEADLINE_S)
    with pytest.raises(WorkerEndedError):
        far.worker.ask("sent").get(DEADLINE_S)
    assert bool(far.reported) is is_reported


def test_the_line_of_a_stopped_worker_is_closed(far: Far) -> None:
    stopped = far.worker.ask("stop")
    far.tell((1, None, None))
    far.worker.stop(stopped, failed=False)
    with pytest.raises(BrokenPipeError):
        far.line.send(0)


@pytest.mark.parametrize(
    ("workers", "shares"), [(1, []), (2, [["a", "c"], ["b"]]), (5, [["a"], ["b"], ["c"]])]
)
def test_only_actors_with_equal_roles_are_dealt_out_and_no_worker_is_empty(workers: int, shares: Any) -> None:
    configs = {name: {"roles": {"x": {}}} for name in ("conductor", *"abc")} | {"s": {"roles": {"y": {}}}}
    assert divide_among_workers(configs, workers) == shares


def test_three_names_are_shown_and_the_others_counted() -> None:
    assert (some_of("abc"), some_of("abcde")) == ("a, b, c", "a, b, c and 2 more")


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (0, "has ended with exit code 0; its last output"),
        (-signal.SIGKILL, "was ended by signal SIGKILL; usually, because memory ran out"),
        (-signal.SIGSEGV, "was ended by signal SIGSEGV; a library has crashed"),
    ],
)
def test_the_end_of_a_worker_is_explained_by_its_exit_code(code: int, text: str) -> None:
    assert reason("w", ["a"], code).startswith(f"w with a {text}")
