"""A finished run predicts later, without its training data, and runs no code that only its folder names."""

from __future__ import annotations

import csv
import json
import shlex
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression, SGDClassifier
from sklearn.neural_network import MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from roleml import federated
from roleml.cli.main import main
from roleml.experiments.short_form.expansion import complete
from roleml.library.data.data import read
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import save_yaml

X = np.random.default_rng(0).normal(size=(200, 2))
#: other means, another order of the columns, only one of the categories, and no labels
NEW = "sex,age\nm,80\nm,20\n"
ROWS = [{"age": 80, "sex": "m"}, {"age": 20, "sex": "m"}]


@pytest.fixture(autouse=True)
def tables(in_own_folder: None) -> None:
    rows = [f"{50 + 15 * a:.1f},{'fm'[int(b > 0)]},{'ill' if a > 0 else 'well'}\n" for a, b in X]
    Path("t.csv").write_text("age,sex,label\n" + "".join(rows))
    Path("new.csv").write_text(NEW)


def train(model: Any = "mlp", data: Any = "t.csv", **options: Any) -> federated.Trained:
    return federated.train(
        model, data, **{"clients": 2, "rounds": 3, "output": "run", "quiet": True, **options}
    )


def predicted(line: str, capsys: Any) -> list[dict[str, str]]:
    capsys.readouterr()
    assert main(shlex.split(line)) == 0
    return list(csv.DictReader(capsys.readouterr().out.splitlines()))


def edit(*, options: Any = None, cls: str | None = None, **arguments: Any) -> None:
    description = json.loads(Path("run/predictor.json").read_text())
    description["options"] |= options or {}
    description["model"]["arguments"] |= arguments
    description["model"]["class"] = cls or description["model"]["class"]
    Path("run/predictor.json").write_text(json.dumps(description))


@pytest.mark.parametrize("model", ["mlp", "trees", LogisticRegression, SGDClassifier(loss="modified_huber")])
@pytest.mark.first_rows(3)
def test_a_moved_run_predicts_as_before_without_its_data(model: Any, capsys: Any) -> None:
    before = train(model).predict_proba("new.csv")
    Path("t.csv").unlink()
    shutil.move("run", "moved")
    loaded = federated.load("moved")
    assert loaded.classes == ["ill", "well"]
    for samples in ("new.csv", ROWS, [[80, "m"], [20, "m"]], np.array([[80, "m"], [20, "m"]], object)):
        assert loaded.predict(samples) == ["ill", "well"]
        assert (loaded.predict_proba(samples) == before).all()
    lines = predicted("predict moved new.csv --proba", capsys)
    assert [(each["row"], each["prediction"]) for each in lines] == [("1", "ill"), ("2", "well")]
    assert [float(each["well"]) for each in lines] == pytest.approx(before[:, 1], rel=1e-5)


@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.first_rows(1)
def test_predictions_have_the_identifiers_of_their_rows_as_written(model: str, capsys: Any) -> None:
    train(model)
    Path("new.csv").write_text("Patient No;age;sex\n007;80;m\n\n1.10;20;m\n;85;f\n")
    lines = predicted("predict run new.csv --id patient_no", capsys)
    found = [(each["patient_no"], each["prediction"]) for each in lines]
    assert found == [("007", "ill"), ("1.10", "well"), ("", "ill")]
    assert main(["predict", "run", "new.csv", "--id", "name"]) == 2
    assert "new.csv has no column 'name'" in capsys.readouterr().err


def test_a_regression_keeps_its_unit_even_if_the_given_model_is_fitted_by_now() -> None:
    model = MLPRegressor(hidden_layer_sizes=(4,), learning_rate_init=0.05)
    run = train(model, (X, 1000 + 100 * X[:, 0]), epochs=5)
    assert run.predict(X) == pytest.approx((1000 + 100 * X[:, 0]).tolist(), abs=100)
    assert federated.load("run").predict(X) == federated.load("run", run.model).predict(X) == run.predict(X)
    with pytest.raises(TypeError, match="has no classes"):
        run.predict_proba(X)


def test_a_pipeline_keeps_its_scales() -> None:
    run = train(make_pipeline(StandardScaler(), LogisticRegression()))
    with pytest.raises(ValueError, match=r"a Python object, Pipeline.* pass it again as model="):
        federated.load("run")
    loaded = federated.load("run", make_pipeline(StandardScaler(), LogisticRegression()))
    assert (loaded.predict_proba(ROWS) == run.predict_proba(ROWS)).all()
    for other in (LogisticRegression(), make_pipeline(StandardScaler(with_std=False), LogisticRegression())):
        with pytest.raises(ValueError, match="other outputs than the trained one"):
            federated.load("run", other)


def test_a_class_with_the_methods_of_a_model_gets_objects_and_imports_no_name_of_the_folder() -> None:
    class Own(MLPClassifierModel):
        def __init__(self, n_features: int, n_classes: int, width: Any, plugin: Any = None) -> None:
            super().__init__(n_features, n_classes, hidden=[width()])

    arguments = {"width": lambda: 5}
    train(Own, model_args=arguments, output="first", rounds=1)
    run = train(Own, model_args=arguments, start_from="first", rounds=1)
    assert run.model.get_params()["bias_0"].shape == (5,)
    with pytest.raises(ValueError, match="a Python object, width"):
        federated.load("run", Own)
    assert (federated.load("run", Own, model_args=arguments).scores(ROWS) == run.scores(ROWS)).all()
    for name in ("run-1.code.f", ["runs.2.é.f"], {"run.code.f": 1}):
        edit(plugin=name)
        with pytest.raises(ValueError, match="runs no code that only a folder names"):
            federated.load("run", Own, model_args=arguments)


def test_an_output_that_is_no_number_is_not_the_first_class() -> None:
    class Failing:
        def scores(self, x: Any) -> Any:
            return np.where(x > 0, np.nan, 0.5)

    with pytest.raises(ValueError, match="output for sample 1 is NaN"):
        federated.Predictor(Failing(), read((X, X[:, 0] > 0)).preparation).predict(
            np.array([[0.0, 0], [1, 1]])
        )


@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.first_rows(1)
def test_a_line_that_gets_no_prediction_is_named(model: str, caplog: Any) -> None:
    Path(file := f"{model}.csv").write_text("sex,age\nm,80\nf,20\nTotal,100\n")
    assert len(train(model, rounds=1).predict(file)) == 2
    assert [each for each in caplog.records if each.levelname == "WARNING" and file in each.getMessage()]


def test_the_command_says_how_to_name_a_model_that_was_an_object(capsys: Any) -> None:
    train(make_pipeline(StandardScaler(), LogisticRegression()), rounds=1)
    assert main(["predict", "run", "new.csv"]) == 2
    assert "define it in my_app.py and add --model my_app.NAME" in capsys.readouterr().err


def test_samples_of_another_kind_are_refused() -> None:
    with pytest.raises(ValueError, match="the model needs the columns age, sex"):
        train().predict(np.zeros((1, 3)))
    with pytest.raises(ValueError, match="has no column 'sex'"):
        federated.load("run").predict([{"age": 3}])
    with pytest.raises(ValueError, match="not trained on a table"):
        train(data=(X, X[:, 0] > 0)).predict("new.csv")


def test_new_files_may_have_another_format(capsys: Any) -> None:
    train()
    Path("other.csv").write_text("Years;sex\n80,5;m\n-1;f\n20,5;f\n")
    lines = predicted("predict run other.csv --rename '{Years: age}' --missing=-1 --proba", capsys)
    expected = federated.load("run").predict_proba([{"age": each, "sex": "f"} for each in (None, 20.5)])
    assert [float(each["ill"]) for each in lines[1:]] == pytest.approx(expected[:, 0], rel=1e-5)


def test_the_suggested_command_names_the_model_and_no_other_imports_it(capsys: Any) -> None:
    code = "from sklearn.linear_model import LogisticRegression as Net\nopen('imported', 'w').close()\n"
    Path("own_net.py").write_text(code)
    assert main(shlex.split("train t.csv --model own_net.Net --clients 2 --rounds 1 -o run")) == 0
    line = capsys.readouterr().out.partition("predict   roleml ")[2].splitlines()[0]
    assert predicted(line.replace("NEW_DATA", "new.csv"), capsys)[0]["prediction"] == "ill"
    Path("imported").unlink()
    Path("stranger.py").write_text(code)
    edit(estimator="stranger.Net")
    assert main(["predict", "run", "new.csv"]) == 2
    assert "if you trust it, add --model stranger.Net" in capsys.readouterr().err
    assert not Path("imported").exists()


@pytest.mark.parametrize(
    "change",
    [
        {"estimator": "os.mkdir", "arguments": {"path": "ran"}},
        {"estimator": "sklearn.linear_model._base.joblib.Memory", "arguments": {"location": "ran"}},
        {"cls": "os.mkdir"},
        {"cls": "torch-module", "module": "os.mkdir", "arguments": {"path": "ran"}},
        {"options": {"transforms": [{"os.mkdir": {"path": "ran"}}]}},
        {"options": {"transforms": {"test": [{"os.mkdir": "ran"}]}}},
    ],
)
def test_code_that_only_the_folder_names_is_refused(change: dict[str, Any]) -> None:
    train(LogisticRegression, rounds=1)
    edit(**change)
    with pytest.raises(ValueError, match="runs no code that only a folder names"):
        federated.load("run")
    assert not Path("ran").exists()


def test_functions_for_training_are_not_imported_and_weights_are_not_unpickled() -> None:
    train(LogisticRegression, rounds=1)
    edit(
        fit="absent.fit", evaluate="absent.evaluate", options={"test": "absent.data", "augment": ["absent.A"]}
    )
    assert federated.load("run").predict(ROWS) == ["ill", "well"]
    np.savez("run/model.npz", coef_=np.array([{}], object))
    with pytest.raises(ValueError, match="allow_pickle=False"):
        federated.load("run")


def test_the_runs_of_a_shown_file_and_of_devices_predict(capsys: Any) -> None:
    short = {"federated": {"model": "mlp", "data": "t.csv", "clients": 2, "rounds": 3}}
    save_yaml("long.yaml", complete(short, Path.cwd()))
    assert main(["simulate", "long.yaml", "-o", "run"]) == 0
    before = federated.load("run").predict_proba(ROWS)
    Path("run/predictor.json").unlink()
    with pytest.raises(CommandError, match=r"has no predictor\.json"):
        federated.load("run")
    config = complete(short, Path.cwd(), schema=read("t.csv").schema.to_dict())
    config["roles"]["north|south"] = config["roles"].pop("client.*")
    save_yaml("run/config.yaml", config)
    assert (federated.load("run").predict_proba(ROWS) == before).all()


@pytest.mark.extra
def test_a_torch_module_predicts_image_files_with_the_scales_and_transforms_of_its_run(capsys: Any) -> None:
    from tests.manual import write_photos

    write_photos(Path("photos"))
    Path("own_cnn.py").write_text(
        "from torch import nn\ndef net(width):\n"
        "    return nn.Sequential(nn.Flatten(), nn.LazyLinear(width), nn.Linear(width, 1))\n"
    )
    options = {"size": 8, "normalize": True, "transforms": [{"CenterCrop": 6}], "model_args": {"width": 3}}
    run, files = train("own_cnn.net", "photos", **options), ["photos/dog/1.jpg", "photos/cat/1.jpg"]
    loaded = federated.load("run", "own_cnn.net")
    assert loaded.predict(files) == ["dog", "cat"]
    assert (loaded.predict_proba(files) == run.predict_proba(files)).all()
    assert loaded.predict_proba(files).sum(axis=1) == pytest.approx([1, 1])
    lines = predicted("predict run photos --model own_cnn.net", capsys)
    assert [each["prediction"] for each in lines] == [Path(each["file"]).parent.name for each in lines]
    assert len(lines) == 100


@pytest.mark.extra
def test_another_module_than_that_of_the_run_is_refused() -> None:
    import torch
    from torch import nn

    def network(activation: Any = nn.ReLU) -> nn.Sequential:
        return nn.Sequential(nn.Linear(3, 8).requires_grad_(False), activation(), nn.Linear(8, 2))

    run = train(model := network())
    for same in (model, run.model):
        assert (federated.load("run", same).predict_proba(ROWS) == run.predict_proba(ROWS)).all()
    with pytest.raises(ValueError, match="frozen weights"):
        federated.load("run", network())
    with pytest.raises(ValueError, match=r"belongs to a different model: it has no '3\.weight'"):
        federated.load("run", nn.Sequential(*model, nn.Linear(2, 2)))
    run = train(network, model_args={"activation": nn.Tanh}, seed=4)
    with pytest.raises(ValueError, match="pass it again as model_args="):
        federated.load("run", network)
    loaded = federated.load("run", network, model_args={"activation": nn.Tanh})
    assert (loaded.predict_proba(ROWS) == run.predict_proba(ROWS)).all()
    with pytest.raises(ValueError, match="other outputs"):
        federated.load("run", network, model_args={"activation": nn.ReLU})
    with torch.random.fork_rng():
        torch.manual_seed(0)
        other_frozen = network(nn.Tanh)
    with pytest.raises(ValueError, match="other outputs"):
        federated.load("run", other_frozen)


@pytest.mark.extra
def test_a_regression_that_continues_an_earlier_result_keeps_its_scale() -> None:
    from torch import nn

    first = train(nn.Linear(2, 1), (X, 1000 + 100 * X[:, 0]), rounds=1)
    run = train(first.model, (X, 1200 + 50 * X[:, 0]), rounds=1)
    assert federated.load("run", nn.Linear(2, 1)).predict(X) == run.predict(X)


@pytest.mark.extra
def test_the_server_model_of_fedbn_does_not_predict_with_its_untrained_layers() -> None:
    from torch import nn

    run = train(model := nn.Sequential(nn.BatchNorm1d(3), nn.Linear(3, 2)), algorithm="fedbn", rounds=1)
    assert "cannot predict" in str(run)
    for each in (run, federated.load("run", model)):
        with pytest.raises(ValueError, match="clients kept some layers"):
            each.predict(ROWS)


@pytest.mark.extra
@pytest.mark.parametrize("kind", ["poisson", "own", "several"])
def test_the_loss_still_tells_what_the_outputs_mean(kind: str) -> None:
    from torch import nn

    y, options = {
        "poisson": (np.exp(X[:, 0]), {"loss": nn.PoissonNLLLoss()}),
        "own": (1000 + X[:, 0], {"loss": lambda found, y: (found.flatten() - y.flatten()).abs().mean()}),
        "several": ((X > 0).astype(int), {"task": "multilabel"}),
    }[kind]
    run = train(model := nn.Linear(2, y.ndim), (X, y), **options)
    assert federated.load("run", model).predict(X) == run.predict(X)


@pytest.mark.parametrize("end", ["interrupted", "killed", "failed"])
@pytest.mark.first_rows(2)
def test_a_continued_run_that_does_not_complete_predicts_as_before(
    end: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
) -> None:
    before = train(checkpoint="saved", resume=True, metric="loss").predict_proba(ROWS)
    files = {name: Path("run", name).read_bytes() for name in ("model.npz", "predictor.json")}

    def break_off(*_: Any) -> None:
        assert Path("run/model.npz").read_bytes() != files["model.npz"]
        shutil.copytree("run", "killed")
        raise KeyboardInterrupt if end == "interrupted" else OSError("full")

    monkeypatch.setattr("roleml.experiments.lifecycle.save_predictor", break_off)
    with pytest.raises((KeyboardInterrupt, OSError)):
        train(checkpoint="saved", resume=True, metric="loss", rounds=9)
    assert ("with resume=True continues" in capsys.readouterr().err) == (end == "interrupted")
    folder = Path("killed" if end == "killed" else "run")
    np.testing.assert_array_equal(federated.load(folder).predict_proba(ROWS), before)
    assert "this is the model with which it was complete before" in caplog.text
    with Run.begin(folder) as later:
        assert later.earlier is not None
    assert {name: (later.earlier / name).read_bytes() for name in files} == files
    assert not list(folder.glob(".earlier*"))


def test_the_last_run_after_a_refused_or_failed_start_is_explained(capsys: Any) -> None:
    def last() -> tuple[int, str]:
        capsys.readouterr()
        return main(["predict", "last", "new.csv"]), capsys.readouterr().err

    refused = ["train", "t.csv", "--model", "cnn"]
    assert main(refused) == 2
    assert "unless they refuse to start" in last()[1]
    train()
    assert main(refused) == 2
    assert last() == (0, "using the model from run\n")
    Run.begin(Path("second")).end("failed", "no broker")
    code, error = last()
    assert code == 2
    assert "second is not complete, but failed (no broker); the last run with a model is run\n" in error


def test_a_killed_run_with_checkpoints_is_told_to_resume() -> None:
    run = Run.begin(Path("killed"))
    run.details["checkpoint"] = "../saved"
    run.end("interrupted", "its process is gone")
    with pytest.raises(CommandError, match="continue it from its checkpoints with 'resume'"):
        federated.load("killed")
