"""The loop of a client's script, in this process."""

from __future__ import annotations

import os
from collections.abc import Iterator
from multiprocessing.connection import Connection, Pipe
from typing import Any
from unittest.mock import MagicMock, Mock

import numpy as np
import pytest

from roleml.library.script_clients import loop, process
from roleml.library.script_clients.loop import rounds
from roleml.library.script_clients.process import Script
from roleml.library.script_clients.ranks import RankAnswer
from roleml.library.script_clients.rendezvous import FOLDER, Rendezvous
from roleml.library.trainers.current_client import CLIENT, ROUND, client

pytestmark = pytest.mark.posix


@pytest.fixture
def actor(monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    ours, theirs = Pipe()
    join = Rendezvous.join

    def join_with_pipe(rendezvous: Rendezvous) -> Connection:
        join(rendezvous).close()
        return Connection(os.dup(theirs.fileno()))

    with ours, theirs, Rendezvous.hosted() as (rendezvous, _, _):
        monkeypatch.setenv(CLIENT, "[1, 3]")
        monkeypatch.setenv(FOLDER, str(rendezvous.folder))
        monkeypatch.setenv(ROUND, "0")
        monkeypatch.setattr(Rendezvous, "join", join_with_pipe)
        yield ours


@pytest.mark.parametrize(
    ("answer", "error"),
    [({"samples": -1}, "'samples' is -1"), ({"samples": 1.5}, "'samples' is 1.5"),
     ({"samples": 0, "loss": "low"}, "the metric 'loss' is a str"), (None, "a round has no answer")],
)  # fmt: skip
def test_a_round_needs_a_count_and_numbers(answer: Any, error: str) -> None:
    with pytest.raises((ValueError, TypeError, RuntimeError), match=error):
        [answer and each.answer(**answer) for each in rounds({})]


def test_a_script_has_one_loop_which_ends_with_the_result_of_the_run(actor: Connection) -> None:
    for message in ({}, ({"w": 1}, False, 3), ({"w": 5}, False, 6), ({"w": 9}, True, None)):
        actor.send(message)
    model = {"w": 0}
    for each in rounds(model):
        assert client().round == 3 * each.number
        model["w"] += 1
        each.answer(np.int64(each.number - 1), loss=np.float32(0.5))
    sent = [({"w": 0}, {}), RankAnswer({"w": 2}, 0, {"loss": 0.5}), RankAnswer({"w": 6}, 1, {"loss": 0.5})]
    assert ([actor.recv() for _ in sent], actor.poll(), model) == (sent, False, {"w": 9})
    with pytest.raises(RuntimeError, match="only one loop of rounds"):
        next(rounds(model))


@pytest.mark.parametrize(
    ("place", "of_run", "options", "client"),
    [
        ("[1, 3]", {"target": "z"}, {"source": "own", "target": "z", "alpha": 0.5, "clients": 3}, 1),
        ("[1, 3]", {"source": "run"}, {"source": "run", "target": "y", "clients": 3}, 1),
        ("[0, 1]", {}, {"source": "own", "target": "y"}, None),
    ],
)
def test_only_a_simulated_script_divides_its_own_data(
    actor: Connection,
    place: str,
    of_run: Any,
    options: Any,
    client: int | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(CLIENT, place)
    monkeypatch.setattr(loop, "read", read := MagicMock())
    for message in (of_run, ({}, False, 0), ({}, False, 1), ({}, True, None)):
        actor.send(message)
    for each in rounds({}, "own", target="y", alpha=0.5):
        each.batches("test")
        each.answer(1)
    read.assert_called_once_with(**options)
    read.return_value.batches.assert_called_once_with("test", client)


def test_a_round_without_data_says_where_to_name_them() -> None:
    with pytest.raises(ValueError, match="the rounds have no data"):
        next(rounds({})).arrays()


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The class of a script's process, whose model has the entries `w` and `n`."""
    started = Mock(return_value=Mock(ended=False))
    started.return_value.ask.return_value = [({"w": np.zeros(2), "n": np.array(1)}, {})]
    monkeypatch.setattr(process, "RunningScript", started)
    return started


def test_a_script_starts_at_its_first_use_and_again_after_its_end(started: Mock) -> None:
    script, running = Script("/a.py", [1], data={"source": "s"}, seed=4), started.return_value
    assert (script.param_kinds(), script.param_kinds()["w"]) == ({"w": "trained", "n": "other"}, "trained")
    started.assert_called_once_with(["/a.py", "1"], 0, 1, 4, [])
    running.ask.assert_called_once_with({"seed": 4, "source": "s"})
    running.ended = True
    script.finish()
    assert (started.call_count, running.close.call_count, running.finish.call_args.args[0][1]) == (2, 1, True)


@pytest.mark.parametrize(("name", "error"), [("w", r"has the shape \(2,\);"), ("other", "has no such entry")])
def test_weights_of_another_model_are_refused(started: Mock, name: str, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        Script("a.py").set_params({name: np.zeros(3)})


@pytest.mark.parametrize(("samples", "value", "warned"), [(1, 1, True), (0, 1, False), (1, 2, False)])
def test_a_round_with_samples_must_change_the_model(
    started: Mock, samples: int, value: float, warned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "warn_once", warn := Mock())
    script = Script("a.py")
    script.set_params({"w": np.ones(2)})
    started.return_value.ask.return_value = [RankAnswer({"w": np.full(2, value)}, samples, {"loss": 3})]
    assert (script.train(None), script.samples, warn.called) == ({"loss": 3}, samples, warned)
    assert script.get_params()["w"].tolist() == [value] * 2


def test_a_run_that_began_with_the_prefix_of_ddp_keeps_it(started: Mock) -> None:
    script = Script("a.py")
    script.set_params({"module.w": np.ones(2)})
    started.return_value.ask.return_value = [RankAnswer({"w": np.full(2, 3)}, 1, {})]
    script.train(None)
    assert list(started.return_value.ask.call_args.args[0][0]) == ["w"]
    assert script.get_params()["module.w"].tolist() == [3, 3]
