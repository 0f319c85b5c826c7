"""The answers of a pickled object. `python answers.py FOLDER` prints those of all pickles there as JSON."""

import json
import pickle
import sys
from pathlib import Path

import numpy as np

ARRAYS = np.sin(np.arange(160.0) ** 2).reshape(40, 4)
IMAGES = (ARRAYS.reshape(40, 1, 2, 2) * 127 + 128).astype(np.uint8)
SAMPLES = {"arrays": ARRAYS[:6], "images": IMAGES[:6], "table": "new.csv", "trees": "new.csv"}


def answers_of(name, value):
    """Return what a user reads from the object in `name.pickle`."""
    kind = name.split("-")[0]
    found = {}
    if kind in SAMPLES:
        found["predict"] = value.predict(SAMPLES[kind])
        found["scores"] = value.scores(SAMPLES[kind]).tolist()
        found["classes"] = value.classes
    if kind == "script":
        found["model"] = value.model["weights"].tolist()
    if kind == "statistics":
        found["mean"] = value.columns["flow"]["all"]["mean"]
    if name.endswith("-result"):
        found["result"] = value.result
        found["summary"] = str(value)
    return found


if __name__ == "__main__":
    files = Path(sys.argv[1]).glob("*.pickle")
    print(json.dumps({file.stem: answers_of(file.stem, pickle.loads(file.read_bytes())) for file in files}))
