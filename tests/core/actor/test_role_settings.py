"""The settings that a checkpoint stores with a role, and the changes with which it still resumes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.actor.role_settings import describe_changes, settings_of
from roleml.core.builders.actor import RunActorBuilder
from roleml.core.builders.role import RoleBuilder
from roleml.library.conductor import Conductor


def changes(old: Any, new: Any, workdir: Path) -> list[str]:
    return describe_changes(settings_of(old, None), settings_of(new, None), str(workdir))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"rounds": 5}, {"rounds": 9}),
        ({}, {"num_rounds": 9}),
        ({"lr": [0.2, 0.1]}, {"lr": [0.2, 0.1, 0.05]}),
        ({"device": "cpu"}, {"device": "cuda:1"}),
        ({}, {"trainer": {"devices": ["cuda:0", "cuda:1"]}}),
        ({"log_dir": "monday"}, {"log_dir": "tuesday"}),
        ({"output": "data"}, {"output": "tuesday"}),
        ({"out": "a.csv"}, {"out": "b.csv"}),
        ({"source": "/old/a.csv"}, {"source": "/new/a.csv"}),
        ({"source": ["old/a.csv"]}, {"source": ["data/a.csv"]}),
        ({"source": Path("old")}, {"source": Path("new")}),
        ({"a": float("nan"), "b": {1, 2}, "c": (1,)}, {"c": [1], "b": {2, 1}, "a": float("nan")}),
    ],
)
def test_rounds_devices_and_paths_may_change(old: Any, new: Any, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    assert not changes({"class": "a.B", "options": old}, {"class": "a.B", "options": new}, tmp_path)


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ({"lr": 0.1}, {"lr": 0.2}, "lr was 0.1, and is 0.2"),
        ({}, {"sgd": {"lr": 1}}, "sgd.lr was unset, and is 1"),
        ({"clients": 1}, {"clients": 1.0}, "clients was 1, and is 1.0"),
        ({"local_rounds": 1}, {"local_rounds": 2}, "local_rounds was 1, and is 2"),
        ({"lr": [0.2]}, {"lr": [0.1, 0.2]}, "lr was [0.2], and is [0.1, 0.2]"),
        ({"device": "pump1"}, {"device": "pump2"}, "device was 'pump1', and is 'pump2'"),
        ({"name": "org/small"}, {"name": "org/large"}, "name was 'org/small', and is 'org/large'"),
        ({"source": "digits"}, {"source": "/a.csv"}, "source was 'digits', and is '/a.csv'"),
        ({"output": "softmax"}, {"output": "logits"}, "output was 'softmax', and is 'logits'"),
        ({}, {"clip": None}, "clip was unset, and is None"),
        ({"outputs": 2}, {"outputs": 3}, "outputs was 2, and is 3"),
        ({"rows": [0] * 9999}, {"rows": [1] * 9999}, "rows was 'a long value"),
    ],
)
def test_any_other_change_is_named(old: Any, new: Any, text: str, tmp_path: Path) -> None:
    (found,) = changes({"class": "a.B", "options": old}, {"class": "a.B", "options": new}, tmp_path)
    assert found.startswith(f"options.{text}")


def test_the_spelling_and_the_storage_of_an_element_do_not_count(tmp_path: Path) -> None:
    old = {"class": "roleml.library.conductor.Conductor", "impl": {"my_model": "a.Net"}}
    element = {"constructor": "a.Net", "constructor_args": {}, "serializer": "pickle"}
    assert not changes(old, {"class": Conductor, "impl": {"my-model": element}, "callers": []}, tmp_path)


class Learner(rml.Role):
    table = rml.Element(dict, optional=True)

    def __init__(self, lr: int, rounds: int = 1) -> None:
        super().__init__()
        self.lr, self.weight = lr, 0

    def state_dict(self) -> int:
        return self.weight

    def load_state_dict(self, state_dict: int) -> None:
        self.weight = state_dict


def step(folder: Path, options: Any, cls: Any = rml.ActorBuilder, **keys: Any) -> int:
    """Resume an actor, and let its role save one more step."""
    builder = cls()
    roles = {"learner": {"class": Learner, "options": options}}
    builder.load_config({"name": "one", "checkpoint": folder, "resume": True, "roles": roles, **keys})
    with RoleBuilder.restoring_presets(), builder.build() as actor:
        actor.start()
        role = actor.roles["learner"]
        role.weight += role.lr
        role.save_checkpoint()
        return int(role.weight)


@pytest.mark.parametrize(
    ("lr", "keys", "text"),
    [
        (1, {}, r"options\.lr was 100, and is 1\. Restore"),
        (100, {"seed": 2}, "seed was unset, and is 2"),
        (
            100,
            {"element_preset": {Learner: {"elements": {"table": {"class": dict}}}}},
            "element_preset.table",
        ),
    ],
)
def test_an_actor_resumes_only_with_its_settings(tmp_path: Path, lr: int, keys: Any, text: str) -> None:
    assert step(tmp_path, {"lr": 100}) == 100
    with pytest.raises(rml.CheckpointError, match=text):
        step(tmp_path, {"lr": lr}, **keys)
    assert step(tmp_path, {"lr": 100, "rounds": 5}) == 200


def test_a_checkpoint_without_settings_fits_any_and_gets_them(tmp_path: Path) -> None:
    assert step(tmp_path, {"lr": 100}, RunActorBuilder) == 100
    assert step(tmp_path, {"lr": 1}) == 101
    with pytest.raises(rml.CheckpointError, match="other settings"):
        step(tmp_path, {"lr": 2})
