"""Whole runs on windows that the user has cut."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from numpy.lib.stride_tricks import sliding_window_view
from sklearn.linear_model import Ridge
from torch import nn

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.federated.training import experiment_of
from roleml.hub.at_user.packing import Draft
from roleml.library.data import divided_data
from roleml.shared.usage import CommandError

RANDOM = np.random.default_rng(0)
X = RANDOM.normal(size=(120, 3, 16)).astype(np.float32)
Y = RANDOM.integers(0, 2, 120)
WEARER = np.array(["ann", "bob", "cem", "dee"])[np.arange(120) % 4]
#: (samples, steps, sensors), in which only the sensor with the smallest scale shows the label
SENSORS = (RANDOM.normal(size=(120, 10, 3)) * [0.001, 10, 1] + [0.03, 230, 80]).astype(np.float32)
SENSORS[:, :, 0] += 0.002 * Y[:, None]
SCRIPT = """
import numpy as np
from roleml import federated

for this in federated.rounds({"w": np.zeros(2)}):
    np.save(f"seen-{federated.client().number}", this.arrays()[0])
    this.answer(samples=1)
"""


def train(model: Any, data: Any, **options: Any) -> Any:
    return federated.train(model, data, **{"rounds": 1, "quiet": True, **options})


def convolution() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Conv1d(3, 4, 3), nn.AdaptiveAvgPool1d(1), nn.Flatten(), nn.Linear(4, 2))


def weights(run: Any) -> dict[str, Any]:
    with np.load(run.folder / "model.npz") as file:
        return {name: file[name].tolist() for name in file}


def test_a_run_on_the_windows_of_several_meters_says_that_they_overlap(capsys: Any) -> None:
    walks = np.random.default_rng(0).normal(size=(2, 200)).cumsum(axis=1)
    meters = [(each[:, :24], each[:, -1]) for each in sliding_window_view(walks, 36, axis=1)]
    train(Ridge(), meters, quiet=False)
    assert "neighbouring samples are overlapping windows" in capsys.readouterr().out


@pytest.mark.parametrize(("data", "by"), [((X, Y), WEARER), ("w.npz", "wearer"), ("w.npz", WEARER)])
def test_each_wearer_is_a_client(data: Any, by: Any, caplog: Any) -> None:
    np.savez("w.npz", x=X, y=Y, wearer=WEARER)
    run = train(convolution(), data, by=by)
    assert (run.data.clients, len(run.contributions)) == (["ann", "bob", "cem", "dee"], 4)
    assert run.data.arrays("train", "bob")[0].shape[1:] == (3, 16)
    assert len(run.predict(X[:5])) == 5
    assert "no effect" not in caplog.text


def test_a_run_stores_a_checksum_in_place_of_the_groups_and_resumes_only_with_the_same() -> None:
    np.savez("w.npz", x=X, y=Y)
    group = np.array([f"secret-{at // 4}" for at in range(120)])
    whole = train("mlp", "w.npz", by=WEARER, group=group, rounds=2)
    options = {"by": WEARER, "checkpoint": "saved", "resume": True}
    train("mlp", "w.npz", group=group, **options)
    with pytest.raises(CommandError, match="group"):
        train("mlp", "w.npz", group=np.roll(group, 1), rounds=2, **options)
    resumed = train("mlp", "w.npz", group=group.tolist(), rounds=2, **options)
    assert weights(resumed) == weights(whole)
    assert [file for file in Path().rglob("*.*") if file.is_file() and b"secret-" in file.read_bytes()] == []
    tested = federated.evaluate(whole, (X, Y), group=group, quiet=True)
    assert tested.result["test_accuracy"] == pytest.approx(np.mean(np.equal(whole.predict(X), Y)))


def test_worker_processes_get_the_array() -> None:
    np.savez("w.npz", x=X, y=Y)
    assert weights(train("mlp", "w.npz", by=WEARER, workers=2)) == weights(train("mlp", "w.npz", by=WEARER))


def test_a_script_gets_the_samples_of_its_client() -> None:
    np.savez("w.npz", x=X, y=Y)
    Path("loop.py").write_text(SCRIPT)
    train(None, "w.npz", script="loop.py", by=np.arange(120) >= 40, test=0, validation=0)
    np.testing.assert_array_equal(np.load("seen-1.npy"), X[40:])


def test_an_array_of_the_wrong_shape_is_an_invalid_option() -> None:
    with pytest.raises(ConfigError, match="pass one value for each sample"):
        train("mlp", (X, Y), by=X)


def test_trees_and_statistics_take_an_array() -> None:
    rows = pd.DataFrame({"a": X[:, 0, 0], "label": Y})
    by_column = train("trees", rows.assign(wearer=WEARER), by="wearer")
    assert train("trees", rows, by=WEARER).result == by_column.result
    study = federated.statistics(rows, by=WEARER, quiet=True)
    assert "cem" in (study.folder / "statistics.json").read_text()


def test_a_model_that_fails_on_a_column_of_matrices_is_told_that_it_is_flattened() -> None:
    rows = pd.DataFrame({"x": X.tolist(), "label": Y})
    with pytest.raises(ConfigError, match=r"'x' has matrices of the shape \(3, 16\), which a table flattens"):
        train(convolution(), rows, clients=2)
    assert train(nn.Sequential(nn.Unflatten(1, (3, 16)), convolution()), rows, clients=2).result
    with pytest.raises(ConfigError) as raised:
        train(convolution(), rows.assign(x=X[:, 0].tolist()), clients=2)
    assert "matrices" not in str(raised.value)


def test_the_channel_axis_lets_a_model_learn_from_a_sensor_with_a_small_scale() -> None:
    options = {"normalize": True, "clients": 2, "rounds": 8, "batch_size": 8}
    assert train("mlp", (SENSORS, Y), channel_axis=-1, **options).result["test_accuracy"] > 0.9
    assert train("mlp", (SENSORS, Y), channel_axis=1, **options).result["test_accuracy"] < 0.75
    with pytest.raises(ConfigError, match=r"which axis of \(samples, 10, 3\).*'channel_axis: -1'"):
        train("mlp", (SENSORS, Y), **options)


def test_a_submission_needs_the_channel_axis_too() -> None:
    np.savez("w.npz", x=SENSORS, y=Y)
    with pytest.raises(ConfigError, match="'channel_axis: -1'"):
        submission_of(normalize=True)


def test_a_run_that_began_without_a_channel_axis_resumes(monkeypatch: Any) -> None:
    np.savez("w.npz", x=SENSORS, y=Y)
    options = {"normalize": True, "clients": 2, "checkpoint": "saved", "resume": True}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(divided_data, "axis_error", lambda _: "")
        train("mlp", "w.npz", **options | {"rounds": 1})
    continued = train("mlp", "w.npz", **options | {"rounds": 2})
    whole = train("mlp", "w.npz", normalize=True, clients=2, channel_axis=1, rounds=2)
    np.testing.assert_array_equal(continued.predict_proba(SENSORS), whole.predict_proba(SENSORS))


def test_a_stored_model_keeps_its_channel_axis() -> None:
    np.savez("w.npz", x=SENSORS, y=Y)
    arguments = ["train", "w.npz", "--model", "mlp", "--clients", "2", "--rounds", "1", "--output", "first"]
    assert main([*arguments, "--normalize", "--channel-axis", "-1"]) == 0
    schema = json.loads(Path("first/predictor.json").read_text())["schema"]
    assert schema["channel_axis"] == -1
    by_hand = (SENSORS - schema["mean"]) / schema["std"]
    np.testing.assert_allclose(federated.load("first").preparation.encode(SENSORS), by_hand, atol=1e-4)
    later = train("mlp", (SENSORS[:80], Y[:80]), start_from="first", clients=2)
    np.testing.assert_allclose(later.data.encode(SENSORS), by_hand, atol=1e-4)
    tested = federated.evaluate("first", "w.npz", quiet=True)
    right = np.equal(federated.load("first").predict(SENSORS), Y)
    assert tested.result["test_accuracy"] == pytest.approx(right.mean())
    with pytest.raises(ConfigError, match="has scales for axis -1"):
        train("mlp", "w.npz", start_from="first", normalize=True, channel_axis=1)


def test_a_resumed_run_keeps_its_channel_axis() -> None:
    options = {"normalize": True, "channel_axis": -1, "clients": 2}
    saved = {"checkpoint": "saved", "resume": True}
    train("mlp", (SENSORS, Y), **options, **saved)
    with pytest.raises(CommandError, match="channel_axis"):
        train("mlp", (SENSORS, Y), rounds=2, **options | {"channel_axis": 1}, **saved)
    resumed = train("mlp", (SENSORS, Y), rounds=2, **options, **saved)
    assert weights(resumed) == weights(train("mlp", (SENSORS, Y), rounds=2, **options))


def submission_of(**options: Any) -> Any:
    experiment = experiment_of(model="mlp", data="w.npz", **options)
    draft = Draft(experiment.path, experiment.short, from_python=True)
    return draft.with_fleet({"data": "windows"}).submission()


def test_an_array_of_this_machine_cannot_group_the_samples_of_sites() -> None:
    np.savez("w.npz", x=SENSORS, y=Y)
    for option in ("by", "group"):
        with pytest.raises(ConfigError, match="only describes the samples on this machine"):
            submission_of(**{option: WEARER})
