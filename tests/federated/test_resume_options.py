"""A resume accepts defaults that are written out, and names the data files that have changed."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.library.data import data, read, reader_choice
from roleml.library.data.common.cache import Cache
from roleml.library.data.tables import file_ends
from roleml.library.mergers.robust import TrimmedMean
from roleml.runs.run import Run
from roleml.shared.usage import CommandError

pytestmark = [pytest.mark.slow, pytest.mark.extra]

DEFAULTS = {"batch_size": 32, "shuffle": True, "drop_last": False, "test": 0.2, "validation": 0.1}


@pytest.fixture(autouse=True)
def _with_tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("clinics").mkdir()
    for step, name in enumerate(["north", "south"], 5):
        rows = "".join(f"{row % step},{row * row % 11},{'ab'[row % step > 2]}\n" for row in range(60))
        file = Path("clinics", f"{name}.csv")
        file.write_text(f"age,dose,ill\n{rows}")
        os.utime(file, (1e9, 1e9))


def train(rounds: int, **options: Any) -> federated.Trained:
    usual = {"model": "mlp", "data": "clinics", "target": "ill", "checkpoint": "saved", "resume": True}
    return federated.train(**usual | options, rounds=rounds, quiet=True)


@pytest.mark.parametrize(
    ("first", "second"),
    [({}, {**DEFAULTS, "task": "classification", "normalize": True}), (DEFAULTS, {})],
    ids=["added", "removed"],
)
@pytest.mark.first_rows(1)
def test_a_default_may_be_written_out_in_one_part_of_a_run(first: Any, second: Any) -> None:
    begun = train(1, **first)
    continued = train(2, **second)
    assert continued.folder == begun.folder
    whole = train(2, checkpoint="other")
    np.testing.assert_array_equal(*(run.predict_proba("clinics/north.csv") for run in (continued, whole)))


def test_the_defaults_of_a_torch_module_may_be_written_out() -> None:
    begun = train(1, model="torch.nn.Linear")
    assert train(2, model="torch.nn.Linear", loss="cross-entropy", accumulate=1).folder == begun.folder


@pytest.mark.parametrize(("name", "value"), [("batch_size", 16), ("shuffle", False), ("normalize", False)])
def test_another_value_than_the_default_is_another_run(name: str, value: Any) -> None:
    train(1)
    with pytest.raises(CommandError, match=f"{name} was default, and is {value}"):
        train(2, **{name: value})


@pytest.mark.parametrize("data", ["clinics", ["clinics/north.csv", "clinics/south.csv"]], ids=str)
@pytest.mark.first_rows(1)
def test_a_resume_names_the_changed_file(data: Any) -> None:
    train(1, data=data)
    with Path("clinics/south.csv").open("a") as file:
        file.write("3,4,b\n")
    with pytest.raises(CommandError, match=r"its data have changed \(clinics.south\.csv\)"):
        train(2, data=data)


def test_a_resume_names_the_folder_if_no_file_has_a_later_time() -> None:
    train(1)
    with Path("clinics/south.csv").open("a") as file:
        file.write("3,4,b\n")
    os.utime("clinics/south.csv", (1e9, 1e9))
    with pytest.raises(CommandError, match=r"its data have changed \(clinics\)"):
        train(2)


@pytest.mark.parametrize("changed", ["data", "test"])
def test_a_resume_names_the_option_with_other_arrays(changed: str) -> None:
    inputs = np.random.default_rng(0).normal(size=(60, 2))
    labels = np.arange(60) % 2
    arrays = {"target": None, "clients": 2, "data": (inputs, labels), "test": (-inputs, labels)}
    train(1, **arrays)
    with pytest.raises(CommandError, match=rf"data have changed \(what your program passes as '{changed}'\)"):
        train(2, **arrays | {changed: (inputs + 1, labels)})


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_run_with_a_guessed_encoding_resumes_once_it_is_named(model, monkeypatch):
    for file in Path("clinics").iterdir():
        file.write_bytes(file.read_text().replace(",b\n", ",très\n").encode("cp1252"))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(file_ends, "encoding_of", lambda _: "cp1252")
        begun = train(1, model=model)
    with pytest.raises(CommandError, match="cannot be continued"):
        train(2, model=model, encoding="cp1250")
    continued = train(2, model=model, encoding="cp1252")
    assert continued.folder == begun.folder
    whole = train(2, model=model, encoding="cp1252", checkpoint="other")
    np.testing.assert_array_equal(*(run.predict_proba("clinics/north.csv") for run in (continued, whole)))


def test_a_trimmed_mean_that_has_trimmed_nothing_resumes_as_the_plain_mean(monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(TrimmedMean, "why_plain_mean", lambda *_: None)
        begun = train(1, merger="trimmed-mean")
    stored = Run.read(begun.folder)
    stored.versions = {**stored.versions, "roleml": "1.5.0"}
    stored.save()
    with pytest.raises(ConfigError, match="the trimmed mean of 2 models trims nothing"):
        train(2, merger="trimmed-mean")
    continued = train(2, merger={"type": "trimmed-mean", "options": {"beta": 0}})
    assert continued.folder == begun.folder
    averaged = train(2, checkpoint="other")  # the clients are equally large
    both = (run.predict_proba("clinics/north.csv") for run in (continued, averaged))
    np.testing.assert_allclose(*both, atol=0.01)


def test_a_trimmed_mean_that_trims_does_not_resume_as_the_plain_mean():
    def trimmed(beta):
        return {"merger": {"type": "trimmed-mean", "options": {"beta": beta}}, "by": False, "clients": 4}

    train(1, **trimmed(0.25))
    with pytest.raises(CommandError, match=r"beta was 0\.25, and is 0"):
        train(2, **trimmed(0))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("model", "is_read"), [("mlp", False), ("mlp", True), ("trees", False)])
def test_a_test_file_among_the_clients_stops_only_a_new_training(model, is_read, monkeypatch):
    Path("clinics/test.csv").write_text(Path("clinics/north.csv").read_text().replace("\n1,", "\n9,"))

    def options():
        for name in ("_source_cache", "_data_cache"):
            monkeypatch.setattr(data, name, Cache())
        return {"model": model} | ({"data": read("clinics", target="ill"), "target": None} if is_read else {})

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(reader_choice, "_held_out_error", lambda *_: "")
        begun = train(1, **options())
        whole = train(2, checkpoint="whole", **options())
    continued = train(2, **options())
    assert continued.folder == begun.folder
    np.testing.assert_array_equal(*(run.predict_proba("clinics/north.csv") for run in (continued, whole)))
    with pytest.raises(ValueError, match=r"would be trained on.*test='clinics.test\.csv'"):
        train(2, checkpoint="new", **options())
    federated.evaluate(whole, "clinics", quiet=True)
    federated.statistics("clinics", quiet=True)
