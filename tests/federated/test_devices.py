"""Simulated devices in the short form."""

from __future__ import annotations

import json
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
import yaml

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.experiments.device_profiles import DeviceOptions, describe_device
from roleml.federated.training import experiment_of
from roleml.runs.compare.differences import differences, relevant_settings
from roleml.runs.options import compared_options
from roleml.runs.run import Run
from roleml.runs.settings import SettingError
from roleml.shared.usage import CommandError
from roleml.simulation.simulated_devices.timeline import Timeline
from roleml.simulation.sweep.plan import PlannedRun, planned

#: two clients with 40 samples each
SMALL = {"data": "t.csv", "target": "label", "clients": 2, "rounds": 1, "test": 0, "validation": 0}
LINEAR = {"model": "torch.nn.Linear", "model_args": {"in_features": 2, "out_features": 2}}
NEW_KEYS = ("clock", "seeded_noise", "max_busy_s")


@pytest.fixture(autouse=True)
def pauses(in_own_folder: None, monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Write a table, and collect the pauses of devices instead of waiting."""
    Path("t.csv").write_text("a,b,label\n" + "".join(f"{n},{n % 3},{'xy'[n % 2]}\n" for n in range(80)))
    paused: list[float] = []
    monkeypatch.setattr(Timeline, "pause", lambda _, seconds: paused.append(seconds))
    return paused


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("options", "epochs"),
    [
        ({"epochs": 2}, 4),
        ({"architecture": "hierarchy"}, 2),
        ({"architecture": "gossip"}, 2),
        ({"architecture": "local"}, 2),
        ({"model": "trees", "model_args": {"max_depth": 1}}, 2),
        pytest.param({**LINEAR, "epsilon": 8, "of": "records"}, 2, marks=pytest.mark.extra),
    ],
)
def test_each_epoch_of_a_client_takes_the_cost_of_its_samples(
    pauses: list[float], options: dict[str, Any], epochs: int
) -> None:
    device = {"seconds_per_sample": 1e6, "speed": 0.5}
    federated.train(**{"model": "mlp", **SMALL, **options}, devices=device, quiet=True)
    assert [round(each / 2e6) for each in pauses] == [40] * epochs


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("phone", {"client.*": "phone"}),
        ({"profile": "phone"}, {"client.*": {"profile": "phone"}}),
        ({"seconds": {"train2": 1}}, {"client.*": {"seconds": {"train2": 1}}}),
        ({"client1": "phone", "server": {"up_mbps": 1}}, {"client1": "phone", "server": {"up_mbps": 1}}),
        (Path("devices.yaml"), {"client2": "old-phone"}),
    ],
)
def test_the_option_has_several_forms(option: Any, expected: dict[str, Any]) -> None:
    Path("devices.yaml").write_text("client2: old-phone")
    experiment = experiment_of(model="mlp", **SMALL, devices=option, clock="virtual", seeded_noise=True)
    assert (experiment.devices, experiment.clock, experiment.seeded_noise) == (expected, "virtual", True)
    assert experiment.changed(settings={"devices": "old-phone"}).devices == {"client.*": "old-phone"}


@pytest.mark.parametrize(
    ("option", "complaint"),
    [
        ("fone", "federated.devices: expected one of phone, .* did you mean 'phone'"),
        ({"sped": 0.5}, "unknown key 'sped' of a device; did you mean 'speed'"),
        ({"client1": {"speed": 0}}, "federated.devices.client1.speed: expected a share above 0"),
        (["phone"], "expected one of phone"),
        ("absent.yaml", "federated.devices: .*absent.yaml: No such file"),
        ("devices.yaml", "devices.yaml:1:11: client2.sped: unknown key"),
        ({"speed": 0.5}, "on the virtual clock"),
    ],
)
def test_a_wrong_option_is_refused(option: Any, complaint: str) -> None:
    Path("devices.yaml").write_text("client2: {sped: 1}")
    with pytest.raises(ConfigError, match=complaint):
        experiment_of(model="mlp", **SMALL, devices=option, clock="virtual")


def test_the_command_shows_the_devices_and_records_their_trace(capsys: pytest.CaptureFixture[str]) -> None:
    Path("week.csv").write_text("a,0,\n")
    words = "train t.csv --model mlp --target label --clients 2 --rounds 1 --clock real -o run"
    assert main([*words.split(), "--devices", "{profile: phone, trace: week.csv}"]) == 0
    shown = " ".join("".join(capsys.readouterr()).split())
    assert "devices clients: the speed and connection of the 'phone' preset, online as listed in " in shown
    assert "on the real clock" in shown
    recorded = yaml.safe_load(Path("run/config.yaml").read_text())["experiment"]["devices"]
    assert recorded["client.*"]["trace"] == str(Path("week.csv").absolute())


@pytest.mark.parametrize(
    ("entry", "text"),
    [
        ("phone", "the speed and connection of the 'phone' preset"),
        (None, "no delays"),
        ({"up_mbps": [1, 10], "latency_ms": 20}, "1 to 10 Mbit/s upload, 20 ms latency"),
        ({"online": [[0, 30], [45, None]]}, "online from 0 s to 30 s and from 45 s"),
        ({"running": [[0, 1], [2, 3], [4, 5]]}, "running in 3 intervals"),
        ({"seconds": {"fit": 2}}, "2 s per 'fit' call"),
    ],
)
def test_a_device_is_described_in_words(entry: Any, text: str) -> None:
    assert describe_device(entry) == text


def test_every_key_of_a_device_has_words() -> None:
    special = {"online": [], "running": [], "seconds": {"fit": 1}}
    for key in (each.name for each in fields(DeviceOptions)):
        assert "_" not in describe_device({key: special.get(key, 1)})


def test_a_misspelt_option_among_the_settings_gets_a_suggestion() -> None:
    with pytest.raises(SettingError, match=r"has no 'lrr'; did you mean 'lr'\?"):
        experiment_of(model="mlp", **SMALL).changed(settings={"lrr": 0.1})


def without_new_keys(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {key: without_new_keys(each) for key, each in value.items() if key not in NEW_KEYS}


def test_a_run_from_before_the_virtual_clock_compares_as_equal_and_resumes() -> None:
    options = {"model": "mlp", **SMALL, "checkpoint": "saved", "quiet": True}
    new = Run.read(federated.train(**options).folder)
    for file in (*new.folder.glob("*.json"), Path("saved/settings.json")):
        file.write_text(json.dumps(without_new_keys(json.loads(file.read_text()))))
    old = Run.read(new.folder)
    assert old.settings != new.settings
    assert not differences([relevant_settings(old.settings), relevant_settings(new.settings)])
    assert not differences(compared_options([old, new]) or [1, 2])
    virtual = {**new.settings, "experiment": {**new.settings["experiment"], "clock": "virtual"}}
    assert differences([relevant_settings(old.settings), relevant_settings(virtual)]) == {
        "clock": ["default", "virtual"]
    }
    resumed = federated.train(**{**options, "rounds": 2}, resume=True, clock="real")
    assert [row["round"] for row in resumed.metrics] == [2]


def test_a_run_of_a_sweep_without_the_new_keys_is_complete_on_the_real_clock() -> None:
    def plan(**options: Any) -> PlannedRun:
        return planned(experiment_of(model="mlp", **SMALL, **options), {}, 1, Path("sweep"))[0]

    (old := plan()).prepare()
    assert old.config == without_new_keys(old.config)
    assert main(["simulate", str(old.folder / "config.yaml"), "-q", "-o", str(old.folder)]) == 0
    (same := plan(clock="real", seeded_noise=False)).refuse_other_results()
    assert same.done
    with pytest.raises(CommandError, match="clock was default"):
        plan(clock="virtual").refuse_other_results()
