"""The roles that a short form stands for, and what is saved about its model."""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from sklearn.linear_model import SGDRegressor

from roleml.core.builders.errors import ConfigError
from roleml.core.logs import logged_warnings
from roleml.experiments.short_form.choices.resolved import resolve_choices
from roleml.experiments.short_form.compiling.role_options import dp_sgd_options
from roleml.experiments.short_form.earlier.stored_model import describe_configured_model
from roleml.experiments.short_form.expansion import complete, planning
from roleml.experiments.short_form.looking.models import rehearsed_model
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.schema import Input, Schema
from roleml.library.data.data import read
from roleml.library.data.preparation import Preparation
from roleml.library.prediction.fingerprint import fingerprint, matches
from roleml.library.prediction.predictor import Predictor
from roleml.shared.named import as_named

LINEAR, REGRESSOR = "sklearn.linear_model.SGDClassifier", "sklearn.linear_model.SGDRegressor"
TABLE = Schema("classification", ["x", "y"], (2,), ["label"], [Input("a", "number"), Input("b", "number")])
IMAGES = Schema("classification", ["x", "y"], (3, 32, 32))


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("a,b,label\n" + "".join(f"{n},{n % 3},{'xy'[n % 2]}\n" for n in range(40)))
    Path("numbers.csv").write_text("a,label\n" + "".join(f"{n},{n + 0.5}\n" for n in range(40)))
    Path("own.py").touch()
    yield
    logged_warnings.clear()


def expanded(schema: Schema | None = None, form: str = "federated", **options: Any) -> Any:
    section = {"data": "t.csv", "clients": 2} | ({"model": LINEAR} if form == "federated" else {}) | options
    section = {name: value for name, value in section.items() if value is not None}
    return complete({form: section}, Path.cwd(), schema=schema and schema.to_dict())


def coordinator(config: Any) -> Any:
    return config["roles"]["server"]["coordinator"]


def trainer(config: Any) -> Any:
    return config["roles"]["client.*"]["trainer"]


def plan(schema: Schema | None = None, **options: Any) -> Plan:
    return Plan({"data": "t.csv", **options}, Path.cwd(), schema and schema.to_dict())


TESTED = {"test_at_clients": True}
NUMBERS = {"model": REGRESSOR, "data": "numbers.csv"}
OF_CLIENTS = {"metric": "clients.accuracy", "evaluate_every": 1, **TESTED}


@pytest.mark.parametrize(
    ("options", "choice"),
    [
        ({}, {"metric": "accuracy", **TESTED}),
        ({"patience": 2, "test": 0}, {"metric": "accuracy", "patience": 2}),
        ({"validation": 0}, TESTED),
        ({"validation": 0, "test": 0}, {}),
        ({"epsilon": 1}, {"metric": "accuracy"}),
        ({"updates": [{"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]}, {"metric": "accuracy"}),
        ({"script": "own.py"}, {"metric": "accuracy"}),
        ({"algorithm": "ditto"}, OF_CLIENTS),
        ({"algorithm": "fedbn", "metric": "clients.accuracy"}, OF_CLIENTS),
        ({"schema": TABLE}, OF_CLIENTS),
        ({"schema": TABLE, "test": 0}, {"metric": "clients.accuracy", "evaluate_every": 1}),
        ({"schema": TABLE, "validation": 0}, TESTED),
        ({"schema": TABLE, "epsilon": 1}, {}),
        ({"metric": "f1", "scores": ["auc"]}, {"metric": "f1", "scores": ["auc", "f1"], **TESTED}),
        ({"metric": "f1", "scores": ["f1"]}, {"metric": "f1", "scores": ["f1"], **TESTED}),
        ({"metric": "f1", "evaluate": "operator.add"}, {"metric": "f1", **TESTED}),
        (NUMBERS, {"metric": "loss", "scores": ["mae", "rmse", "r2"], **TESTED}),
        ({**NUMBERS, "scores": []}, {"metric": "loss", **TESTED}),
    ],
)
def test_the_model_is_chosen_and_tested_by_those_who_can_and_may(options: Any, choice: Any) -> None:
    found = coordinator(expanded(**options))["options"]
    assert {key: found[key] for key in found.keys() - {"rounds", "clients", "algorithm", "updates"}} == choice


@pytest.mark.parametrize(("given", "clients"), [(None, 1.0), (2, 2), (1.0, 1.0), (0.5, 0.5)])
def test_a_round_may_have_up_to_all_clients(given: Any, clients: Any) -> None:
    assert repr(coordinator(expanded(per_round=given))["options"]["clients"]) == repr(clients)


SCRIPT = {"script": "own.py", "model": None}
TREES = {"model": "trees"}
STUDY = {"form": "statistics"}


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"data": None}, "'data' is missing"),
        ({"per_round": 3}, "'per_round' is 3"),
        ({"per_round": 1.5}, "'per_round' is 1.5"),
        ({"resume": True}, "'resume' needs the 'checkpoint'"),
        ({"script_args": ["a"]}, "'script_args' has no effect without 'script'"),
        ({"fit": "operator.add", "lr": 1}, "unless 'fit' has the parameter 'optimizer'"),
        ({"validation": 0, "patience": 1}, "'patience' has no effect without a validation set"),
        ({**SCRIPT, "epochs": 2}, "'epochs' has no effect with 'script'"),
        ({**SCRIPT, "script": "absent.py"}, "there is no such file"),
        ({**SCRIPT, "loss": "mse"}, "'loss' has no effect without 'model'"),
        ({**SCRIPT, "metric": "loss"}, "without 'model' and 'data'"),
        ({**SCRIPT, "data": None, "alpha": 1}, "'alpha' has no effect without 'data'"),
        ({"script": "own.py", "data": None}, "tests at the server, which need 'data'"),
        ({**TREES, "epochs": 2}, "'epochs' has no effect on trees"),
        ({**TREES, "clip": 2}, "'clip' is for networks"),
        ({**TREES, "validation": 0, "metric": "loss"}, "without a validation set"),
        ({**TREES, "model_args": {"max_dept": 1}}, "max_depth"),
        ({**TREES, "scores": ["mae"]}, "mae"),
        ({**TREES, "target": ["a", "b"], "task": "regression"}, "several values for a row"),
        ({**STUDY, "delta": 0.1}, "without 'epsilon'"),
        ({**STUDY, "updates": "int8"}, "use only secure-sum"),
        ({**STUDY, "schema": TABLE, "each": True}, "whose owners decide"),
    ],
)
def test_an_option_without_effect_is_refused(options: Any, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        expanded(**options)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"epsilon": None}, "needs a budget"),
        ({"script": "own.py"}, "needs a torch module"),
        ({"fit": "operator.add"}, "needs a torch module"),
        ({"algorithm": "fedbn"}, "outside of the protected training"),
        ({"algorithm": "ditto"}, "outside of the protected training"),
        ({"shuffle": False}, "draws each batch at random"),
    ],
)
def test_records_are_protected_only_in_the_usual_training(options: Any, error: str) -> None:
    given = plan(**{"of": "records", "epsilon": 1, **options})
    with pytest.raises(ValueError, match=error):
        dp_sgd_options(given, resolve_choices(given), {"class": "torch-module"})


@pytest.mark.parametrize(
    ("name", "text", "told"),
    [
        ("peft", "none", "the extra 'lora'"),
        ("torchvision", "none", r"pip install 'roleml\[vision\]'"),
        ("torch", "install it by hand", "install it by hand"),
        ("other", "no module other", "no module other"),
    ],
)
def test_a_missing_package_names_its_extra(name: str, text: str, told: str) -> None:
    with pytest.raises(ConfigError, match=told), planning({"federated": {"data": "t.csv"}}, Path.cwd()):
        raise ModuleNotFoundError(text, name=name)


def test_the_experiment_has_the_given_settings_and_an_absolute_checkpoint() -> None:
    run = {"commands": ["call coordinator run"]}
    assert expanded()["experiment"] == run
    actor = {"checkpoint": str(Path.cwd() / "c"), "resume": True}
    found = expanded(seed=3, workers=2, checkpoint="c", resume=True)["experiment"]
    assert found == {**run, "seed": 3, "workers": 2, "actor": actor}


def test_only_simulated_scripts_get_a_number_and_must_exist_here() -> None:
    simulated = trainer(expanded(**SCRIPT, data=None, clients=3, script_args=["-x"]))["impl"]["model"]
    own = {"script": str(Path.cwd() / "own.py"), "arguments": ["-x"], "client": "$c[0-2]", "clients": 3}
    assert simulated["constructor_args"] == own
    on_devices = trainer(expanded(TABLE, script="absent.py", model=None))["impl"]["model"]["constructor_args"]
    assert (on_devices.keys(), on_devices["data"]["source"]) == ({"script", "data"}, "t.csv")


@pytest.mark.parametrize(
    ("options", "share"),
    [({}, ["own"]), ({"each": False, "extremes": True}, ["extremes"]), ({"updates": "secure-sum"}, []),
     ({"updates": "secure-sum", "each": True}, ["own"]), ({"schema": TABLE}, [])],
)  # fmt: skip
def test_only_simulated_clients_of_a_plain_study_show_their_figures_unasked(options: Any, share: Any) -> None:
    assert trainer(expanded(**STUDY, **options))["options"] == {"share": share}


@pytest.mark.parametrize(("given", "rounds"), [({}, 7), ({"rounds": 3}, 3)])
def test_options_of_the_run_replace_the_arguments_of_trees(given: Any, rounds: int) -> None:
    arguments = {"n_estimators": 7, "learning_rate": 0.5, "max_depth": 2}
    found = coordinator(expanded(**TREES, model_args=arguments, lr=0.25, **given))["options"]
    trees = found["trees"]
    assert (found["rounds"], trees["learning_rate"], trees["max_depth"]) == (rounds, 0.25, 2)


@pytest.mark.parametrize(
    ("options", "clients"),
    [({}, 10), ({"clients": 4}, 4), ({"sizes": [1, 2]}, 2), ({"by": "b"}, 3), ({"alpha": 1}, 10),
     ({"schema": TABLE}, 2), ({"schema": TABLE, "clients": 5}, 5)],
)  # fmt: skip
def test_the_number_of_clients_is_that_of_the_options_the_data_or_ten(options: Any, clients: int) -> None:
    assert plan(**options).clients == clients


def test_data_that_are_read_keep_their_seed_and_must_be_divided() -> None:
    assert plan(data=as_named(read("t.csv", clients=2, seed=5)), seed=1).data.options.seed == 5
    with pytest.raises(ValueError, match="'data' are not divided"):
        _ = plan(data=as_named(read("t.csv"))).reading


@pytest.mark.parametrize(
    ("options", "size"),
    [({"schema": IMAGES}, 224), ({"schema": IMAGES, "size": 8}, 8), ({"schema": TABLE}, None), ({}, None),
     ({"size": 8}, 8), ({"schema": IMAGES, "model": "mlp"}, None)],
)  # fmt: skip
def test_only_the_images_of_a_pretrained_model_are_large_by_default(options: Any, size: int | None) -> None:
    assert plan(**{"model": "owner/name", **options}).reading.get("size") == size


@pytest.mark.parametrize(
    ("name", "pretrained"),
    [("a/b", True), ("folder", True), ("trees", False), ("a/b.py", False), ("a.B", False)],
)
def test_a_folder_is_a_pretrained_model_unless_its_name_is_taken(name: str, pretrained: bool) -> None:
    for folder in ("folder", "trees"):
        Path(folder).mkdir()
    assert plan(model=name).names_pretrained is pretrained


def test_paths_start_at_the_configuration_and_then_at_the_current_folder() -> None:
    (folder := Path.cwd() / "conf").mkdir()
    (folder / "t.csv").touch()
    found = Plan({"data": "t.csv"}, folder).located({"a": ["t.csv", "own.py", "absent", 3]})
    assert found == {"a": [str(folder / "t.csv"), str(Path.cwd() / "own.py"), "absent", 3]}


def test_a_pretrained_model_scales_its_images_itself() -> None:
    assert rehearsed_model(plan(IMAGES, model="owner/name")).element()["constructor_args"]["images"] is True
    with pytest.raises(ValueError, match="'normalize' has no effect"):
        rehearsed_model(plan(IMAGES, model="owner/name", normalize=True)).element()


def regressor(n_features: int, outputs: int, channels: int = 0) -> SGDRegressor:
    return SGDRegressor()


@pytest.mark.parametrize(
    ("schema", "sizes"), [(TABLE, {"n_features": 2}), (IMAGES, {"n_features": 3072, "channels": 3})]
)
def test_parameters_with_usual_names_get_the_sizes_of_the_data(schema: Schema, sizes: Any) -> None:
    found = rehearsed_model(plan(schema, model=as_named(regressor))).element()["constructor_args"][
        "arguments"
    ]
    assert found == {**sizes, "outputs": 2}


@pytest.mark.parametrize(("options", "scale"), [({}, [[5], [1]]), ({"fit": "operator.add"}, None)])
def test_constant_targets_are_only_shifted_and_those_of_ones_own_loop_stay(options: Any, scale: Any) -> None:
    schema = Schema("regression", shape=(1,), target_mean=[5], target_std=[0])
    assert (
        rehearsed_model(plan(schema, model=REGRESSOR, **options)).element()["constructor_args"].get("scale")
        == scale
    )


def description(model: Any = None, **data: Any) -> Any:
    element = {"class": "mlp", "serializer_destination": "model.npz", **(model or {})}
    impl = {"model": element, "dataset": {"constructor": "data", "constructor_args": data}}
    return describe_configured_model({"roles": {"server": {"coordinator": {"impl": impl}}}})


@pytest.mark.parametrize(
    ("schema", "options", "of_files"),
    [(IMAGES, {}, True), (IMAGES, {"size": 8}, False), (IMAGES, {"size": 8, "transforms": ["Resize"]}, True),
     (TABLE, {"transforms": ["Resize"]}, False)],
)  # fmt: skip
def test_images_of_devices_are_files_if_they_have_their_size(
    schema: Any, options: Any, of_files: bool
) -> None:
    assert description(schema=schema.to_dict(), **options)["of_files"] is of_files


def test_data_that_are_read_are_described_with_any_seed_of_the_run() -> None:
    assert description(source=as_named(read("t.csv", seed=5)), seed=1)["schema"]["classes"] == ["x", "y"]


@pytest.mark.parametrize(("log_input", "linear"), [(False, True), (True, False)])
def test_a_loss_that_takes_no_logarithms_leaves_the_outputs_as_they_are(
    log_input: bool, linear: bool
) -> None:
    arguments = {"module": "app.Net", "loss": as_named(SimpleNamespace(log_input=log_input))}
    found = description({"class": "torch-module", "constructor_args": arguments}, schema=TABLE.to_dict())
    assert (found["model"]["arguments"]["loss"] == "mse") is linear


def giving(outputs: Any) -> Any:
    return SimpleNamespace(scores=lambda x: outputs)


def preparation(schema: Schema, **options: Any) -> Preparation:
    return Preparation(schema, DataOptions(**options))


PLAIN = preparation(Schema("regression", shape=(1,)))


@pytest.mark.parametrize(
    ("schema", "outputs", "found"),
    [
        (Schema("classification", ["x", "y"], (1,)), [1, math.e, 0, 1], [0, 1, math.log(1e-30), 0]),
        (Schema("regression", shape=(1,), target_mean=[4], target_std=[2]), [4, 6, 8, 0], [0, 1, 2, -2]),
        (Schema("regression", shape=(1,), target_mean=[4], target_std=[0]), [4, 6, 8, 0], [0, 2, 4, -4]),
        (PLAIN.schema, range(256), list(range(0, 256, 4))),
    ],
)
def test_a_fingerprint_has_few_outputs_on_a_common_scale(schema: Schema, outputs: Any, found: Any) -> None:
    assert fingerprint(giving(np.array(outputs)), preparation(schema), whole=False) == pytest.approx(found)


def test_changing_or_infinite_outputs_have_no_fingerprint() -> None:
    calls = iter(range(2))
    assert fingerprint(SimpleNamespace(scores=lambda x: x + next(calls)), PLAIN, whole=False) is None
    assert fingerprint(giving(np.full(4, np.inf)), PLAIN, whole=False) is None


@pytest.mark.parametrize(
    ("normalize", "whole", "mean", "deviation"),
    [(None, False, 0, 1), (False, False, 50, 4), (False, True, 50, 4)],
)
def test_the_samples_of_a_fingerprint_stay_the_same_for_saved_runs(
    normalize: Any, whole: bool, mean: int, deviation: int
) -> None:
    schema = Schema("regression", shape=(1,), inputs=[Input("a", "number", mean=50, std=4)])
    expected = mean + deviation * np.array([0.414214, 0.656854, 0.727922, 0.627417])
    found = fingerprint(
        SimpleNamespace(scores=np.array), preparation(schema, normalize=normalize), whole=whole
    )
    assert found == pytest.approx(expected.round() if whole else expected, abs=1e-4)


@pytest.mark.parametrize(
    ("outputs", "same"),
    [([0.1005, 0, 0, 10], True), ([0.1015, 0, 0, 10], False), ([0, 0, 0, 10] * 2, False)],
)
def test_outputs_may_differ_by_a_hundredth_of_their_range(outputs: Any, same: bool) -> None:
    assert matches([0, 0, 0, 10], giving(np.array(outputs)), PLAIN, whole=False) == same


def test_the_cells_of_a_column_are_found_in_any_spelling() -> None:
    Path("new.csv").write_text("Row Id,a\n007,1\n008,2\n")
    predictor = Predictor(None, preparation(TABLE))
    assert predictor.cells("new.csv", "row_id") == predictor.cells("new.csv", "Row Id") == ["007", "008"]
    with pytest.raises(ValueError, match=r"has no column 'zzz'.*Row Id"):
        predictor.cells("new.csv", "zzz")


def test_a_function_of_torchvision_gets_the_number_of_classes_among_its_keywords() -> None:
    def resnet(**keywords: Any) -> SGDRegressor:
        return SGDRegressor()

    assert (
        "arguments" not in rehearsed_model(plan(IMAGES, model=as_named(resnet))).element()["constructor_args"]
    )
    resnet.__module__ = "torchvision.models.resnet"
    found = rehearsed_model(plan(IMAGES, model=as_named(resnet))).element()["constructor_args"]
    assert found["arguments"] == {"num_classes": 2}
