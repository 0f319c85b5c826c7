"""A simulation that is killed and restarted."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from tests.programs import ROOT, Program, run_program, write_application

EXAMPLES = {"fedavg": "start --num_rounds 12 --select_ratio 0.3"}
if os.environ.get("ROLEML_FAULTS"):  # it takes minutes
    EXAMPLES["drift"] = "start --num_rounds 5"


def outcome(text: str) -> Any:
    return json.loads(text.splitlines()[-1])["result"]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("example", EXAMPLES)
def test_a_killed_simulation_continues_with_its_last_round_and_has_the_same_result(
    example: str, tmp_path: Path
) -> None:
    """In `drift`, the server and the clients also have control variates."""
    config = str(ROOT / "examples" / example / "config.yaml")
    simulate = ["roleml", "simulate", config, "--json", "-v", "-c", EXAMPLES[example]]
    resume = [*simulate, "--checkpoint", "saved", "--resume"]
    code, undisturbed = run_program(tmp_path, *simulate)
    assert code == 0, undisturbed
    with Program(tmp_path, *resume) as program:
        program.line_with("round 3 test result")
        program.kill()
        program.end()
    code, resumed = run_program(tmp_path, *resume)
    assert code == 0, resumed
    assert "round 2 test result" not in resumed  # round 3 may have been killed before its checkpoint
    assert outcome(resumed) == outcome(undisturbed)

    code, again = run_program(tmp_path, *resume)
    assert code == 0, again
    assert "test result" not in again  # it was done
    assert outcome(again) == outcome(undisturbed)


@pytest.mark.slow
def test_existing_and_missing_checkpoints_are_errors(tmp_path: Path) -> None:
    write_application(tmp_path)
    (tmp_path / "list.yaml").write_text(
        "profiles: [{name: one, checkpoint: elsewhere, roles: {counting: {class: application.Counting}}}]\n"
    )
    arguments = ["roleml", "simulate", "list.yaml", "--checkpoint", "saved"]
    for options, life in ([], "life 1"), (["--resume"], "life 2"), (["--resume"], "life 3"):
        code, text = run_program(tmp_path, *arguments, *options)
        assert (code, life in text) == (0, True), text
    assert (tmp_path / "saved" / "one.checkpoint").exists()
    assert not (tmp_path / "elsewhere").exists()
    code, text = run_program(tmp_path, *arguments)
    assert code == 1
    assert "continue from it with --resume" in text
