"""Settings that are changed by short names."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.runs.defaults import with_defaults
from roleml.runs.settings import SettingError, settings
from roleml.simulation import Experiment

CONFIG = """
profiles: [{name: server}, {name: client, count: 4}]
roles:
  server:
    coordinator:
      class: coordinator
      options: {algorithm: scaffold}
      impl:
        model: &model {class: mlp, constructor_args: {lr: 0.2, seed: 0}}
        dataset: {constructor: digits, constructor_args: {part: test, batch_size: 500}}
    aggregator: {class: aggregator, impl: {merger: average}}
  client[12]: &client
    trainer:
      class: epoch
      impl:
        model: *model
        dataset: {constructor: digits, constructor_args: {client: '$c[0-3]', clients: 4, batch_size: 16}}
  client[34]: *client
experiment: {commands: [start], seed: 5}
"""


@pytest.fixture
def experiment(tmp_path: Path) -> Experiment:
    (tmp_path / "config.yaml").write_text(CONFIG)
    return Experiment.load(tmp_path / "config.yaml")


def changes(before: Experiment, name: str, value: Any = 7) -> set[str]:
    """Return the names of the values that a setting changes."""
    known = {each.names: each.value for each in settings(before.config)}
    after = settings(before.changed(settings={name: value}).config)
    return {".".join(each.names) for each in after if each.value == value != known.get(each.names)}


TRAINERS = {f"roles.client[{which}].trainer.impl." for which in ("12", "34")}
COORDINATOR = "roles.server.coordinator."


@pytest.mark.parametrize(
    ("name", "changed"),
    [
        ("lr", {f"{each}model.constructor_args.lr" for each in {*TRAINERS, f"{COORDINATOR}impl."}}),
        ("trainer.lr", {f"{each}model.constructor_args.lr" for each in TRAINERS}),
        ("client[12].trainer.lr", {"roles.client[12].trainer.impl.model.constructor_args.lr"}),
        ("trainer.batch_size", {f"{each}dataset.constructor_args.batch_size" for each in TRAINERS}),
        ("algorithm", {f"{COORDINATOR}options.algorithm"}),
        ("client.count", {"profiles.client.count"}),
        ("experiment.seed", {"experiment.seed"}),
        # arguments that the file does not have
        ("hidden", {f"{each}model.constructor_args.hidden" for each in {*TRAINERS, f"{COORDINATOR}impl."}}),
        ("coordinator.clients", {f"{COORDINATOR}options.clients"}),
        ("trainer.dataset.alpha", {f"{each}dataset.constructor_args.alpha" for each in TRAINERS}),
        ("coordinator.options.patience", {f"{COORDINATOR}options.patience"}),
    ],
)
def test_a_part_of_its_path_finds_a_setting(experiment: Experiment, name: str, changed: set[str]) -> None:
    assert changes(experiment, name) == changed


@pytest.mark.parametrize(
    ("name", "complaint"),
    [
        ("trainer.lrr", "the configuration has no 'trainer.lrr'; did you mean 'trainer.lr'?"),
        ("trianer.lr", "the configuration has no 'trianer.lr'; did you mean 'trainer.lr'?"),
        (
            "alpha",
            "the configuration has no 'alpha'; if it is an argument of an object, write "
            "'coordinator.dataset.alpha' or 'trainer.dataset.alpha'",
        ),
        ("merger.f", "the configuration has no 'merger.f'; a setting has a name such as 'coordinator.lr'"),
        ("batch_size", "'batch_size' is ambiguous; write 'coordinator.batch_size' or 'trainer.batch_size'"),
        ("seed", "'seed' is ambiguous; write 'model.seed' or 'experiment.seed'"),
    ],
)
def test_unknown_and_ambiguous_names_are_refused(experiment: Experiment, name: str, complaint: str) -> None:
    with pytest.raises(SettingError) as caught:
        experiment.changed(settings={name: 1})
    assert str(caught.value) == complaint


def test_an_element_with_a_short_name_can_get_arguments(experiment: Experiment) -> None:
    changed = experiment.changed(settings={"aggregator.merger": "trimmed-mean", "merger.beta": 0.1})
    merger = changed.config["roles"]["server"]["aggregator"]["impl"]["merger"]
    assert merger == {"class": "trimmed-mean", "constructor_args": {"beta": 0.1}}


def test_a_value_of_the_wrong_type_is_refused(experiment: Experiment) -> None:
    with pytest.raises(ConfigError, match="commands: expected a list of commands, not 3"):
        experiment.changed(settings={"commands": 3})


def test_each_repetition_has_different_seeds(experiment: Experiment) -> None:
    sampler = {"type": "random-oneoff", "options": {"seed": "$c[100-103]"}}
    again = experiment.changed(settings={"trainer.dataset.sampler": sampler}).reseeded(2)
    found = [each.value for each in settings(again.config) if each.names[-1] == "seed"]
    assert found == [2, 2, "$c[102-105]", 2, "$c[102-105]", 7]
    assert again.seed == 7
    assert experiment.reseeded(0).config == experiment.config


def test_a_value_that_cannot_name_a_class_is_left_to_the_check() -> None:
    config = {"algorithm": {"type": ["fedavg"]}, "sampler": {"type": {}}}
    assert with_defaults(config) == config
