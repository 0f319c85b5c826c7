"""The defaults and seeds that the objects of a configuration get."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.runs.defaults import with_defaults
from roleml.shared.default_arguments import with_run_seed, with_shared_seeds


class Base:
    def __init__(self, size: int = 1, rate: int = 2, seed: int = 10) -> None: ...


class Open(Base):
    def __init__(self, rate: int = 3, **others: Any) -> None: ...


class Closed(Base):
    def __init__(self, rate: int = 4) -> None: ...

    @staticmethod
    def implied_arguments(arguments: dict[str, Any]) -> dict[str, Any]:
        return {"double": 2 * arguments["rate"]}


@pytest.mark.parametrize(
    ("cls", "options"), [(Open, {"size": 1, "rate": 3}), (Closed, {"rate": 4, "double": 8})]
)
def test_a_class_has_the_defaults_of_its_base_only_if_it_passes_arguments_on(cls: type, options: Any) -> None:
    assert with_defaults({"type": cls}) == {"type": cls, "options": options}


def test_roles_and_elements_get_their_long_form_wherever_they_are() -> None:
    def config(role: Any, element: Any) -> dict[str, Any]:
        profile = {"roles": {"x": role}, "element_preset": {"app.Role": {"on": {"model": element}}}}
        return {
            "roles": {"a": {"x": role, "y": {"impl": {"model": element}}}},
            "profiles": [profile],
            "other": Open,
        }

    arguments = {"size": 1, "rate": 3}
    assert with_defaults(config(Open, Open)) == config(
        {"class": Open, "options": arguments}, {"class": Open, "constructor_args": arguments}
    )


@pytest.mark.parametrize(
    "value",
    [{"type": Base, "more": 1}, {"type": Base, "options": [1]}, {"type": "roleml.nothing"}, {"type": 3}],
)
def test_what_describes_no_object_stays_as_it_is(value: dict[str, Any]) -> None:
    assert with_defaults(value) == value


@pytest.mark.parametrize(
    ("default", "seed"), [(0, 5), (10, 15), (2**32 - 1, 4), (-1, None), (None, None), (True, None)]
)
def test_the_seed_of_a_run_is_added_to_definite_defaults(default: Any, seed: int | None) -> None:
    def make(seed: Any = default) -> None: ...

    assert with_run_seed({"type": make}, 5).get("options", {}).get("seed") == seed


def test_a_written_seed_pins_all_places_of_its_class_but_models() -> None:
    impl = {"a": {"class": Base, "constructor_args": {"seed": 1}}, "b": Base, "model": Base}
    pinned = {**impl, "b": {"class": Base, "constructor_args": {"seed": 10}}}
    assert with_shared_seeds({"impl": impl}) == {"impl": pinned}
    assert with_run_seed({"impl": impl}, 5) == {
        "impl": {**pinned, "model": {"class": Base, "constructor_args": {"seed": 15}}}
    }
