"""The declarations of frameworks. Arguments that may come from another machine must never name code."""

from __future__ import annotations

import pytest

from roleml.library import models
from roleml.library.frameworks.table import FRAMEWORKS, all_frameworks, arguments_found_by_trial, framework_of
from roleml.shared.importing import load_definition

OF_MODULES = "arguments shape dtype task outputs scale skip_frozen seed ignore_index trial"


def test_a_site_chooses_only_these_arguments_for_the_other_sites():
    assert arguments_found_by_trial() == ("arguments", "dtype", "trial", "copies", "changing", "scale")


@pytest.mark.parametrize(
    ("wrapper", "names"),
    [
        ("torch-module", f"{OF_MODULES} loss"),
        ("lightning-module", f"{OF_MODULES} max_epochs"),
        ("keras-model", "arguments shape dtype task outputs scale loss one_class adapted policy"),
        ("pretrained", "name task outputs rank layers max_tokens dtype images"),
        ("estimator", "arguments features task outputs scale classes standard seed"),
    ],
)
def test_a_stored_model_gets_back_only_these_arguments(wrapper, names):
    framework = framework_of(wrapper)
    stored = dict.fromkeys([*framework.arguments, framework.model_key, "fit", "optimizer"], "a.name")
    assert framework.kept_for_predicting(stored).keys() == set(names.split())


def test_a_checkpoint_of_any_model_records_the_guesses_that_were_left_out():
    for framework in all_frameworks():
        assert framework.kept_for_resuming({}).keys() >= {"scale", "trial", "changing"}


@pytest.mark.parametrize(
    ("wrapper", "names"),
    [
        ("torch-module", "scale"),
        ("lightning-module", "scale keeps_objects"),
        ("keras-model", "scale one_class adapted policy ema_epoch"),
        ("estimator", "scale consensus class_weights"),
    ],
)
def test_a_run_that_began_without_these_arguments_continues_without_them(wrapper, names):
    framework = framework_of(wrapper)
    assert framework.rules_in(dict.fromkeys(framework.arguments)).keys() == set(names.split())


@pytest.mark.extra
@pytest.mark.parametrize("wrapper", [name for name in FRAMEWORKS if name != "trees"])
def test_only_the_wrappers_of_torch_models_save_safetensors(wrapper):
    is_torch = issubclass(load_definition(wrapper), models.SimpleTorchModel)
    assert framework_of(wrapper).saves_safetensors == is_torch
