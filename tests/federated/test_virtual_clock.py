"""The short form on the virtual clock."""

from __future__ import annotations

import math
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.library.recorder.entries import RECORD, read_record
from roleml.shared.usage import CommandError
from roleml.shared.waiting import VIRTUAL_EPOCH_S
from roleml.simulation import Experiment
from tests.warm.fixtures import start_programs_with

#: the slower client needs an hour for its 100 samples
DEVICES = {"client1": {"seconds_per_sample": 9, "speed": 0.25}, "client2": {"seconds_per_sample": 9}}
X = np.random.default_rng(0).normal(size=(200, 4)).astype(np.float32)
OPTIONS = {"clients": 2, "test": 0, "validation": 0, "devices": DEVICES, "clock": "virtual"}


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def train(**options):
    return federated.train("mlp", (X, (X[:, 0] > 0).astype(int)), **{**OPTIONS, **options})


def round_hours(trained):
    entries = [each for each in read_record(trained.folder / RECORD) if each.participants]
    return [(each.time - VIRTUAL_EPOCH_S) / 3600 for each in entries]


def weights(trained):
    return [each.tobytes() for each in trained.model.get_params().values()]


def test_a_round_takes_as_long_as_its_slowest_client_and_has_the_usual_weights(capsys):
    trained = train(rounds=3)
    assert round_hours(trained) == pytest.approx([1, 2, 3], abs=1e-6)
    assert "3.0 h simulated in " in capsys.readouterr().out
    assert weights(trained) == weights(train(rounds=3, devices=None, clock=None))


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.cold_starts
def test_a_process_that_imports_torch_on_the_virtual_clock_has_the_usual_weights():
    import torch

    def trained_weight(**options):
        torch.manual_seed(0)
        data = (X, (X[:, 0] > 0).astype(int))
        return federated.train(torch.nn.Linear(4, 2), data, rounds=1, **{**OPTIONS, **options}).model.weight

    assert torch.equal(trained_weight(), trained_weight(devices=None, clock=None))


def test_a_resumed_run_continues_at_its_simulated_time():
    devices = {**DEVICES, "client2": {"seconds_per_sample": 9, "online": [[0, 7200.5], [36_000, None]]}}
    train(rounds=2, checkpoint="saved", devices=devices)
    resumed = train(rounds=4, checkpoint="saved", resume=True, devices=devices)
    assert round_hours(resumed) == pytest.approx([1, 2, 10, 11], abs=1e-3)
    assert weights(resumed) == weights(train(rounds=4, devices=None, clock=None))


@pytest.mark.cold_starts
def test_the_noise_for_privacy_repeats_only_on_request(warm_python):
    def noisy(**options):
        return weights(train(rounds=1, epsilon=8, quiet=True, **options))

    seeded = noisy(seeded_noise=True)
    start_programs_with(warm_python)  # only now, so that the runs come from different starts of Python
    assert noisy(seeded_noise=True) == seeded
    assert noisy() != noisy()


@pytest.mark.parametrize("seeded_noise", [False, True])
def test_a_resumed_run_does_not_repeat_its_earlier_noise(seeded_noise):
    """The noise is so much larger than the clipped updates that it is nearly all of a round's change."""
    updates = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1000}}]
    options = {"updates": updates, "seeded_noise": seeded_noise, "checkpoint": "saved", "resume": True}
    after_rounds = []
    for rounds in (1, 2, 3):
        params = train(rounds=rounds, lr=1e-9, model_args={"hidden": [200]}, **options).model.get_params()
        after_rounds.append(np.concatenate([each.ravel() for each in params.values()]))
    changes = np.diff(after_rounds, axis=0, prepend=0)
    assert changes.std(axis=1).min() > 100
    # independent draws of 1,200 numbers have correlations of about 0.03
    assert np.corrcoef(changes) == pytest.approx(np.eye(3), abs=0.25)


def test_seeded_noise_leaves_no_guarantee_for_its_model_or_a_later_one():
    seeded = train(rounds=1, epsilon=8, seeded_noise=True, output="seeded", quiet=True)
    later = train(rounds=1, epsilon=1, start_from=seeded, clock=None, devices=None, quiet=True)
    for each in (seeded, later):
        assert each.result["model_epsilon"] == math.inf
        assert "no DP guarantee, since the noise of the run seeded followed its seed" in str(each)


def test_slow_devices_on_the_real_clock_suggest_the_virtual_one(capsys):
    train(rounds=1, clock=None, devices={"latency_ms": 1})
    assert "--clock virtual skips them" in capsys.readouterr().out
    train(rounds=1, clock=None, devices=None)
    assert "virtual" not in capsys.readouterr().out


def test_a_script_is_refused(tmp_path):
    (tmp_path / "loop.py").write_text("from roleml import federated\nfor _ in federated.rounds(None): pass\n")
    with pytest.raises(CommandError, match="the processes of 'script' need real time"):
        federated.train(script="loop.py", clients=2, clock="virtual")
    assert not (tmp_path / "runs").exists()


def test_the_short_form_sets_the_limit_for_one_training():
    section = {"model": "mlp", "data": "digits", "clock": "virtual", "max_busy_s": 7200}
    assert Experiment(Path("app.yaml").absolute(), {"federated": section}).max_busy_s == 7200
