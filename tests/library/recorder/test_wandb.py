"""The calls that a record makes to Weights & Biases. tests/runs/test_tracking.py has the real package."""

from __future__ import annotations

import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from roleml.library.recorder.wandb import WandbWriter


@pytest.fixture
def wandb(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setitem(sys.modules, "wandb", Mock())
    monkeypatch.delenv("WANDB_PROJECT", raising=False)
    return sys.modules["wandb"]


def test_the_metrics_of_each_role_have_their_own_steps(wandb: Mock) -> None:
    writer = WandbWriter(Path("runs/one"), id="1f")
    assert wandb.init.call_args.kwargs.items() >= {"project": "RoleML", "name": "one", "id": "1f"}.items()
    writer.describe({"lr": 0.1})
    for step in (None, 0, 1):
        writer.write(SimpleNamespace(source="a/b", step_number=step, numbers=lambda: [("loss", 0.5)]))
    assert wandb.init.return_value.mock_calls == [
        call.config.update({"lr": 0.1}, allow_val_change=True),
        call.log({"a/b/loss": 0.5}),
        call.define_metric("a/b/*", step_metric="a/b/step"),
        call.log({"a/b/loss": 0.5, "a/b/step": 0}),
        call.log({"a/b/loss": 0.5, "a/b/step": 1}),
    ]


@pytest.mark.parametrize(("state", "code"), [("complete", 0), ("interrupted", 255), ("failed", 1)])
def test_a_run_ends_with_its_files_and_its_state(wandb: Mock, state: str, code: int) -> None:
    WandbWriter(Path("one"), id="1f").finish(state, "why", [Path("old", "model.npz"), Path("model.npz")])
    assert wandb.Artifact.mock_calls == [call("model-1f", type="model"), call().add_file("model.npz")]
    assert wandb.init.return_value.mock_calls == [
        call.log_artifact(wandb.Artifact.return_value),
        call.summary.update({"state": state, "reason": "why"}),
        call.finish(exit_code=code),
    ]
