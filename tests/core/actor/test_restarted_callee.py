"""A caller is warned if its task is answered by a process that has lost the effects of earlier calls."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at

TRAINER = at("edge/trainer")


class Trainer(rml.Role):
    weight = 0
    gate: Gate | None = None

    @rml.Service(expand=True, checkpoint=True)
    def take(self, _: rml.RoleInstanceID, weight: int) -> None:
        self.weight = weight

    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID) -> int:
        if self.gate is not None:
            self.gate.pass_through()
        return self.weight + 1

    @rml.Task(expand=True, self_contained=True)
    def train_this(self, _: rml.RoleInstanceID, weight: int) -> int:
        return weight + 1

    @rml.Service(expand=True)
    def size(self, _: rml.RoleInstanceID) -> int:
        return 1

    def state_dict(self) -> dict[str, Any]:
        return {"weight": self.weight}

    def load_state_dict(self, state_dict: Any) -> None:
        self.weight = state_dict["weight"]


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text.partition(" was ")[0] for text in caplog.messages if "restored no state" in text]


@pytest.mark.parametrize("remedy", [None, "checkpoint", "sent again", "self-contained"])
def test_a_result_after_a_restart_is_right_or_has_one_warning(
    actors: Actors, caplog: pytest.LogCaptureFixture, tmp_path: Path, remedy: str | None
) -> None:
    options = {"checkpoint": tmp_path, "resume": True} if remedy == "checkpoint" else {}
    server = Probe()
    edge = actors.start("edge", {"trainer": Trainer()}, **options)
    actors.start("centre", {"server": server})
    server.call(TRAINER, "take", {"weight": 100})
    edge.kill()
    actors.start("edge", {"trainer": Trainer()}, **options)
    if remedy == "sent again":
        server.call(TRAINER, "take", {"weight": 100})
    server.call(TRAINER, "size")  # another service does not bring the weight back
    task = ("train-this", {"weight": 100}) if remedy == "self-contained" else ("train", {})
    for _ in range(2):
        assert server.call_task(TRAINER, *task).result(DEADLINE_S) == (101 if remedy else 1)
    assert warnings(caplog) == ([] if remedy else ["the task edge/trainer.train of centre/server"])


def test_a_task_that_runs_again_warns_its_caller(
    broker_url: str, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    server, first, second = Probe(), Trainer(), Trainer()
    first.gate = second.gate = gate = Gate()
    edge = actors.start("edge", {"trainer": first}, broker=broker_url)
    actors.start("centre", {"server": server}, broker=broker_url)
    server.call(TRAINER, "take", {"weight": 100})
    task = server.call_task(TRAINER, "train")
    gate.entered()
    edge.kill()
    actors.start("edge", {"trainer": second}, broker=broker_url)
    gate.entered()
    gate.open()
    assert task.result(DEADLINE_S) == 1
    assert warnings(caplog) == ["the task edge/trainer.train of centre/server"]
