"""With default options, related rows and grown files do not inflate a test score."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.experiments.short_form.earlier import stored_model
from roleml.experiments.short_form.looking import look
from roleml.library.caveats import CaveatKind
from roleml.library.data import data, read
from roleml.library.prediction import saved
from roleml.runs.run import Run

pytestmark = [pytest.mark.slow, pytest.mark.extra]


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def train(model: str, source: Any, **options: Any) -> Any:
    return federated.train(model, source, **{"clients": 2, "rounds": 1, "quiet": True, **options})


def accuracy(run: Any, samples: Any, labels: Any) -> float:
    return float(np.mean(np.array(run.predict(samples)) == np.asarray(labels)))


def visits(count: int, first: int = 0) -> pd.DataFrame:
    random = np.random.default_rng(first)
    patients = pd.DataFrame({"patient_id": [f"P{first + each}" for each in range(count)]})
    patients = patients.assign(height=random.normal(170, 9, count), label=random.choice(["a", "b"], count))
    rows = patients.loc[patients.index.repeat(8)].reset_index(drop=True)
    return rows.assign(pulse=random.normal(70, 8, 8 * count))


def windows(steps: int, seed: int = 0) -> Any:
    random = np.random.default_rng(seed)
    noise = random.normal(size=(steps + 59, 3))
    readings = np.column_stack([np.convolve(column, np.ones(60), "valid") for column in noise.T])
    readings /= np.sqrt(60)  # with larger values, `mlp` diverges on some processors
    states = np.repeat(random.integers(0, 2, steps // 60), 60)
    return np.stack([readings[at : at + 30].ravel() for at in range(steps - 30)]), states[30:]


def noise(count: int, seed: int = 0) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    rows = pd.DataFrame(random.normal(size=(count, 3)).round(4), columns=["a", "b", "c"])
    return rows.assign(label=random.choice(["a", "b"], count))


def numbered(count: int) -> pd.DataFrame:
    return noise(count).sort_values("label").assign(case_record=range(count))


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_the_score_on_repeated_patients_is_that_on_new_ones(model: str, capsys: Any) -> None:
    run = train(model, visits(150), rounds=10, quiet=False)
    new = visits(300, 1000)
    assert run.result["test_accuracy"] < accuracy(run, new, new.label) + 0.2
    assert "'patient_id' is the 'group'" in capsys.readouterr().out


@pytest.mark.parametrize("model", ["mlp", pytest.param("trees", marks=pytest.mark.long)])
def test_the_score_on_overlapping_windows_is_that_on_a_new_recording(model: str, capsys: Any) -> None:
    run = train(model, windows(3600), rounds=5, quiet=False)
    assert run.result["test_accuracy"] < accuracy(run, *windows(6000, 1)) + 0.2
    assert run.data.indices("train").max() < run.data.indices("test").min()
    assert "the last ones are held out" in capsys.readouterr().out


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_row_numbers_do_not_predict_a_sorted_table_of_noise(model: str, capsys: Any) -> None:
    run = train(model, numbered(1000), rounds=5, quiet=False)
    assert run.result["test_accuracy"] < 0.62
    assert len(run.predict(noise(3))) == 3
    assert "ignored as row numbers or times: case_record" in capsys.readouterr().out


def test_statistics_describe_all_columns() -> None:
    rows = numbered(400).assign(patient_id=np.arange(400) % 50)
    study = federated.statistics(rows, target="label", clients=2, quiet=True).study
    assert {"case_record", "patient_id"} <= study["columns"].keys()


@contextmanager
def without_guesses(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as earlier_release:
        for module in (data, saved):
            earlier_release.setattr(module, "guesses_for", lambda _: [])
        yield


SOURCES = {"patients": visits(30), "numbers": numbered(200), "windows": windows(240)}


@pytest.mark.each_value
@pytest.mark.parametrize("name", SOURCES)
@pytest.mark.parametrize("form", ["mlp", "trees", "read"])
def test_a_resumed_run_keeps_its_splits_and_inputs(name: str, form: str, monkeypatch: Any) -> None:
    def continued(rounds: int, checkpoint: str) -> Any:
        source = read(SOURCES[name], clients=2) if form == "read" else SOURCES[name]
        model = "trees" if form == "trees" else "mlp"
        options = {"clients": None} if form == "read" else {}
        return train(model, source, rounds=rounds, checkpoint=checkpoint, resume=True, **options)

    with without_guesses(monkeypatch):
        continued(1, "saved")
        whole = continued(3, "whole")
    continued(2, "saved")
    assert continued(3, "saved").result["test_loss"] == whole.result["test_loss"]
    continued(1, "new")
    assert continued(3, "new").result["test_loss"] == continued(3, "other").result["test_loss"]
    assert continued(3, "new").result["test_loss"] != whole.result["test_loss"]


@pytest.mark.parametrize("name", ["patients", "numbers"])
@pytest.mark.parametrize("options", [{}, {"classes": ["a", "b"]}])
def test_start_from_keeps_the_inputs_of_its_model(name: str, options: Any, monkeypatch: Any) -> None:
    with without_guesses(monkeypatch):
        first = train("mlp", SOURCES[name], output="first", **options)
    second = train("mlp", SOURCES[name], start_from="first", **options)
    assert second.data.schema.inputs == first.data.schema.inputs
    assert second.data.indices("test").tolist() == first.data.indices("test").tolist()


def has_caveat(run: Any) -> bool:
    return CaveatKind.MAY_TEST_ON_TRAINED_ROWS in [caveat.kind for caveat in run.caveats]


@pytest.mark.parametrize("form", ["appended", "shuffled", "arrays", "read"])
def test_no_row_that_has_trained_tests_while_a_file_grows(form: str) -> None:
    table = noise(700)
    trained: set[int] = set()
    start = None
    for size in (500, 600, 700):
        rows = table[:size].sample(frac=1, random_state=size) if form == "shuffled" else table[:size]
        rows.to_csv("rows.csv", index=False)
        source: Any = (rows[["a", "b", "c"]].to_numpy(), rows.label) if form == "arrays" else "rows.csv"
        options = {"clients": None} if form == "read" else {}
        run = train("mlp", read(source, clients=2) if options else source, start_from=start, **options)
        validation, test = (set(rows.index[run.data.indices(part)]) for part in ("validation", "test"))
        assert trained.isdisjoint(validation | test)
        assert 0.17 < len(test) / size < 0.23
        assert not has_caveat(run)
        trained |= set(rows.index[run.data.indices("train")])
        start = run.folder


def forget(folder: str, *, release: str | None = None) -> None:
    """Remove the known rows of a run, and with a `release`, also the names of its guesses."""
    Path(folder, "known-rows.npz").unlink(missing_ok=True)
    if release is not None:
        description = json.loads(Path(folder, "predictor.json").read_bytes())
        del description["guesses"]
        Path(folder, "predictor.json").write_text(json.dumps(description))
        run = Run.read(Path(folder))
        run.versions["roleml"] = release
        run.save()


def splits_of(run: Any) -> list[list[int]]:
    return [run.data.indices(part).tolist() for part in ("train", "validation", "test")]


def some_repeated(count: int, seed: int = 0) -> pd.DataFrame:
    """Return rows whose identifier is not an input even without guesses, since it has too many values."""
    return noise(count, seed).assign(patient_id=[f"P{row % (count * 3 // 4)}" for row in range(count)])


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("name", ["patients", "windows"])
@pytest.mark.parametrize("form", ["plain", "read", "own test", "resumed"])
def test_a_model_without_guesses_passes_its_split_on(name: str, form: str, monkeypatch: Any) -> None:
    source = some_repeated(400) if name == "patients" else SOURCES[name]

    def run(output: str, **options: Any) -> Any:
        if form == "read":
            return train("mlp", read(source, clients=2), clients=None, output=output, **options)
        if form == "own test":
            options["test"] = noise(50, 1).assign(patient_id="new") if name == "patients" else windows(120, 1)
        if form == "resumed":
            options |= {"checkpoint": f"saved-{output}", "resume": True}
            train("mlp", source, output=output, **options)
            options["rounds"] = 2
        return train("mlp", source, output=output, **options)

    with without_guesses(monkeypatch):
        expected = splits_of(run("first"))
    forget("first", release="1.5.0")
    assert splits_of(run("unrelated")) != expected
    for start, output in (("first", "second"), ("second", "third")):
        continued = run(output, start_from=start)
        assert (splits_of(continued), has_caveat(continued)) == (expected, False)
        forget(output)


def test_a_model_without_guesses_gets_a_group_on_other_data(monkeypatch: Any) -> None:
    with without_guesses(monkeypatch):
        train("mlp", some_repeated(400), output="first")
    forget("first", release="1.5.0")
    trained, _, tested = splits_of(train("mlp", some_repeated(800, 1), start_from="first"))
    assert {row % 600 for row in trained}.isdisjoint(row % 600 for row in tested)


@pytest.mark.parametrize("release", [None, "2.0.0"])
def test_a_later_guess_does_not_change_the_split_of_a_model(release: str | None, monkeypatch: Any) -> None:
    expected = splits_of(train("mlp", noise(300), output="first"))
    forget("first", release=release)
    usual, open_source = data.guesses_for, data.open_source

    def open_with_new_guess(*arguments: Any, guesses: Any, **options: Any) -> Any:
        source = open_source(*arguments, guesses=guesses, **options)
        if "new" in guesses:
            source.groups = np.arange(300) // 10
        return source

    monkeypatch.setattr(data, "open_source", open_with_new_guess)
    for module in (data, saved, look, stored_model):
        monkeypatch.setattr(module, "guesses_for", lambda options: [*usual(options), "new"])
    assert splits_of(train("mlp", noise(300))) != expected
    assert splits_of(train("mlp", noise(300), start_from="first")) == expected


def test_a_group_that_is_only_guessed_later_lets_no_trained_row_test(capsys: Any) -> None:
    rows = noise(400)
    trained, _, tested = splits_of(train("mlp", rows, output="first"))
    grouped = train("mlp", rows.assign(patient_id=np.arange(400) % 25), start_from="first", quiet=False)
    assert splits_of(grouped)[::2] == [trained, tested]
    assert "overrules the 'group'. The test score may be too good" in " ".join(
        capsys.readouterr().out.split()
    )


def test_a_run_of_1_5_0_that_2_0_0_has_resumed_passes_its_split_on(monkeypatch: Any) -> None:
    resumable = {"output": "first", "checkpoint": "saved", "resume": True}
    with without_guesses(monkeypatch):
        expected = splits_of(train("mlp", SOURCES["windows"], **resumable))
    train("mlp", SOURCES["windows"], rounds=2, **resumable)
    forget("first", release="2.0.0")
    assert splits_of(train("mlp", SOURCES["windows"], start_from="first")) == expected


def test_a_new_visit_follows_its_patient(capsys: Any) -> None:
    rows = visits(100).sample(frac=1, random_state=0)
    first = train("mlp", rows[:300])
    second = train("mlp", rows, start_from=first.folder, quiet=False)
    trained = {*rows.patient_id.iloc[first.data.indices("train")]}
    assert trained.isdisjoint(rows.patient_id.iloc[second.data.indices("test")])
    assert "keep their split" in capsys.readouterr().out


def test_rows_with_few_values_still_get_a_test_set() -> None:
    rows = noise(600).assign(a=lambda rows: rows.a > 0)[["a", "label"]]
    first = train("mlp", rows[:500])
    test = train("mlp", rows, start_from=first.folder).data.indices("test")
    assert test[test < 500].tolist() == first.data.indices("test").tolist()


@pytest.mark.parametrize("reason", ["changed cells", "damaged record", "noise", "no test rows"])
def test_the_caveat_stays_if_a_trained_row_may_test(reason: str) -> None:
    rows = noise(300)
    options = {"noise": {"epsilon": 8}, "no test rows": {"test": 0, "validation": 0}}.get(reason, {})
    first = train("mlp", rows if reason == "no test rows" else rows[:200], output="first", **options)
    assert Path("first/known-rows.npz").exists() == (reason != "noise")
    if reason == "damaged record":
        shutil.copy("first/run.json", "first/known-rows.npz")
    if reason == "changed cells":
        rows = rows.round(1)
    second = train("mlp", rows, start_from=first.folder)
    assert has_caveat(second)
    assert has_caveat(train("mlp", rows, start_from=second.folder))
