"""The differences from the last release that are corrections, and the rules for accepting one."""

from __future__ import annotations

import ast
import fnmatch
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from records import ERROR, NEEDS, REFUSAL, RUN, Differences, format_differences

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Accepted:
    """Values of some runs that differ from the last release, because they were wrong there."""

    #: the full names of the runs
    runs: Sequence[str]
    #: Patterns of paths, such as "result/test_r2*". Each pattern must match a difference in each run.
    values: Sequence[str]
    #: the test that shows that the old values were wrong, as in "tests/test_file.py::test_function"
    test: str


#: A new release empties this list.
ACCEPTED: list[Accepted] = [
    Accepted(
        runs=["algorithm/fedbn", "algorithm/ditto"],
        values=["own-models.npz/*", "roles", "roles/*/stored_personal_models/*"],
        test="tests/federated/test_personal_models.py::test_the_stored_models_have_the_reported_test_score",
    ),
    Accepted(
        runs=["data/images-as-targets"],
        values=["rounds/*/val_r2", "result/*_r2*"],
        test="tests/federated/test_image_r2.py::test_a_simulation_gives_the_r2_of_scikit_learn",
    ),
    Accepted(
        runs=["model/logistic", "resumed/logistic"],
        values=["model.npz/*", "rounds/*/val_loss", "result/*loss*", "result/round"],
        test="tests/federated/test_solver.py::test_a_solver_runs_the_given_rounds_and_returns_the_last",
    ),
    Accepted(
        runs=["model/logistic", "resumed/logistic", "model/pipeline"],
        values=["roles", "roles/*/consensus/corrects", "caveats/not-converged"],
        test="tests/federated/test_solver.py::test_a_solver_runs_the_given_rounds_and_returns_the_last",
    ),
    Accepted(
        runs=["submission/logistic"],
        values=["roles", "roles/*/consensus/corrects", "roles/server/coordinator/options/metric"],
        test="tests/federated/test_solver.py::test_a_solver_runs_the_given_rounds_and_returns_the_last",
    ),
    Accepted(
        runs=[
            "architecture/async/torch",
            "hosting/shared-models",
            "hosting/stack",
            "hosting/stack-fedprox",
            "algorithm/ditto",
            "rounds/schedule",
            "rounds/validate-every",
            "rounds/accumulate",
            "privacy/clients",
            "privacy/records-in-steps",
            "model/adam",
            "model/frozen",
            "model/built",
            "model/lightning-as-torch",
            "model/keras",
            "data/images",
            "data/augmented-images",
            "data/table-by-time",
            "resumed/adam",
            "stream/divided",
            "loader-workers/tensors",
            "loader-workers/augmented",
            "loader-workers/persistent",
            "test-loader/classes",
        ],
        values=["caveats/first-round-chosen"],
        test="tests/federated/test_solver.py::test_a_first_round_that_wins_while_the_loss_falls_gets_a_caveat",
    ),
]

_OF_LOADERS = "tests/federated/test_streams_and_loaders.py::"
_LIKE_ARRAYS = _OF_LOADERS + "test_a_finite_stream_has_the_parts_scores_and_weights_of_the_same_arrays"
_TRAINED_VALUES = ["model.safetensors/*", "result/*", "rounds/*"]
ACCEPTED += [
    Accepted(
        [
            "stream/finite",
            "stream/in-own-order",
            "stream/sorted-by-class",
            "stream/with-length",
            "stream/for-validation-and-test",
            "resumed/finite-stream",
        ],
        _TRAINED_VALUES,
        _LIKE_ARRAYS,
    ),
    Accepted(
        ["stream/late-class", "stream/read-once", "stream/prefetch", "stream/own-loader-in-fit"],
        [REFUSAL],
        _LIKE_ARRAYS,
    ),
    Accepted(
        ["submission/stream"], ["roles", "roles/*/schema/samples", "needs/stored streams"], _LIKE_ARRAYS
    ),
    Accepted(
        ["stream/noise-for-records"],
        [REFUSAL],
        _OF_LOADERS + "test_a_finite_stream_can_have_noise_for_records",
    ),
    Accepted(
        ["stream/augmented"],
        _TRAINED_VALUES,
        _OF_LOADERS + "test_a_random_stream_is_new_and_shuffled_in_each_pass_and_tested_as_a_whole",
    ),
    Accepted(
        ["stream/local-steps", "stream/endless", "resumed/endless-stream"],
        ["caveats/first-items-tested", "roles", "roles/*/in_steps"],
        _OF_LOADERS + "test_a_score_of_the_first_items_has_a_caveat",
    ),
    Accepted(
        ["loader-workers/persistent"],
        ["rounds/1/val_loss"],
        _OF_LOADERS + "test_persistent_workers_keep_their_cache_while_the_clients_are_few",
    ),
    Accepted(
        ["test-loader/no-batch-size"],
        ["result/*loss*", "rounds/*loss", "roles", "roles/*/rebatched_parts*", "needs/batch sizes of tests"],
        _OF_LOADERS + "test_a_test_loader_keeps_its_size_unless_batches_of_one_are_useless",
    ),
]


def report_unaccepted(
    differences: Differences, compared_runs: Collection[str], accepted: Sequence[Accepted]
) -> list[str]:
    """Return lines about the differences that no entry accepts, and the entries that match no difference."""
    remaining = {run: dict(changes) for run, changes in differences.items()}
    patterns = [(run, pattern) for entry in accepted for run in entry.runs for pattern in entry.values]
    stale = []
    for run, pattern in patterns:
        paths = [path for path in differences.get(run, {}) if is_accepted_by(path, pattern)]
        for path in paths:
            remaining[run].pop(path, None)
        if run in compared_runs and not paths:
            stale.append(f"{pattern!r} accepts no difference of {run}; remove it from ACCEPTED")
    return format_differences({run: changes for run, changes in remaining.items() if changes}) + stale


def is_accepted_by(path: str, pattern: str) -> bool:
    """Return True if a pattern accepts a difference. No wildcard accepts a failure or a needed feature."""
    if path in (ERROR, REFUSAL) or path.startswith(NEEDS):
        return path == pattern
    return path != RUN and fnmatch.fnmatchcase(path, pattern)


def report_invalid_entries(accepted: Sequence[Accepted], all_runs: Collection[str]) -> list[str]:
    """Return a line for each entry that is empty, and for each run or test that does not exist."""
    lines = []
    for entry in accepted:
        if not entry.runs or not entry.values:
            lines.append(f"the entry with {entry.test} needs both runs and values")
        lines += [f"there is no run {run}" for run in entry.runs if run not in all_runs]
        if not is_existing_test(entry.test):
            lines.append(f"there is no test {entry.test}")
    return lines


def is_existing_test(test: str) -> bool:
    """Return True if an id of pytest, without parameters, names a test function or method."""
    file, *names = test.split("::")
    path = ROOT / file
    if not (path.match("test_*.py") and path.is_file()):
        return False
    scope = ast.parse(path.read_text(encoding="utf-8"))
    for name in names:
        defined = {node.name: node for node in scope.body if isinstance(node, ast.ClassDef | ast.FunctionDef)}
        if name not in defined:
            return False
        scope = defined[name]
    return isinstance(scope, ast.FunctionDef) and scope.name.startswith("test_")
