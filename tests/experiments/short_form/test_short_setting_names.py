"""A new option does not take a short name in `--set` from a key of the user."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.core import logs
from roleml.experiments.short_form.choices.options import TRAINING
from roleml.experiments.short_form.choices.setting_names import (
    _OPTIONS_OF_1_2,
    _OWNERS_OF_SHORT_NAMES,
    separate_options,
)
from roleml.hub.at_user.packing import Draft
from roleml.runs.settings import SettingError, settings
from roleml.shared.yaml_files import load_yaml, save_yaml
from roleml.simulation import Experiment
from tests.programs import run_program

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
    assert options_of(own, {name: 3}) == options_of({}, {name: 3, **own}) == {"model_args": {name: 3}}
    assert options_of({"updates": [{"own.Step": {name: 1}}]}, {name: 3}) == {}
    assert options_of({**own, name: 2}, {f"federated.{name}": 3}) == {name: 3}
    assert options_of(own, {name: 3, f"model_args.{name}": 4}) == {name: 3, "model_args": {name: 4}}
    with pytest.raises(SettingError, match=f"write 'federated.{name}' or 'model_args.{name}'"):
        options_of({**own, name: 2, "calibrate": "client"}, {name: 3})


@pytest.mark.parametrize("name", sorted(_OPTIONS_OF_1_2))
def test_an_option_of_1_2_0_keeps_its_short_name_in_a_file_of_that_release(
    name: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "logged_warnings", type(logs.logged_warnings)())
    assert options_of({"window": 12}, {name: 3}) == {name: 3}
    assert not caplog.records
    own = {"model_args": {name: 1}}
    assert (
        options_of({**own, "window": 12}, {name: 3}) == options_of({**own, name: 2}, {name: 3}) == {name: 3}
    )
    (warning,) = caplog.messages
    assert f"{name!r} sets 'federated.{name}', and not 'model_args.{name}'" in warning


def test_the_options_on_the_command_line_count_for_the_release_of_a_file() -> None:
    own = {"model_args": {"stride": 2}}
    assert options_of(own, {"stride": 4, "window": 12}) == {"stride": 4, "window": 12}
    changed = {"model_args": {"stride": 4}}
    assert options_of({**own, "window": 12}, {"stride": 4, "latest": 99}) == {**changed, "latest": 99}
    assert options_of({**own, "window": 12, "latest": 99}, {"stride": 4}) == changed


def test_an_option_of_1_3_0_leaves_its_short_name_to_the_user_in_a_file_of_1_2_0() -> None:
    section = {"model_args": {"latest": 1, "stride": 2}, "window": 12}
    assert options_of(section, {"latest": 3, "stride": 4}) == {
        "model_args": {"latest": 3, "stride": 2},
        "stride": 4,
    }


@pytest.mark.slow
def test_simulate_warns_once_that_a_short_name_sets_the_option() -> None:
    Path("log.csv").write_text("load,state\n" + "".join(f"{row % 7},{'ab'[row % 2]}\n" for row in range(200)))
    file = write(algorithm=ALGORITHM, data="log.csv", target="state", window=12)
    code, output = run_program(Path.cwd(), "roleml", "simulate", str(file), "--set", "window=3", "-o", "run")
    assert code == 0, output
    assert output.count("'window' sets 'federated.window', and not 'algorithm.options.window'") == 1, output
    windows = windows_in(load_yaml("run/config.yaml"))
    assert (windows["algorithm"], windows["dataset"]) == (1, 3)


def test_an_option_of_1_1_0_keeps_its_short_name() -> None:
    section = {"lr": 0.1, "algorithm": {"type": "fedadam", "options": {"lr": 1}}}
    assert options_of(section, {"lr": 0.2}) == {"lr": 0.2}


def test_the_name_of_a_column_is_not_a_setting() -> None:
    assert options_of({"types": {"series": "category"}}, {"series": "unit"}) == {"series": "unit"}


def test_an_unset_argument_does_not_contest_an_option_that_is_set() -> None:
    assert options_of({"algorithm": WITHOUT_WINDOW, "window": 12}, {"window": 24}) == {"window": 24}


def test_an_unset_argument_gets_a_name_only_in_a_run_that_the_earlier_release_accepted() -> None:
    section = {"algorithm": WITHOUT_WINDOW}
    assert options_of({**section, "horizon": 2}, {"window": 4}) == {"window": 4}
    assert options_of(section, {"window": 4, "horizon": 2}) == {"window": 4, "horizon": 2}
    assert "latest" not in options_of({**section, "horizon": 2}, {"latest": 4})
    assert options_of({**section, "resample": "1h"}, {"latest": 4}) == {"latest": 4}


@pytest.mark.parametrize("option", ["algorithm", "architecture", "lr", "epochs", "optimizer"])
def test_an_unset_argument_that_no_release_found_gets_no_name(option: str) -> None:
    spec = {"type": ALGORITHM["type"]} if option == "algorithm" else WITHOUT_WINDOW
    assert options_of({option: spec}, {"window": 4}) == {"window": 4}


@pytest.mark.parametrize("algorithm", [ALGORITHM, WITHOUT_WINDOW])
def test_window_sets_the_argument_of_the_users_algorithm(algorithm: Any) -> None:
    experiment = Experiment.load(write(algorithm=algorithm)).changed(settings={"window": 3})
    assert windows_in(experiment.config) == {"algorithm": 3}


def test_a_submission_gives_a_short_name_the_same_meaning() -> None:
    draft = Draft.read(write(algorithm=ALGORITHM), None, {"window": 3, "resample": "1h"}, {})
    assert (draft.role_settings, draft.options["algorithm"]["options"]) == ({}, {"window": 3})
    assert (draft.options.get("window"), draft.options["resample"]) == (None, "1h")
    draft = Draft.read(write(algorithm=ALGORITHM), None, {"window": 3, "stride": 2}, {})
    assert (draft.role_settings, draft.options["window"], draft.options["stride"]) == ({}, 3, 2)
    draft = Draft.read(write(algorithm=ALGORITHM), None, {}, {}).with_options(window=5)
    assert (draft.role_settings, draft.options["window"]) == ({}, 5)


@pytest.mark.slow
def test_a_sweep_varies_the_argument_of_the_users_algorithm() -> None:
    assert main(["sweep", str(write(algorithm=ALGORITHM)), "--set", "window=2,3", "-o", "swept"]) == 0
    for window in (2, 3):
        assert windows_in(load_yaml(f"swept/window={window},seed=0/config.yaml")) == {"algorithm": window}


@pytest.mark.parametrize("command", ["simulate", "sweep"])
def test_where_both_are_set_the_error_gives_both_full_names(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([command, str(write(algorithm=ALGORITHM, window=12, latest=99)), "--set", "window=3"]) == 2
    assert "write 'federated.window' or 'algorithm.options.window'" in capsys.readouterr().err
