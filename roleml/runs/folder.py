"""The folder of a run, and the names of its files. The recorder adds the metrics and the logs of actors."""

from __future__ import annotations

import re
import time
from collections.abc import Collection
from pathlib import Path

from roleml.shared.files_in_use import move
from roleml.shared.paths import exists, is_file
from roleml.shared.replacing import replace_text

__all__ = [
    "CODE",
    "CONFIG",
    "HUB_RECORD",
    "HUB_SWEEP",
    "IN_RUN",
    "LOG",
    "NOTES",
    "OUTCOME",
    "PAGE",
    "PREDICTOR",
    "RUN",
    "RUNS",
    "SCORE_CACHE",
    "SITE_RECORD",
    "TRACKERS",
    "file_name",
    "holds_run",
    "move_run",
    "new_run_folder",
    "replace_text",
]

#: the default parent of all folders
RUNS = Path("runs")
#: A path in a configuration that begins with this is in the folder of the run.
IN_RUN = "$run/"
#: the description of the run: see `Run`
RUN = "run.json"
#: the application's modules, as they were when the run began
CODE = "code.zip"
#: the configuration, with which the run can be repeated
CONFIG = "config.yaml"
#: the model's arguments and the preparation of the data, with which a complete run predicts
PREDICTOR = "predictor.json"
#: its key with the name of a model's lineage on sites: the `nonce` of the first run
LINEAGE = "lineage"
#: hashes of the rows with their splits, for a later `start_from`: see `library/data/known_rows.py`
KNOWN_ROWS = "known-rows.npz"
#: the scales and thresholds with which a model flags anomalies: see `library/prediction/calibration.py`
CALIBRATION = "calibration.json"
#: the result of a simulation; only a complete run has it
OUTCOME = "outcome.json"
#: the notes and warnings of the summaries, and the user's names of classes and clients
NOTES = "notes.json"
#: the report
PAGE = "report.html"
#: the scores for lists and comparisons: see `score_cache.py`
SCORE_CACHE = "score-cache.jsonl"
#: the console output of a run in a sweep
LOG = "run.log"
#: the records of all runs, in the folders of a hub and of a site
HUB_RECORD = "hub-record.jsonl"
SITE_RECORD = "site-record.jsonl"
#: the submitted runs of a sweep at a hub, in the folder of that sweep
HUB_SWEEP = "hub-sweep.json"
#: the programs that can get a copy of a run
TRACKERS = ("mlflow", "tensorboard", "wandb")

#: A folder with one of these files has a run, perhaps of an earlier version.
_MARKER_FILES = (RUN, "record.jsonl", "actors.json", OUTCOME)
_ROLEML_FILES = (
    *_MARKER_FILES,
    CODE,
    CONFIG,
    PREDICTOR,
    KNOWN_ROWS,
    NOTES,
    PAGE,
    SCORE_CACHE,
    LOG,
    "record.csv",
    "logs.jsonl",
    "gaps.txt",
    "account.json",
    "calls.jsonl",
    "trace.json",
    "tensorboard",
)
_LONGEST_NAME_BYTES = 120


def new_run_folder(parent: Path, name: str = "") -> Path:
    """Make `parent/<date>-<time>-<name>`. If two runs begin in the same second, a number is appended."""
    name = time.strftime("%Y%m%d-%H%M%S") + (f"-{file_name(name)}" if name else "")
    number = 1
    while True:
        folder = parent / (name if number == 1 else f"{name}-{number}")
        try:
            folder.mkdir(parents=True)
        except FileExistsError:
            number += 1
        else:
            return folder


def file_name(text: str) -> str:
    """Turn a text into a safe file name: replace special characters with `_`, and keep the last 120 bytes."""
    return re.sub(r"[^\w.,=()+-]+", "_", text).encode()[-_LONGEST_NAME_BYTES:].decode(errors="ignore")


def holds_run(folder: Path) -> bool:
    """Return True if a folder contains a run, recorded by this or an earlier version of RoleML."""
    return any(is_file(folder / name) for name in _MARKER_FILES)


def move_run(folder: Path, suffix: str, span: tuple[float, float], keep: Collection[Path] = ()) -> Path:
    """Move a run's files to the new folder `<folder>.<suffix>`, and return that folder.

    These are RoleML's own files, and all others that were modified between the two timestamps of `span`, such
    as models. Everything else belongs to the user and stays, as do the paths in `keep`. If `folder` contains
    the working directory, only RoleML's files move, to `runs/<suffix>`.
    """
    is_project = Path.cwd().is_relative_to(folder.resolve())
    if is_project:
        name = RUNS / suffix
    else:
        name = folder.with_name(f"{folder.name}.{suffix}")
    target = name
    number = 1
    while exists(target):
        number += 1
        target = Path(f"{name}-{number}")
    target.mkdir(parents=True)
    for entry in list(folder.iterdir()):
        if entry.name.startswith(".") or any(path.resolve().is_relative_to(entry.resolve()) for path in keep):
            continue
        written = not is_project and span[0] <= entry.lstat().st_mtime <= span[1] and not _has_runs(entry)
        if entry.name in _ROLEML_FILES or written:
            move(entry, target / entry.name)
    return target


def _has_runs(folder: Path) -> bool:
    """Return True if a folder or one of its direct subfolders contains a run, as in a sweep."""
    return holds_run(folder) or any(folder.glob(f"*/{RUN}"))
