"""A short name in `--set` that fits both an option and a key of the user is rejected."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.experiments.short_form.choices.options import TRAINING
from roleml.experiments.short_form.choices.setting_names import (
    _OWNERS_OF_SHORT_NAMES,
    separate_options,
)
from roleml.hub.at_user.packing import Draft
from roleml.runs.settings import SettingError, settings
from roleml.shared.yaml_files import load_yaml, save_yaml
from roleml.simulation import Experiment

pytestmark = pytest.mark.extra

AVERAGING = """
from roleml.federated import Algorithm

class LatestAverage(Algorithm):
    def __init__(self, window=1, latest=1, other=1):
        self.window = window
"""
ALGORITHM = {"type": "latest_average.LatestAverage", "options": {"window": 1}}
WITHOUT_WINDOW = {"type": ALGORITHM["type"], "options": {"other": 2}}
NEW_OPTIONS = sorted(TRAINING.fields.keys() - _OWNERS_OF_SHORT_NAMES)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("latest_average.py").write_text(AVERAGING)


def write(**options: Any) -> Path:
    section = {"model": "mlp", "data": "digits", "clients": 2, "rounds": 1, **options}
    save_yaml("training.yaml", {"federated": section})
    return Path("training.yaml")


def windows_in(config: Any) -> dict[str, Any]:
    return {each.names[-3]: each.value for each in settings(config) if each.names[-1] == "window"}


def options_of(section: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    return separate_options({"federated": section}, changes, [str(Path.cwd())])[0]


@pytest.mark.parametrize("name", NEW_OPTIONS)
def test_a_new_option_has_its_short_name_only_if_no_other_key_has_it(name: str) -> None:
    own = {"model_args": {name: 1}}
    assert options_of({}, {name: 3}) == options_of({name: 2}, {name: 3}) == {name: 3}
    assert options_of({**own, name: 2}, {f"federated.{name}": 3}) == {name: 3}
    assert options_of(own, {name: 3, f"model_args.{name}": 4}) == {name: 3, "model_args": {name: 4}}
    for section, changes in [(own, {}), ({**own, name: 2}, {}), ({}, own)]:
        with pytest.raises(SettingError, match=f"write 'federated.{name}' or 'model_args.{name}'"):
            options_of(section, {name: 3, **changes})


def test_a_common_option_keeps_its_short_name() -> None:
    section = {"lr": 0.1, "algorithm": {"type": "fedadam", "options": {"lr": 1}}}
    assert options_of(section, {"lr": 0.2}) == {"lr": 0.2}


def test_the_name_of_a_column_is_not_a_setting() -> None:
    assert options_of({"types": {"series": "category"}}, {"series": "unit"}) == {"series": "unit"}


def test_an_unset_argument_does_not_contest_an_option_that_is_set() -> None:
    assert options_of({"algorithm": WITHOUT_WINDOW, "window": 12}, {"window": 24}) == {"window": 24}


@pytest.mark.parametrize("algorithm", [ALGORITHM, WITHOUT_WINDOW])
def test_the_argument_of_the_users_algorithm_needs_a_longer_name(algorithm: Any) -> None:
    experiment = Experiment.load(write(algorithm=algorithm))
    with pytest.raises(SettingError, match=r"write 'federated.window' or 'algorithm.options.window'"):
        experiment.changed(settings={"window": 3})
    assert windows_in(experiment.changed(settings={"algorithm.options.window": 3}).config) == {"algorithm": 3}


def test_a_submission_gives_a_short_name_the_same_meaning() -> None:
    with pytest.raises(SettingError, match="'window' is ambiguous"):
        Draft.read(write(algorithm=ALGORITHM), None, {"window": 3}, {}).submission()
    draft = Draft.read(write(algorithm=ALGORITHM), None, {"federated.window": 3, "stride": 2}, {})
    assert (draft.role_settings, draft.options["window"], draft.options["stride"]) == ({}, 3, 2)
    draft = Draft.read(write(algorithm=ALGORITHM), None, {}, {}).with_options(window=5)
    assert (draft.role_settings, draft.options["window"]) == ({}, 5)


@pytest.mark.long
@pytest.mark.slow
def test_a_sweep_varies_the_argument_of_the_users_algorithm() -> None:
    name = "algorithm.options.window"
    assert main(["sweep", str(write(algorithm=ALGORITHM)), "--set", f"{name}=2,3", "-o", "swept"]) == 0
    for window in (2, 3):
        assert windows_in(load_yaml(next(Path("swept").glob(f"*window={window},seed=0/config.yaml")))) == {
            "algorithm": window
        }


@pytest.mark.parametrize("command", ["simulate", "sweep"])
def test_where_both_are_set_the_error_gives_both_full_names(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([command, str(write(algorithm=ALGORITHM, window=12, latest=99)), "--set", "window=3"]) == 2
    assert "write 'federated.window' or 'algorithm.options.window'" in capsys.readouterr().err
