"""An installation without dp-accounting, as `make demo` makes it on Python 3.15."""

from __future__ import annotations

import sys
from importlib.metadata import requires

import pytest
from packaging.requirements import Requirement

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import HandlerError
from roleml.library.updates import accountant
from tests.programs import ROOT

ADVICE = r"needs dp-accounting: pip install .roleml\[privacy\]"
CLIP = {"clip": {"norm": 1}}


@pytest.fixture(autouse=True)
def _without_dp_accounting(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "dp_accounting", None)
    accountant._epsilon.cache_clear()


@pytest.mark.parametrize(
    "options",
    [
        {"epsilon": 3},
        {"updates": [CLIP, {"noise": {"multiplier": 1}}]},
        {"updates": [CLIP, {"noise": {"multiplier": 1, "at": "clients"}}]},
    ],
)
def test_training_with_noise_names_the_command_that_installs_the_accountant(options):
    with pytest.raises((ConfigError, HandlerError), match=ADVICE):
        federated.train("mlp", "digits", clients=3, rounds=1, quiet=True, **options)


def test_private_statistics_name_the_command_that_installs_the_accountant():
    with pytest.raises(HandlerError, match=ADVICE):
        federated.statistics(ROOT / "examples/clinics", epsilon=1, quiet=True)


@pytest.mark.parametrize(
    ("extra", "python", "is_installed"),
    [("demo", "3.14", True), ("demo", "3.15", False), ("unit", "3.15", False), ("privacy", "3.15", True)],
)
def test_the_first_commands_need_no_compiler_on_python_3_15(extra, python, is_installed):
    """The built metadata count, since the build drops the marker of a requirement on RoleML's own extra."""
    requirements = [each for each in map(Requirement, requires("roleml")) if each.name == "dp-accounting"]
    environment = {"extra": extra, "python_version": python, "python_full_version": f"{python}.0"}
    assert any(each.marker.evaluate(environment) for each in requirements) == is_installed
