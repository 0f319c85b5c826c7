"""The differences from the last release that are corrections, and the rules for accepting one.

If a released value was wrong, write a test that shows this, and add an entry to `ACCEPTED`.

- Name the test without its parameters. An entry fails if its test is missing, or if a pattern matches no
  difference in one of its runs.
- Wildcards do not cover `error` or `refusal`.
- A run that raises with the current code fails, unless `REFUSALS` in `recorded_runs.py` lists its message.
- The last release fails on a run with a new option. Accept that run's `error`, and name the option's test.
"""

from __future__ import annotations

import ast
import fnmatch
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from records import ERROR, REFUSAL, RUN, Differences, format_differences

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


_TIED_ROUNDS = (
    "tests/federated/test_tied_rounds.py::test_the_result_has_the_lowest_loss_of_the_most_accurate_rounds"
)
_REPEATED_PATIENTS = (
    "tests/federated/test_true_scores.py::test_the_score_on_repeated_patients_is_that_on_new_ones"
)
#: A new release empties this list.
ACCEPTED: list[Accepted] = [
    Accepted(
        [
            "architecture/async/torch",
            "hosting/shared-models",
            "hosting/stack",
            "hosting/stack-fedprox",
            "algorithm/ditto",
            "rounds/schedule",
            "rounds/accumulate",
            "privacy/records",
            "model/frozen",
            "model/built",
            "model/lightning-as-torch",
            "data/images",
            "data/augmented-images",
            "resumed/adam",
            "stream/slow",
            "loader-workers/tensors",
            "loader-workers/augmented",
            "loader-workers/persistent",
            "test-loader/classes",
        ],
        ["caveats*", "model.safetensors*", "result*"],
        _TIED_ROUNDS,
    ),
    Accepted(["algorithm/fedbn"], ["model.safetensors*", "own-models.npz*", "result*"], _TIED_ROUNDS),
    Accepted(["privacy/clients", "model/keras"], ["caveats*", "model.npz*", "result*"], _TIED_ROUNDS),
    Accepted(["model/scikit-learn", "data/table"], ["model.npz*", "result*"], _TIED_ROUNDS),
    Accepted(["predictions/table", "predictions/images"], ["loaded*", "returned*"], _TIED_ROUNDS),
    Accepted(
        ["algorithm/fedbn", "algorithm/ditto"],
        ["roles", "roles/*/stored_personal_models/class"],
        "tests/released/test_stored_names.py::test_a_stored_name_can_be_imported_and_compares_equal_to_the_current_one",
    ),
    Accepted(
        ["privacy/clients", "privacy/records", "privacy/records-in-steps", "stream/noise-for-records"],
        ["roles", "roles/*/hides_rare_names"],
        "tests/federated/test_rare_names.py::test_a_run_with_noise_names_only_frequent_categories",
    ),
    Accepted(
        ["submission/logistic"],
        ["roles", "roles/server/coordinator/options/metric"],
        "tests/hub/test_linear_models.py::test_sites_with_the_rules_of_an_invitation_reach_the_fit_on_all_rows",
    ),
    Accepted(
        ["trees/histograms", "trees/bagging", "trees/regression", "trees/secure-sum", "resumed/trees"],
        ["model.json*", "result*", "rounds*"],
        _REPEATED_PATIENTS,
    ),
    Accepted(
        ["algorithm/trimmed-mean"],
        ["roles", "roles/server/coordinator/options/at_least"],
        "tests/library/mergers/test_robust.py::test_a_trimmed_mean_that_would_trim_nothing_raises",
    ),
    Accepted(["predictions/trees"], ["loaded*", "returned*"], _REPEATED_PATIENTS),
    Accepted(["data/table"], ["rounds*"], _REPEATED_PATIENTS),
    Accepted(
        ["data/table-regression", "resumed/logistic"],
        ["model.npz*", "result*", "rounds*"],
        _REPEATED_PATIENTS,
    ),
    Accepted(["data/table-regression"], ["roles", "roles/*/scale*"], _REPEATED_PATIENTS),
    Accepted(
        ["submission/table", "submission/gossip", "submission/logistic"],
        ["roles/*/schema/*"],
        _REPEATED_PATIENTS,
    ),
    Accepted(["submission/logistic"], ["roles/*/consensus/*"], _REPEATED_PATIENTS),
    Accepted(
        [
            f"submission/{name}"
            for name in ("table", "gossip", "trees", "logistic", "built", "stream", "images-as-targets")
        ],
        ["roles", "roles/*/guesses/*"],
        "tests/hub/test_true_scores.py::test_each_site_keeps_a_patient_in_one_split",
    ),
    Accepted(
        ["submission/trees"],
        ["roles/server/coordinator/options/classes"],
        "tests/federated/test_positive_class.py::test_trees_on_sites_decide_from_the_sum_of_all",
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
    """Return True if a pattern accepts a difference. No wildcard accepts a failure."""
    if path in (ERROR, REFUSAL):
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
