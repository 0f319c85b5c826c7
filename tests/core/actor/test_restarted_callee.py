"""A task fails as lost if it is answered by a process that lacks the effects of earlier service calls."""

from __future__ import annotations

import re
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

    @rml.Service(expand=True)
    def take_unsaved(self, _: rml.RoleInstanceID, weight: int) -> None:
        if weight < 0:
            raise ValueError("a weight is positive")
        self.weight = weight

    @rml.Service(expand=True)
    def take_and_save(self, _: rml.RoleInstanceID, weight: int) -> None:
        self.weight = weight
        self.save_checkpoint()

    @rml.Task(expand=True, checkpoint=True)
    def step(self, _: rml.RoleInstanceID) -> int:
        self.weight += 1
        return self.weight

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

    @rml.Service(expand=True)
    def fetch(self, _: rml.RoleInstanceID, number: int) -> int:
        return self.weight

    @rml.Service(expand=True)
    def reset(self, _: rml.RoleInstanceID) -> None:
        self.weight = 100

    def state_dict(self) -> dict[str, Any]:
        return {"weight": self.weight}

    def load_state_dict(self, state_dict: Any) -> None:
        self.weight = state_dict["weight"]


class Site:
    """A trainer that can be restarted, and its caller."""

    def __init__(self, actors: Actors, folder: Path | None = None, **options: Any) -> None:
        self._actors = actors
        self._options = options | ({"checkpoint": folder, "resume": True} if folder else {})
        self._start()
        self.server = Probe()
        actors.start("centre", {"server": self.server}, **options)

    def _start(self, gate: Gate | None = None) -> None:
        self.trainer = Trainer()
        self.trainer.gate = gate
        self._edge = self._actors.start("edge", {"trainer": self.trainer}, **self._options)

    def restart(self) -> None:
        self._edge.kill()
        self._start(self.trainer.gate)

    def call(self, service: str, **args: int) -> None:
        self.server.call(TRAINER, service, args)

    def result(self, task: str, **args: int) -> int | str:
        return outcome(self.server.call_task(TRAINER, task, args))


def outcome(task: rml.TaskInvocation) -> int | str:
    """Return a task's result, or the services that its error names as lost."""
    try:
        return task.result(DEADLINE_S)
    except rml.HandlerError as error:
        if not error.lost:
            raise
        return re.search(r"without the effects of your calls of (.*?)\. Repeat", str(error))[1]


def test_each_task_fails_until_its_preparation_is_repeated(actors: Actors) -> None:
    site = Site(actors)
    site.call("take-unsaved", weight=100)
    site.restart()
    site.call("fetch", number=1)  # another service does not bring the weight back, nor does a failed call
    with pytest.raises(rml.HandlerError):
        site.call("take-unsaved", weight=-1)
    assert [site.result("train") for _ in range(2)] == ["'take-unsaved'"] * 2
    assert site.result("train-this", weight=100) == 101
    site.call("take-unsaved", weight=100)
    assert site.result("train") == 101


def test_a_query_need_not_be_repeated(actors: Actors) -> None:
    site = Site(actors)
    site.call("size")
    site.call("take", weight=100)
    assert site.result("train") == 101
    site.restart()
    site.call("take", weight=200)
    assert site.result("train") == 201


def test_the_key_of_a_lost_task_does_not_bring_its_wrong_result_back(actors: Actors, tmp_path: Path) -> None:
    site = Site(actors, tmp_path)
    site.call("take-unsaved", weight=100)
    site.restart()
    for _ in range(2):
        assert outcome(site.server.call_task(TRAINER, "step", key="round 1")) == "'take-unsaved'"
        site.call("take-unsaved", weight=100)
    assert outcome(site.server.call_task(TRAINER, "step", key="round 1 again")) == 101


@pytest.mark.parametrize("has_checkpoints", [False, True])
@pytest.mark.parametrize(("service", "args"), [("take-unsaved", {"weight": 100}), ("reset", {})])
def test_a_service_after_the_first_task_prepares_the_next_ones(
    actors: Actors, tmp_path: Path, has_checkpoints: bool, service: str, args: dict[str, int]
) -> None:
    site = Site(actors, tmp_path if has_checkpoints else None)
    assert site.result("step") == 1
    site.call(service, **args)
    site.restart()
    site.call("fetch", number=1)
    assert [site.result("step") for _ in range(2)] == [repr(service)] * 2
    site.call(service, **args)
    assert site.result("step") == 101


def test_a_service_that_fetches_results_costs_only_one_round(actors: Actors) -> None:
    site = Site(actors)
    site.call("take", weight=100)
    assert site.result("step") == 101
    site.call("fetch", number=1)
    site.restart()
    results = []
    for _ in range(2):
        site.call("take", weight=200)
        results.append(site.result("step"))
    assert results == ["'fetch'", 201]


@pytest.mark.parametrize("service", ["take", "take-and-save"])
def test_a_saved_service_survives_each_restart(actors: Actors, tmp_path: Path, service: str) -> None:
    site = Site(actors, tmp_path)
    site.call(service, weight=100)
    for _ in range(2):
        site.restart()
        assert site.result("train") == 101


def test_a_checkpoint_has_only_the_calls_before_it(broker_url: str, actors: Actors, tmp_path: Path) -> None:
    site = Site(actors, tmp_path, broker=broker_url)
    site.call("take-unsaved", weight=100)
    assert site.result("step") == 101
    site.restart()
    assert site.result("step") == 102
    site.call("take-unsaved", weight=200)
    for _ in range(2):  # the checkpoint of the first wrong step must not count either
        site.restart()
        assert site.result("step") == "'take-unsaved'"


@pytest.mark.parametrize(("is_prepared", "expected"), [(True, "'take'"), (False, 1)])
def test_a_task_that_runs_again_is_lost_only_if_it_was_prepared(
    broker_url: str, actors: Actors, is_prepared: bool, expected: int | str
) -> None:
    site = Site(actors, broker=broker_url)
    site.trainer.gate = gate = Gate()
    if is_prepared:
        site.call("take", weight=100)
    task = site.server.call_task(TRAINER, "train")
    gate.entered()
    site.restart()
    gate.entered()
    site.call("take", weight=100 if is_prepared else 0)  # too late for the running task
    gate.open()
    assert outcome(task) == expected
