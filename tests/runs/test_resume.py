"""A resumed run is the same run, with the same settings."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from roleml import runs
from roleml.library.recorder.entries import read_record
from roleml.runs.finding import runs_in
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment, run
from roleml.simulation.sweep.plan import planned
from tests.released.samples import SAMPLES
from tests.runs.application import DIGITS, TOY, simulate

pytestmark = pytest.mark.usefixtures("project")

RESUME = ("--checkpoint", "saved", "--resume")


def losses(own: Run) -> list[float]:
    entries = read_record(own.folder / "record.jsonl")
    return [
        each.values["loss"] for each in entries if "accuracy" in each.values and each.source[0] == "server"
    ]


@pytest.mark.parametrize(
    "goal", [{}, {"metric": "loss", "mode": "max"}], ids=["last", "the first is the best"]
)
def test_more_rounds_continue_the_run(goal: dict[str, str]) -> None:
    first = simulate("digits", *RESUME, **goal)
    longer, fresh = simulate("digits", *RESUME, rounds=4, **goal), simulate("digits", rounds=4, **goal)
    assert (longer.id, longer.folder, longer.result) == (first.id, first.folder, fresh.result)
    assert losses(longer) == losses(fresh)
    assert len(losses(simulate("digits", *RESUME, rounds=4, **goal))) == 4


def test_a_role_of_ones_own_is_called_again_with_more_rounds(capsys: pytest.CaptureFixture[str]) -> None:
    Path("own.yaml").write_text(
        "profiles: [{name: a}]\nroles: {a: {b: toy_runs.Counter}}\nexperiment: {commands: [call a/b count]}"
    )
    assert [simulate("own", *RESUME, rounds=rounds).result for rounds in (2, 5)] == [2, 5]
    Path("toy_runs.py").write_text(f"{TOY}# changed\n")
    simulate("own", *RESUME, rounds=6)
    assert capsys.readouterr().err.count("its code has changed since it began") == 1


def test_other_settings_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    first = simulate("digits", *RESUME)
    for change, text in {
        "--set=trainer.lr=0.5": "trainer.model.lr was 0.05, and is 0.5",
        "--set=trainer.dataset.alpha=0.5": "trainer.dataset.alpha was",
        "--seed=3": "settings: seed was 0, and is 3. Restore",
        "--set=rounds=1": "coordinator.rounds was 2, and is 1",
    }.items():
        assert simulate("digits", *RESUME, change, code=2) == first
        assert text in capsys.readouterr().err
    assert simulate("digits", *RESUME, "--stack=2", "-v", algorithm="fedavg").id == first.id
    experiment = Experiment.load("digits.yaml").changed(seed=1, actor={"checkpoint": "saved", "resume": True})
    with pytest.raises(CommandError, match="seed was 0"):
        run(experiment)


def test_another_command_begins_a_new_run_on_the_saved_model() -> None:
    first = simulate("digits", *RESUME)
    second = simulate("digits", *RESUME, "-c", "call coordinator run num_rounds=3")
    assert second.details["starts_from"] == first.id != second.id
    assert losses(first) + losses(second) == losses(simulate("digits", rounds=5))


def test_a_resumed_run_gets_back_its_folder_and_its_random_seed() -> None:
    first = simulate("digits", *RESUME, "-o", "runs/1", "--seed=-1")
    other = simulate("toy", "-o", "runs/1")
    again = simulate("digits", *RESUME, "-o", "runs/1", "--seed=-1", rounds=3)
    assert [each.id for each in runs_in()] == [other.id, first.id]
    assert (again.folder, again.seed) == (Path("runs/1"), first.seed)
    assert losses(simulate("runs/1/config")) == losses(again)


def test_checkpoints_of_an_earlier_version_continue() -> None:
    sample = SAMPLES / "f6580d3/fedavg"
    shutil.copytree(sample / "saved", "saved")
    own = simulate(str(sample / "config"), *RESUME, "-c", "call coordinator run num_rounds=5")
    assert own.result["accuracy"] == 0.7611111111111111
    assert runs.compare(sample / "runs/1").rows()[0]["accuracy"] == pytest.approx(0.5667, abs=1e-4)


def test_runs_from_other_saved_states_are_not_one_mean() -> None:
    one_more = ("-c", "call coordinator run num_rounds=1")
    own = [simulate("digits", *RESUME, *command) for command in ((), one_more, (), one_more)]
    assert [row["ids"] for row in runs.compare().rows()] == [each.id for each in own]


def test_checkpoints_in_the_folder_of_the_run_stay_for_the_next_one() -> None:
    here = ("--checkpoint", "a", "-o", "a", "--resume")
    first = losses(simulate("digits", *here))
    second = losses(simulate("digits", *here, "-c", "call coordinator run num_rounds=1"))
    assert first + second == losses(simulate("digits", rounds=3))


def test_checkpoints_may_be_part_of_their_run() -> None:
    Path("own.yaml").write_text(
        DIGITS.replace("experiment: {", "experiment: {actor: {checkpoint: $run/saved}, ")
    )
    first, second = simulate("own", "-o", "a"), simulate("own", "-o", "a")
    longer = simulate("own", "-o", "a", "--resume", rounds=3)
    assert first.id != second.id == longer.id
    assert len(losses(longer)) == 3
    assert len(list(Path().glob("*/saved/server.checkpoint"))) == len(list(Path().glob("*/saved"))) == 2


def test_other_data_in_the_same_file_end_a_resume_and_a_sweep(capsys: pytest.CaptureFixture[str]) -> None:
    rows = "x,y\n" + "".join(f"{i},{'ab'[i % 2]}\n" for i in range(60))
    Path("rows.csv").write_text(rows)
    Path("short.yaml").write_text("federated: {model: mlp, data: rows.csv, target: y, clients: 2, rounds: 1}")
    (first,) = planned(Experiment.load("short.yaml"), {}, 1, Path("runs"))
    first.prepare()
    simulate(str(first.folder / "config"), *RESUME, "-o", str(first.folder))
    first.refuse_other_results()
    Path("rows.csv").write_text(rows.replace("10,a", "10,b"))
    simulate("short", *RESUME, code=2)
    assert "its data have changed (rows.csv)" in capsys.readouterr().err
    with pytest.raises(CommandError, match="its data files have changed"):
        first.refuse_other_results()
    simulate("short", "--seed=1")
    assert len({row["data_checksum"] for row in runs.compare().rows()}) == 2


def test_a_new_run_from_checkpoints_names_the_run_and_the_commands_before_it() -> None:
    Path("own.yaml").write_text(
        "profiles: [{name: a}]\nroles: {a: {b: toy_runs.Counter}}\nexperiment: {commands: [call a/b count]}"
    )
    first = simulate("own", *RESUME, rounds=2)
    simulate("own", *RESUME, "-o", "other", rounds=3)
    found = [
        [each.details.get(key) for key in ("starts_from", "after")]
        for each in (first, Run.read(Path("other")))
    ]
    assert found == [[None, None], [first.id, ["call a/b count"]]]
