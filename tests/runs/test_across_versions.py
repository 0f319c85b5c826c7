"""Settings that only one version of RoleML has, and that nobody has set, do not make another run."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from roleml import federated, runs
from roleml.cli.main import main
from roleml.runs.compare.versions import keys_of_one_version
from roleml.runs.settings import settings
from roleml.shared.yaml_files import load_yaml, save_yaml

pytestmark = [pytest.mark.extra, pytest.mark.slow]


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    rows = (f"{row % 17},{row % 5},{'worn' if row % 17 + row % 5 > 9 else 'fine'}\n" for row in range(120))
    Path("readings.csv").write_text("heat,shake,state\n" + "".join(rows))


def train(seed: int, **options: Any) -> Path:
    options = {"target": "state", "clients": 2, "rounds": 1, "seed": seed, "quiet": True, **options}
    return federated.train("mlp", "readings.csv", **options).folder


def remove_key(config: Any, key: str) -> None:
    holders = [each.value for each in settings(config) if isinstance(each.value, dict) and key in each.value]
    for holder in holders:
        holder.pop(key, None)


def as_older(run: Path, lacking: str = "bottleneck") -> Path:
    """Change a run into one of a version without this key, which by default is an argument of `mlp`."""
    stored = json.loads((run / "run.json").read_text())
    assert f'"{lacking}"' in json.dumps(stored["settings"])
    remove_key(stored["settings"], lacking)
    stored["versions"]["roleml"] = "1.1.0"
    (run / "run.json").write_text(json.dumps(stored))
    config = load_yaml(run / "config.yaml")
    remove_key(config, lacking)
    save_yaml(run / "config.yaml", config)
    return run


def as_handwritten(run: Path) -> Path:
    stored = json.loads((run / "run.json").read_text())
    del stored["details"]["options"]
    (run / "run.json").write_text(json.dumps(stored))
    return run


def row_sizes(*folders: Path) -> list[int]:
    return sorted(row["runs"] for row in runs.compare(folders).rows())


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("is_handwritten", [False, True])
def test_a_new_argument_gets_a_row_only_where_somebody_has_set_it(is_handwritten: bool) -> None:
    old, new = as_older(train(0), "momentum"), train(1)
    wider = train(2, model_args={"hidden": [5]})
    with_argument = train(3, model_args={"momentum": 0.5})
    for run in (old, new, wider, with_argument) if is_handwritten else ():
        as_handwritten(run)
    assert row_sizes(old, new) == row_sizes(new, old) == [2]
    assert row_sizes(old, new, wider) == [1, 2]
    assert row_sizes(old, with_argument) == [1, 1]
    assert row_sizes(with_argument, old, new) == [1, 2]
    (column,) = runs.compare([old, wider]).comparison.settings
    assert column.endswith("hidden")


def test_a_generated_key_of_one_version_makes_no_row_unless_the_user_wrote_the_roles() -> None:
    old, new = as_older(train(0), "n_classes"), train(1)
    assert row_sizes(old, new) == [2]
    assert row_sizes(as_handwritten(old), as_handwritten(new)) == [1, 1]


def test_a_seed_that_was_repeated_after_an_upgrade_counts_once() -> None:
    assert row_sizes(as_older(train(0)), train(0), train(1)) == [2]


def test_the_list_of_runs_shows_no_setting_of_one_version(capsys: pytest.CaptureFixture[str]) -> None:
    as_older(train(0))
    train(1)
    assert main(["runs"]) == 0
    assert "bottleneck" not in capsys.readouterr().out


@pytest.mark.parametrize(("value", "is_ignored"), [(None, True), ("5min", False)])
def test_a_new_argument_of_a_dataset_counts_if_it_has_a_value(value: Any, is_ignored: bool) -> None:
    configs = [{"roles": {"a": {"dataset": arguments}}} for arguments in ({}, {"new": value})]
    assert bool(keys_of_one_version(configs, configs, has_same_options=True)) is is_ignored


def test_a_default_that_has_changed_is_not_a_key_of_one_version() -> None:
    assert keys_of_one_version([{}, {}, {}], [{}, {"size": 1}, {"size": 1}]) == [("size",)]
    assert keys_of_one_version([{}, {}, {}], [{}, {"size": 1}, {"size": 2}]) == []


def test_a_merged_row_shows_the_value_that_its_newer_run_has_stored() -> None:
    old, new, reset = as_older(train(0), "reset_optimizer"), train(1), train(2, reset_optimizer=True)
    for folders in ([old, new, reset], [new, old, reset]):
        groups = runs.compare(folders).comparison.groups
        assert sorted(group.settings["reset_optimizer"] for group in groups) == ["False", "True"]
