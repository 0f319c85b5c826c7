"""The folder of a simulation: its seed, its saved configuration, and the checkpoints that it continues."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from roleml.core.actor.checkpoints import SUFFIX, CheckpointError
from roleml.experiments.lifecycle import as_run
from roleml.experiments.outcome import Outcome
from roleml.runs.folder import CONFIG, OUTCOME
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment


@pytest.fixture(autouse=True)
def _empty_folder_without_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))


def executed(folder: str | None, command: str = "go", seed: int = 0, **actor: Any) -> tuple[Any, Experiment]:
    """Return the run, and the experiment that its actors would get. They only leave a checkpoint."""
    section = {"commands": [command], "seed": seed, "actor": actor}
    config = {"profiles": [{"name": "a"}], "experiment": section}
    given: list[Experiment] = []

    def execute(experiment: Experiment, _: Path | None) -> Outcome:
        given.append(experiment)
        if "checkpoint" in actor:
            Path(experiment.actor["checkpoint"], f"a{SUFFIX}").touch()
        return Outcome({"loss": 1}, 0, 1, 0, 0, 0)

    experiment = Experiment(Path("mine.yaml").absolute(), config)
    return as_run(experiment, None if folder is None else Path(folder), execute).run, given[0]


def test_without_a_folder_there_is_a_run_only_if_a_path_needs_one() -> None:
    assert executed(None)[0] is None
    run, experiment = executed(None, log_file_path="$run/logs")
    assert experiment.actor["log_file_path"] == str(run.folder / "logs")
    assert (
        Run.read(run.folder).result == json.loads((run.folder / OUTCOME).read_text())["result"] == {"loss": 1}
    )


def test_a_drawn_seed_is_that_of_the_actors_the_configuration_and_the_continuation() -> None:
    run, experiment = executed("out", seed=-1, checkpoint="saved")
    assert run.seed == experiment.seed == load_yaml(run.folder / CONFIG)["experiment"]["seed"] >= 0
    again, resumed = executed("out", seed=-1, checkpoint="saved", resume=True)
    assert (again.id, resumed.seed) == (run.id, run.seed)


def test_the_saved_configuration_begins_anew_with_checkpoints_of_its_own(tmp_path: Path) -> None:
    run, _ = executed("out", checkpoint="saved", resume=True)
    assert load_yaml(run.folder / CONFIG)["experiment"]["actor"] == {
        "src": str(tmp_path),
        "checkpoint": "$run/checkpoints",
    }
    assert run.details == {"checkpoint": "saved"}


def test_checkpoints_block_a_new_run_unless_they_move_with_their_run() -> None:
    executed("out", checkpoint="saved")
    with pytest.raises(CheckpointError, match="continue from it with --resume"):
        executed("out", checkpoint="saved")
    executed("own", checkpoint="$run/saved")
    assert executed("own", checkpoint="$run/saved")[0].earlier is not None


def test_another_command_is_a_new_run_that_knows_what_came_before() -> None:
    executed("one", "train  now", checkpoint="saved")
    second, _ = executed("two", "tune", checkpoint="saved", resume=True)
    third, _ = executed("three", "test", checkpoint="saved", resume=True)
    assert (third.details["starts_from"], third.details["after"]) == (second.id, ["train now", "tune"])


def test_another_folder_is_a_new_run_from_the_same_checkpoints() -> None:
    first, _ = executed("one", checkpoint="saved")
    second, _ = executed("two", checkpoint="saved", resume=True)
    assert (second.details["starts_from"], Run.read(first.folder).resumed) == (first.id, [])


def test_a_run_gets_its_folder_back_from_a_later_one() -> None:
    first, _ = executed("out", checkpoint="saved")
    later, _ = executed("out")
    resumed, _ = executed("out", checkpoint="saved", resume=True)
    assert (resumed.id, resumed.folder, Run.read(resumed.earlier).id) == (first.id, first.folder, later.id)
    assert len(list(Path().glob("out.*"))) == 1


@pytest.mark.parametrize("has_run", [True, False])
def test_checkpoints_of_an_earlier_version_continue_the_run_in_the_folder(has_run: bool) -> None:
    for folder in ("saved", "out"):
        Path(folder).mkdir()
    Path("saved", f"a{SUFFIX}").touch()
    if has_run:
        Path("out", OUTCOME).write_text("{}")
        Path("out", CONFIG).write_text("experiment: {commands: [go]}")
    run, _ = executed("out", checkpoint="saved", resume=True)
    origin: dict[str, Any] = {"starts_from": "a checkpoint", "after": ["a checkpoint"]}
    if has_run:
        origin = {"completed": {"ended": run.began, "result": None}}
    assert (len(run.resumed), run.details) == (has_run, {"checkpoint": "saved", **origin})


def test_a_configuration_that_the_user_put_into_a_run_is_not_replaced() -> None:
    run, _ = executed("out")
    (run.folder / CONFIG).write_text("profiles: []")
    with pytest.raises(CommandError, match="the run would replace your file"):
        executed("out")
