"""The file of a sweep, the folders of its runs, and how many of them run at a time."""

from __future__ import annotations

import math
import os
import re
from pathlib import Path
from typing import Any

import pytest

from roleml.runs.folder import CONFIG, OUTCOME
from roleml.runs.input_files import INPUT_CHECKSUMS, input_checksums
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import load_yaml, save_yaml
from roleml.simulation import Experiment
from roleml.simulation.sweep import pool
from roleml.simulation.sweep.options import SweepOptions, read_sweep
from roleml.simulation.sweep.plan import PlannedRun, columns_of, planned
from roleml.simulation.sweep.ranking import refuse_test_metric


def sweep(folder: Path, text: str) -> SweepOptions:
    (folder / "sweep.yaml").write_text(text)
    return read_sweep(folder / "sweep.yaml")


def experiment(folder: Path, actor: Any = None, **options: Any) -> Experiment:
    role = {"class": "roleml.essentials.Role", "options": {"lr": 1, **options}}
    return Experiment(
        folder / "config.yaml", {"profiles": [{"name": "a", "roles": {"x": role}, **(actor or {})}]}
    )


@pytest.mark.parametrize("text", ["profiles: []", "[sweep]", "3"])
def test_any_other_file_is_the_configuration_of_a_sweep(tmp_path: Path, text: str) -> None:
    assert sweep(tmp_path, text) == SweepOptions(str(tmp_path / "sweep.yaml"))


def test_an_empty_sweep_repeats_the_configuration_beside_it(tmp_path: Path) -> None:
    assert sweep(tmp_path, "sweep:") == SweepOptions(str(tmp_path / "config.yaml"))


def test_a_single_value_is_a_list_and_a_linear_range_may_begin_at_zero(tmp_path: Path) -> None:
    text = (
        "sweep: {trials: 2, settings: {a: 1, b: [2], c: {low: 0, high: 1}, d: {low: 1, high: 2, log: true}}}"
    )
    ranges = {"c": {"low": 0, "high": 1}, "d": {"low": 1, "high": 2, "log": True}}
    assert sweep(tmp_path, text).settings == {"a": [1], "b": [2], **ranges}


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ("[]", "the list is empty"),
        ("{low: 1}", "expected a list of values"),
        ("{low: true, high: 2}", "expected a list of values"),
        ("{low: 1, high: 2, step: 1}", "expected a list of values"),
        ("{low: 1, high: 2, log: true, step: 1}", "expected a list of values"),
        ("{low: 1, high: 1}", "'low' must be below 'high'"),
        ("{low: 0, high: 1, log: true}", "with 'log', 'low' must be above 0"),
        ("{low: 1, high: 2}", "a range needs a random search"),
    ],
)
def test_values_that_cannot_be_tried_are_refused(tmp_path: Path, values: str, text: str) -> None:
    with pytest.raises(CommandError, match=f"sweep.settings.lr: {text}"):
        sweep(tmp_path, f"sweep: {{settings: {{lr: {values}}}}}")


@pytest.mark.parametrize("key", ["seeds: 0", "trials: 0", "end_bad_after: 0", "sedes: 2", "settings: 3"])
def test_a_wrong_option_is_refused_by_name(tmp_path: Path, key: str) -> None:
    with pytest.raises(CommandError, match=f"sweep.{key.partition(':')[0]}"):
        sweep(tmp_path, f"sweep: {{{key}}}")


@pytest.mark.parametrize(
    ("seed", "names"), [(3, ["3", "3", "4", "4"]), (-1, ["random1", "random1", "random2", "random2"])]
)
def test_all_different_values_are_run_before_the_next_seed(
    tmp_path: Path, seed: int, names: list[str]
) -> None:
    runs = planned(experiment(tmp_path).changed(seed=seed), {"lr": [0.5, "auto", 0.5]}, 2, tmp_path)
    assert [run.folder.name for run in runs] == [
        f"lr={value},seed={name}" for value, name in zip([0.5, "auto"] * 2, names, strict=True)
    ]


@pytest.mark.parametrize("value", ["true", "Auto", "1", "a/b", None, [1]])
def test_a_folder_has_a_hash_if_another_value_could_have_its_name(tmp_path: Path, value: Any) -> None:
    (run,) = planned(experiment(tmp_path), {"lr": [value]}, 1, tmp_path)
    assert re.fullmatch(r"lr=.*,seed=0,[0-9a-f]{10}", run.folder.name)


@pytest.mark.parametrize(
    ("given", "used"), [("a/b", "$run/a/b"), ("/a/b", "$run/b"), ("../a/b", "$run/b"), ("$run/b", "$run/b")]
)
def test_actors_write_to_their_run_and_roles_read_as_configured(
    tmp_path: Path, given: str, used: str
) -> None:
    actor = {"checkpoint": given, "log_file_path": given, "workdir": given}
    first = experiment(tmp_path, actor, checkpoint=given).with_defaults(checkpoint=given)
    config = planned(first, {}, 1, tmp_path)[0].config
    (profile,) = config["profiles"]
    assert {profile["checkpoint"], profile["log_file_path"], config["experiment"]["actor"]["checkpoint"]} == {
        used
    }
    assert profile["workdir"] == profile["roles"]["x"]["options"]["checkpoint"] == given


def test_seeds_are_no_columns() -> None:
    runs = [PlannedRun(Path(str(n)), {}, {"lr": n, "model.seed": n, "seed": n}) for n in (1, 2)]
    assert columns_of(runs) == {Path("1"): {"lr": "1"}, Path("2"): {"lr": "2"}}


@pytest.mark.parametrize(
    ("workers", "jobs", "at_once"),
    [
        ([1] * 9, None, 6),
        ([1, 1], None, 2),
        ([1, 3, 1], None, 2),
        ([7, 7], None, 1),
        ([7] * 5, 4, 4),
        ([], 4, 1),
    ],
)
def test_each_worker_of_a_run_gets_a_core(
    workers: list[int], jobs: int | None, at_once: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.simulation.actors.task_limit.cpu_quota", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(6)), raising=False)
    runs = [PlannedRun(Path(), {"experiment": {"workers": each}}) for each in workers]
    assert pool.jobs_for(runs, jobs) == at_once


@pytest.mark.parametrize(("count", "cores"), [(6, 6), (None, 1)])
def test_without_affinity_all_cores_count(
    count: int | None, cores: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.simulation.actors.task_limit.cpu_quota", lambda: 64)
    monkeypatch.delattr(os, "sched_getaffinity", raising=False)
    monkeypatch.setattr(os, "cpu_count", lambda: count)
    assert pool.cores() == cores


def test_the_reason_of_a_failure_is_its_error_or_the_end_of_its_log(tmp_path: Path) -> None:
    log, error = tmp_path / "log", "roleml simulate: error: x"
    log.write_text("a\nb\nc\nd\n")
    assert pool.reason(log) == ["b", "c", "d"]
    log.write_text(f"a\n{error}\nb\nc\nd\n")
    assert pool.reason(log) == [error, "b", "c"]
    log.write_text("Traceback (most recent call last):\n  a frame\nKeyError: 1\n" + "leaked\n" * 20)
    assert "KeyError: 1" in pool.reason(log)


def test_settings_are_not_chosen_on_test_data() -> None:
    refuse_test_metric(None)
    refuse_test_metric("val_loss")
    with pytest.raises(CommandError, match="selected by test_loss look better than they are; write val_loss"):
        refuse_test_metric("test_loss")


def completed(folder: Path, config: dict[str, Any]) -> PlannedRun:
    run = PlannedRun(folder, config)
    run.prepare()
    assert (load_yaml(folder / CONFIG), run.done, run.ended_early) == (config, False, False)
    (folder / OUTCOME).write_text("{}")
    return run


@pytest.mark.parametrize(
    ("seed", "lr", "changed"), [(5, 1, ""), (-1, 1, ""), (6, 1, "seed was 5"), (-1, 2, "lr was 1")]
)
def test_results_count_only_for_the_same_configuration_but_any_drawn_seed(
    tmp_path: Path, seed: int, lr: int, changed: str
) -> None:
    assert completed(tmp_path, {"experiment": {"seed": 5}, "lr": 1}).done
    again = PlannedRun(tmp_path, {"experiment": {"seed": seed}, "lr": lr})
    if changed:
        with pytest.raises(CommandError, match=rf"another configuration \([\w.]*{changed}\)"):
            again.refuse_other_results()
    else:
        again.refuse_other_results()


def test_a_run_that_was_ended_early_keeps_the_reason(tmp_path: Path) -> None:
    run = completed(tmp_path, {"lr": 1})
    run.mark_ended_early("too bad")
    read = Run.read(tmp_path)
    assert (run.ended_early, run.done, read.state, read.reason) == (True, False, "interrupted", "too bad")
    with pytest.raises(CommandError, match="lr was 1"):
        PlannedRun(tmp_path, {"lr": 2}).refuse_other_results()


def test_a_moved_sweep_keeps_its_run_and_notices_an_edited_input(tmp_path: Path) -> None:
    def config_in(project: Path) -> dict[str, Any]:
        return dict(experiment(project, weights=str(project / "weights.txt")).config)

    first, moved = tmp_path / "first", tmp_path / "moved"
    first.mkdir()
    (first / "weights.txt").write_text("1")
    config = config_in(first)
    with Run.begin(first / "sweep", settings=config) as run:
        run.details[INPUT_CHECKSUMS] = input_checksums(config, math.inf)
        save_yaml(run.folder / CONFIG, config)
        (run.folder / OUTCOME).write_text("{}")
    first.rename(moved)
    again = PlannedRun(moved / "sweep", config_in(moved))
    assert again.done
    again.refuse_other_results()
    (moved / "weights.txt").write_text("2")
    with pytest.raises(CommandError, match=r"weights\.txt has changed"):
        again.refuse_other_results()
