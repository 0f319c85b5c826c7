"""A run is prepared once, and a resumed one reads its stored files once. A profiler counts the calls."""

from __future__ import annotations

import ast
import json
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from roleml.experiments.short_form.looking.plan import Plan
from tests.imports import ROOT, imported_modules, source_files

QUICK_KINDS = ("table", "loader", "trees")
LONG_TRAININGS = ("digits", "arrays", "images", "streams", "read")
LONG_KINDS = (*LONG_TRAININGS, "handwritten", "start_from", "hierarchy", "virtual")
TRAININGS = ["table", "loader", *(pytest.param(kind, marks=pytest.mark.long) for kind in LONG_TRAININGS)]
KINDS = [*QUICK_KINDS, *(pytest.param(kind, marks=pytest.mark.long) for kind in LONG_KINDS)]


@pytest.fixture(scope="module")
def counts(tmp_path_factory):
    """Return a function that gives the counts of a run. The quick kinds share a program, as do the others."""

    @cache
    def profile(kinds):
        folder = tmp_path_factory.mktemp("profiled")
        command = [sys.executable, Path(__file__).with_name("profiled_runs.py"), *kinds]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads((folder / "counts.json").read_text())

    return lambda step, kind: profile(QUICK_KINDS if kind in QUICK_KINDS else LONG_KINDS)[f"{step} {kind}"]


def calls_of(function, events):
    return sum(count for name, count in events.items() if name.endswith(f":{function}"))


@pytest.mark.parametrize("function", ["look.decide", "compiler.compile_run"])
def test_only_prepare_decides_and_compiles(function):
    (file,) = (
        path
        for path in source_files()
        if any(name.endswith(f".{function}") for _, name in imported_modules(path))
    )
    assert file == ROOT / "roleml/experiments/short_form/prepare.py"
    calls = [
        ast.unparse(node.func) for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.Call)
    ]
    assert calls.count(function.partition(".")[2]) == 1


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("step", ["new", "resumed"])
@pytest.mark.parametrize("kind", TRAININGS)
def test_a_training_resolves_its_options_once(counts, step, kind):
    run = counts(step, kind)
    once = ["resolve_choices", "merging_of", "steps_of", "make_architecture", "decide_data", "compile_run"]
    assert {name: calls_of(name, run["all"]) for name in once} == dict.fromkeys(once, 1)
    # An algorithm has state, so the trial of the model makes its own. The check of the roles, which knows
    # only the configuration, makes one for its coordinator.
    assert calls_of("make_algorithm", run["before_folder"]) == 3


@pytest.mark.parametrize("kind", KINDS)
def test_a_resumed_run_reads_its_decisions_and_settings_once(counts, kind):
    events = counts("resumed", kind)["all"]
    assert (events["decisions.json"], events["settings.json"]) == (1, 1)
    assert calls_of("check_samples", events)


@pytest.mark.parametrize("kind", TRAININGS)
def test_only_a_new_run_guesses_the_format_of_its_batches(counts, kind):
    assert calls_of("adapt_data_to_model", counts("new", kind)["all"]) == 1
    assert calls_of("adapt_data_to_model", counts("resumed", kind)["all"]) == 0


@pytest.mark.parametrize("step", ["new", "resumed"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_run_of_this_version_enters_no_code_for_earlier_runs(counts, step, kind):
    assert [name for name in counts(step, kind)["all"] if "compat:" in name] == []


def test_a_plan_reads_its_data_without_importing_the_algorithm(tmp_path):
    assert Plan({"model": "mlp", "data": "digits", "algorithm": "elsewhere.Mine"}, tmp_path).clients == 10
