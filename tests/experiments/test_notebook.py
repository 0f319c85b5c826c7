"""The progress of a simulation in a notebook."""

from __future__ import annotations

from pathlib import Path

import nbclient
import nbformat
import pytest

ROOT = Path(__file__).resolve().parents[2]
CODE = """
from roleml.simulation import Experiment, run

experiment = Experiment.load("config.yaml")
run(experiment.changed(commands=["start --num_rounds 2 --select_ratio 0.2"])).result["rounds"]
"""
MISTAKE = """
import pathlib, roleml.essentials as rml

class Boss(rml.Role, rml.Runnable):
    def run(self):
        self.logger.warning("look out")
        return {}["missing"]

mistaken = Experiment(pathlib.Path("x.yaml"), {"profiles": [{"name": "a", "roles": {"boss": Boss}}]})
run(mistaken)
"""


@pytest.mark.slow
@pytest.mark.filterwarnings("default")  # These warnings come from the client of the kernel.
def test_a_cell_has_one_output_for_the_progress() -> None:
    cells = [nbformat.v4.new_code_cell(code) for code in (CODE, MISTAKE, "run(mistaken, verbose=True)")]
    notebook = nbformat.v4.new_notebook(cells=cells)
    resources = {"metadata": {"path": str(ROOT / "examples" / "fedavg")}}
    nbclient.NotebookClient(
        notebook, timeout=200, kernel_name="python3", resources=resources, allow_errors=True
    ).execute()
    progress, result = notebook.cells[0].outputs
    assert progress.data["text/plain"].startswith("round 2/2  accuracy ")
    assert "<b>round 2/2</b>" in progress.data["text/html"]
    assert result.data["text/plain"] == "2"
    progress, error = notebook.cells[1].outputs
    assert "look out" in progress.data["text/html"]
    assert "line 6, in run" in progress.data["text/html"]
    assert error.ename == "RunEndedError"
    assert any("INFO" in each.get("text", "") for each in notebook.cells[2].outputs)
