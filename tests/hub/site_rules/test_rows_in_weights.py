"""The limits that `min_count` sets for a training, so that a fetched model hands out no rows."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.common.signatures import public_key
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.enforcement import floors_for
from roleml.hub.site_rules.policy import judge_run, proposal_of, refusal_reason
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.data import read
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.library.trainers.local_steps import DataPosition
from tests.hub.sites import NAMES, Sites, commanded, network_run, schema

pytest.importorskip("cryptography")

RUN = Assignment(1, "alice", "token")
COLUMNS = list("abcdef")
NOISE = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 5, "epsilon": 8, "at": "clients"}}]


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROLEML_KEYS", raising=False)
    monkeypatch.setenv(FLOORS, "")


def site(**rules):
    return DeviceSettings(name="north", data={"patients": "/site/north.csv"}, **{"min_count": 5, **rules})


def submitted(study, key_file=None):
    Path("study.yaml").write_text(json.dumps(study))
    return read_submission(Path("study.yaml").absolute(), key_file=key_file)


def refusal(study, **rules):
    return refusal_reason(site(**rules), RUN, submitted(study))


def write_table(name, rows, seed=0):
    x = np.random.default_rng(seed).normal(60, 17, (rows, len(COLUMNS))).round(2)
    lines = [[*COLUMNS, "readmitted"], *([*row, "yes" if row[0] > 60 else "no"] for row in x)]
    Path(f"{name}.csv").write_text("\n".join(",".join(map(str, line)) for line in lines))
    return x


def table_run(**options):
    return network_run(schema=schema(**dict.fromkeys(COLUMNS, "number")), **options)


def series_run(**options):
    windows = {**schema(), "window": 3, "shape": [3, 1]}
    return network_run(schema=windows, window=3, **options)


@pytest.mark.parametrize(
    ("study", "remedy"),
    [
        (network_run(local_steps=1, batch_size=5), "write 'local_steps: 10', or 'batch_size: 50'"),
        (network_run(local_steps=7, batch_size=7), "write 'local_steps: 8', or 'batch_size: 8'"),
        (network_run(local_steps=1), "write 'local_steps: 2', or 'batch_size: 50'"),
        (series_run(latest=70), "raise 'latest'"),
        (series_run(latest=200, test=0.7), "raise 'latest'"),
    ],
)
def test_a_site_refuses_settings_that_limit_a_round_to_few_rows(study, remedy):
    assert remedy in refusal(study)
    assert refusal(study, min_count=1) == ""
    assert isinstance(judge_run(site(), RUN, submitted(study), only_delivers=True), Use)


@pytest.mark.parametrize(
    "study",
    [network_run(), network_run(local_steps=10, batch_size=5), network_run(test=0.8), series_run(latest=72)],
)
def test_a_site_accepts_rounds_that_can_have_fifty_rows(study):
    assert refusal(study) == ""


@pytest.mark.extra
def test_strong_noise_of_the_site_lifts_the_limits():
    study = network_run(local_steps=1, batch_size=5, updates=NOISE, model_args={"hidden": [8, 8]})
    assert refusal(study) == ""


@pytest.mark.parametrize(
    ("least", "hidden", "needed"),
    [(5, [64], 5), (5, [8, 2, 8], 8), (10, [64], 15), (20, [64], 30), (20, [], 20)],
)
def test_a_site_refuses_batches_from_which_hidden_units_would_not_learn(least, hidden, needed):
    def verdict(size):
        return refusal(network_run(batch_size=size, model_args={"hidden": hidden}), min_count=least)

    assert "batch_size" in verdict(needed - 1)
    assert verdict(needed) == ""


def impose_rules_for(study):
    run = proposal_of(site(), RUN, submitted(study))
    impose(floors_for(site(), run), Path("floors.json").absolute())


@pytest.mark.parametrize(
    ("rows", "test", "trains"), [(200, 0.8, False), (200, 0.7, False), (600, 0.8, True), (40, 0.2, True)]
)
def test_a_large_test_share_needs_fifty_rows_but_a_small_table_does_not(rows, test, trains):
    write_table("north", rows)
    impose_rules_for(network_run(test=test))
    if trains:
        assert read("north.csv", target="readmitted", test=test).size("train") > 0
    else:
        with pytest.raises(ValueError, match="needs 50 samples in a round"):
            read("north.csv", target="readmitted", test=test).batches()


@pytest.mark.parametrize(("steps", "size", "rows"), [(1, 135, 140), (2, 30, 95), (3, 17, 75), (1, 50, 30)])
def test_a_short_last_batch_never_makes_a_round_small(steps, size, rows):
    write_table("north", rows)
    impose_rules_for(network_run(local_steps=steps, batch_size=size))
    batches = read("north.csv", target="readmitted", test=0, validation=0, batch_size=size).batches()
    position = DataPosition()
    for _ in range(8):
        assert sum(len(y) for _, y in position.take(batches, steps)) >= min(50, rows)


def test_steps_that_the_configuration_does_not_show_need_fifty_rows_too():
    write_table("north", 200)
    impose_rules_for(network_run())
    batches = read("north.csv", target="readmitted", batch_size=5).batches()
    with pytest.raises(ValueError, match="raise 'local_steps'"):
        DataPosition().take(batches, 1)


def with_model(element):
    study = commanded("epoch", "call trainer train")
    study["roles"]["client."]["trainer"]["impl"]["model"] = element
    return study


def estimator(name):
    return name, {"class": "estimator", "constructor_args": {"estimator": name, "features": 1}}


def module(name, **arguments):
    return name, {"class": "torch-module", "constructor_args": {"module": name, "arguments": arguments}}


def handwritten_refusal(element, **rules):
    """Judge a run with this model at the sites. The submitter's machine does not build it."""
    study = submitted(commanded("epoch", "call trainer train")).study
    config = {**study.config, "roles": with_model(element)["roles"]}
    return refusal_reason(site(**rules), RUN, Submission.of(replace(study, config=config)))


@pytest.mark.extra
@pytest.mark.parametrize(
    ("name", "element"),
    [
        estimator("sklearn.neural_network.MLPClassifier"),
        estimator("sklearn.neural_network._multilayer_perceptron.MLPRegressor"),
        estimator("roleml.library.frameworks.scikit_learn.model.MLPClassifier"),
        estimator("sklearn.linear_model.SGDClassifier"),
        estimator("sklearn.linear_model.Perceptron"),
        module("torch.nn.RNN", nonlinearity="relu"),
        module("torch.nn.modules.transformer.TransformerEncoderLayer"),
        module("torch.nn.Linear", out_features=500),
        ("lenet5", {"class": "lenet5"}),
        ("roleml.library.models.zoo.vgg.VGGModel", {"class": "roleml.library.models.zoo.vgg.VGGModel"}),
    ],
)
def test_a_model_without_the_protection_needs_allow(name, element):
    assert f"'allow: [{name}]'" in handwritten_refusal(element)
    assert handwritten_refusal(element, allow=[name]) == ""
    assert handwritten_refusal(element, min_count=1) == ""


@pytest.mark.extra
@pytest.mark.parametrize(
    ("name", "element"),
    [
        estimator("sklearn.linear_model.LogisticRegression"),
        estimator("sklearn.linear_model.Ridge"),
        module("torch.nn.Linear", out_features=2),
        ("mlp", {"class": "roleml.library.models.sklearn.MLPClassifierModel"}),
    ],
)
def test_a_model_whose_units_learn_from_many_rows_needs_no_allow(name, element):
    assert handwritten_refusal(element) == ""


def test_an_unsigned_perceptron_of_scikit_learn_is_refused_and_a_trusted_one_is_not():
    trusts = {"alice": public_key(Path("keys"), "alice")}
    study = network_run(model="sklearn.neural_network.MLPClassifier")
    assert "'allow: [sklearn.neural_network.MLPClassifier]'" in refusal(study, trusts=trusts)
    assert refusal_reason(site(trusts=trusts), RUN, submitted(study, Path("keys/alice.key"))) == ""


@pytest.fixture
def from_own_weights():
    write_table("invented", 100)
    options = {"target": "readmitted", "schema": table_run()["federated"]["schema"], "rounds": 1}
    federated.train("mlp", "invented.csv", clients=2, output="first", quiet=True, **options)
    return table_run(start_from="first")


def test_weights_that_a_user_brings_count_like_her_code(from_own_weights):
    trusts = {"alice": public_key(Path("keys"), "alice")}
    unsigned = submitted(from_own_weights)
    signed = submitted(from_own_weights, Path("keys/alice.key"))
    for remedy in ("this hub has trained", "sign the run", "allow_user_weights: true"):
        assert remedy in refusal_reason(site(trusts=trusts), RUN, unsigned)
    assert "a user's weights" in refusal_reason(site(), RUN, signed)

    assert refusal_reason(site(trusts=trusts), RUN, signed) == ""
    assert judge_run(site(ask_to_trust=True), RUN, signed).code_digest
    assert refusal_reason(site(allow_user_weights=True), RUN, unsigned) == ""
    assert refusal_reason(site(min_count=1), RUN, unsigned) == ""
    assert refusal_reason(site(), replace(RUN, continues_own_model=True), unsigned) == ""
    assert isinstance(judge_run(site(), RUN, unsigned, only_delivers=True), Use)


def test_a_test_without_training_takes_any_weights(from_own_weights):
    options = {"data": "patients", "start_from": "first", "test_only": True}
    assert refusal({"federated": options}) == ""


@pytest.mark.parametrize(
    ("arguments", "has_weights"),
    [
        ("update={weight_0:[[0.5,-1]]}", True),
        ('update=\'{"bias_0":["7.5","1"]}\'', True),
        ("up'date'=[0.5,1]", True),
        ("models='{a: {bias_0: [1, 2]}}'", True),
        ("milestones=[1,2]", False),
    ],
)
def test_weights_in_a_command_are_a_users_weights(arguments, has_weights):
    study = submitted(commanded("epoch", f"call trainer train {arguments}")).study
    run = replace(RUN, continues_own_model=True)
    assert ("a user's weights" in refusal_reason(site(), run, Submission.of(study))) == has_weights


def test_a_model_in_the_code_of_the_server_is_a_users_weights():
    study = submitted(network_run()).study
    config = json.loads(json.dumps(study.config))
    config["roles"]["server"]["coordinator"]["impl"]["model"]["class"] = "mine.Designed"
    study = replace(study, config=config, modules=["mine"], files={"mine.py": b""})
    assert "a user's weights" in refusal_reason(site(), RUN, Submission.of(study))


@pytest.mark.slow
@pytest.mark.parametrize(("min_count", "reveals"), [(1, True), (5, False)])
def test_a_schema_with_shifted_means_reveals_no_row(tmp_path, monkeypatch, min_count, reveals):
    rows = np.vstack([write_table(name, 200, seed) for seed, name in enumerate(NAMES)])
    wide = {"hidden": [2048], "seed": 1}
    study = table_run(model_args=wide, lr=0.01)
    for column in study["federated"]["schema"]["inputs"]:
        column["mean"] = 60.0 - 2 * 17
    seen = Sites(tmp_path, monkeypatch, *NAMES).run(study, {"min_count": min_count})
    assert (seen.reasons, seen.error) == ([], "")

    before = MLPClassifierModel(len(COLUMNS), 2, **wide).get_params()
    with np.load(seen.folder / "model.npz") as after:
        weights, bias = (after[name].astype(float) - before[name] for name in ("weight_0", "bias_0"))
    found = (weights[:, bias != 0] / bias[bias != 0]).T
    distances = np.abs(found[:, None] - (rows - 26) / 17).max(axis=2, initial=0)
    assert (distances < 0.01).any() == reveals


@pytest.mark.parametrize(("least_rows", "reveals"), [(1, True), (5, False)])
@pytest.mark.parametrize("classes", [2, 5000])
def test_the_output_of_a_class_with_one_row_in_the_batch_reveals_no_row(classes, least_rows, reveals):
    impose(Floors(least_rows=least_rows), Path("floors.json").absolute())
    x = np.random.default_rng(0).normal(size=(50, 6))
    y = (np.arange(50) == 7).astype(int)
    model = MLPClassifierModel(6, classes, hidden=[], lr=1.0, seed=1)
    before = model.get_params()
    if classes == 2:  # an earlier training has made the model sure of the common class
        before["bias_0"][-1] = -12
        model.set_params(before)
    before = {name: value.astype(float) for name, value in before.items()}
    model.train([(x, y)])
    weights, bias = (model.get_params()[name] - before[name] for name in ("weight_0", "bias_0"))
    found = (weights[:, bias > 1e-3] / bias[bias > 1e-3]).T
    assert (np.abs(found - x[7]).max(axis=1, initial=0) < 0.05).any() == reveals


@pytest.mark.parametrize(
    ("rows", "options", "trains"),
    [
        (700, {"valid": {"age": [20, 22]}}, False),
        (700, {"missing": list(range(23, 90))}, False),
        (700, {"valid": {"age": [20, 35]}}, True),
        (40, {"valid": {"age": [22, 90]}}, True),
    ],
)
def test_options_that_take_the_target_from_most_rows_need_fifty_rows(rows, options, trains):
    Path("north.csv").write_text("weight,age\n" + "".join(f"{n}.5,{20 + n % 70}\n" for n in range(rows)))
    impose_rules_for(network_run())
    if trains:
        assert read("north.csv", target="age", task="regression", **options).size("train") > 0
    else:
        with pytest.raises(ValueError, match="most rows have no usable target"):
            read("north.csv", target="age", task="regression", **options).batches()
