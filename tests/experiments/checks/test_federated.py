"""`roleml check` finds options of federated learning that would make a run fail."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.experiments.checks.files import check_file
from roleml.library.algorithms import Algorithm, LocalTraining, name_of
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.shared.yaml_files import load_yaml, save_yaml

FEDERATED = "roleml.library.federated"
DATASET = "{dataset: {type: roleml.library.data.digits.DigitsDataset}}"
CONFIG = f"""
profiles: [{{name: server}}, {{name: client1}}, {{name: client2}}, {{name: client3}}]
roles:
  server:
    client-selector: {{class: {FEDERATED}.selector.ClientSelector}}
    configurator: {{class: {FEDERATED}.configurator.ClientConfigurator}}
    aggregator: {{class: {FEDERATED}.aggregator.CollectiveAggregator}}
    coordinator:
      class: {FEDERATED}.coordinator.FLCoordinator
      impl:
        model: &model {{class: roleml.library.models.sklearn.MLPClassifierModel}}
        dataset: &data
          constructor: roleml.library.data.views.DatasetViewFactory
          constructor_args: {DATASET}
  client.:
    trainer:
      class: roleml.library.trainers.epoch.EpochTrainer
      impl: {{model: *model, dataset: *data, dataset-test: *data}}
relationship_rules:
  server: {{client: client./trainer}}
"""
NOISY = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]
PRIVATE = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1, "epsilon": 1}}]


def found(
    folder: Path,
    *,
    without: str = "",
    configurator: Any = None,
    trainer: Any = None,
    model: str = "",
    **options: Any,
) -> list[str]:
    """Check a configuration with these options of the coordinator, and return the errors about options."""
    (folder / "given.yaml").write_text(CONFIG, encoding="utf-8")
    config = load_yaml(str(folder / "given.yaml"))
    config["roles"]["server"]["coordinator"]["options"] = options
    config["roles"]["server"]["configurator"]["options"] = configurator or {}
    config["roles"]["client."]["trainer"]["options"] = trainer or {}
    if model:
        for role in (config["roles"]["server"]["coordinator"], config["roles"]["client."]["trainer"]):
            role["impl"]["model"] = {"class": model}
    if without:
        actor, role, element = without.split("/")
        del config["roles"][actor][role]["impl"][element]
    save_yaml(folder / "config.yaml", config)
    return [
        problem.text for problem in check_file(folder / "config.yaml").errors if problem.code == "RML-C113"
    ]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"rounds": 50, "clients": 1.0, "enough": 2, "deadline_s": "auto", "algorithm": "fedavg"},
        {"rounds": 2, "clients": [1, 3], "metric": "accuracy", "patience": 5},
        {"evaluate_every": 5, "metric": "clients.accuracy.worst", "target": 0.9},
        {"algorithm": {"type": "fedbn", "options": {"local": "weight_1"}}},
        {"updates": ["delta", {"top-k": {"share": 0.1}}, "int8"]},
    ],
)
def test_valid_options_are_accepted(tmp_path: Path, options: Any) -> None:
    assert found(tmp_path, **options) == []


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"clients": 4}, "'clients' is 4, and the relationship 'client' has 3 members"),
        ({"clients": {0: 1, 5: 4}}, "'clients' is 4, and the relationship 'client' has 3 members"),
        ({"clients": 2, "enough": 3}, "'enough' is 3, and only 2 clients are asked"),
        ({"clients": 2, "at_least": 3}, "'at_least' is 3, and only 2 clients are asked"),
        ({"enough": 1.5}, "'enough' is 1.5; write a number of clients, or a share such as 0.8"),
        ({"clients": [1, 2], "rounds": 3}, "the schedule [1, 2] has 2 values for 3 rounds; add values"),
        ({"deadline_s": -1}, "'deadline_s' is -1; write a number of seconds, or auto"),
        ({"late_weight": 2}, "'late_weight' is 2; write a number from 0 to 1"),
        ({"algorithm": "fedprx"}, "did you mean 'fedprox'?"),
        ({"algorithm": {"type": "fedprox", "options": {"my": 1}}}, "unexpected keyword argument 'my'"),
        ({"updates": ["delta", "int8", "top-k"]}, "'top-k' cannot follow 'int8'; write [delta, top-k, int8]"),
        ({"patience": 3}, "'patience' needs the option 'metric', such as accuracy"),
        ({"metric": "acuracy"}, "no role reports 'acuracy'; did you mean 'accuracy'?"),
        ({"metric": "accuracy", "mode": "MIN"}, "'mode' is 'MIN'; write min"),
        ({"metric": "clients.accuracy"}, "'metric' is clients.accuracy, which the clients measure"),
        ({"metric": "clients.acuracy", "evaluate_every": 1}, "did you mean 'accuracy'?"),
        ({"updates": ["delta", {"noise": {"multiplier": 1}}]}, "'noise' cannot hide updates of any size"),
        ({"clients": 3, "updates": PRIVATE}, "the privacy budget is too small: one round costs epsilon 4.38"),
        (
            {"clients": 3, "algorithm": "scaffold", "updates": NOISY},
            "'algorithm' is scaffold, which sends more",
        ),
        ({"clients": 3, "algorithm": "fedbn", "updates": NOISY}, "'algorithm' is fedbn, which needs tests"),
        (
            {"algorithm": "fedbn", "metric": "loss"},
            "the server cannot measure 'loss': with the algorithm 'fedbn'",
        ),
        ({"clients": 2, "sampling": "poisson"}, "'clients' is 2; write a share such as 0.1"),
    ],
)
def test_options_that_cannot_work_are_reported(tmp_path: Path, options: Any, text: str) -> None:
    (reported,) = found(tmp_path, **options)
    assert text in reported


def warnings_of(folder: Path) -> list[str]:
    return [each.text for each in check_file(folder / "config.yaml").warnings if each.code == "RML-C113"]


class Costly(MLPClassifierModel):
    test_metrics = ("accuracy", "cost")


def test_the_direction_of_an_unusual_metric_is_asked_for(tmp_path: Path) -> None:
    model = f"{__name__}.Costly"
    for options in ({"metric": "cost"}, {"metric": "clients.cost", "evaluate_every": 1, "patience": 3}):
        (error,) = found(tmp_path, model=model, **options)
        assert f"'metric' is {options['metric']}, and RoleML does not know whether low" in error
        assert found(tmp_path, model=model, mode="min", **options) == []
        assert warnings_of(tmp_path) == []


def test_a_metric_needs_test_data(tmp_path: Path) -> None:
    (server,) = found(tmp_path, without="server/coordinator/dataset", metric="accuracy")
    assert "the coordinator has no element 'dataset' to test on" in server
    (clients,) = found(tmp_path, without="client./trainer/dataset-test", evaluate_every=1)
    assert "none has the element 'dataset-test'" in clients


def test_the_steps_of_the_server_must_include_those_that_its_clients_require(tmp_path: Path) -> None:
    trainer = {"updates": [{"top-k": {"share": 0.1}}]}
    assert found(tmp_path, trainer=trainer, updates=["delta", {"top-k": {"share": 0.1}}, "int8"]) == []
    (reported,) = found(tmp_path, trainer=trainer, updates=["delta", "int8"])
    assert "client1/trainer sends no update without the step {top-k: {share: 0.1}}" in reported
    assert "add {top-k: {share: 0.1}} to the option 'updates' of server/coordinator" in reported
    (reported,) = found(tmp_path, trainer={"updates": ["topk"]})
    assert "there is no step 'topk'; did you mean 'top-k'" in reported


def test_a_schedule_of_the_configurator_must_be_as_long_as_the_run(tmp_path: Path) -> None:
    (reported,) = found(tmp_path, rounds=3, configurator={"num_epochs": [5, 1]})
    assert "the schedule [5, 1] has 2 values for 3 rounds" in reported


def test_an_algorithm_must_suit_the_models_of_the_clients(tmp_path: Path) -> None:
    (reported,) = found(tmp_path, algorithm="scaffold")
    assert "'scaffold' cannot train MLPClassifierModel, which has no method 'hooked'" in reported


class Own(Algorithm):
    def train(self, local: LocalTraining, state: Any) -> Any:
        return super().train(local, state)


def test_clients_must_allow_a_custom_algorithm(tmp_path: Path) -> None:
    name = name_of(Own)
    (reported,) = found(tmp_path, algorithm=name)
    assert f"allow it with 'algorithms: [{name}]'" in reported
    assert found(tmp_path, trainer={"algorithms": [name]}, algorithm=name) == []


@pytest.mark.parametrize(
    ("value", "severities"), [('"2"', ["error"]), ("null", ["warning"]), ("2", []), ('"$c[1-3]"', [])]
)
def test_the_type_of_an_option_is_checked_unless_it_is_a_template(
    tmp_path: Path, value: str, severities: list[str]
) -> None:
    role = f"WarmUpClientConfigurator, options: {{num_epochs_before: {value}}}"
    (tmp_path / "run.yaml").write_text(CONFIG.replace("ClientConfigurator", role), encoding="utf-8")
    findings = check_file(str(tmp_path / "run.yaml")).sorted()
    about = [(severity, each.mark.line) for severity, each in findings if "num_epochs_before" in each.text]
    assert about == [(severity, 6) for severity in severities]
