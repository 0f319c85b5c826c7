"""A simulation restores its process after Ctrl-C."""

from __future__ import annotations

import gc
import os
import random
import signal
import sys
import threading
from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.shared.executors import shared_pool
from roleml.simulation import Experiment, run
from roleml.simulation.actors.restartable import SimulatedProcess
from roleml.simulation.main_process.all_hosts import Hosts


class Brief(rml.Role, rml.Runnable):
    def run(self) -> None:
        pass


def settings_of_the_process() -> list[object]:
    return [
        gc.isenabled(),
        shared_pool().limit,
        os.getcwd(),
        list(sys.path),
        random.getstate(),
        signal.getsignal(signal.SIGINT),
        [thread for thread in threading.enumerate() if "simulated" in thread.name],
    ]


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("in_run", "in_cleanup", "completed"),
    [(1, 0, "ba"), (1, 1, "ba"), (0, 1, "ba"), (1, 2, "a"), (0, 2, "a")],
)
def test_the_process_is_restored_however_often_ctrl_c_is_pressed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_run: int, in_cleanup: int, completed: str
) -> None:
    start, stop, stopped = Hosts.start, SimulatedProcess.stop, list[str]()

    def press(times: int) -> None:
        for _ in range(times):
            signal.raise_signal(signal.SIGINT)

    def start_and_press(hosts: Hosts) -> None:
        start(hosts)
        press(in_run)

    def stop_and_press(process: SimulatedProcess, timeout_s: float) -> None:
        stop(process, timeout_s)
        press(in_cleanup if process.actor.profile.name == "b" else 0)
        stopped.append(process.actor.profile.name)

    monkeypatch.setattr(Hosts, "start", start_and_press)
    monkeypatch.setattr(SimulatedProcess, "stop", stop_and_press)
    monkeypatch.setattr(shared_pool(), "limit", 77)
    actors = [{"name": name, "workdir": str(tmp_path), "roles": {"x": Brief}} for name in "ab"]
    experiment = Experiment(tmp_path / "config.yaml", {"profiles": actors})
    before = settings_of_the_process()
    with pytest.raises(KeyboardInterrupt):
        run(experiment)
    assert settings_of_the_process() == before
    assert any(each is before for each in gc.get_objects()), "it is still frozen"
    assert "".join(stopped) == completed
