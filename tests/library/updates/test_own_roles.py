"""Steps that act on the mean of a round, in roles that may never call `Pipeline.merged`."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.analytics.server import TableServer
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.mergers.server import FedAdam
from roleml.library.updates.accountant import Accountant
from roleml.library.updates.merger import UnpackingMerger
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort, Stage, Step
from tests.actors import at
from tests.library.conftest import Host

KNOWN, CLIENTS = {"w": np.ones(20_000)}, [at(f"{name}/r") for name in "abcd"]
CLIP, ADAPTIVE = {"clip": {"norm": 0.5}}, {"clip": {"norm": 0.5, "quantile": 0.5}}


class Halved(Step):
    stage = Stage.ROUND

    def merged(self, change: Any, cohort: Cohort) -> Any:
        return change / 2


@pytest.fixture
def role(host: Host) -> rml.Role:
    host("server", {"r": (role := rml.Role())})
    return role


def noisy(**options: Any) -> Pipeline:
    return Pipeline(["delta", CLIP, {"noise": options}])


def packed(pipeline: Pipeline, role: rml.Role, model: Any = KNOWN) -> Any:
    return Pipeline(pipeline.specs, of_changes=True).pack(model, model, role)[0]


@pytest.mark.parametrize(
    "steps", [[CLIP, {"noise": {"epsilon": 1}}], [ADAPTIVE], ["secure-sum"], [f"{__name__}.Halved"]]
)
def test_a_role_without_rounds_refuses_the_steps_that_need_them(steps: Any) -> None:
    with pytest.raises(ValueError, match="acts on the mean of a round"):
        Pipeline(["delta", *steps], merges=False)
    assert Pipeline(["delta", CLIP, {"noise": {"multiplier": 1, "at": "clients"}}, "int8"], merges=False)


def test_a_role_that_only_unpacks_gets_all_noise_in_each_update(role: rml.Role) -> None:
    pipeline = noisy(multiplier=4)
    change = pipeline.unpack(packed(pipeline, role), KNOWN, role, CLIENTS[0])["w"] - 1
    assert (change.mean(), change.std()) == pytest.approx((0, 4 * 0.5), abs=0.1)


def test_a_budget_without_a_number_of_rounds_is_refused(role: rml.Role) -> None:
    pipeline = noisy(epsilon=1)
    with pytest.raises(ValueError, match="'noise' has no 'multiplier'"):
        pipeline.unpack(packed(pipeline, role), KNOWN, role, CLIENTS[0])
    with pytest.raises(ValueError, match="'noise' has no 'multiplier'"):
        pipeline.merged(KNOWN, KNOWN, Cohort(role, 4, 4, 4, 1, clients=CLIENTS))


@pytest.mark.extra
def test_the_budget_of_each_client_holds_without_rounds(role: rml.Role) -> None:
    pipeline = noisy(multiplier=4, epsilon=1)  # one update costs 0.93
    for client in CLIENTS:
        pipeline.unpack(packed(pipeline, role), KNOWN, role, client)
    with pytest.raises(ValueError, match="the budget of 'noise' is spent"):
        pipeline.unpack(packed(pipeline, role), KNOWN, role, CLIENTS[0])


@pytest.mark.extra
def test_a_role_that_merges_has_the_noise_and_the_cost_of_one_sum(role: rml.Role) -> None:
    pipeline, cohort = noisy(multiplier=4, epsilon=1), Cohort(role, 4, 4, 4, 1, clients=CLIENTS)
    updates = [pipeline.unpack(packed(pipeline, role), KNOWN, role, each)["w"] for each in CLIENTS]
    merged = pipeline.merged({"w": np.mean(updates, axis=0)}, KNOWN, cohort)
    assert merged["w"].std() == pytest.approx(4 * 0.5 / 4, rel=0.05)
    assert cohort.metrics["epsilon"] == pytest.approx(0.93, abs=0.01)
    merger = UnpackingMerger(ArrayDictAverager(), pipeline, KNOWN, role)
    merger.push(CLIENTS[0], packed(pipeline, role))
    with pytest.raises(ValueError, match="the budget of 'noise' is spent"):
        merger.merge()


@pytest.mark.parametrize("step", [ADAPTIVE, f"{__name__}.Halved"])
def test_a_role_that_changes_its_model_without_merged_is_stopped(role: rml.Role, step: Any) -> None:
    pipeline, later = Pipeline(["delta", step]), {"w": 2 * KNOWN["w"]}
    for client in CLIENTS:
        pipeline.unpack(packed(pipeline, role), KNOWN, role, client)
    with pytest.raises(ValueError, match="has no effect, since server/r has changed its model"):
        pipeline.unpack(packed(pipeline, role, later), later, role, CLIENTS[0])
    pipeline.merged(KNOWN, KNOWN, Cohort(role, 4, 4, 4, 1, clients=CLIENTS))
    assert pipeline.unpack(packed(pipeline, role, later), later, role, CLIENTS[0])["w"][0] == 2


def test_a_secure_sum_has_no_single_updates(role: rml.Role) -> None:
    with pytest.raises(ValueError, match="unpacks single updates, which 'secure-sum' hides"):
        Pipeline(["secure-sum"]).unpack(None, KNOWN, role, CLIENTS[0])


def test_options_of_a_secure_sum_that_tables_do_not_use_get_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    TableServer(updates=[{"secure-sum": {"bits": 32, "threshold": 3}}])
    assert caplog.messages == ["'bits' of 'secure-sum' has no effect on sums over tables; remove it"]


@pytest.mark.extra
def test_a_role_with_poisson_sampling_may_unpack_in_its_first_round(role: rml.Role) -> None:
    pipeline = noisy(multiplier=1, epsilon=1)  # without sampling, one update costs 4.4
    cohort = Cohort(role, 4, 1, 400, 1, probability=0.01, clients=CLIENTS)
    assert pipeline.end(cohort) is None
    updates = [pipeline.unpack(packed(pipeline, role), KNOWN, role, each)["w"] for each in CLIENTS]
    pipeline.merged({"w": np.mean(updates, axis=0)}, KNOWN, cohort)
    assert cohort.metrics["epsilon"] == pytest.approx(Accountant(1e-5).epsilon_after(1, 0.01))


@pytest.mark.extra
def test_poisson_sampling_does_not_lift_the_budget_of_a_role_that_never_merges(role: rml.Role) -> None:
    pipeline, later = noisy(multiplier=1, epsilon=1), {"w": 2 * KNOWN["w"]}
    cohort = Cohort(role, 4, 1, 400, 9, probability=0.01)
    pipeline.end(cohort)
    pipeline.unpack(packed(pipeline, role), KNOWN, role, CLIENTS[0])
    assert "budget is spent" in str(pipeline.end(cohort))
    with pytest.raises(ValueError, match="the budget of 'noise' is spent"):
        pipeline.unpack(packed(pipeline, role, later), later, role, CLIENTS[1])


@pytest.mark.extra
def test_a_late_call_of_merged_does_not_forget_the_cost_of_earlier_models(role: rml.Role) -> None:
    pipeline, cohort, model = noisy(multiplier=4), Cohort(role, 1, 1, 1, 1, clients=CLIENTS[:1]), KNOWN
    for _ in range(4):
        sent, model = model, pipeline.unpack(packed(pipeline, role, model), model, role, CLIENTS[0])
    change = pipeline.merged(model, sent, cohort)["w"] - sent["w"]
    assert change.std() == pytest.approx(4 * 0.5, rel=0.05)
    # four rounds cost as much as one with half the noise
    assert cohort.metrics["epsilon"] == pytest.approx(Accountant(1e-5).epsilon_after(2))


def test_the_noise_of_the_server_needs_a_plain_mean(role: rml.Role) -> None:
    for merger in (WeightedArrayDictAverager({"a": 1, "b": 99}), CoordinateMedian(), FedAdam()()):
        with pytest.raises(ValueError, match="only in a mean with equal weights"):
            UnpackingMerger(merger, noisy(multiplier=1), KNOWN, role)
        UnpackingMerger(merger, noisy(multiplier=1, at="clients"), KNOWN, role)
    UnpackingMerger(WeightedArrayDictAverager({"a": 3, "b": 3}), noisy(multiplier=1), KNOWN, role)
