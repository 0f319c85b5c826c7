"""Rounds with the step `secure-sum`, compared with plain ones."""

from __future__ import annotations

import math
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from dp_accounting import get_epsilon_gaussian

import roleml.essentials as rml
from roleml.core.context import Context
from roleml.core.logs import logged_warnings
from roleml.experiments.checks.files import check_file
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.mergers.numpy import ArrayDictAverager
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.scoring.single_pass import ScoredTest
from roleml.library.script_clients.roles import ScriptCoordinator
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.memory import Memory
from roleml.library.updates import noise
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from tests.actors import Actors, Probe
from tests.imports import ROOT
from tests.library.secure.study import SIZE, Model, Study

pytestmark = pytest.mark.check

CLIP = ["delta", {"clip": {"norm": 2.0}}]


@pytest.mark.first_rows(2)
@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("phase", ["train", "share", "mask", "confirm", "unmask"])
def test_the_sum_is_exact_if_a_third_of_50_clients_is_killed(
    phase: str, actors: Actors, others: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    study = Study(actors, members=range(50))
    for trainer in study.trainers[:17]:
        trainer.dies_in = phase
    secure, told = study.run(), study.probe.next_args()
    assert sum(trainer.actor.killed for trainer in study.trainers) == 17
    assert {trainer.current_epoch for trainer in study.trainers} == {0}  # the first attempt
    first = 0 if phase in ("confirm", "unmask") else 17  # their masked updates had arrived
    assert (told["answered"], told["lost"]) == (sorted(study.ids[first:]), sorted(study.ids[:first]))
    monkeypatch.delenv("ROLEML_KEYS")
    assert secure["w"].tobytes() == Study(others, [], range(first, 50)).run()["w"].tobytes()


@pytest.mark.on_double
@pytest.mark.usefixtures("keys")
def test_a_run_on_rabbitmq_with_keys_does_not_ask_for_them(
    broker_url: str, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    actors.broker = broker_url
    logged_warnings.clear()
    Study(actors).run()
    assert "signing keys" not in caplog.text


@pytest.mark.on_double
@pytest.mark.usefixtures("keys")
def test_a_sum_on_rabbitmq_continues_without_a_killed_client(broker_url: str, actors: Actors) -> None:
    actors.broker = broker_url
    study = Study(actors, min_clients=4)
    study.trainers[0].dies_in = "mask"
    assert np.array_equal(study.run()["w"], study.mean("change", slice(1, 4)))


@pytest.mark.parametrize(
    "steps",
    [
        [],
        CLIP,
        ["delta", {"clip": {"norm": 25.8, "quantile": 0.9}}],
        [*CLIP, "int8"],
        ["delta", "int4"],
        ["half"],
        [*CLIP, {"noise": {"multiplier": 1, "at": "clients", "together": 2}}, "int8"],
        [*CLIP, {"noise": {"multiplier": 1}}],
    ],
    ids=str,
)
def test_steps_in_front_give_the_model_of_a_plain_run(
    steps: list[Any], actors: Actors, others: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(noise, "add_noise", lambda values, scale: values + scale * np.sin(np.arange(SIZE)))
    monkeypatch.setattr(Context, "build", partial(Context.build, seed=1))  # for the same rounding
    secure, plain = Study(actors, [*steps, "secure-sum"]), Study(others, steps)
    rounds = 1 if "half" in steps else 2
    got, wanted = secure.run(rounds), plain.run(rounds)
    np.testing.assert_allclose(got["w"], wanted["w"], rtol=0, atol=rounds * 2**-24)  # a unit in each round
    np.testing.assert_allclose(got["variance"], wanted["variance"], rtol=1e-14)
    assert (got["steps"], got["steps"].dtype, got["name"]) == (wanted["steps"], np.int64, "net")
    assert secure.result == plain.result


@pytest.mark.parametrize("steps", [["delta"], ["secure-sum"], ["delta", "half"]], ids=str)
def test_a_model_may_train_the_arrays_that_it_gets_in_place(
    steps: list[str], actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    def train(model: Model, dataset: Any, **options: Any) -> dict[str, float]:
        model.params["w"] += model.change
        return {}

    monkeypatch.setattr(Model, "train", train)
    study = Study(actors, steps)
    np.testing.assert_allclose(study.run()["w"], study.mean("change"), atol=1e-3)


@pytest.mark.parametrize(("scale", "warns"), [(1e-11, True), (1e-8, True), (1e-6, False)])
def test_a_run_warns_if_the_rounding_loses_the_changes(
    scale: float, warns: bool, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    logged_warnings.clear()
    study = Study(actors, [{"secure-sum": {"bits": 32, "limit": 2**15}}])
    for model in study.models:
        model.change *= scale
    error = np.linalg.norm(study.run()["w"] - study.mean("change")) / np.linalg.norm(study.mean("change"))
    assert ("loses much of them" in caplog.text, error > 0.1) == (warns, warns)


def test_rounding_keeps_the_noise_of_the_clients(actors: Actors) -> None:
    steps = [*CLIP, {"noise": {"multiplier": 4, "at": "clients", "together": 4}}]
    study = Study(actors, [*steps, {"secure-sum": {"bits": 16, "limit": 4096}}], at_least=4)  # unit: 1
    study.model.params["w"] = np.zeros(size := 100_000)
    for model in study.models:
        model.change, model.params["w"] = np.zeros(size), np.zeros(size)
    assert study.run()["w"].std() == pytest.approx(4 * 2.0 / 4, rel=0.03)  # towards zero, it loses 9%


def test_a_client_that_requires_noise_of_many_requires_a_sum_of_as_many() -> None:
    steps = [*CLIP, {"noise": {"multiplier": 1, "at": "clients", "together": 20}}]
    for asked, required in ((2, 20), (30, 30)):
        trainer = EpochTrainer(updates=[*steps, {"secure-sum": {"threshold": asked}}])
        assert trainer.updates.threshold == required


@pytest.mark.parametrize(("bits", "unit"), [(16, 2**1), (32, 2**-15), (48, 2**-31), (64, 2**-47)])
def test_the_sum_has_the_precision_of_its_bits(bits: int, unit: float, actors: Actors) -> None:
    study = Study(actors, [{"secure-sum": {"bits": bits, "limit": 8192}}])
    for model in study.models:
        model.change = np.append(model.change[2:] / 3, np.array([8191.9, -8191.9]) / model.samples)
    total = sum(np.rint(each.change * each.samples / unit).astype(np.int64) for each in study.models)
    assert np.array_equal(study.run()["w"], total * unit / sum(each.samples for each in study.models))


@pytest.mark.parametrize("options", [None, {"max_weight": 7100}, {"optimizer": "fedadam"}])
def test_the_aggregator_decides_on_weights_and_the_step(options: Any, actors: Actors, others: Actors) -> None:
    def run(where: Actors, updates: list[str]) -> Any:
        if options is None:
            return Study(where, updates, aggregator=CollectiveAggregator(), merger=ArrayDictAverager).run(2)
        return Study(where, updates, aggregator=WeightedCollectiveAggregator(**options)).run(2)

    np.testing.assert_allclose(run(actors, ["secure-sum"])["w"], run(others, [])["w"], atol=1e-12)


def test_the_record_has_the_samples_and_the_mean_loss_of_valid_clients(actors: Actors) -> None:
    study = Study(actors, members=range(6), empty=[0])
    study.models[1].change *= 1e6
    study.models[2].loss = math.nan
    assert np.array_equal(study.run()["w"], study.mean("change", slice(3, 6)))
    told = study.probe.next_args()
    assert (told["empty"], sorted(told["failed"])) == (study.ids[:1], study.ids[1:3])
    assert "more 'bits' or a larger 'limit'" in told["failed"][study.ids[1]]
    study.record.next()
    record = study.record.next_args()["values"]
    assert record["train_samples"] == sum(model.samples for model in study.models[3:])
    assert record["train_loss"] == pytest.approx(study.mean("loss", slice(3, 6)), rel=1e-14)
    assert 3 * 6 * SIZE < record["update_bytes"] < 3 * 7 * SIZE


@pytest.mark.parametrize("scores", [["f1", "confusion", "auc"], ["recall", "auc"], ["mae", "rmse", "r2"]])
def test_metrics_and_scores_of_the_clients_are_those_of_a_plain_run(
    scores: list[str], actors: Actors, others: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    def batches(model: Model) -> list[Any]:
        random = np.random.default_rng(model.samples)
        x = random.random((model.samples // 100, 3))
        if "f1" in scores:  # some clients lack a class
            return [(x, (x + random.random(x.shape))[:, : 2 + model.samples % 2].argmax(axis=1))]
        return [(x, x > random.random(x.shape) if "recall" in scores else x + random.random(x.shape))]

    def evaluation(where: Actors, updates: list[str]) -> Any:
        study = Study(where, updates, range(5), empty=[0], evaluate_every=1, scores=scores)
        study.models[1].accuracy = math.nan
        study.run()
        return study.probe.next_args()["evaluation"]

    run = ScoredTest.run
    monkeypatch.setattr(ScoredTest, "run", lambda test, _: run(test, batches(test.model)))
    secure, plain = evaluation(actors, ["secure-sum"]), evaluation(others, [])
    assert secure.keys() == {f"clients.{name}" for name in ("accuracy", "accuracy.count", *scores)}
    for name, value in secure.items():
        np.testing.assert_allclose(value, plain[name], rtol=1e-3 if "auc" in name else 1e-12)


def test_scripts_report_no_spread_of_a_sum(actors: Actors, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.library.secure.study.FLCoordinator", ScriptCoordinator)
    (study := Study(actors)).run()
    assert study.result == pytest.approx({"clients.loss": study.mean("loss"), "clients.loss.count": 4})


def test_a_metric_of_only_one_client_is_not_recorded(actors: Actors) -> None:
    study = Study(actors, members=range(2), evaluate_every=1)
    study.models[0].accuracy = math.nan
    study.run()
    assert math.isnan(study.probe.next_args()["evaluation"]["clients.accuracy"])


@pytest.mark.extra
def test_a_torch_model_keeps_its_types_and_gets_mean_statistics(actors: Actors) -> None:
    import torch

    actors.start("client", {"probe": (probe := Probe())})
    known = {**torch.nn.BatchNorm1d(2).state_dict(), "mask": torch.tensor([0, -math.inf])}
    pipeline = Pipeline(["secure-sum"])
    pipeline.end(Cohort(probe, 2, 2, 2, 1))
    pipeline.request({"running_mean": "statistics", "running_var": "statistics", "mask": "other"})
    a, b = (pipeline.terms({name: known[name] + by for name in known}, known, probe, 1) for by in (1, 3))
    assert pipeline.secure is not None
    mean = pipeline.secure.mean({name: a[name] + b[name] for name in a}, pipeline.layout_of(known))
    torch.testing.assert_close(mean, {name: known[name] + 2 for name in known}, rtol=0, atol=0)


def test_a_simulation_does_not_ask_for_keys(actors: Actors, caplog: pytest.LogCaptureFixture) -> None:
    logged_warnings.clear()
    Study(actors).run()
    assert "signing keys" not in caplog.text


@pytest.mark.on_double
def test_a_run_on_rabbitmq_without_keys_says_so_once(
    broker_url: str, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    actors.broker = broker_url
    logged_warnings.clear()
    Study(actors).run(2)
    assert caplog.text.count("secure aggregation has no signing keys") == 1


def test_a_round_does_not_begin_again_for_ever(actors: Actors) -> None:
    study = Study(actors, [{"secure-sum": {"threshold": 4}}])
    study.trainers[0].forgets = 100
    with pytest.raises(rml.HandlerError, match=r"3 of 4 clients are left .* needs 4"):
        study.run()
    assert study.trainers[0].forgets == 95


def test_a_failed_sum_costs_privacy(actors: Actors) -> None:
    steps = [*CLIP, {"noise": {"multiplier": 4, "at": "clients", "together": 4}}, "secure-sum"]
    study = Study(actors, steps, at_least=4)
    study.trainers[0].forgets = 1
    study.run()
    assert study.result["epsilon"] == pytest.approx(get_epsilon_gaussian(4 / 2 / math.sqrt(2), 1e-5))


def test_the_only_client_with_samples_is_not_revealed(actors: Actors) -> None:
    with pytest.raises(rml.HandlerError, match="needs 2 clients, and has 1"):
        Study(actors, empty=[0, 1, 2]).run()


def test_a_run_refuses_a_merger_of_single_updates(actors: Actors) -> None:
    with pytest.raises(rml.HandlerError, match="CoordinateMedian needs single updates"):
        Study(actors, aggregator=CollectiveAggregator(), merger=CoordinateMedian).run()


def test_a_role_of_ones_own_cannot_send_its_update_by_mistake(actors: Actors) -> None:
    actors.start("client", {"probe": (probe := Probe())})
    with pytest.raises(ValueError, match="packs single updates"):
        Pipeline(["secure-sum"]).pack(np.ones(2), np.zeros(2), probe)


def test_a_simulation_can_put_a_held_update_away() -> None:
    memory = Memory()
    memory.arrays = {"update": np.arange(3)}
    assert memory.nbytes() == 24
    values, fill = memory.free()
    assert memory.nbytes() == 0
    fill(values)
    assert memory.arrays["update"].tolist() == [0, 1, 2]


@pytest.mark.parametrize(
    ("change", "found"),
    [
        ("{}", ""),
        ("updates: [delta, top-k, secure-sum]", "error 'top-k' does not fit 'secure-sum'"),
        ("updates: [delta, random-k, secure-sum]", "error 'random-k' does not fit"),
        ("updates: [delta, low-rank, secure-sum]", "error 'low-rank' does not fit"),
        ("updates: [secure-sum, zstd]", "error cannot be compressed"),
        ("updates: [secure-sum, delta]", "error write [delta, secure-sum]"),
        ("updates: [delta, int8, secure-sum]", "warning 'int8' saves no bytes"),
        ("updates: [secure-sum: {bits: 16}]", "error need a 'limit'"),
        ("updates: [secure-sum: {bits: 20}]", "error 'bits' is 20"),
        ("updates: [secure-sum: {threshold: 0.5}]", "error 'threshold' is 0.5"),
        ("updates: [secure-sum: {limit: 0}]", "error 'limit' is 0"),
        ("updates: [secure-sum: {threshold: 101}]", "error needs 101 clients"),
        (
            "updates: [delta, clip: {norm: 1}, noise: {multiplier: 1, at: clients, together: 50}, "
            "secure-sum: {bits: 16, limit: 100}]",
            "error would remove a client's noise",
        ),
        ("clients: 1", "error 'clients' allows 1"),
        ("enough: 1", "error 'enough' allows 1"),
        ("sampling: poisson", "error may select too few"),
        ("{metric: clients.accuracy.worst, evaluate_every: 1}", "error use the mean of the clients"),
        ("late_weight: 0.5", "error 'late_weight' needs single updates"),
        ("algorithm: scaffold", "error needs a state of each client"),
        ("merger: median", "error CoordinateMedian needs single updates"),
        ("merger: trimmed-mean", "error TrimmedMean needs single updates"),
        ("merger: roleml.library.mergers.robust.Krum", "error Krum needs single updates"),
    ],
)
def test_check_refuses_what_does_not_fit(change: str, found: str, tmp_path: Path) -> None:
    config = yaml.safe_load((ROOT / "examples/updates/private.yaml").read_text())
    server = config["roles"]["server"]
    server["coordinator"]["options"]["updates"] = ["secure-sum"]
    changed = server["aggregator"]["impl"] if "merger" in change else server["coordinator"]["options"]
    changed.update(yaml.safe_load(change))
    (file := tmp_path / "run.yaml").write_text(yaml.safe_dump(config))
    severity, _, text = found.partition(" ")
    findings = [(str(level), str(problem)) for level, problem in check_file(str(file)).sorted()]
    assert [(level, text in said) for level, said in findings] == [(severity, True)] * bool(found), findings
