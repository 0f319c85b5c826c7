"""Runs and predictors that releases have pickled still predict, and have their data."""

from __future__ import annotations

import json
import pickle
import shutil
from pathlib import Path

import pytest

from tests.programs import run_program
from tests.released.releases import LAST_RELEASE

RELEASE_1_2_0 = "5f2fac48"
PICKLES = Path(__file__).parent / "stored/pickles"


@pytest.mark.parametrize("version", ["5c1518a", "8cd27e4", "2fab5f2", "bb80bcb", "155d746"])
def test_stored_results_and_predictors_give_their_answers(tmp_path, version):
    folder = shutil.copytree(PICKLES, tmp_path / "pickles")
    code, output = run_program(folder, "answers", version)  # a new process has imported no old path yet
    assert code == 0, output
    found = json.loads(output.splitlines()[-1])
    text = (folder / version / "expected.json").read_text()
    assert found == json.loads(text, parse_float=lambda number: pytest.approx(float(number)))


@pytest.mark.parametrize("name", ["script-result", "evaluation-result"])
def test_a_result_that_was_pickled_without_caveats_has_none(name):
    assert pickle.loads((PICKLES / f"8cd27e4/{name}.pickle").read_bytes()).caveats == []


def test_a_result_that_was_pickled_without_contributions_has_none():
    assert pickle.loads((PICKLES / "5c1518a/script-result.pickle").read_bytes()).contributions == {}


PROGRAM = """
import pickle
import sys
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import IterableDataset, TensorDataset

from roleml import federated


class TwoInputs(torch.nn.Linear):
    def forward(self, first, second):
        return super().forward(first + second)


class Stream(IterableDataset):
    def __iter__(self):
        return zip(x, y)


torch.manual_seed(0)
x = torch.randn(40, 4)
y = (x.sum(1) > 0).long()
arrays, pairs, triples = (x.numpy(), y.numpy()), TensorDataset(x, y), TensorDataset(x, x, y)
images = torch.randn(20, 1, 40, 40)
linear = torch.nn.Linear(4, 2)
CASES = {
    "arrays": ("mlp", [arrays, arrays], x, {}),
    "mixed": (linear, [arrays, pairs], x, {}),
    "unscanned": (linear, [pairs, pairs], x, {"classes": [0, 1], "test": pairs, "validation": 0}),
    "masks": (torch.nn.Conv2d(1, 2, 1), [TensorDataset(images, (images[:, 0] > 0).long())] * 2, images, {}),
    "streams": (linear, [Stream(), Stream()], x, {}),
    "raw": (TwoInputs(4, 2), [triples, triples], triples, {}),
}


def use(run, samples):
    share = run.data.share("test")
    return [np.asarray(each) for each in (run.predict(samples), *share[0], *share[1], *share[len(share) - 1])]


for name, (model, data, samples, options) in CASES.items():
    file = Path(name + ".pickle")
    if sys.argv[1] == "write":
        run = federated.train(model, data, rounds=1, quiet=True, **options)
        file.write_bytes(pickle.dumps((run, use(run, samples))))
    else:
        run, expected = pickle.loads(file.read_bytes())
        np.testing.assert_equal(use(run, samples), expected, name)
        np.testing.assert_equal(use(pickle.loads(pickle.dumps(run)), samples), expected, name)
        federated.train(model, run.data, rounds=1, quiet=True, checkpoint=name)
"""


def test_a_pickled_run_has_the_same_predictions_and_samples(package_of, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    for step, version in (("write", "2fab5f2"), ("read", None)):
        code, output = run_program(tmp_path, "program", step, PYTHONPATH=package_of(version))
        assert code == 0, output


FIRST_PICKLES = """
import pickle
import sys
from pathlib import Path

import numpy as np
import torch
from PIL import Image

from roleml import federated

random = np.random.default_rng(0)
x = random.normal(size=(40, 4)).astype(np.float32)
y = (x.sum(axis=1) > 0).astype(int)
soft_labels = np.eye(2, dtype=np.float32)[y] * 0.8 + 0.1
for_images = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(3 * 8 * 8, 2))
COMMON = {"clients": 2, "rounds": 1, "quiet": True}


def use(run, double, soft):
    images, labels = next(iter(run.data.batches("test")))
    files = ["images/a/0.png", "images/b/1.png"]
    return [run.predict(files), images, labels, double.scores(x), soft.predict(x)]


if sys.argv[1] == "write":
    for index in range(24):
        (folder := Path("images", "ab"[index % 2])).mkdir(parents=True, exist_ok=True)
        Image.fromarray(random.integers(0, 255, (8, 8, 3), np.uint8)).save(folder / f"{index}.png")
    objects = [federated.train(for_images, "images", size=8, **COMMON)]
    for model, labels, options in (
        (torch.nn.Linear(4, 2).double(), y, {}),
        (torch.nn.Linear(4, 2), soft_labels, {"loss": torch.nn.CrossEntropyLoss()}),
    ):
        run = federated.train(model, (x, labels), **COMMON, **options)
        objects.append(federated.load(run.folder, model))
    Path("objects.pickle").write_bytes(pickle.dumps((objects, use(*objects))))
else:
    objects, expected = pickle.loads(Path("objects.pickle").read_bytes())
    np.testing.assert_equal(use(*objects), expected)
    np.testing.assert_equal(use(*pickle.loads(pickle.dumps(objects))), expected)
"""


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.parametrize("version", ["5c1518a", "a1609ed9", "8cd27e4"])
def test_pickles_of_image_files_float64_and_soft_labels_give_the_same_answers(package_of, tmp_path, version):
    (tmp_path / "program.py").write_text(FIRST_PICKLES)
    for step, package in (("write", package_of(version)), ("read", package_of(None))):
        code, output = run_program(tmp_path, "program", step, PYTHONPATH=package)
        assert code == 0, output


PREDICTORS = """
import pickle
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from sklearn.linear_model import LogisticRegression

from roleml import federated

random = np.random.default_rng(0)
table = pd.DataFrame({"flow": random.normal(size=120).round(2), "load": random.normal(size=120).round(2)})
table["state"] = np.where(table["flow"] > 0, "worn", "fine")
table["pump"] = np.repeat(["a", "b"], 60)
table["time"] = [f"2024-01-01 10:{row % 60:02}" for row in range(120)]
table.to_csv("log.csv", index=False)
images = random.integers(0, 255, (40, 1, 4, 4), np.uint8)

ROWS = {"columns": ["flow", "pump"], "clients": 2}
WINDOWS = {"window": 3, "series": "pump", "time_column": "time", "columns": ["flow", "load"]}
KINDS = {
    "classes": ("mlp", {"target": "state", **ROWS}),
    "numbers": ("mlp", {"target": "load", **ROWS}),
    "several numbers": ("mlp", {"target": ["load", "flow"], "columns": ["pump"], "clients": 2}),
    "trees": ("trees", {"target": "state", **ROWS}),
    "estimator": (LogisticRegression(), {"target": "state", **ROWS}),
    "module": (torch.nn.Linear(3, 2), {"target": "state", **ROWS}),
    "personal": (torch.nn.Linear(3, 2), {"target": "state", "algorithm": "ditto", **ROWS}),
    "images": (torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(16, 2)), {"clients": 2}),
    "windows": ("mlp", {"target": "state", "clients": 2, **WINDOWS}),
    "forecast": ("mlp", {"target": "load", "horizon": 2, "clients": 2, **WINDOWS}),
    "anomalies in rows": ("mlp", {"target": False, "reconstruct": True, **ROWS}),
    "anomalies in windows": ("mlp", {"target": False, "clients": 2, **WINDOWS}),
    "anomalies by client": ("mlp", {"target": False, "by": "pump", **WINDOWS, "series": None}),
}
if Path("has-1.3-options").exists():
    KINDS["anomalies by series"] = ("mlp", {"target": False, "clients": 2, "calibrate": "series", **WINDOWS})
    live = {"resample": "2min", "bad_lines": "skip", "latest": 50}
    KINDS["live log"] = ("mlp", {**KINDS["forecast"][1], **live})

for name in (name for name in KINDS if name.startswith(sys.argv[2])):
    model, options = KINDS[name]
    file = Path(name + ".pickle")
    samples = images if name == "images" else "log.csv"
    if sys.argv[1] == "write":
        data = (images, np.arange(40) % 2) if name == "images" else "log.csv"
        federated.train(model, data, rounds=1, quiet=True, output=name, **options)
        own_model = None if isinstance(model, str) else model
        predictor = federated.load(name, own_model, client="client1" if name == "personal" else None)
        file.write_bytes(pickle.dumps((predictor, predictor.predict(samples), predictor.scores(samples))))
    else:
        predictor, answers, scores = pickle.loads(file.read_bytes())
        np.testing.assert_equal(predictor.predict(samples), answers, name)
        np.testing.assert_equal(predictor.scores(samples), scores, name)
        np.testing.assert_equal(pickle.loads(pickle.dumps(predictor)).predict(samples), answers, name)
        if "window" in options:
            assert predictor.predict(samples, latest=1)[-1]["row"] == answers[-1]["row"], name
"""


@pytest.mark.extra
@pytest.mark.parametrize(
    ("version", "kinds"),
    [
        (RELEASE_1_2_0, "anomalies in windows"),
        pytest.param(RELEASE_1_2_0, "", marks=pytest.mark.long),
        pytest.param(LAST_RELEASE, "", marks=pytest.mark.long),
    ],
)
def test_a_pickled_predictor_of_each_kind_gives_the_same_answers(package_of, tmp_path, version, kinds):
    (tmp_path / "program.py").write_text(PREDICTORS)
    if version != RELEASE_1_2_0:
        (tmp_path / "has-1.3-options").touch()
    for step, package in (("write", package_of(version)), ("read", package_of(None))):
        code, output = run_program(tmp_path, "program", step, kinds, PYTHONPATH=package)
        assert code == 0, output
