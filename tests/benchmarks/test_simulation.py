"""The comparison of simulators counts their imports alike."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import benchmarks.simulations
from benchmarks.simulations import simulation

pytestmark = pytest.mark.extra

#: A simulator whose import and whose rounds each advance the clock of the test.
SIMULATOR = """\
from benchmarks.simulations.federated import time

time.now_s += {early_s}

def simulate(task):
    time.now_s += {late_s} + 10
    return 10, 0.5
"""


def test_an_import_counts_the_same_at_the_top_of_a_module_and_on_first_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from benchmarks.simulations import federated  # needs torch

    clock = SimpleNamespace(now_s=0, perf_counter=lambda: clock.now_s, process_time=time.process_time)
    monkeypatch.setattr(federated, "time", clock)
    monkeypatch.setattr(benchmarks.simulations, "__path__", [str(tmp_path)])
    (tmp_path / "federated_eager.py").write_text(SIMULATOR.format(early_s=3, late_s=0))
    (tmp_path / "federated_lazy.py").write_text(SIMULATOR.format(early_s=0, late_s=3))

    def measure_here(program: simulation.Program, task: dict[str, object]) -> simulation.Measured:
        federated.main(json.dumps([program.simulator, task, {}]))
        del sys.modules[f"benchmarks.simulations.federated_{program.simulator}"]
        return json.loads(capsys.readouterr().out)

    monkeypatch.setattr(simulation, "measure", measure_here)
    with_pfl = simulation.LOGISTIC[0]
    comparison = with_pfl._replace(
        ours=simulation.Program("a", "lazy"), theirs=simulation.Program("b", "eager")
    )
    task = {"model": "logistic", "clients": 1, "per_round": 1, "rounds": 1}
    [row] = simulation.compare("logistic", task, (comparison,), 1)
    assert (row.value, row.absolute) == (1, "13.0 s / 13.0 s")
