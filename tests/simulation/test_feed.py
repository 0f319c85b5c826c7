"""Metrics, logs and errors of a simulation reach the record and the user."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.library.recorder.entries import RECORD, read_record
from roleml.library.recorder.logs import LOGS, read_logs
from roleml.library.recorder.progress import Progress
from roleml.library.recorder.record import gaps_of
from roleml.simulation import Experiment, run

CODE = """\
import roleml.essentials as rml

def mistake():
    return {}["missing"]

class Talker(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        self.logger.info("I talk")
        for step in range(1, 21):
            self.metrics.log(step, loss=1 / step)

class InRun(Talker):
    def run(self):
        mistake()

class InConstructor(Talker):
    def __init__(self):
        mistake()

class InTask(rml.Role):
    @rml.Task(expand=True)
    def work(self, caller):
        mistake()

class Model:
    def train(self, data): mistake()
    def test(self, data=None): return {}
    def get_params(self): return {"w": 1.0}
    def set_params(self, params): pass

def data():
    return [([1.0], [0])]
"""
FEDERATED = """
profiles: [{name: server}, {name: c1}]
roles:
  server:
    client-selector: random-selector
    configurator: configurator
    aggregator: {class: aggregator, impl: {merger: average}}
    coordinator: {class: coordinator, options: {rounds: 1}, impl: {model: mine.Model}}
  c1: {trainer: {class: epoch, impl: {model: mine.Model, dataset: mine.data}}}
relationship_rules: {server: {client: c1/trainer}, conductor: {coordinator: server}}
experiment: {commands: [call coordinator run]}
"""
LIST = "profiles: [{name: a, roles: {x: mine.CLASS}}, {name: b, roles: {x: mine.CLASS}}]"
CONDUCTED = """
profiles: [{name: c, count: 2}]
roles: {c.*: {x: {class: mine.CLASS}}}
relationship_rules: {conductor: {x: c1}}
experiment: {commands: [call x work]}
"""
PLACE = "mine.py, line 4, in mistake"
WORKERS = [1, pytest.param(2, marks=pytest.mark.slow)]


@pytest.fixture(autouse=True)
def application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(CODE)


@pytest.mark.parametrize("workers", WORKERS)
def test_the_record_is_whole_without_messages_or_memory(workers: int) -> None:
    Path("config.yaml").write_text(LIST.replace("CLASS", "Talker"))
    experiment, folder, shown = Experiment.load("config.yaml"), Path("run"), list[Progress]()
    outcome = run(experiment, record=folder, on_progress=shown.append, workers=workers, keep_metrics=False)
    found = sorted((entry.source.actor_name, entry.step) for entry in read_record(folder / RECORD))
    assert found == [(name, step) for name in "ab" for step in range(1, 21)]
    assert sorted(line.actor for line in read_logs(folder / LOGS) if line.text == "I talk") == ["a", "b"]
    assert (outcome.metrics, outcome.messages_sent, gaps_of(folder)) == ([], 0, [])
    assert (shown[-1].position, shown[-1].finished) == ("step 20", True)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("workers", WORKERS)
@pytest.mark.parametrize("role", ["InRun", "InConstructor", "InTask"])
def test_an_error_shows_its_file_and_line(
    role: str, workers: int, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("config.yaml").write_text((CONDUCTED if role == "InTask" else LIST).replace("CLASS", role))
    assert main(["simulate", "config.yaml", "-o", "run", "-w", str(workers)]) != 0
    assert capsys.readouterr().err.count(f'  {PLACE}\n    return {{}}["missing"]\n') == 1
    failure = Path("run/report.html").read_text().partition("The run failed")[2].partition("</div>")[0]
    assert "KeyError" in failure
    assert failure.count(PLACE) == 1
    assert any(re.search(r"mine.py\D+4,? in mistake", line.text) for line in read_logs(Path("run", LOGS)))


def test_an_error_in_the_model_of_a_client_shows_its_line(capsys: pytest.CaptureFixture[str]) -> None:
    Path("config.yaml").write_text(FEDERATED)
    assert main(["simulate", "config.yaml", "-o", "run"]) == 1
    log, error = capsys.readouterr()
    assert PLACE in log.partition("continues without c1/trainer")[2]
    assert PLACE in error
    assert {line.actor for line in read_logs(Path("run", LOGS)) if PLACE in line.text} == {"c1", "server"}
