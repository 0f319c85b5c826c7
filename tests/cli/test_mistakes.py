"""The usual mistakes of a beginner get a message that says what to write instead."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml import federated
from roleml.cli.main import main, parser
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import ConfigError
from roleml.library.data.common.options import DataOptions
from roleml.library.data.tables.outliers import outlier_message
from roleml.shared.yaml_files import save_yaml

pytestmark = pytest.mark.extra


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("own_nets.py").write_text("import absent_package\nclass SmallNet: ...\n")


def refusal(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    assert main(words) == (1 if words[0] == "check" else 2)
    return "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"model": "cnn"}, "my_app.CNN for the class CNN in my_app.py; 'roleml new torch NAME' writes one"),
        ({"model": "resnet18"}, "write torchvision.models.resnet18"),
        ({"model": "ResNet-50"}, "write torchvision.models.resnet50"),
        ({"model": "torchvision.vgg11"}, "write torchvision.models.vgg11"),
        ({"model": "LogisticRegression"}, "write sklearn.linear_model.LogisticRegression"),
        ({"model": "sklearn.MLPRegressor"}, "write sklearn.neural_network.MLPRegressor"),
        ({"model": "xgboost"}, "write 'trees'"),
        ({"model": "MLP"}, "did you mean 'mlp'?"),
        ({"model": "smallnet"}, "write own_nets.SmallNet"),
        ({"model": "own_nets.py:SmallNet"}, "write own_nets.SmallNet"),
        ({"model": "lenet5"}, "needs images, such as 'mnist'"),
        ({"model": "my_app.CNN"}, "there is no module 'my_app' (RoleML looks for my_app.py in "),
        ({"model": "own_net.CNN"}, "did you mean 'own_nets'?"),
        ({"model": "sklaern.svm.SVC"}, "did you mean 'sklearn'?"),
        ({"data": "cifar10"}, "only 'digits' and 'mnist' are built in"),
        ({"data": "MNIST"}, "did you mean 'mnist'?"),
        ({"data": "own_nets.dataset"}, "No module named 'absent_package'"),
        ({"algorithm": "fedprox"}, "so it needs a torch module as 'model'"),
        ({"algorithm": "scaffold", "model": "sklearn.linear_model.SGDClassifier"}, "needs a torch module"),
        ({"clients": 0}, "'clients' is 0; write a whole number of at least 1"),
        ({"batch_size": 0}, "'batch_size' is 0; write a whole number of at least 1"),
        ({"alpha": 0}, "'alpha' is 0; write a number above 0"),
    ],
)
def test_a_wrong_option_gets_the_same_advice_as_a_flag_in_yaml_and_in_python(
    options: dict[str, Any], advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    options = {"data": "digits", "model": "mlp", **options}
    save_yaml("study.yaml", {"federated": options})
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items() if name != "data"]
    with pytest.raises(ConfigError) as raised:
        federated.train(**options)
    for text in (
        str(raised.value),
        refusal(capsys, "train", options["data"], *flags),
        refusal(capsys, "simulate", "study.yaml"),
    ):
        assert advice in text
        assert "<string>" not in text


@pytest.mark.parametrize("command", ["run", "batch"])
def test_the_short_form_is_not_taken_for_an_actor(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    save_yaml("study.yaml", {"federated": {"data": "digits", "model": "mlp"}})
    assert "run it with 'roleml simulate study.yaml'" in refusal(capsys, command, "study.yaml")


@pytest.mark.parametrize("command", ["simulate", "check", "show", "sweep", "run"])
@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("data: digits\nmodel: mlp", "'data', 'model' belong in the section 'federated'; indent"),
        ("federated:\ndata: digits\nmodel: mlp", "'data', 'model' belong in the section 'federated'"),
        ("statistics: {data: a.csv}\nby: clinic", "'by' belongs in the section 'statistics'"),
        ("federatd: {data: digits}", "did you mean 'federated'?"),
    ],
)
def test_options_outside_of_their_section_are_one_mistake(
    command: str, text: str, advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("study.yaml").write_text(text)
    said = refusal(capsys, command, "study.yaml")
    assert advice in said
    assert "unknown key" not in said


@pytest.mark.parametrize(
    ("config", "key"),
    [
        ({"name": "a", "address": "host:1"}, "address"),
        ({"name": "a", "contacts": {"b": "host:2"}}, "contacts"),
        ({"profiles": [{"name": "a", "roles": {}, "mounts": ["/a:/b"]}]}, "mounts"),
        ({"profiles": [{"name": "a", "address": "host:1"}], "roles": {}}, "address"),
        ({"profiles": [{"name": "a"}], "roles": {}, "experiment": {"actor": {"temp_dir": "t"}}}, "temp_dir"),
        (
            {
                "name": "a",
                "procedure_invoker": "roleml.extensions.messaging.invokers.requests.RequestsProcedureInvoker",
            },
            "procedure_invoker",
        ),
    ],
)
def test_a_strict_check_names_each_key_of_the_old_engine(
    config: dict[str, Any], key: str, capsys: pytest.CaptureFixture[str]
) -> None:
    save_yaml("old.yaml", config)
    assert main(["check", "old.yaml"]) == 0
    assert f"{key}: {key!r} has no effect" in refusal(capsys, "check", "--strict", "old.yaml")


def test_an_address_is_warned_of_once(capsys: pytest.CaptureFixture[str]) -> None:
    for name in "ab":
        builder = ActorBuilder()
        builder.load_config({"name": name, "address": f"{name}.example:1", "contacts": {"c": ""}})
        builder.build().stop()
    said = "".join(capsys.readouterr())
    assert (said.count("'address' has no effect"), said.count("'contacts'")) == (1, 0)


@pytest.mark.parametrize("command", ["check", "run", "simulate"])
def test_an_actor_that_asks_for_a_container_is_refused(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    save_yaml(
        "old.yaml",
        {"profiles": [{"name": "a", "containerize": True, "roles": {"r": "roleml.essentials.Role"}}]},
    )
    assert "'containerize' is not available" in refusal(capsys, command, "old.yaml")


@pytest.mark.parametrize(
    ("text", "code", "told"),
    [
        ("labels: [gpu]\nthreads: 1", 0, "0 errors, 0 warnings"),
        ("name: clinic\ndata: own_nets.py", 0, "0 errors, 0 warnings"),
        ("admins: [ada]\nusers: [bob]", 0, "0 errors, 0 warnings"),
        ("data: elsewhere.csv", 0, "elsewhere.csv does not exist on this machine"),
        ("labels: [gpu]\nwork_for: [ada]", 1, "did you mean 'works_for'?"),
        ("users: [ada]\nmax_runs: 0", 1, "file.yaml:2:"),
        ("name: a\nroles: {}\nthreads: 1", 1, "of an actor configuration"),
        ("data: digits\nmodel: mlp", 1, "federated"),
    ],
)
def test_check_knows_the_files_of_hubs_and_devices(
    capsys: pytest.CaptureFixture[str], text: str, code: int, told: str
) -> None:
    Path("file.yaml").write_text(text)
    assert main(["check", "file.yaml"]) == code
    assert told in capsys.readouterr().out


@pytest.mark.parametrize("command", ["train", "data", "stats"])
def test_several_words_that_are_not_paths_are_not_read_as_samples(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("north").mkdir()
    assert "no folder or file mlp; give a path for each client" in refusal(capsys, command, "mlp", "digits")
    assert "no folder or file nort; did you mean 'north'?" in refusal(capsys, command, "nort", "south")


def usage_error(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    with pytest.raises(SystemExit, match="2"):
        parser().parse_args(words)
    return capsys.readouterr().err.splitlines()[-1]


@pytest.mark.parametrize("command", ["train", "data"])
@pytest.mark.parametrize("flag", ["--valid", "--val"])
def test_valid_ranges_do_not_become_a_validation_set(
    command: str, flag: str, capsys: pytest.CaptureFixture[str]
) -> None:
    error = usage_error(capsys, command, "meter.csv", flag, "{load: [0, 500]}")
    assert all(word in error for word in ("ambiguous", "--validation", "--valid-ranges"))


def test_a_flag_can_be_abbreviated_if_no_other_begins_like_that() -> None:
    options = parser().parse_args(["train", "--validati=0.2", "--valid-r", "{temp: [0, 9]}", "--rou", "3"])
    assert (options.validation, options.valid, options.rounds) == (0.2, {"temp": [0, 9]}, 3)


def test_only_flags_are_expanded_and_only_by_their_own_command() -> None:
    options = parser().parse_args(["train", "--ver", "--script-args", "--rou 3", "--", "--rou"])
    assert (options.verbose, options.script_args, options.sources) == (True, ["--rou", "3"], ["--rou"])


def test_rows_is_not_taken_for_a_filter(capsys: pytest.CaptureFixture[str]) -> None:
    assert "filter" not in usage_error(capsys, "predict", "last", "meter.csv", "--rows", "5")
    assert "cannot filter rows" in usage_error(capsys, "predict", "last", "meter.csv", "--where", "a>5")


def test_the_message_about_outliers_names_the_flag_of_valid_ranges() -> None:
    assert "--valid-ranges" in outlier_message(["load"])


@pytest.mark.parametrize("name", ["where", "filter", "query", "row_filter"])
def test_a_filter_of_rows_gets_advice_instead_of_an_unrelated_option(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    advice = "; RoleML cannot filter rows. Select them first"
    option: dict[str, Any] = {name: {"age": [80, 120]}}
    with pytest.raises(ConfigError, match=advice):
        federated.train("mlp", "digits", **option)
    with pytest.raises(ConfigError, match=advice):
        federated.statistics("digits", **option)
    with pytest.raises(TypeError, match=advice):
        DataOptions.checked(option)
    assert advice in usage_error(capsys, "train", "digits", f"--{name.replace('_', '-')}", "age>80")
    save_yaml("training.yaml", {"federated": {"model": "mlp", "data": "digits"}})
    assert advice in refusal(capsys, "simulate", "training.yaml", "--set", f"{name}=80")
