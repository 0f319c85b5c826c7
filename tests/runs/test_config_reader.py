"""The reader of configurations agrees with the library, and sites still go by written names."""

from __future__ import annotations

import inspect
import sys
from typing import Any

import pytest

from roleml.hub.at_user.schema_study import exact_sum_options
from roleml.hub.site_rules.proposal import Proposal
from roleml.library.updates.pipeline import STEPS, read_steps
from roleml.library.updates.step import Stage
from roleml.runs.config_reader import (
    DEFAULT_DELTA,
    element_of,
    find_step,
    has_noise,
    is_class,
    roles_in,
    roles_named,
    steps_in,
    steps_of,
    type_of,
)

NOISE = "roleml.library.updates.noise.Noise"
SECURE_SUM = "roleml.library.updates.secure.SecureSum"


@pytest.mark.parametrize("short", STEPS)
def test_a_step_is_found_under_each_name_that_the_library_accepts(short: str) -> None:
    cls = STEPS[short]
    for written in (short, f"{cls.__module__}.{cls.__name__}"):
        for updates in (written, [written], (written,), [{written: None}], {written: {}}):
            steps = list(steps_in({"updates": updates}))
            assert (find_step("noise", steps) is not None) == (cls.stage is Stage.NOISE)
            assert (find_step("secure-sum", steps) is not None) == (cls.stage is Stage.SUM)


def test_the_default_delta_is_that_of_the_library() -> None:
    (step,) = read_steps([{"noise": {"epsilon": 1}}])
    assert inspect.signature(step.cls).parameters["delta"].default == DEFAULT_DELTA


def test_a_users_step_is_not_mistaken_for_the_librarys() -> None:
    steps = list(steps_in({"updates": ["mine.Noise", {"mine.Step": {"like": "secure-sum"}}]}))
    assert (find_step("noise", steps), find_step("secure-sum", steps)) == (None, None)


def test_a_class_is_recognised_in_each_spelling_without_an_import() -> None:
    for written in ("epoch", "roleml.library.trainers.EpochTrainer", {"class": "epoch"}):
        assert is_class(written, "epoch")
    assert not is_class({"class": "this.EpochTrainer"}, "epoch")
    assert "this" not in sys.modules


@pytest.mark.parametrize("odd", [None, 3, "text", [1], {"a": None}, {"a": {"b": {"options": 1, "impl": []}}}])
def test_a_malformed_configuration_has_no_steps_and_no_elements(odd: Any) -> None:
    roles = roles_in({"roles": odd})
    assert steps_of(roles) == []
    assert not any(element_of(role, "model") for role in roles)
    assert roles_named({"roles": odd}, "coordinator") == []


def test_an_option_has_one_type_in_both_forms() -> None:
    assert [type_of(each) for each in ("Krum", {"type": "krum"}, None)] == ["krum", "krum", ""]


def test_the_study_before_a_training_sees_steps_under_their_dotted_names() -> None:
    options = {"updates": [{NOISE: {"epsilon": 1}}, {SECURE_SUM: {"threshold": 3, "bits": 32}}]}
    assert has_noise(options)
    assert exact_sum_options(options) == {"updates": [{"secure-sum": {"threshold": 3}}]}


def test_a_site_counts_only_short_names_as_protection() -> None:
    def proposal(noise: str, secure_sum: str) -> Proposal:
        server = {"class": "coordinator", "options": {"updates": [{noise: {"epsilon": 2}}, secure_sum]}}
        return Proposal(["epoch"], [server], sites=3, max_seconds=None, signed=False)

    dotted = proposal(NOISE, SECURE_SUM)
    assert (dotted.noise, dotted.secure_sum) == (None, None)
    short = proposal("noise", "secure-sum")
    assert short.secure_sum == {}
    assert str(short.noise) == "noise that the hub adds for the whole site (epsilon 2)"
