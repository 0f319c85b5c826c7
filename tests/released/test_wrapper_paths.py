"""The wrappers of frameworks have the paths of the last release in stored data, and in the rules of sites."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from roleml.hub.site_rules.policy import Allowed
from roleml.names import SHORT_NAMES, with_released_names
from roleml.runs.json_values import plain
from roleml.shared.importing import load_definition
from roleml.shared.named import as_named

pytestmark = pytest.mark.extra


@pytest.fixture(scope="module")
def released_paths(package_of):
    folder = package_of("2fab5f2")  # the wrappers have moved in 1.0.0
    code = "import json; from roleml.names import SHORT_NAMES; print(json.dumps(SHORT_NAMES))"
    environment = {**os.environ, "PYTHONPATH": folder}
    return json.loads(subprocess.check_output([sys.executable, "-c", code], cwd=folder, env=environment))


@pytest.mark.parametrize("short", ["keras-model", "lightning-module", "estimator", "pretrained"])
def test_a_wrapper_is_stored_and_sent_under_its_released_path(short, released_paths):
    wrapper = load_definition(short)
    assert load_definition(released_paths[short]) is wrapper
    written = {as_named(wrapper), plain(wrapper), with_released_names(SHORT_NAMES[short])}
    assert written == {released_paths[short]}


def test_a_model_that_downloads_needs_the_owners_permission_under_each_path(released_paths):
    paths = (released_paths["pretrained"], SHORT_NAMES["pretrained"])
    for path in paths:
        with pytest.raises(ValueError, match="is not allowed here"):
            Allowed([])(path)
        for permission in ("pretrained", "roleml.library.models.*", *paths):
            Allowed([permission])(path)
