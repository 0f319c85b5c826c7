"""The configuration that each option of the short form becomes, and the predictions of a saved model."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.experiments.short_form.choices.methods import steps_of
from roleml.experiments.short_form.choices.resolved import resolve_choices
from roleml.experiments.short_form.earlier.stored_model import describe_configured_model
from roleml.experiments.short_form.looking.models import rehearsed_model
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.architectures.server import aggregator_role
from roleml.library.prediction.predictor import Predictor
from roleml.library.prediction.saved import FORMAT, MissingCodeError, needs_model, predictor_of
from roleml.shared.named import UNSAVED

LINEAR = "sklearn.linear_model.SGDClassifier"
TABLES = {
    "classes": "a,b,label\n" + "".join(f"{n},{n % 3},{'xy'[n % 2]}\n" for n in range(20)),
    "numbers": "a,label\n" + "".join(f"{n},{n + 0.5}\n" for n in range(20)),
    "texts": "text,label\n" + "".join(f"text {n},{'xy'[n % 2]}\n" for n in range(20)),
}


@pytest.fixture(autouse=True)
def _tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name, text in TABLES.items():
        Path(f"{name}.csv").write_text(text)


def plan(**options: Any) -> Plan:
    return Plan({"data": "classes.csv", "clients": 2, **options}, Path.cwd(), None)


CLIP, NOISE = {"clip": {"norm": 1.0}}, {"noise": {"epsilon": 2, "delta": 0.001}}


@pytest.mark.parametrize(
    ("options", "steps"),
    [
        ({}, []),
        ({"updates": "small"}, ["delta", {"top-k": {"share": 0.1}}, "int8"]),
        ({"updates": ["int8", "delta"]}, ["delta", "int8"]),
        ({"clip": 3}, ["delta", {"clip": {"norm": 3}}]),
        ({"epsilon": 2, "delta": 0.001}, ["delta", CLIP, NOISE]),
        (
            {"epsilon": 2, "delta": 0.001, "updates": [{"clip": {"norm": 5}}]},
            ["delta", {"clip": {"norm": 5}}, NOISE],
        ),
        ({"epsilon": 2, "clip": 3, "of": "records"}, []),
    ],
)
def test_the_steps_for_updates_are_complete_and_in_order(options: Any, steps: Any) -> None:
    assert steps_of(plan(**options)) == steps


@pytest.mark.parametrize(
    ("algorithm", "merger", "optimizer", "own"),
    [
        ("FedAvg", "weighted-average", None, "fedavg"),
        ("fedadam", "weighted-average", "fedadam", "fedavg"),
        ("median", "median", None, "fedavg"),
        (
            {"type": "trimmed-mean", "options": {"trim": 1}},
            {"class": "trimmed-mean", "constructor_args": {"trim": 1}},
            None,
            "fedavg",
        ),
        (
            {"type": "fedprox", "options": {"mu": 1}},
            "weighted-average",
            None,
            {"type": "fedprox", "options": {"mu": 1}},
        ),
    ],
)
def test_an_algorithm_is_a_merger_an_optimiser_or_a_training(
    algorithm: Any, merger: Any, optimizer: Any, own: Any
) -> None:
    choices = resolve_choices(plan(algorithm=algorithm))
    aggregator = aggregator_role(**choices.merging)
    rest = choices.algorithm_spec, choices.own_algorithm
    found = aggregator["impl"]["merger"], aggregator.get("options", {}).get("optimizer"), *rest
    assert found == (merger, optimizer, own, None)


@pytest.mark.parametrize(
    ("part", "options", "error"),
    [
        (steps_of, {"updates": "smal"}, "did you mean 'small'"),
        (steps_of, {"of": "rows", "epsilon": 1}, "write clients or records"),
        (steps_of, {"delta": 0.1}, "without 'epsilon'"),
        (resolve_choices, {"algorithm": {"type": "fedprox", "mu": 1}}, "write a name, or"),
        (resolve_choices, {"algorithm": {"options": {}}}, "write a name, or"),
        (resolve_choices, {"algorithm": "fedprx"}, "did you mean 'fedprox'"),
        (resolve_choices, {"algorithm": "math.pi"}, "is one object"),
        (resolve_choices, {"algorithm": {"type": "fedadam", "options": {"speed": 1}}}, "speed"),
        (
            resolve_choices,
            {"algorithm": "fedprox", "fit": "operator.add"},
            "give 'fit' the parameter 'optimizer'",
        ),
        (resolve_choices, {"algorithm": "fedprox", "fit": "operator.neg"}, "'fit' is called with the model"),
        (resolve_choices, {"algorithm": "fedprox", "script": "own.py"}, "a script makes these itself"),
        (rehearsed_model, {}, "'model' is missing"),
        (rehearsed_model, {"model": {"class": "mlp"}}, "name a class, and write its arguments"),
        (rehearsed_model, {"model": "net.py"}, "is the file net.py"),
        (rehearsed_model, {"model": "mlpp"}, "did you mean 'mlp'"),
        (rehearsed_model, {"model": "mlp", "target": False}, "'data' have no labels"),
        (rehearsed_model, {"model": "math.pi"}, "'model' is a float"),
        (rehearsed_model, {"model": "math.pi", "model_args": {"a": 1}}, "on a model that is already made"),
        (rehearsed_model, {"model": "mlp", "model_args": {"depth": 1}}, "'model_args' do not fit"),
        (rehearsed_model, {"model": "mlp", "loss": "mse"}, "which has no such argument"),
        (rehearsed_model, {"model": "mlp", "data": "texts.csv"}, "the data are texts"),
        (rehearsed_model, {"model": LINEAR, "data": "texts.csv"}, "the data are texts"),
        (rehearsed_model, {"model": LINEAR, "lr": 0.1}, "on an estimator"),
        (rehearsed_model, {"model": "owner/name"}, "needs images or texts"),
        (rehearsed_model, {"model": "gpt2", "data": "texts.csv", "loss": "mse"}, "on a pretrained model"),
        (
            rehearsed_model,
            {"model": "gpt2", "data": "texts.csv", "optimizer": {"type": "sgd"}},
            "has other keys",
        ),
    ],
    ids=range(26),
)
def test_an_option_that_cannot_work_is_refused(part: Any, options: Any, error: str) -> None:
    with pytest.raises((ValueError, TypeError), match=error):
        part(plan(**options))


def test_a_model_gets_the_sizes_and_the_task_of_the_data() -> None:
    task = {"task": "classification", "outputs": 2}
    arguments = {"estimator": LINEAR, "features": 2, "classes": ["x", "y"], **task}
    assert rehearsed_model(plan(model=LINEAR)).element() == {
        "class": "estimator",
        "constructor_args": arguments,
    }
    numbers = rehearsed_model(plan(model="sklearn.linear_model.SGDRegressor", data="numbers.csv")).element()[
        "constructor_args"
    ]
    assert numbers.keys() == {"estimator", "features", "task", "outputs", "scale"}
    options = {"optimizer": {"type": "sgd", "options": {"momentum": 1}}, "model_args": {"rank": 2}}
    arguments = {"name": "gpt2", **task, "optimizer": "sgd", "optimizer_args": {"momentum": 1}, "rank": 2}
    assert (
        rehearsed_model(plan(model="gpt2", data="texts.csv", **options)).element()["constructor_args"]
        == arguments
    )


def predictor(task: str, classes: str) -> Predictor:
    """Return a predictor whose samples are their own scores, in batches of two."""
    schema = SimpleNamespace(task=task, classes=list(classes), outputs=max(len(classes), 1), shape=(2,))
    schema.window = 0
    schema.reconstructs = False
    preparation = SimpleNamespace(
        schema=schema, blocks=lambda x, _: [np.array(x)], options=SimpleNamespace(batch_size=2, raw=None)
    )
    return Predictor(SimpleNamespace(scores=lambda x: x), preparation)


@pytest.mark.parametrize(
    ("task", "classes", "scores", "predictions"),
    [
        ("classification", "ab", [[0.7, 0.3], [0.1, 0.9], [0.6, 0.4]], ["a", "b", "a"]),
        ("classification", "ab", [[0.3], [0.9]], ["a", "b"]),
        ("classification", "ab", [], []),
        ("multilabel", "ab", [[0.5, 0.6], [0.9, 0.9]], [["b"], ["a", "b"]]),
        ("multilabel", "a", [0.9, 0.1], [["a"], []]),
        ("regression", "", [[1.5], [2.5]], [1.5, 2.5]),
        ("regression", "", [[1.5, 2.5]], [[1.5, 2.5]]),
    ],
)
def test_scores_become_classes_lists_or_numbers(
    task: str, classes: str, scores: Any, predictions: Any
) -> None:
    assert predictor(task, classes).predict(scores) == predictions


@pytest.mark.parametrize(
    ("task", "classes", "error"),
    [("regression", "", "this run has no classes"), ("text", "a", "neither classes nor numbers"),
     ("classification", "ab", "output for sample 1 is NaN")],
)  # fmt: skip
def test_no_probabilities_are_made_up(task: str, classes: str, error: str) -> None:
    with pytest.raises((TypeError, ValueError), match=error):
        predictor(task, classes).predict_proba([[1, 0], [np.nan, 0]])


def description(cls: str, **arguments: Any) -> dict[str, Any]:
    schema = plan().schema.to_dict()
    model = {"class": cls, "arguments": arguments}
    return {"format": FORMAT, "model": model, "options": {}, "schema": schema, "of_files": False}


@pytest.mark.parametrize(
    ("cls", "arguments", "name"),
    [("mlp", {}, None), ("app.Net", {}, "app.Net"), ("estimator", {"estimator": LINEAR}, None),
     ("estimator", {"estimator": "app.make"}, "app.make"), ("torch-module", {"module": LINEAR}, LINEAR),
     ("pretrained", {"name": "gpt2"}, None)],
)  # fmt: skip
def test_only_a_model_of_the_user_has_to_be_passed_again(cls: str, arguments: Any, name: str | None) -> None:
    assert needs_model(description(cls, **arguments)) == name


@pytest.mark.parametrize(
    ("arguments", "transforms", "option"),
    [
        ({"layers": [{"os.getcwd": 1}]}, None, "model_args"),
        ({"activation": f"{UNSAVED}f"}, None, "model_args"),
        ({}, "app.flip", "transforms"),
        ({}, {"test": ["Resize", {"app.Flip": {}}]}, "transforms"),
        ({}, [{"Lambda": f"{UNSAVED}f"}], "transforms"),
    ],
)
def test_no_code_runs_that_only_a_folder_names(arguments: Any, transforms: Any, option: str) -> None:
    with pytest.raises(MissingCodeError) as raised:
        predictor_of(Path(), description("mlp", **arguments) | {"options": {"transforms": transforms}})
    assert raised.value.option == option


def test_a_run_of_another_format_and_an_unknown_option_are_refused() -> None:
    with pytest.raises(ValueError, match="from another version of RoleML"):
        predictor_of(Path(), description("mlp") | {"format": 0})
    with pytest.raises(TypeError, match="did you mean 'delimiter'"):
        predictor_of(Path(), description("mlp"), delimitr=";")


def test_only_a_saved_model_with_common_data_is_described() -> None:
    def config(model: Any, **data: Any) -> Any:
        impl = {"model": model, "dataset": {"constructor": "data", "constructor_args": data}}
        return {"roles": {"server": {"coordinator": {"impl": impl}}}}

    saved, schema = {"class": "mlp", "serializer_destination": "model.npz"}, plan().schema.to_dict()
    assert describe_configured_model(config({"class": "mlp"}, source="classes.csv")) is None
    assert describe_configured_model(config(saved, source="$c[0-9].csv")) is None
    assert describe_configured_model(config(saved, source="classes.csv"), read=False) is None
    found = describe_configured_model(config(saved, source="absent", schema=schema), read=False)
    assert (found["schema"], found["of_files"], "partial" in found) == (schema, False, False)
    assert describe_configured_model(config(saved, source="classes.csv"))["partial"] is False


def test_new_samples_do_not_need_the_transforms_for_training() -> None:
    saved = description("mlp") | {"options": {"transforms": {"train": "app.flip", "test": "app.crop"}}}
    with pytest.raises(MissingCodeError) as raised:
        predictor_of(Path(), saved)
    assert raised.value.name == "app.crop"
