"""The seed of `roleml run` and `roleml batch` reaches models and datasets, as a simulation's seed does."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.actor.checkpoint_file import read_frame, write_frame
from roleml.core.builders.actor import RunActorBuilder
from roleml.experiments.checks.launches import read_launches
from roleml.hosting.foreground import prepare
from roleml.hosting.launch import Launch
from roleml.messaging.codec import Body, Codec
from roleml.shared.default_arguments import with_model_seed
from roleml.simulation import Experiment
from tests.actors import DEADLINE_S, Actors


@dataclass
class Model:
    seed: int = 10


@dataclass
class Rows:
    seed: int = 20


class Learner(rml.Role):
    model = rml.Element(Model)
    dataset = rml.Element(Rows)

    def state_dict(self) -> dict[str, int]:
        return {"round": 1}

    def load_state_dict(self, state: dict[str, int]) -> None:
        pass


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)


def actor(name: str = "a", rows: dict[str, int] | None = None, **keys: Any) -> dict[str, Any]:
    impl = {
        "model": {"class": f"{__name__}.Model"},
        "dataset": {"class": f"{__name__}.Rows", "constructor_args": rows or {}},
    }
    return {"name": name, "roles": {"learner": {"class": f"{__name__}.Learner", "impl": impl}}, **keys}


def seeds_of(config: dict[str, Any]) -> tuple[int, int]:
    """Start the first actor of a file. Return the seeds of its model and its dataset."""
    Path("actors.json").write_text(json.dumps(config))
    built = prepare(read_launches("actors.json")[0])
    try:
        built.start()
        role: Any = built.roles["learner"]
        seeds = role.model().seed, role.dataset().seed
        role.save_checkpoint()
        return seeds
    finally:
        built.stop()


@pytest.mark.parametrize(
    ("keys", "model"), [({}, 10), ({"seed": 0}, 10), ({"seed": 1}, 11), ({"seed": 2}, 12)]
)
def test_the_seed_of_an_actor_changes_its_model_but_not_the_split_of_its_data(keys: Any, model: int) -> None:
    assert seeds_of(actor(**keys)) == (model, 20)


@pytest.mark.parametrize(("rows", "expected"), [(None, (13, 23)), ({"seed": 20}, (13, 20))])
def test_a_list_of_actors_gets_the_seeds_of_its_simulation(rows: Any, expected: tuple[int, int]) -> None:
    config = {"profiles": [actor(), actor("b", rows)], "experiment": {"seed": 3}}
    assert seeds_of(config) == expected
    impl = Experiment.load("actors.json").with_run_seed().config["profiles"][0]["roles"]["learner"]["impl"]
    assert tuple(impl[name]["constructor_args"]["seed"] for name in ("model", "dataset")) == expected


def test_an_own_seed_in_a_list_only_changes_the_model() -> None:
    assert seeds_of({"profiles": [actor(seed=5), actor("b")], "experiment": {"seed": 3}}) == (15, 23)


def test_a_resumed_actor_keeps_the_seeds_with_which_it_began() -> None:
    config = {"profiles": [actor(checkpoint="saved", resume=True)], "experiment": {"seed": 3}}
    assert seeds_of(config) == (13, 23)
    assert [file.name for file in Path("saved").iterdir()] == ["a.checkpoint"]
    Path("saved").rename("moved")
    assert seeds_of({**config, "profiles": [actor(checkpoint="moved", resume=True)]}) == (13, 23)


def save_as_1_5_0(config: dict[str, Any]) -> None:
    """Save a checkpoint of objects with their default seeds, and without settings."""
    builder = RunActorBuilder()
    builder.load_config(config)
    with builder.build() as old:
        old.start()
        old.save_checkpoint()
    remove_from_checkpoint("settings")
    remove_from_checkpoint("seeded")


def remove_from_checkpoint(key: str) -> None:
    file, codec = Path("saved/a.checkpoint"), Codec()
    content = codec.decode(Body.from_frame(read_frame(file)[0]))
    for part in content["roles"].values():
        del part[key]
    write_frame(file, codec.encode(content))


def seeds_in_list(*names: str, resume: bool = True) -> tuple[int, int]:
    profiles = [actor(name, checkpoint="saved", resume=resume) for name in names]
    return seeds_of({"profiles": profiles, "experiment": {"seed": 3}})


def test_all_actors_keep_the_defaults_in_a_run_that_has_begun_with_them() -> None:
    save_as_1_5_0(actor(checkpoint="saved", seed=3))
    with pytest.raises(rml.CheckpointError, match="--resume"):
        seeds_in_list("a", "b", resume=False)
    assert [seeds_in_list(*names) for names in ("ab", "ba", "ab")] == [(10, 20)] * 3


@pytest.mark.parametrize("has_preset", [False, True])
def test_the_settings_tell_the_seeds_of_a_run_that_2_0_0_has_continued(has_preset: bool) -> None:
    config = actor(checkpoint="saved", seed=3)
    if has_preset:
        elements = config["roles"]["learner"].pop("impl")
        config["element_preset"] = {f"{__name__}.Learner": {"elements": elements}}
    save_as_1_5_0(config)
    assert seeds_of(config | {"resume": True}) == (10, 20)
    remove_from_checkpoint("seeded")
    assert seeds_of(config | {"resume": True}) == (10, 20)


@pytest.mark.parametrize("has_preset", [False, True])
def test_the_settings_tell_the_seeds_of_a_moved_checkpoint_of_2_0_0(has_preset: bool) -> None:
    config = actor(checkpoint="saved", seed=3, resume=True)
    if has_preset:
        elements = config["roles"]["learner"].pop("impl")
        config["element_preset"] = {f"{__name__}.Learner": {"elements": elements}}
    assert seeds_of(config) == (13, 20)
    remove_from_checkpoint("seeded")
    assert [seeds_of(config) for _ in range(2)] == [(13, 20)] * 2


class Reader(rml.Role):
    model = rml.Element(Model)
    dataset = rml.Element(Rows)

    def save_checkpoint(self) -> None:
        self.base.save_checkpoint()


@pytest.mark.parametrize(
    ("release", "has_side_file", "expected"),
    [("2.1", False, (13, 23)), ("2.0", True, (13, 23)), ("2.0", False, (10, 20))],
)
def test_a_role_without_a_state_keeps_its_seeds(release: str, has_side_file: bool, expected: Any) -> None:
    """Without the side file, 2.0.0 has continued a run of 1.x."""
    center = actor(checkpoint="saved", resume=True)
    center["roles"]["learner"]["class"] = f"{__name__}.Reader"
    center["roles"]["sampler"] = f"{__name__}.Sampler"
    config = {"profiles": [center], "experiment": {"seed": 3}}
    seeds_of(config)
    if release == "2.0":
        remove_from_checkpoint("seeded")
    if has_side_file:
        Path("saved/a.seeded").touch()
    assert seeds_of(config) == expected
    Path("saved/a.seeded").unlink(missing_ok=True)
    assert seeds_of(config) == expected


def test_an_actor_without_seeded_objects_remembers_the_defaults_for_the_others() -> None:
    server = actor(rows={"seed": 1}, checkpoint="saved", seed=3)
    server["roles"]["learner"]["impl"]["model"]["constructor_args"] = {"seed": 1}
    save_as_1_5_0(server)
    profiles = [server | {"resume": True}, actor("b", checkpoint="saved", resume=True)]
    seeds_of({"profiles": profiles, "experiment": {"seed": 3}})
    assert seeds_of({"profiles": profiles[::-1], "experiment": {"seed": 3}}) == (10, 20)


def test_the_damaged_checkpoint_of_another_actor_does_not_stop_this_one() -> None:
    Path("saved").mkdir()
    Path("saved/b.checkpoint").write_text("damaged")
    assert seeds_in_list("a", "b") == (13, 23)
    with pytest.raises(rml.CheckpointError, match="damaged"):
        seeds_in_list("b", "a")


class Sampler(rml.Role):
    def state_dict(self) -> dict[str, int]:
        return {}

    def load_state_dict(self, state: dict[str, int]) -> None:
        pass

    @rml.Task(expand=True)
    def draw(self, _: rml.RoleInstanceID) -> float:
        return random.random()

    @rml.Task(expand=True, checkpoint=True)
    def save(self, _: rml.RoleInstanceID) -> None:
        pass


class Estimator(rml.Role):
    samplers = rml.WorkerPool("sampler")


@pytest.mark.parametrize("is_job", [True, False])
def test_a_resumed_worker_draws_new_numbers_for_a_pool_but_repeats_another_task(is_job: bool) -> None:
    draws = []
    for is_first in (True, False, False):
        actors, estimator = Actors(), Estimator()
        actors.start("lab", {"estimator": estimator}, relationships={"sampler": ["a/sampler"]})
        roles = {"sampler": f"{__name__}.Sampler"}
        config = {"name": "a", "seed": 3, "checkpoint": "saved", "resume": True, "roles": roles}
        worker: Any = prepare(Launch(config, broker=actors.broker))
        worker.start()
        try:
            if is_first:
                estimator.call_task("sampler", "save").result(DEADLINE_S)
            task = estimator.samplers.submit("draw") if is_job else estimator.call_task("sampler", "draw")
            draws.append(task.result(DEADLINE_S))
        finally:
            worker.kill()
            actors.stop()
    assert len(set(draws)) == (3 if is_job else 1)


def test_a_model_follows_the_actors_seed_whatever_its_element_is_called() -> None:
    config = with_model_seed({"impl": {"net": "mlp", "rows": f"{__name__}.Rows"}}, 5)["impl"]
    assert (config["net"]["constructor_args"], config["rows"]) == ({"seed": 5}, f"{__name__}.Rows")
