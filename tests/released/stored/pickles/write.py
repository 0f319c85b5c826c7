"""Pickle results and predictors with the RoleML that Python finds: `python write.py FOLDER`."""

import json
import pickle
import sys
from pathlib import Path

import numpy as np
from answers import ARRAYS, IMAGES, answers_of
from own_model import Softmax

from roleml import federated

LABELS = np.where(ARRAYS[:, 0] > 0, "worn", "fine")
COMMON = {"clients": 2, "quiet": True}
RUNS = {
    "table": (Softmax, "table.csv", {"target": "state"}),
    "arrays": (Softmax, (ARRAYS, LABELS), {}),
    "images": (Softmax, (IMAGES, LABELS), {}),
    "trees": ("trees", "table.csv", {"target": "state"}),
    "trees-of-numbers": ("trees", "table.csv", {"target": "load"}),
}

objects = {}
for name, (model, data, options) in RUNS.items():
    run = federated.train(model, data, rounds=2, output=f"runs/{name}", **COMMON, **options)
    objects[f"{name}-predictor"] = federated.load(run.folder, None if model == "trees" else model)
    if name == "arrays":
        objects["arrays-result"] = run
objects["script-result"] = federated.train(script="script.py", rounds=2, output="runs/script", **COMMON)
objects["statistics"] = federated.statistics("table.csv", output="runs/statistics", **COMMON)
if hasattr(federated, "evaluate"):
    objects["evaluation-result"] = federated.evaluate("runs/trees", "table.csv", output="runs/test", **COMMON)

folder = Path(sys.argv[1])
folder.mkdir()
expected = {}
for name, value in objects.items():
    if hasattr(value, "folder"):  # a sample names no path of the machine that wrote it
        vars(value)["folder"] = Path("runs", value.folder.name)
    try:
        content = pickle.dumps(value)
    except AttributeError as error:  # the data of the first releases contain local functions
        print(f"{name} is left out: {error}")
        continue
    (folder / f"{name}.pickle").write_bytes(content)
    expected[name] = answers_of(name, value)
(folder / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
