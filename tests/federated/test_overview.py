"""The lines before and after a training, for outcomes that are written by hand."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.core.logs import logged_warnings
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.choices.options import STUDY
from roleml.federated.loading import description_in
from roleml.federated.overview import as_table, rounds_of
from roleml.federated.training import experiment_of
from roleml.federated.trees_and_statistics import overview_of
from roleml.library.architectures import Architecture, Server
from roleml.library.frameworks.input_scaling import STANDARDISED
from roleml.runs.folder import PREDICTOR
from roleml.runs.reading.scores import Score
from roleml.runs.run import Run
from roleml.shared.usage import CommandError

LINEAR = "sklearn.linear_model.SGDClassifier"
SCRIPT = {"script": "own.py", "model": None}


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("a,b,label\n" + "".join(f"{n % 7},{n % 3},{'xy'[n % 2]}\n" for n in range(200)))
    Path("own.py").touch()
    yield
    logged_warnings.clear()


def overview(output: Path | None = None, **options: Any) -> Any:
    given = {"model": LINEAR, "data": "t.csv", "clients": 4, **options}
    return overview_of(experiment_of(**given), output)


def lines(text: str, label: str) -> list[str]:
    return [line.removeprefix(label).strip() for line in text.splitlines() if line.startswith(f"{label} ")]


def outcome(result: Any = None, folder: str = "runs/r", warnings: Any = (), **options: Any) -> Outcome:
    run = Run(Path(folder).absolute(), "id", state="complete", began="2026-01-01", result=result)
    run.details["options"] = options
    run.folder.mkdir(parents=True, exist_ok=True)
    run.save()
    return Outcome(result, 1.0, 0, 0, 0, 0, warnings=warnings, run=run)


CHOICE = "; best model by validation accuracy"
TESTS = (
    "not covered by DP: the scores that the server computes on its held-out data, and the preprocessing "
    "statistics"
)
NOISE = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]
POSITIVE = "'y' is the positive class. To change this, list 'x' last in 'classes'"
FEW = "client-level DP adds so much noise that models learn little with fewer than 100 clients"


@pytest.mark.parametrize(
    ("options", "label", "texts"),
    [
        ({"validation": 0}, "method", ["10 rounds of FedAvg, all clients, 1 local epoch"]),
        (
            {"per_round": 1, "epochs": 2},
            "method",
            [f"10 rounds of FedAvg, 1 client per round, 2 local epochs{CHOICE}"],
        ),
        (
            {"per_round": 0.5, "patience": 1, "algorithm": {"type": "fedadam"}},
            "method",
            [f"up to 10 rounds of FedAdam, 50% of the clients per round, 1 local epoch{CHOICE}"],
        ),
        (
            {"enough": 3, "at_least": 0.5, "deadline_s": 9, "validation": 0},
            "method",
            [
                "10 rounds of FedAvg, all clients, 1 local epoch; a round ends after 3 updates; a round "
                "needs at least 50% of the updates; a deadline of 9 s per round"
            ],
        ),
        (SCRIPT, "method", ["10 rounds of FedAvg, all clients"]),
        (SCRIPT, "own.py", ["runs in a process for each client"]),
        ({**SCRIPT, "data": None}, "clients", ["4, with their own data"]),
        ({"batch_size": 5}, LINEAR, ["3 parameters, batches of 5"]),
        ({"script": "own.py"}, LINEAR, ["3 parameters"]),
        ({"epsilon": 1, "clients": 99}, "note", [POSITIVE, STANDARDISED, TESTS, FEW]),
        ({"epsilon": 1, "clients": 100}, "note", [POSITIVE, STANDARDISED, TESTS]),
        (
            {"model": "trees"},
            "method",
            ["100 rounds of boosting, with summed histograms; best model by validation loss"],
        ),
        (
            {"model": "trees", "algorithm": "bagging", "validation": 0},
            "method",
            ["100 rounds of boosting, with the clients' local trees"],
        ),
        (
            {"model": "trees", "patience": 2, "metric": "auc"},
            "method",
            ["up to 100 rounds of boosting, with summed histograms; best model by validation auc"],
        ),
        ({"model": "trees"}, "updates", []),
        ({"model": "trees", "updates": "secure-sum"}, "updates", ["secure aggregation"]),
        ({"epsilon": 8}, "privacy", ["client-level DP, with epsilon 8 and delta 1e-05"]),
        (
            {"epsilon": 8},
            "updates",
            ["weight differences, then clipping to L2 norm 1, then Gaussian noise at the server"],
        ),
        ({"updates": NOISE}, "privacy", ["client-level DP, with an unlimited epsilon and delta 1e-05"]),
        ({"updates": NOISE}, "note", [POSITIVE, STANDARDISED, TESTS]),
        (
            {"updates": ["delta", {"top-k": {"share": 0.07, "feedback": False}}]},
            "updates",
            ["weight differences, then top-k sparsification to 7% (feedback: False)"],
        ),
        ({"downloads": "half"}, "downloads", ["weight differences, then 16-bit floats"]),
    ],
)
def test_the_lines_before_a_run_say_what_it_will_do(options: Any, label: str, texts: list[str]) -> None:
    assert lines(overview(**options).understood, label) == texts


class Undescribed(Architecture):
    supports = Server.supports

    def build(self, setup):
        return Server().build(setup)


def test_an_own_architecture_is_named_and_not_called_fedavg() -> None:
    text = overview(architecture=Undescribed, validation=0).understood
    (line,) = [each for each in text.splitlines() if "Undescribed" in each]
    assert line.endswith("your custom architecture")
    assert lines(text, "method") == ["10 rounds, all clients, 1 local epoch"]


def test_trees_show_their_depth_their_rate_and_unusual_options() -> None:
    (text,) = lines(overview(model="trees", lr=0.5, model_args={"subsample": 0.5}).understood, "trees")
    assert {each.split()[0] for each in text.split(", ")} == {"max_depth", "learning_rate", "subsample"}


@pytest.mark.parametrize("updates", [None, "secure-sum"])
def test_a_study_counts_all_rows(updates: str | None) -> None:
    text = overview_of(experiment_of(STUDY, data="t.csv", clients=4, updates=updates)).understood
    assert (lines(text, "t.csv"), lines(text, "updates")) == (
        ["200 rows"],
        ["secure aggregation"] * bool(updates),
    )


def loss_and_f1(model: Any, batches: Any) -> dict[str, float]:
    return {"loss": 1.0, "f1": 0.5}


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"metric": "dice"}, "'metric' is dice, which is not measured"),
        (
            {"evaluate": loss_and_f1},
            "'evaluate' returns no accuracy; name one of its results as 'metric'(?!,)",
        ),
        ({"evaluate": loss_and_f1, "metric": "auc"}, r"or add 'scores: \[auc\]'"),
        ({"evaluate": loss_and_f1, "scores": ["f1"]}, "'scores' has f1, which 'evaluate' returns too"),
        ({"algorithm": "fedbn"}, "has nothing to keep at the clients"),
    ],
)
def test_a_metric_that_nobody_will_measure_is_refused(options: Any, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        overview(**options)


def test_the_result_is_that_of_the_most_independent_part() -> None:
    expected = {
        "test_a": ("test", "server", "test {}"),
        "clients.test_a": ("test", "clients", "{} on the clients' test sets"),
        "val_a": ("validation", "server", "validation {}"),
        "clients.val_a": ("validation", "clients", "{} on the clients' validation sets"),
        "a": (None, "server", "test {}"),
        "clients.a": (None, "clients", "{} on the clients' test sets"),
    }
    summary = overview().summary
    result = {name: number / 10 for number, name in enumerate(expected, 1)}
    for name, (part, place, where) in expected.items():
        finished = outcome(dict(result))
        scores = finished.stored.result.scores
        value = result.pop(name)
        assert (scores.basis, scores.headline.main) == ((part, place), {"a": Score(value)})
        assert lines(summary(finished), "result") == [where.format(f"a {value:.3f}") + " (last model)"]
    assert lines(summary(outcome()), "result") == ["not evaluated (last model)"]


def test_numbers_have_the_digits_that_matter() -> None:
    result = {"a": 1000.0, "b": 999.5, "c": 0.01, "d": 0.001234, "e.q1": 1.0, "epsilon": 1.2345, "round": 2}
    text = overview().summary(outcome(result))
    numbers = "a 1,000, b 999.500, c 0.010, d 0.00123"
    assert lines(text, "result") == [f"test {numbers} (best model, from round 3)"]
    assert lines(text, "privacy") == ["epsilon 1.23 spent"]


@pytest.mark.parametrize(
    ("options", "where"),
    [({}, "on each client's test set"), (SCRIPT, "as last reported")],
    ids=["model", "script"],
)
def test_the_spread_is_that_of_the_main_metric_on_the_test_part(options: Any, where: str) -> None:
    names = {"clients.accuracy": 1.0, "clients.test_a": 2.0, "clients.test_accuracy": 3.0}
    ends = {"best": 2, "median": 1, "worst": 0}
    result = {f"{name}.{end}": value + more for name, value in names.items() for end, more in ends.items()}
    found = lines(overview(**options).summary(outcome(names | result, **options)), "clients")
    assert found == [f"accuracy {where}: best 5.000, median 4.000, worst 3.000"]


@pytest.mark.parametrize(
    ("options", "command", "line"),
    [
        ({}, None, "the same call with start_from='runs/r/model.npz'"),
        ({}, "roleml train t.csv", "roleml train t.csv --start-from runs/r/model.npz"),
        (
            {"output": Path("runs/r")},
            "roleml simulate f",
            "roleml simulate f --set start_from=runs/r/model.npz --output runs/r-more",
        ),
        ({"checkpoint": "c"}, "roleml simulate f", "roleml simulate f --resume --set rounds=20"),
        ({"checkpoint": "c"}, "roleml train --resume", "roleml train --resume --rounds 20"),
        (
            {"checkpoint": "c"},
            "roleml train 'a b' --rounds 10 --lr 1 --resume",
            "roleml train 'a b' --lr 1 --resume --rounds 20",
        ),
        (
            {"output": Path("runs/r")},
            "roleml train t.csv --start-from=old -o runs/r",
            "roleml train t.csv --start-from runs/r/model.npz --output runs/r-more",
        ),
        (
            {"checkpoint": "c"},
            "roleml simulate f --set rounds=10 --set lr=1",
            "roleml simulate f --set lr=1 --resume --set rounds=20",
        ),
        ({"epsilon": 1}, None, None),
    ],
)
def test_a_run_says_how_to_continue_unless_its_budget_is_spent(options: Any, command: Any, line: Any) -> None:
    assert lines(overview(**options).summary(outcome(), command), "continue") == [line] * bool(line)


@pytest.mark.parametrize(("verbose", "hints"), [(False, []), (True, ["actors", "continue", "compare"])])
def test_a_quick_run_past_its_best_round_gets_hints_only_on_request(verbose: bool, hints: list[str]) -> None:
    shown = overview()
    shown.verbose = verbose
    finished = replace(outcome({"test_accuracy": 0.9, "round": 2}), why_separate="of a reason")
    labels = [line.split()[0] for line in shown.summary(finished).splitlines()]
    assert [label for label in labels if label in ("actors", "continue", "compare")] == hints


def test_the_summary_has_five_warnings_and_the_folder_to_compare() -> None:
    verbose = overview()
    verbose.verbose = True
    summary = verbose.summary
    text = summary(outcome(warnings=list("abcdef")))
    assert (lines(text, "warning"), lines(text, "compare")) == (list("abcde"), ["roleml compare runs"])
    assert lines(summary(outcome(folder="my run")), "compare") == ["roleml compare 'my run' OTHER_RUN"]
    outside = Path.cwd().parent / "far"
    assert lines(summary(outcome(folder=str(outside))), "model") == [f"{outside}/model.npz"]


@pytest.mark.parametrize(
    ("model", "task", "command", "line"),
    [
        ("mlp", "classification", None, "later, federated.load('r').predict(samples)"),
        ("app.Net", "classification", None, "later, federated.load('r', model).predict(samples)"),
        ("mlp", "regression", "roleml train", "roleml predict r NEW_DATA"),
        ("app.Net", "regression", "roleml train", "roleml predict r NEW_DATA --model app.Net"),
        ("mlp", "text", None, None),
    ],
)
def test_a_run_says_how_it_predicts(model: str, task: str, command: Any, line: Any) -> None:
    Path("r").mkdir()
    saved = {"model": {"class": model, "arguments": {}}, "options": {}, "schema": {"task": task}}
    Path("r", PREDICTOR).write_text(json.dumps(saved))
    assert lines(overview().summary(outcome(folder="r"), command), "predict") == [line] * bool(line)


@pytest.mark.parametrize("text", ["{", "5", '{"model": 1}', '{"options": 1}'])
def test_a_damaged_description_is_named(text: str) -> None:
    Path(PREDICTOR).write_text(text)
    with pytest.raises(CommandError, match=f"{PREDICTOR} cannot be read"):
        description_in(Path())


def test_rounds_have_only_the_numbers_of_the_coordinator() -> None:
    row = {"role": "coordinator", "step": 1, "time": 9.0, "seconds": 2.0, "lost": ["a"]}
    rows = [row, row | {"role": "trainer"}, {"role": "coordinator", "step": 0}]
    assert rounds_of(SimpleNamespace(metrics=rows)) == [{"round": 1, "seconds": 2.0}]


def test_a_label_of_more_than_twenty_letters_loses_its_folders() -> None:
    short, long = "folder/" + "a" * 13, "folder/" + "b" * 13 + "/"
    assert as_table([(short, "x"), (long, "y")]) == f"{short}  x\n{'b' * 13:20}  y"


@pytest.mark.parametrize(("data", "name"), [("t.csv", "t"), (None, "own")])
def test_a_run_has_the_name_of_its_data_or_else_its_script(data: str | None, name: str) -> None:
    assert experiment_of(script="own.py", data=data).path.name == f"{name}.yaml"
