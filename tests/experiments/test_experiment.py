"""The settings of an experiment, the configurations of its actors, and the words of its outcome."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.core.context import RoleInstanceID
from roleml.experiments.configs import MANAGER, DeployedConfigs
from roleml.experiments.datasets import other_datasets
from roleml.experiments.outcome import Outcome
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment
from roleml.simulation.command_line import begin, read_experiment
from roleml.simulation.process_per_actor import require_separable
from roleml.simulation.simulated_devices.device import Device, check_devices, device_of

ROLE = "roleml.essentials.Role"
PATH = Path("/nowhere/study/config.yaml")
OUTCOME = Outcome(None, 1.26, 2, 3, 4_500_000, 6)
FIRST_LINE = "3 roles on 2 actors, 1.3 s, 4.5 MB of traffic in 6 messages"


@pytest.fixture(autouse=True)
def _random_numbers_as_they_were() -> Iterator[None]:
    state = random.getstate()
    yield
    random.setstate(state)


def conducted(options: Any = None, **section: Any) -> Experiment:
    roles = {"c.": {"x": {"class": ROLE, "options": options or {}}}}
    return Experiment(PATH, {"profiles": [{"name": "c", "count": 2}], "roles": roles, "experiment": section})


def listed(**section: Any) -> Experiment:
    return Experiment(PATH, {"profiles": [{"name": "a", "seed": 4, "src": "/a"}], "experiment": section})


def test_an_experiment_is_named_after_its_file_or_else_its_folder() -> None:
    assert (conducted().name, replace(conducted(), path=Path("a/b.yaml")).name) == ("study", "b")


def test_the_sources_of_actors_come_before_the_folder_of_the_file() -> None:
    assert listed(actor={"src": "/all"}).sources == ["/a", "/all", str(PATH.parent)]


def test_a_change_wins_over_an_actor_and_a_default_does_not() -> None:
    first = listed(actor={"debug": True})
    assert first.changed(actor={"seed": 9}).actor_config("a") == {
        "name": "a",
        "seed": 9,
        "src": "/a",
        "debug": True,
    }
    assert first.with_defaults(seed=9, debug=False).actor_config("a") == first.actor_config("a")


def test_a_worker_gets_the_settings_without_actors_and_commands() -> None:
    assert conducted(commands=["x"], conductor=ROLE, seed=3).without_actors().config == {
        "experiment": {"seed": 3}
    }


def test_before_the_deployment_only_the_conductor_has_a_role() -> None:
    experiment = conducted(seed=3, conductor=ROLE)
    bare = {"src": str(PATH.parent), "seed": 3, "name": "c1", "relationships": {"manager": [MANAGER]}}
    assert experiment.actor_config("c1") == bare
    assert experiment.actor_config("conductor") == {**bare, "name": "conductor", "roles": {"conductor": ROLE}}


def test_the_seed_alone_decides_the_random_values_of_a_template() -> None:
    def drawn(seed: int) -> list[Any]:
        experiment = conducted({"n": "$r[0,1000000]"}, seed=seed)
        deployed, made = experiment.run_spec()["roles"]["c1"], experiment.complete_configs()["c1"]["roles"]
        return [deployed["x"]["options"]["n"], made["x"]["options"]["n"]]

    assert drawn(1) == drawn(1) != drawn(2)


@pytest.mark.parametrize(
    ("seed", "higher"), [(5, 7), (-1, -1), (None, None), ("$c[10-11]", "$c[12-13]"), ("$r[1,9]", "$r[3,11]")]
)
def test_a_repetition_raises_every_definite_seed(seed: Any, higher: Any) -> None:
    again = conducted({"seed": seed, "parts": [{"seed": 1, "size": 1}]}, seed=10).reseeded(2)
    assert again.config["roles"]["c."]["x"]["options"] == {"seed": higher, "parts": [{"seed": 3, "size": 1}]}
    assert again.seed == 12


def test_the_seed_of_the_run_and_random_ones_are_no_written_seeds() -> None:
    assert conducted({"seed": -1}, seed=3).written_seeds() == []
    assert conducted({"seed": 1}, seed=3).written_seeds() == ["x.seed"]


@pytest.mark.parametrize("name", ["seed", "experiment.seed"])
def test_the_seed_of_the_run_can_be_set_although_it_is_not_written(name: str) -> None:
    assert conducted().changed(settings={name: 8}).seed == 8


@pytest.mark.parametrize(
    ("section", "text"),
    [
        ({"commands": ["x"]}, "experiment.commands: remove this key"),
        ({"conductor": ROLE}, "experiment.conductor: remove this key"),
        ({"actor": {"name": "a"}}, "'name' is not a key that all actors can share"),
        (
            {"actor": {"debugg": True}},
            "'debugg' is not a key that all actors can share; did you mean 'debug'",
        ),
        ({"actor": {"debug": "much"}}, "experiment.actor.debug: expected"),
        (
            {"batch": 2, "devices": {"a": {"speed": 0.5}}},
            "experiment.batch: models that are trained together",
        ),
    ],
)
def test_settings_that_cannot_work_are_refused(section: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        listed(**section)


def test_a_speed_excludes_only_batches() -> None:
    assert listed(batch=1, devices={"a": {"speed": 0.5}}).batch == 1
    assert listed(batch=2, devices={"a": {"latency_ms": 1}}, actor={"debug": None}).batch == 2


def test_two_actors_need_two_names() -> None:
    with pytest.raises(ConfigError, match="there are two actors named 'a'"):
        Experiment(PATH, {"profiles": [{"name": "a", "seed": 1}] * 2})


def test_the_form_of_an_expanded_configuration_is_checked() -> None:
    with pytest.raises(ConfigError, match="rolez"):
        Experiment(PATH, {"fixed": True, "profiles": [{"name": "a"}], "rolez": {}})


@pytest.mark.parametrize(
    ("section", "text"),
    [
        ({"workers": 2}, "there are no workers"),
        ({"remote_workers": 1}, "there are no workers"),
        ({"batch": 2}, "remove --processes or the stack"),
        ({"devices": {"c1": {}}}, "device profiles work only within one process"),
    ],
)
def test_what_needs_one_process_is_refused_before_a_run_begins(
    section: dict[str, Any], text: str, tmp_path: Path
) -> None:
    require_separable(conducted())
    with pytest.raises(CommandError, match=text):
        begin(conducted(**section), tmp_path / "run", device=None, processes=True, say=print)
    assert list(tmp_path.iterdir()) == []


def test_a_list_of_actors_is_referred_to_batch() -> None:
    with pytest.raises(CommandError, match=r"roleml batch config\.yaml --exit-when-done"):
        require_separable(listed())


def test_a_file_of_devices_replaces_those_of_the_experiment(tmp_path: Path) -> None:
    config, devices = tmp_path / "a.yaml", tmp_path / "devices.yaml"
    config.write_text("profiles: [{name: a}]\nexperiment: {devices: {a: {speed: 0.5}}}")
    devices.write_text("")
    changed = read_experiment(config, str(devices), seed=2)
    assert (changed.devices, changed.seed) == ({}, 2)
    devices.write_text("a: {speed: 0}")
    with pytest.raises(CommandError, match=r"devices.yaml:1:\d+: a.speed"):
        read_experiment(config, str(devices))


def test_actors_start_in_the_given_order_and_then_with_the_fewest_members() -> None:
    spec = {
        "profiles": [{"name": name, "address": name.upper()} for name in "abcd"],
        "deployment_order": ["d"],
        "connections": {"b": ["a"]},
        "relationships": {"a": {"r": ["b/x", "c/x"]}, "b": {"manager": "a/boss"}},
        "relationship_links": {"b": {"s": "r"}},
        "roles": {"b": {"x": ROLE}},
    }
    configs = DeployedConfigs(spec, {"seed": 1}, "Boss")
    assert (list(configs), len(configs), configs.get("e")) == (["conductor", *"dcba"], 5, None)
    assert configs["conductor"]["contacts"] == {name: name.upper() for name in "abcd"}
    assert configs["b"] == {
        "seed": 1,
        "name": "b",
        "contacts": {"a": "A"},
        "relationships": {"manager": [MANAGER, RoleInstanceID("a", "boss")]},
        "relationship_links": {"s": "r"},
        "roles": {"x": ROLE},
    }
    assert configs.alike() == []


@pytest.mark.parametrize(("count", "last"), [(40, "a39/x dataset"), (42, "and 2 more")])
def test_datasets_beyond_forty_are_only_counted(count: int, last: str) -> None:
    impl = {
        "dataset": {"class": "builtins.list"},
        "dataset-given": {"impl": []},
        "model": {"class": "builtins.list"},
    }
    profiles = [{"name": f"a{i}", "roles": {"x": {"class": ROLE, "impl": impl}}} for i in range(count)]
    lines = other_datasets(Experiment(PATH, {"profiles": profiles}))
    assert (lines[0], lines[-1][0], len(lines)) == (("a0/x dataset", "0 samples"), last, min(count, 41))


@pytest.mark.parametrize(
    ("device", "text"),
    [
        ({"speed": "fast"}, r"or a range \[low, high\] of them, not 'fast'"),
        ({"speed": [1]}, r"a range is \[low, high\], not"),
        ({"speed": [2, 1]}, "and 2 > 1"),
        ({"speed": [0, 1]}, r"speed\W0"),
        ({"speed": [1, "x"]}, r"speed\W1"),
        ({"online": [3]}, r"expected \[begin, end\] in seconds"),
        ({"online": [[1, 2, 3]]}, r"expected \[begin, end\] in seconds"),
        ({"online": [[1, 1]]}, "must end after it begins; it ends at 1"),
        ({"online": [["x", 1]]}, r"online\W0\W+0"),
        ({"online": [[1, "x"]]}, r"online\W0\W+1"),
        ({"running": [[0, 1]], "mean_crashed_s": 1}, "give either the times, or their means"),
        ({"mean_crashed_s": 1}, "'mean_crashed_s' needs 'mean_running_s', too"),
    ],
)
def test_a_device_with_one_mistake_has_one_error(device: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text) as raised:
        check_devices({"a": device})
    assert len(raised.value.problems) == 1


def test_a_device_has_bytes_and_seconds_and_a_range_may_be_one_number() -> None:
    devices = {"a": {"up_mbps": [8, 8], "down_mbps": 16, "latency_ms": 500, "jitter_ms": 250}}
    check_devices(devices)
    assert device_of("a", devices, 3) == Device(1.0, {}, 1e6, 2e6, 0.5, 0.25, seed="3/a")


@pytest.mark.parametrize("key", ["up_bytes_per_s", "down_bytes_per_s", "latency_s", "jitter_s"])
def test_each_limit_of_a_connection_delays_messages_and_no_handlers(key: str) -> None:
    limit: dict[str, Any] = {key: 1.0}
    assert (Device().delays_messages, Device(**limit).delays_messages) == (False, True)
    assert not Device(**limit).slows_handlers


@pytest.mark.parametrize(
    ("result", "lines"),
    [
        (None, []),
        (0, ["0"]),
        ({"loss": 0.123456, "rounds": 2, "all": [1], "by": {}}, ["result: loss 0.1235, rounds 2"]),
    ],
)
def test_a_summary_has_the_single_values_of_the_result(result: Any, lines: list[str]) -> None:
    assert replace(OUTCOME, result=result).summary().split("\n  ") == [FIRST_LINE, *lines]


@pytest.mark.parametrize(
    ("warnings", "more"), [("abcde", []), ("abcdefg", ["and 2 more warnings in the log"])]
)
def test_a_summary_repeats_five_warnings(warnings: str, more: list[str]) -> None:
    lines = replace(OUTCOME, warnings=list(warnings)).summary().split("\n  ")
    assert lines[1:] == [*(f"warning: {each}" for each in "abcde"), *more]


def test_an_outcome_is_json_with_any_keys_and_without_metrics() -> None:
    read = json.loads(replace(OUTCOME, result={(1, 2): 3}, metrics=[{"loss": 1}]).to_json())
    assert (read["result"], read["metrics"], read["run"]) == ({"[1, 2]": 3}, None, None)
