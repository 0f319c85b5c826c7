"""The ranks of a script, without torch: their batches, their answers, and their end."""

from __future__ import annotations

import shlex
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.script_clients import loop, supervision
from roleml.library.script_clients.process import Script
from roleml.library.script_clients.ranks import BatchDivider, RankAnswer, merge_answers
from roleml.library.script_clients.rendezvous import Place, Rendezvous
from roleml.library.script_clients.roles import ScriptTrainer
from roleml.shared.launchers import SITE_LAUNCHER
from roleml.shared.process_tree import is_running
from tests.actors import Actors

pytestmark = [pytest.mark.posix, pytest.mark.cold_starts]

#: Like torchrun, it gives each rank its own session. Unlike torchrun, it never ends one.
LAUNCHER = """
import os, subprocess, sys
environments = [{**os.environ, "RANK": rank, "WORLD_SIZE": "2"} for rank in "01"]
command = [sys.executable, *sys.argv[1:]]
ranks = [subprocess.Popen(command, env=each, start_new_session=True) for each in environments]
sys.exit(max(rank.wait() for rank in ranks))
"""
SCRIPT = """
import os, pathlib, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)

def hang():
    pathlib.Path(f"hangs-{os.getpid()}").touch()
    time.sleep(300)

if sys.argv[1] == "start":
    hang()
from roleml import federated
for round in federated.rounds({"w": 0.0}):
    if sys.argv[1] == "crash" and os.environ["RANK"] == "1":
        raise KeyError("broken")
    hang()
"""


@pytest.fixture
def launcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(supervision, "STOP_S", 0.5)
    monkeypatch.setattr(supervision, "LINGER_S", 2)
    Path("ranks.py").write_text(SCRIPT)
    return shlex.join([sys.executable, "-c", LAUNCHER])


def hanging() -> int:
    return sum(
        is_running(int(file.name.removeprefix("hangs-")), "ranks.py") for file in Path().glob("hangs-*")
    )


def wait_for_hanging(count: int) -> None:
    end_s = time.monotonic() + 60
    while hanging() != count:
        assert time.monotonic() < end_s
        time.sleep(0.05)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["start", "round"])
def test_a_stop_ends_all_ranks_and_the_script_does_not_start_again(launcher: str, moment: str) -> None:
    with ThreadPoolExecutor() as pool, closing(Script("ranks.py", [moment], launcher=launcher)) as script:
        training = pool.submit(script.train, None)
        wait_for_hanging(2)
    assert isinstance(training.exception(), RuntimeError)
    with pytest.raises(RuntimeError, match="does not start again"):
        script.train(None)
    assert not hanging()


@pytest.mark.slow
def test_the_crash_of_one_rank_ends_the_other_and_is_explained(launcher: str) -> None:
    with closing(Script("ranks.py", ["crash"], launcher=launcher)) as script:
        with pytest.raises(RuntimeError, match="KeyError: 'broken'"):
            script.train(None)
        assert not hanging()


@pytest.mark.slow
def test_a_cancelled_round_ends_all_ranks(launcher: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def cancel_when_both_hang() -> None:
        if hanging() == 2:
            raise TimeoutError

    monkeypatch.setattr(supervision, "check_cancelled", cancel_when_both_hang)
    with closing(Script("ranks.py", ["round"], launcher=launcher)) as script:
        with pytest.raises(TimeoutError):
            script.train(None)
        assert not hanging()


@pytest.mark.slow
def test_the_ranks_end_when_their_actor_is_killed(launcher: str) -> None:
    code = f"from {Script.__module__} import Script; Script('ranks.py', [1], launcher={launcher!r}).train(0)"
    with subprocess.Popen([sys.executable, "-c", code]) as actor:
        try:
            wait_for_hanging(2)
        finally:
            actor.kill()
    wait_for_hanging(0)


@pytest.mark.slow
def test_a_task_that_outlasts_its_trainer_gets_no_new_script() -> None:
    began, stopped = threading.Event(), threading.Event()
    outcome: Future[object] = Future()

    class Late(ScriptTrainer):
        @rml.Task(expand=True)
        def late(self, _: Any) -> None:
            self.model()
            began.set()
            stopped.wait(60)
            try:
                outcome.set_result(self.model())
            except RuntimeError as error:
                outcome.set_result(error)

    actors, trainer = Actors(), Late()
    try:
        actor = actors.make("site", {"trainer": trainer})
        actor.implement_element(
            "trainer", "model", ElementImplementation(constructor_args={"script": "a.py"})
        )
        actor.start()
        trainer.call_task(trainer.id, "late")
        assert began.wait(60)
        actor.stop(1)
    finally:
        stopped.set()
        actors.stop()
    assert "its role has ended" in str(outcome.result(60))


@pytest.mark.one_try("privacy")
def test_only_the_user_can_reach_the_socket() -> None:
    with Rendezvous.hosted() as (rendezvous, listener, _):
        assert Path(listener.getsockname()).parent == rendezvous.folder
        assert stat.S_IMODE(rendezvous.folder.stat().st_mode) == 0o700
    assert not rendezvous.folder.exists()


def test_a_site_refuses_the_launcher_of_a_handwritten_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SITE_LAUNCHER, "")
    with pytest.raises(ValueError, match="chosen by each site"):
        Script("a.py", launcher="env")


@pytest.mark.parametrize("samples", [1, 6, 13, 15, 16, 18])
@pytest.mark.parametrize("size", [2, 3])
def test_the_mean_over_the_ranks_is_that_of_each_whole_batch(samples: int, size: int) -> None:
    batches = [list(range(samples))[start : start + 6] for start in range(0, samples, 6)]
    dividers = [BatchDivider(partial(Place, rank, size), 6, samples) for rank in range(size)]
    passes = [list(divider(lambda: iter(batches))) for divider in dividers]
    for whole, *parts in zip(batches, *passes, strict=True):
        assert len(set(map(len, parts))) == 1
        is_divided = sorted(sample for part in parts for sample in part) == whole
        assert is_divided or (len(whole) < 6 and parts == [whole] * size)
    for divider, own in zip(dividers, passes, strict=True):
        assert divider.count_for_client(sum(map(len, own))) == divider.count_for_client(samples) == samples


@pytest.mark.parametrize(("second", "samples"), [(10, 10), (None, 10), (9, 19)])
def test_the_ranks_give_one_answer(second: int | None, samples: int) -> None:
    answers = [RankAnswer(None, second, {"loss": 3}), RankAnswer({"w": 1}, 10, {"loss": 1, "f1": 0.5})]
    assert merge_answers(answers) == ({"w": 1}, samples, {"loss": 2, "f1": 0.5})


@pytest.mark.extra
@pytest.mark.parametrize(("has_group", "batch"), [(True, 4), (False, 8)])
def test_a_rank_that_trains_alone_gets_whole_batches(
    has_group: bool, batch: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    import torch

    monkeypatch.setattr(loop, "place_without_actor", lambda: Place(0, 2))
    monkeypatch.setattr(torch.distributed, "is_initialized", lambda: has_group)
    data = torch.arange(32.0).reshape(16, 2), torch.arange(16) % 2
    first = next(loop.rounds(torch.nn.Linear(2, 2), data, batch_size=8, test=0, validation=0))
    assert [len(labels) for _, labels in first.batches()] == [batch, batch]


@pytest.mark.usefixtures("launcher")
def test_a_launcher_that_fails_at_once_is_named() -> None:
    script = Script("ranks.py", launcher="false")
    with closing(script), pytest.raises(RuntimeError, match="the launcher false runs it in place of python"):
        script.first()


NOISY_EXIT = """
import atexit, os, time

@atexit.register
def report_leaks():
    for number in range(1500):
        os.write(2, b"leaked %d\\n" % number)
        time.sleep(0.001)
    raise OSError("at the exit")

raise KeyError("broken")
"""


@pytest.mark.slow
def test_a_failure_shows_the_traceback_whatever_follows_it(tmp_path: Path) -> None:
    (tmp_path / "noisy.py").write_text(NOISY_EXIT)
    script = Script(str(tmp_path / "noisy.py"))
    with closing(script), pytest.raises(RuntimeError, match=r"(?s)line 11.*KeyError: 'broken'") as raised:
        script.first()
    assert len(str(raised.value).splitlines()) < 30
