"""The actors that a file describes for processes, and the choice of one of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.experiments.checks.launches import choose, read_launch, read_launches
from roleml.shared.usage import CommandError

TWO = "profiles: [{name: alpha, seed: 1}, {name: beta}]\n"


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def file(text: str, name: str = "a.yaml") -> str:
    Path(name).write_text(text)
    return name


def test_the_common_file_wins_over_an_actor_and_that_over_the_experiment() -> None:
    path = file(TWO + "experiment: {seed: 7, actor: {debug: true, src: here}}")
    assert [each.config for each in read_launches(path, file("src: there", "common.yaml"))] == [
        {"name": "alpha", "seed": 1, "debug": True, "src": "there"},
        {"name": "beta", "seed": 7, "debug": True, "src": "there"},
    ]


@pytest.mark.parametrize("profiles", ["[]", "3", "{name: a}"])
def test_profiles_must_be_a_list_with_an_actor(profiles: str) -> None:
    with pytest.raises(TypeError, match=r"a.yaml:1:.*expected a list of actor configurations"):
        read_launches(file(f"profiles: {profiles}"))


@pytest.mark.parametrize(("text", "common"), [("[1]", "{}"), ("profiles: [3]", "{}"), (TWO, "[1]")])
def test_what_is_no_mapping_is_refused_with_its_position(text: str, common: str) -> None:
    with pytest.raises(TypeError, match=r"yaml:1:.*mapping"):
        read_launches(file(text), file(common, "common.yaml"))


def test_a_single_actor_must_be_a_mapping() -> None:
    with pytest.raises(TypeError, match=r"a.yaml:1:.*mapping"):
        read_launch(file("[1]"))


def test_a_wrong_experiment_is_refused() -> None:
    with pytest.raises(CommandError, match=r"a.yaml:2:.*experiment.seed"):
        read_launches(file(TWO + "experiment: {seed: many}"))


@pytest.mark.parametrize(
    ("text", "warnings"),
    [
        ("experiment: {seed: 1, actor: {}}\nfixed: true", []),
        ("experiment: {workers: 2}", ["'workers' has no effect here; only 'roleml simulate' uses it"]),
        ("roles: {}\nconnection_rules: []", ["'roles' has no effect here, as there is no Conductor"]),
    ],
)
def test_keys_that_only_a_simulation_uses_are_warned_of(
    text: str, warnings: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("WARNING", "roleml.cli")
    read_launches(file(TWO + text))
    assert [
        each.getMessage().split(": ")[1] for each in caplog.records if each.name == "roleml.cli"
    ] == warnings


def test_an_actor_is_chosen_by_name_unless_it_is_the_only_one() -> None:
    launches = read_launches(file(TWO))
    assert choose(launches, "beta", "f") is choose(launches[1:], None, "f") is launches[1]
    with pytest.raises(CommandError, match=r"f has 2 actors \(alpha, beta\): choose one with --actor"):
        choose(launches, None, "f")
    with pytest.raises(CommandError, match="f has no actor named 'bet'; did you mean 'beta'"):
        choose(launches, "bet", "f")
