"""`roleml export`: its contract, its choice of a device's model, and all that it rejects."""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pandas as pd
import pytest
import torch
from sklearn.linear_model import Ridge
from sklearn.neural_network import MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import PolynomialFeatures
from torch import nn

from roleml import federated
from roleml.cli.main import main
from roleml.library.export import onnx_file
from roleml.library.export.runtime import import_runtime, run_batches
from roleml.library.prediction.predictor import Predictor
from tests.export.caller import assert_file_predicts_alike, contract_in, run_file
from tests.programs import ROOT

SHORT = {"clients": 2, "rounds": 1, "quiet": True}
FILE = Path("model.onnx")
DELIVERED = ROOT / "tests/released/stored/samples/5f2fac4/study/roleml-sensor1/delivered/alice"


def pumps(*names: str) -> pd.DataFrame:
    """Return the readings of some pumps, each of which runs ten times as hot as the one before."""
    random = np.random.default_rng(0)
    times = pd.date_range("2026-01-01", periods=120, freq="min")
    tables = []
    for number, name in enumerate(names or ["p1"]):
        temp = random.normal(6, 1, 120) * 10**number
        tables.append(pd.DataFrame({"time": times, "pump": name, "temp": temp, "load": random.normal(temp)}))
    return pd.concat(tables, ignore_index=True)


def export(*arguments: object) -> int:
    return main(["export", *map(str, arguments)])


def test_the_command_prints_the_contract_that_the_file_has(capsys: pytest.CaptureFixture[str]) -> None:
    table = pumps().rename(columns={"load": "Load %"})
    table["Load %"] = [f"{20 * value:.0f}%" for value in table["Load %"]]
    table["mode"] = np.resize(["eco", "eco", "max"], 120)
    table["state"] = np.where(table["temp"] > 6, "worn", "fine")
    table.to_csv("log.csv", index=False)
    options = {"window": 4, "resample": "2min", "bad_lines": "skip", "series": "pump", "missing": [-999]}
    options |= {"valid": {"temp": [0, None]}, "rename": {"Load %": "prediction"}, "classes": ["fine", "worn"]}
    run = federated.train("mlp", "log.csv", target="state", **SHORT, **options)
    capsys.readouterr()

    assert export("last", FILE) == 0
    checksum = hashlib.sha256((run.folder / "model.npz").read_bytes()).hexdigest()
    run_id = json.loads((run.folder / "run.json").read_bytes())["id"]
    printed = capsys.readouterr()
    assert not printed.err
    assert printed.out.splitlines() == [
        "wrote    model.onnx",
        f"run      {run_id}; checksum {checksum[:16]}",
        "input    temp: double[batch, 4]; valid from 0; missing if -999",
        "input    prediction: double[batch, 4]; renamed from Load %; a fraction, so 0.5 for 50%; "
        "missing if -999",
        "input    mode: string[batch, 4]; the categories are eco, max",
        "output   prediction_: string[batch]; one of fine, worn",
        "output   probabilities: double[batch, 2]; for fine, worn",
        "caller   parses the text, and passes NaN for a missing number and '' for a missing category",
        "caller   skips torn lines, and a last line without a line end",
        "caller   passes 4 steps of one series (pump), the oldest by 'time' first",
        "caller   resamples to steps of 2min: the mean of the numbers that are valid and not missing, and "
        "the last category. An empty step is missing",
        "caller   begins a new window if two readings are more than 6 steps apart",
        "note     a window that begins with a missing value may differ from predict, which sees earlier rows",
    ]
    contract = contract_in(FILE)
    assert (contract["checksum"], contract["window"], contract["step"]) == (checksum, 4, 120)
    assert run.export("same.onnx") == contract
    content = FILE.read_bytes()
    assert Path("same.onnx").read_bytes() == content
    assert json.loads(content[content.rindex(b'{"format":') :]) == contract
    assert {(each.domain, each.version) for each in onnx.load(FILE).opset_import} == {
        ("", 18),
        ("ai.onnx.ml", 2),
    }


def test_a_delivered_model_is_exported_without_torch_and_scikit_learn() -> None:
    absent = dict.fromkeys(["torch", "sklearn", "scipy", "pandas", "onnxscript"])
    code = f"import sys; sys.modules |= {absent}; from roleml.cli.main import main; sys.exit(main())"
    subprocess.run([sys.executable, "-c", code, "export", DELIVERED / "watch", FILE], check=True)
    (folder,) = DELIVERED.glob("watch/run-*")
    delivery = json.loads((folder / "delivery.json").read_bytes())
    contract = contract_in(FILE)
    assert (contract["run"], contract["checksum"]) == (folder.name, delivery["files"]["model.npz"]["sha256"])


def test_the_runtime_is_imported_with_its_telemetry_off(tmp_path: Path, monkeypatch) -> None:
    code = "import os\nsetting = os.environ.get('ORT_DISABLE_TELEMETRY')\ndisable_telemetry_events = list"
    Path("onnxruntime.py").write_text(code)
    with monkeypatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        patch.delitem(sys.modules, "onnxruntime")
        patch.delenv("ORT_DISABLE_TELEMETRY")
        assert import_runtime().setting == "1"
    Path("onnxruntime.py").unlink()  # else the folder's fixture would forget the real module


def test_the_telemetry_of_a_runtime_that_is_already_imported_is_turned_off(monkeypatch) -> None:
    calls = []
    monkeypatch.setattr("onnxruntime.disable_telemetry_events", lambda: calls.append("off"))
    import_runtime()
    assert calls == ["off"]


def test_a_model_that_arrives_during_an_export_is_exported_too(monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copytree(DELIVERED / "wear", "wear")
    earlier = min(Path("wear").glob("run-*")).name
    original = Predictor.export

    def export_during_rollback(*arguments: Any, **options: Any) -> Any:
        Path("wear/newest.txt").write_text(earlier)
        return original(*arguments, **options)

    monkeypatch.setattr(Predictor, "export", export_during_rollback)
    assert export("wear", FILE) == 0
    assert contract_in(FILE)["run"] == earlier


def test_a_detector_gets_the_scales_of_one_client_or_reference(capsys: pytest.CaptureFixture[str]) -> None:
    table = pumps("p1", "p2")
    run = federated.train("mlp", table, target=False, window=3, by="pump", rounds=1, quiet=True)
    assert export("last", FILE) == 2
    assert "name one of p1, p2" in capsys.readouterr().err
    assert export("last", FILE, "--client", "p1", "--series", "p1") == 2
    assert "'calibrate: series'" in capsys.readouterr().err
    assert not FILE.exists()

    rows = table[table["pump"] == "p2"]
    assert export("last", FILE, "--client", "p2") == 0
    assert_file_predicts_alike(FILE, run, rows)
    assert contract_in(FILE)["client"] == "p2"

    rows.assign(temp=rows["temp"] + 5).to_csv("normal.csv", index=False)
    assert export("last", FILE, "--reference", "normal.csv", "--threshold", 20) == 0
    assert_file_predicts_alike(FILE, federated.load(run, reference="normal.csv", threshold=20), rows)


def test_a_model_that_is_calibrated_by_series_is_exported_for_one(capsys: pytest.CaptureFixture[str]) -> None:
    table = pumps("p1", "p2", "p3")
    run = federated.train("mlp", table, target=False, window=3, series="pump", calibrate="series", **SHORT)
    assert export("last", FILE) == 2
    assert "--series NAME" in capsys.readouterr().err
    assert export("last", FILE, "--series", "p4") == 2
    assert "'p4' was never calibrated" in capsys.readouterr().err
    for name in ("p1", "p3"):
        assert export("last", FILE, "--series", name) == 0
        assert_file_predicts_alike(FILE, run, table[table["pump"] == name])
        assert contract_in(FILE)["series"] == name


def test_a_client_exports_its_local_model() -> None:
    table = pumps("p1", "p2").drop(columns="time")
    options = {"by": "pump", "architecture": "local", "rounds": 2, "quiet": True}
    run = federated.train("mlp", table, target="load", **options)
    assert export("last", FILE, "--client", "p1") == 0
    assert_file_predicts_alike(FILE, run.for_client("p1"), table)
    with pytest.raises(AssertionError, match="Not equal to tolerance"):
        assert_file_predicts_alike(FILE, run.for_client("p2"), table)


@pytest.mark.parametrize("rename", [{"temp": "load", "load": "temp"}, {"temp": "load", "load": "power"}])
def test_a_column_may_get_the_earlier_name_of_another(rename: dict[str, str]) -> None:
    table = pumps()[["temp", "load"]].assign(wear=np.arange(120) / 7)
    run = federated.train("mlp", table, target="wear", rename=rename, **SHORT)
    run.export(FILE)
    found = run_file(FILE, table.rename(columns=rename), np.arange(120))
    np.testing.assert_allclose(found["prediction"], run.predict(table), atol=1e-4)


@pytest.mark.parametrize(
    ("cells", "numbers"),
    [(["51%", "20%", "7%"], [0.51, 0.2, 0.07]), (["1,5", "2,25", "0,5"], [1.5, 2.25, 0.5])],
)
def test_rename_replaces_numbers_in_any_notation(cells: list[str], numbers: list[float]) -> None:
    table = pumps()[["temp"]].assign(load=np.resize(cells, 120))
    run = federated.train("mlp", table, target="temp", rename={"load": {cells[0]: cells[1]}}, **SHORT)
    run.export(FILE)
    ((found,),) = run_batches(FILE.read_bytes(), [{"load": np.array(numbers)}])
    np.testing.assert_allclose(found, run.predict(table)[:3], atol=1e-4)
    assert found[0] == pytest.approx(found[1])


def read_log(path: str) -> pd.DataFrame:
    return pd.read_csv(path)


class Branching(nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x if x.max() < 100 else x / 100)


class Mixing(nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x - x.mean(dim=0))


class Untrained:
    """A model of a framework that RoleML does not know. It cannot predict."""

    def train(self, batches: Any, **options: Any) -> dict[str, float]:
        return {"loss": 0.0}

    def test(self, batches: Any) -> dict[str, float]:
        return {"loss": 0.0}

    def get_params(self) -> dict[str, np.ndarray]:
        return {"weight": np.zeros(1)}

    def set_params(self, params: Any) -> None:
        pass


class Constant(Untrained):
    def scores(self, x: np.ndarray) -> np.ndarray:
        return np.zeros((len(x), 1))


def long(*values: Any) -> Any:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        ("trees", {}, "boosted trees .* XGBoost"),
        (MLPRegressor(hidden_layer_sizes=[3]), {}, "MLPRegressor .* train the model 'mlp' instead"),
        (make_pipeline(PolynomialFeatures(), Ridge()), {}, "PolynomialFeatures cannot be exported"),
        ("mlp", {"reader": read_log}, "cannot apply the run's 'reader'"),
        (
            "mlp",
            {"window": 2, "time_column": "time", "resample": "1min", "rename": {"temp": {0: 1}}},
            "cannot apply 'rename'",
        ),
        ("mlp", {"rename": {"temp": {"1.5": 2, "1.50": 3}}}, "'1.5' and '1.50' are the same number"),
        long(Branching(1, 1), {}, "torch cannot convert the module"),
        long(Mixing(1, 1), {}, "does not agree with 'predict'"),
    ],
)
def test_other_models_and_steps_are_rejected(model: Any, options: dict, message: str) -> None:
    pumps().to_csv("log.csv", index=False)
    run = federated.train(model, "log.csv", target="load", columns=["temp"], **SHORT, **options)
    FILE.write_text("earlier")
    with pytest.raises(ValueError, match=message):
        run.export(FILE)
    assert FILE.read_text() == "earlier"


LIVE_LOG = {"window": 2, "time_column": "time", "resample": "1min", "bad_lines": "skip", "latest": 100}


@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
@pytest.mark.parametrize(
    ("model", "options", "advice"),
    [
        ("trees", {"valid": {"temp": [5, 7]}}, "use 'predict'"),
        ("trees", {"bad_lines": "skip"}, "use 'predict'"),
        (MLPRegressor(hidden_layer_sizes=[3]), LIVE_LOG, "train the model 'mlp' instead, or use 'predict'"),
        (make_pipeline(PolynomialFeatures(), Ridge()), LIVE_LOG, "train without that step, or use 'predict'"),
        (Constant, LIVE_LOG, "use 'predict'"),
        long(Branching(2, 1), {"columns": ["temp", "time"], "bad_lines": "skip"}, "or use 'predict'"),
    ],
)
def test_a_refusal_names_no_way_that_ignores_the_options(model: Any, options: dict, advice: str) -> None:
    pumps().to_csv("log.csv", index=False)
    run = federated.train(model, "log.csv", target="load", **SHORT, **{"columns": ["temp"], **options})
    with pytest.raises(ValueError, match=f"{advice}$"):
        run.export(FILE)
    assert run.predict("log.csv")


@pytest.mark.parametrize("model", ["mlp", make_pipeline(Ridge())])
def test_the_models_that_a_refusal_recommends_export_a_live_log(model: Any) -> None:
    run = federated.train(model, pumps(), target="load", columns=["temp"], **SHORT, **LIVE_LOG)
    run.export(FILE)
    assert_file_predicts_alike(FILE, run, pumps())


def test_a_model_that_cannot_predict_is_not_sent_to_predict() -> None:
    run = federated.train(Untrained, (np.eye(40), np.arange(40) % 2), metric="loss", **SHORT)
    with pytest.raises(ValueError, match=r"trained on arrays.*; use its 'model'$"):
        run.export(FILE)
    assert isinstance(run.model, Untrained)


def test_a_model_on_arrays_is_rejected() -> None:
    run = federated.train("mlp", (np.eye(40), np.arange(40) % 2), **SHORT)
    with pytest.raises(ValueError, match=r"trained on arrays.*use 'predict'"):
        run.export(FILE)


@pytest.mark.parametrize("step", ["add_preprocessing", "add_perceptron"])
def test_a_file_that_differs_from_predict_is_not_written(step: str, monkeypatch, capsys) -> None:
    original = getattr(onnx_file, step)

    def slightly_wrong(graph: Any, *arguments: Any, **options: Any) -> str:
        factor = np.float32(1.02) if step == "add_preprocessing" else 1.001
        return graph.apply("Mul", original(graph, *arguments, **options), factor)

    monkeypatch.setattr(onnx_file, step, slightly_wrong)
    assert export(DELIVERED / "wear", FILE) == 2
    assert "does not agree with 'predict'" in capsys.readouterr().err
    assert not list(Path().iterdir())


def test_the_arguments_of_predict_do_not_destroy_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    Path("readings.csv").write_text("mine")
    assert export(DELIVERED / "wear", "readings.csv") == 2
    assert "ends with .onnx" in capsys.readouterr().err
    assert Path("readings.csv").read_text() == "mine"


def test_a_missing_package_is_named_with_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "onnxruntime", None)
    with pytest.raises(ModuleNotFoundError, match=r"roleml\[onnx\]"):
        federated.load(DELIVERED / "wear").export(FILE)
