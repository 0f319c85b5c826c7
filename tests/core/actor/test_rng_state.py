"""The seed of an actor decides the random numbers of its models and data, whatever else happens."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from roleml.core.actor import rng_state
from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.elements import ElementInstance, Elements
from roleml.core.role.base import Role
from roleml.core.role.elements import Element, ElementImplementation, Factory
from tests.actors import DEADLINE_S, in_thread, wait_until


class Drawn:
    def __init__(self) -> None:
        self.numbers = [random.random()]


def draw_more(drawn: Drawn) -> None:
    drawn.numbers.append(random.random())


def element(kind: Any = Element, name: str = "model", seed: str | None = "1") -> ElementInstance[Drawn]:
    impl = ElementImplementation(cls=Drawn, initializer=draw_more)
    return ElementInstance("role", name, kind(Drawn, default_constructor=Drawn), impl, seed=seed)


@pytest.fixture(autouse=True)
def _generators() -> Iterator[None]:
    before = rng_state.capture()
    yield
    rng_state.restore(before)


@pytest.mark.parametrize("kind", [Element, Factory])
def test_the_seed_decides_the_numbers_of_the_constructor_and_of_the_initializer(kind: Any) -> None:
    first = element(kind)().numbers
    random.random()
    before = random.getstate()
    assert element(kind)().numbers == first
    assert random.getstate() == before
    others = [element(kind, seed="2"), element(kind, "dataset"), element(kind, seed=None)]
    assert len({*first, *(number for other in others for number in other().numbers)}) == 8


def test_elements_other_than_models_and_data_draw_from_the_generators_as_they_are() -> None:
    random.seed(3)
    expected = [random.random(), random.random()]
    random.seed(3)
    assert element(name="merger")().numbers == expected


def test_saving_memory_changes_neither_an_object_nor_the_next_one() -> None:
    resident, freed = element(), element()
    assert resident().numbers == freed().numbers
    assert freed.put_away(lambda _, again: again)
    assert resident().numbers == freed().numbers
    assert resident.construct().numbers == freed.construct().numbers


def test_an_object_without_a_seed_is_constructed_again_without_an_effect_on_the_generators() -> None:
    freed = element(seed=None)
    freed()
    assert freed.put_away(lambda _, again: again)
    before = random.getstate()
    freed()
    assert random.getstate() == before


@pytest.mark.parametrize("kind", [Element, Factory])
@pytest.mark.parametrize("made", [0, 1, 3])
def test_a_resumed_element_continues_with_the_numbers_of_an_undisturbed_one(kind: Any, made: int) -> None:
    undisturbed, resumed = element(kind), element(kind)
    for _ in range(made):
        undisturbed.construct()
    resumed.load_state_dict(undisturbed.state_dict())
    assert resumed().numbers == undisturbed().numbers
    assert resumed.construct().numbers == undisturbed.construct().numbers


def test_an_actor_that_resumes_does_not_disturb_the_seeded_numbers_of_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Saved(Role):
        def state_dict(self) -> dict[str, Any]:
            return {}

        def load_state_dict(self, state_dict: Any) -> None:
            pass

    roles = {"role": Saved()}
    Checkpoints(tmp_path, "a", roles, Elements()).save()
    resuming = Checkpoints(tmp_path, "a", roles, Elements(), resume=True)
    with rng_state.seeded("other"):
        expected = random.random()
    with rng_state.seeded("other"):
        asked, exclusive = [], rng_state.exclusive
        monkeypatch.setattr(rng_state, "exclusive", lambda: asked.append(True) or exclusive())
        monkeypatch.setattr(rng_state, "IDLE_S", DEADLINE_S)
        restored = in_thread(resuming.restore, "role")
        wait_until(lambda: asked or restored.done())
        assert random.random() == expected
    restored.result(DEADLINE_S)


def test_a_block_that_another_one_waits_for_runs_without_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(rng_state, "IDLE_S", 0.05)
    monkeypatch.setattr(rng_state, "warn_once", lambda _, text: warnings.append(text))

    def inner() -> int | None:
        with rng_state.seeded("inner"):
            return rng_state.own_seed()

    with rng_state.seeded("outer"):
        assert in_thread(inner).result(DEADLINE_S) is None
    (warning,) = warnings
    assert "may not be reproducible" in warning
    assert inner() == inner() is not None
