"""`r2` of target images is scikit-learn's, unless the clients must keep their mean images to themselves."""

from __future__ import annotations

import re
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from sklearn.metrics import r2_score

from roleml import federated
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.data import read
from roleml.library.scoring.tally import Tally
from roleml.messaging.embedded import EmbeddedTransport
from roleml.runs.reading.reader import Reader
from tests.hub.sites import NAMES, Sites

pytestmark = pytest.mark.slow

POOLED = Caveat(CaveatKind.R2_OF_ALL_PIXELS)


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def denoise(side=8, **options):
    """Train on images with a fixed background. Return the run, its test set, and all targets as rows."""
    random = np.random.default_rng(0)
    images = 0.3 * random.random((120, 1, side, side)) + np.linspace(0, 2, side)
    noisy, images = torch.as_tensor(np.array([random.normal(images, 0.25), images])).float()
    train, test = (torch.utils.data.TensorDataset(noisy[at], images[at]) for at in np.s_[:80, 80:])
    options = {"clients": 3, "rounds": 2, "lr": 0.2, "batch_size": 8, "validation": 0.1, **options}
    run = federated.train(torch.nn.Conv2d(1, 1, 1), train, test=test, scores=["r2", "rmse"], **options)
    return run, test, images.flatten(1).numpy()


def predictions(run, test):
    return np.reshape(run.predict(test.tensors[0]), (40, -1))


@pytest.mark.parametrize("side", [8, 64])
def test_a_simulation_gives_the_r2_of_scikit_learn(side, capsys):
    run, test, rows = denoise(side)
    right = r2_score(rows[80:], predictions(run, test))
    assert run.result["test_r2.ci_low"] < right < run.result["test_r2.ci_high"] < 0
    assert [run.result["test_r2"], run.result["clients.test_r2"]] == pytest.approx([right] * 2, rel=1e-4)
    assert [caveat.kind for caveat in run.caveats] == [CaveatKind.WORSE_THAN_BASELINE]
    baseline = re.search(r"baseline .*rmse ([\d.]+)", "".join(capsys.readouterr()))[1]
    assert float(baseline) == pytest.approx(np.square(rows[80:] - rows[:80].mean(0)).mean() ** 0.5, rel=0.02)


@pytest.mark.parametrize("is_deployed", [False, True])
def test_deployed_clients_send_no_sums_by_pixel_and_a_caveat_says_so(is_deployed, monkeypatch):
    monkeypatch.setattr(EmbeddedTransport, "connects_processes", is_deployed)
    run, test, rows = denoise(devices={"client.*": {"seconds": {"train2": 0.001}}})
    tested = federated.evaluate(run, test, clients=2)
    shape = (-1,) if is_deployed else (40, -1)
    right = r2_score(rows[80:].reshape(shape), predictions(run, test).reshape(shape))
    assert [run.result["clients.test_r2"], tested.result["test_r2"]] == pytest.approx([right] * 2, rel=1e-4)
    assert [POOLED in run.caveats, POOLED in tested.caveats] == [is_deployed] * 2


@pytest.mark.check
def test_sites_keep_their_mean_images(tmp_path, monkeypatch):
    images = np.random.default_rng(0).random((60, 1, 4, 4), "f") + np.arange(4, dtype="f")
    np.savez("scans.npz", x=images, y=images)
    schema = read("scans.npz").schema.to_dict()
    layer = {"in_channels": 1, "out_channels": 1, "kernel_size": 1}
    study = {"model": "torch.nn.Conv2d", "model_args": layer, "data": "scans", "schema": schema}
    sites = Sites(tmp_path, monkeypatch, *NAMES, keys=False)
    rules = {"data": {"scans": "scans.npz"}}
    seen = sites.run({"federated": {**study, "rounds": 1, "scores": ["r2"]}}, rules, judges=False)
    assert (seen.reasons, seen.error) == ([], "")
    tallies = [sent["tally"] for sent in seen.sent if isinstance(sent, dict) and "tally" in sent]
    assert {table.shape for tally in tallies for table in tally.values()} == {(6, 3)}
    assert POOLED in Reader(seen.folder).read().result.caveats


def test_the_baseline_of_an_evaluation_is_the_mean_image_also_with_constant_pixels():
    run, test, _ = denoise()
    targets = test.tensors[1]
    targets[:, :, :7] = 0
    tested = federated.evaluate(run, test, clients=2)
    assert f"rmse {targets.numpy().var(axis=0).mean() ** 0.5:.3f} by always predicting" in str(tested)
    assert Caveat(CaveatKind.WORSE_THAN_BASELINE) in tested.caveats


def test_a_secure_sum_has_no_sums_by_pixel():
    run, _, _ = denoise(updates="secure-sum")
    assert run.result["test_r2"] < 0 < run.result["clients.test_r2"]
    assert POOLED in run.caveats


def test_a_constant_pixel_stays_constant_in_many_images():
    x, y = np.random.default_rng(0).random((2, 5000, 1, 4, 4), "f").astype(float)
    y[:, 0, :2] = y[0, 0, :2]
    found = Tally(["r2"]).count(SimpleNamespace(scores=lambda x: x), [(x, y)]).scores()["r2"]
    assert found == pytest.approx(r2_score(y.reshape(5000, -1), x.reshape(5000, -1)))


def test_images_of_equal_size_and_other_shapes_have_no_common_pixels():
    x, y = np.random.default_rng(0).random((2, 8, 1, 2, 3))
    batches = [(x[:4], y[:4]), (x[4:].swapaxes(2, 3), y[4:].swapaxes(2, 3))]
    found = Tally(["r2"]).count(SimpleNamespace(scores=lambda x: x), batches).scores()["r2"]
    assert found == pytest.approx(r2_score(y.ravel(), x.ravel()))
