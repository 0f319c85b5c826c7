"""Commands that lock a folder, start other processes or get a signal, on Windows."""

from __future__ import annotations

import json
import time

import numpy as np
import pytest

from tests.programs import write_application
from tests.windows.keyboard import press, start_with_keyboard
from tests.windows.wine import TIMEOUT_S

TRAIN = ["train", "digits", "--model", "mlp", "--clients", "2"]
ENDLESS = [*TRAIN, "--rounds", "100000"]
READ_STATE = "import pathlib, roleml.runs.run as runs; print(runs.Run.read(pathlib.Path('results')).state)"
ACTORS = """\
profiles:
- {name: host, roles: {echo: application.Echo}}
- {name: client, relationships: {echo: host/echo}, roles: {asker: application.Asker}}
"""


def until(condition):
    end_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.1)


def write_study(windows, rounds):
    section = {"data": "digits", "model": "mlp", "clients": 2, "rounds": rounds}
    (windows.folder / "study.yaml").write_text(json.dumps({"federated": section}))


def test_a_training_cannot_be_resumed_while_it_runs_and_is_not_running_after_it_was_killed(windows):
    words = ["-m", "roleml", *ENDLESS, "--checkpoint", "saved", "--output", "results"]
    first = windows.start(*words)
    until(lambda: any(windows.folder.glob("saved/server*")) or first.process.poll() is not None)
    before = (windows.folder / "results/run.json").read_bytes()
    code, text = windows.run(*words, "--resume")
    assert (code, "another run is writing to" in text) == (2, True), text
    assert (windows.folder / "results/run.json").read_bytes() == before
    assert windows.run("-c", READ_STATE) == (0, "running\n")
    first.process.kill()
    first.end()
    assert windows.run("-c", READ_STATE) == (0, "interrupted\n")


def test_ctrl_break_ends_a_training_as_ctrl_c_does(windows):
    training = start_with_keyboard(windows, *ENDLESS, "--checkpoint", "saved", "--output", "results")
    until(lambda: any(windows.folder.glob("saved/server*")) or training.process.poll() is not None)
    press(windows, "Ctrl-Break")
    assert training.end() == 130, training.text
    assert json.loads((windows.folder / "results/run.json").read_text())["state"] == "interrupted"
    assert not (windows.folder / "results/.lock").exists()


def test_a_conductor_stops_its_actor_cleanly_at_the_end_of_its_input(windows):
    (windows.folder / "conductor.yaml").write_text(
        "{name: conductor, roles: {conductor: roleml.library.conductor.base.Conductor}}"
    )
    program = (
        "import io, sys; from roleml.cli.main import main; sys.stdin = io.StringIO(); "
        "sys.exit(main(['run', 'conductor.yaml']))"
    )
    code, text = windows.run("-c", program)
    assert (code, "actor now stopped" in text) == (0, True), text


@pytest.mark.parametrize("end", ["Ctrl-Break", "kill"])
def test_the_actors_of_a_batch_talk_and_stop_cleanly_however_it_ends(windows, broker_url, end):
    write_application(windows.folder)
    (windows.folder / "actors.yaml").write_text(ACTORS)
    (windows.folder / "common.yaml").write_text("log_file_path: logs")
    batch = start_with_keyboard(windows, "batch", "actors.yaml", "-c", "common.yaml", "--broker", broker_url)
    assert batch.line_with("asked and answered") == "client | asked and answered"
    if end == "kill":
        batch.process.kill()
    else:
        press(windows, end)
        assert batch.end() == 130, batch.text
    until(lambda: not windows.processes())
    logs = "".join(file.read_text() for file in (windows.folder / "logs").rglob("*.log"))
    assert logs.count("actor now stopped") == 2, batch.text + logs


def test_actors_in_processes_get_the_result_of_one_process(windows, broker_url):
    write_study(windows, 2)
    results = []
    for folder, flags in [("together", []), ("apart", ["--processes", "--broker", broker_url])]:
        code, text = windows.run("-m", "roleml", "simulate", "study.yaml", "-o", folder, *flags)
        assert code == 0, text
        with np.load(windows.folder / folder / "model.npz") as model:
            results.append({name: array.tolist() for name, array in model.items()})
    assert results[0]
    assert results[0] == results[1]


def test_a_sweep_completes_its_runs_also_through_a_launcher(windows):
    write_study(windows, 1)
    (windows.folder / "tools").mkdir()
    (windows.folder / "tools/launch.py").write_text(
        "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:]))"
    )
    words = ["sweep", "study.yaml", "--seeds", "2", "-o", "sweep", "--launcher", r"python tools\launch.py"]
    code, text = windows.run("-m", "roleml", *words)
    assert code == 0, text
    states = [json.loads(file.read_text())["state"] for file in windows.folder.glob("sweep/*/run.json")]
    assert states == ["complete", "complete"]


def test_an_interrupted_sweep_lets_its_run_clean_up(windows):
    write_study(windows, 100_000)
    sweep = start_with_keyboard(windows, "sweep", "study.yaml", "--seeds", "1", "-o", "sweep")
    until(lambda: any(windows.folder.glob("sweep/*/record.csv")) or sweep.process.poll() is not None)
    press(windows, "Ctrl-C")
    assert sweep.end() == 130, sweep.text
    (file,) = windows.folder.glob("sweep/*/run.json")
    assert json.loads(file.read_text())["state"] == "interrupted"
    until(lambda: not windows.processes())


def test_more_pipes_than_windows_can_wait_for_at_once_are_all_read(windows):
    program = """
from multiprocessing import Pipe
from roleml.shared.windows_children import wait
readers, writers = zip(*(Pipe(duplex=False) for _ in range(130)))
for index in (0, 70, 129):
    writers[index].send(index)
print(sorted(pipe.recv() for pipe in wait(readers, 60)), wait(readers, 0), wait([], 0))
"""
    assert windows.run("-c", program) == (0, "[0, 70, 129] [] []\n")
