"""Private runs: noise is added, its cost is counted, and nothing else leaves a client."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from dp_accounting import get_epsilon_gaussian

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.experiments.checks.files import check_file
from roleml.library.algorithms import Algorithm, LocalTraining
from roleml.library.data.generic.templates import SimpleDataset
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import (
    ArrayDictAverager,
    WeightedArrayDictAverager,
)
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.updates.accountant import Accountant
from roleml.library.updates.clip import Clip
from roleml.library.updates.layout import Layout
from roleml.library.updates.noise import Noise
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort, Transfer
from tests.library.conftest import Caller, host

pytestmark = pytest.mark.check

__all__ = ["host"]

Host = Callable[..., rml.Actor]
SIZE = 20_000
#: A correct generator exceeds this relative error of the deviation in one of 10**12 runs.
TOLERANCE = 7 / np.sqrt(2 * SIZE)


class Walking:
    """A model that moves by 10 in each epoch. Its test returns the distance, and the noise around it."""

    def __init__(self) -> None:
        self.params = {"w": np.zeros(SIZE), "steps": np.array(0)}
        self.direction = np.full(SIZE, 1 / np.sqrt(SIZE))

    def get_params(self) -> Any:
        return self.params

    def set_params(self, params: Any) -> None:
        self.params = dict(params)

    def train(self, dataset: Any, **options: Any) -> dict[str, float]:
        self.params = {"w": self.params["w"] + 10 * self.direction, "steps": self.params["steps"] + 1}
        return {"loss": 0.0}

    def test(self, dataset: Any) -> dict[str, float]:
        distance = float(self.params["w"] @ self.direction)
        return {"distance": distance, "noise": float(np.std(self.params["w"] - distance * self.direction))}


class Telling(Algorithm):
    """An algorithm whose clients send more than their updates."""

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        return super().train(local, state)[0], "a secret"


TELLING = f"{__name__}.Telling"


class App:
    """A server with clients that train `Walking`."""

    def __init__(
        self,
        host: Host,
        updates: Sequence[Any],
        members: int = 4,
        merger: type = ArrayDictAverager,
        required: Sequence[Any] = (),
        data: Sequence[Any] = (1,),
        **options: Any,
    ) -> None:
        names = [f"client{number}" for number in range(members)]
        for name in names:
            elements = {"model": Walking(), "dataset": SimpleDataset(data)}
            host(name, {"trainer": (EpochTrainer([Telling], required), elements)})
        weighted = merger is WeightedArrayDictAverager
        aggregator = WeightedCollectiveAggregator(max_weight=0.5) if weighted else CollectiveAggregator()
        self.caller = Caller()
        self.coordinator = FLCoordinator(updates=updates, **{"clients": 1.0, **options})
        roles = {
            "client-selector": ClientSelector(),
            "configurator": ClientConfigurator(),
            "aggregator": (aggregator, {"merger": ElementImplementation(cls=merger)}),
            "coordinator": (self.coordinator, {"model": Walking(), "dataset": SimpleDataset([1])}),
            "caller": self.caller,
        }
        self.clients = [rml.RoleInstanceID(name, "trainer") for name in names]
        host("server", roles, relationships={"client": self.clients})

    def run(self, rounds: int = 1) -> Any:
        return self.caller.call_task("coordinator", "run", {"num_rounds": rounds}).result(120)


def private(clip: Any = None, **noise: Any) -> list[Any]:
    return ["delta", {"clip": clip or {"norm": 2.0}}, {"noise": noise}]


def test_the_server_adds_the_noise_and_reports_the_privacy_cost(host: Host) -> None:
    app = App(host, private(multiplier=0.1))
    app.caller.listen("coordinator", "round-completed")
    result = app.run(2)
    deviation = 0.1 * 2 / 4 * np.sqrt(2)
    assert result["noise"] == pytest.approx(deviation, rel=TOLERANCE)
    assert result["distance"] == pytest.approx(2 * 2, abs=7 * deviation + 0.01)
    first, second = (app.caller.next_event()["result"]["epsilon"] for _ in range(2))
    assert 0 < first < second == result["epsilon"]


@pytest.mark.parametrize("together", [1, 4])
def test_the_clients_add_the_noise(host: Host, together: int) -> None:
    app = App(host, private(multiplier=3.0, at="clients", together=together), at_least=4)
    updates: list[Any] = []
    unpack = app.coordinator.updates.unpack
    app.coordinator.updates.unpack = lambda *args: updates.append(unpack(*args)) or updates[-1]  # type: ignore[method-assign]
    result = app.run()
    for update in updates:
        assert np.std(update["w"]) == pytest.approx(3 * 2 / np.sqrt(together), rel=TOLERANCE)
    assert len(updates) == 4
    assert result["noise"] == pytest.approx(3 * 2 / np.sqrt(together) / 2, rel=TOLERANCE)


@pytest.fixture
def one_client_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    calls, train = itertools.count(), Walking.train

    def train_unless_first(self: Walking, dataset: Any, **options: Any) -> dict[str, float]:
        if next(calls) == 0:
            raise RuntimeError("no power")
        return train(self, dataset, **options)

    monkeypatch.setattr(Walking, "train", train_unless_first)


@pytest.mark.usefixtures("one_client_fails")
@pytest.mark.parametrize(
    "options", [{}, {"clients": 4}, {"sampling": "poisson"}, {"merger": WeightedArrayDictAverager}]
)
def test_without_a_client_the_sum_of_the_server_lacks_one_norm(host: Host, options: Any) -> None:
    """So 1 is the distance that epsilon is for. The others do not count more, since the divisor is fixed."""
    norm, clients = 2, 4
    result = App(host, private(multiplier=1e-6), members=clients, **options).run()
    assert result["distance"] == pytest.approx((clients - 1) * norm / clients, rel=2e-3)


def test_the_server_refuses_to_hide_updates_that_are_rounded_to_16_bits() -> None:
    """With 100 clients and 10,000 parameters, one could change the sum by 2.8 norms instead of 1."""
    layout = Layout({"w": np.zeros(3, np.float32), "frozen": np.zeros(3, np.float16)}, {"frozen": "other"})
    noise, update = Noise(multiplier=1.0), np.ones(3, np.float32)
    assert noise.decode(update, None, Transfer(rml.Role(), layout)) is update
    with pytest.raises(ValueError, match="needs a model with at least 32 bits for each trained number"):
        noise.decode(update, None, Transfer(rml.Role(), Layout({"w": np.zeros(3, np.float16)})))


def test_two_data_sets_of_a_client_give_updates_that_are_two_norms_apart() -> None:
    """So 2 is the distance that epsilon is for if the clients add the noise."""
    clip, transfer = Clip(norm=2.0, quantile=0.5), Transfer(None, None)  # type: ignore[arg-type]
    (one, _), (other, long), (_, short) = (
        clip.encode(np.full(100, value), transfer) for value in (5.0, -5.0, 0.0)
    )
    assert np.linalg.norm(one - other) == pytest.approx(2 * clip.norm, rel=2e-3)
    assert short - long == 1  # votes count 1/2 or -1/2, or 0 without the client


@pytest.mark.slow
@pytest.mark.parametrize(
    ("noise", "options", "distance", "other_run"),
    [
        ({}, {}, 1, "the updates of a client do not count"),
        ({}, {"sampling": "poisson"}, 1, "a client is never selected"),
        ({"at": "clients"}, {}, 2, "a client has other data"),
        (
            {"at": "clients", "together": 2},
            {},
            2,
            "a client has other data, for those who see only the models, and not the single updates",
        ),
    ],
)
def test_the_log_says_what_epsilon_compares(
    host: Host, caplog: pytest.LogCaptureFixture, noise: Any, options: Any, distance: int, other_run: str
) -> None:
    caplog.set_level("INFO")
    epsilon = App(host, private(multiplier=5, **noise), members=2, at_least=1.0, **options).run(20)["epsilon"]
    assert epsilon == pytest.approx(get_epsilon_gaussian(5 / distance / np.sqrt(20), 1e-5), rel=0.01)
    lines = [record.message for record in caplog.records if record.message.startswith("epsilon compares")]
    assert lines == [f"epsilon compares this run with one in which {other_run}"]


def test_a_private_client_does_not_tell_that_it_has_no_samples(host: Host) -> None:
    app = App(host, private(multiplier=1.0, at="clients"), data=[])
    app.caller.listen("coordinator", "round-completed")
    app.run()
    told = app.caller.next_event()
    assert told["answered"] == app.clients
    assert told["empty"] == []


@pytest.mark.usefixtures("one_client_fails")
def test_too_few_noisy_updates_are_not_merged(host: Host) -> None:
    app = App(host, private(multiplier=3.0, at="clients", together=4), at_least=4)
    with pytest.raises(rml.HandlerError, match=r"needs 4 answers and has 3: .*client\d/trainer.*no power"):
        app.run()
    assert not app.coordinator.model().get_params()["w"].any()


def test_noise_that_is_missing_from_a_sum_counts_in_epsilon() -> None:
    client = rml.RoleInstanceID("client0", "trainer")
    cohort = Cohort(rml.Role(), known=4, wanted=4, at_least=4, rounds=1, clients=[client])
    Noise(multiplier=10.0, at="clients", together=4).merged(np.zeros(1), cohort)
    assert cohort.metrics["epsilon"] == pytest.approx(get_epsilon_gaussian(10 / 2 / 2, 1e-5))


def test_updates_that_arrive_too_late_count_in_epsilon() -> None:
    """The server gets them, and need not be trusted. Here, another client is the first in each round."""
    clients = [rml.RoleInstanceID(f"client{number}", "trainer") for number in range(4)]
    cohort = Cohort(rml.Role(), known=4, wanted=4, at_least=1, rounds=4, asked=clients)
    noise = Pipeline(private(multiplier=10.0, at="clients")).steps[-1]
    for client in clients:
        noise.merged(np.zeros(1), replace(cohort, clients=[client]))
    assert cohort.metrics["epsilon"] == pytest.approx(get_epsilon_gaussian(10 / 2 / 2, 1e-5))


def test_a_private_client_sends_nothing_but_updates(host: Host) -> None:
    app = App(host, private(multiplier=1.0), members=1)
    client = app.clients[0]
    request = app.coordinator.updates.request()
    model = {"w": np.zeros(SIZE), "steps": np.array(0)}
    answer = app.caller.call_task(client, "train2", {"updates": request}, {"update": model}).result(120)
    assert answer.keys() == {"update", "data_size"}
    assert answer["data_size"] == 1
    assert answer["update"].others == [0]
    for channel in ("get-model", "get-data-size"):
        with pytest.raises(rml.CallerError, match="client0/trainer protects its data"):
            app.caller.call(client, channel)
    with pytest.raises(rml.CallerError, match="client0/trainer protects its data"):
        app.caller.call_task(client, "evaluate").result(120)


def test_a_run_ends_when_its_budget_is_spent(host: Host) -> None:
    app = App(host, private(multiplier=5.0, epsilon=2.0))
    app.caller.listen("coordinator", "fl-completed")
    result = app.run(50)
    ended = app.caller.next_event()
    assert 1 < ended["rounds"] < 50
    assert result["epsilon"] <= 2
    assert "the privacy budget is spent: epsilon is " in ended["reason"]
    with pytest.raises(rml.CallerError, match="server/coordinator cannot begin a run: the privacy budget is"):
        app.run(1)


def test_the_noise_for_a_budget_is_enough_for_all_rounds(host: Host) -> None:
    result = App(host, private(epsilon=2.0)).run(5)
    assert result["epsilon"] == pytest.approx(2, rel=0.01)


def test_a_resumed_run_continues_with_the_spent_budget(host: Host) -> None:
    app = App(host, private({"norm": 2.0, "quantile": 0.9}, epsilon=2.0))
    first = app.run(3)
    state = app.coordinator.state_dict()
    resumed = Pipeline(app.coordinator.updates.specs)
    resumed.load_state_dict(state["updates"])
    app.coordinator.updates = resumed
    with pytest.raises(rml.CallerError, match="the privacy budget is spent: epsilon is 2 of 2"):
        app.run()
    assert resumed.steps[1].tell() != 2.0
    assert first["epsilon"] == pytest.approx(2, rel=0.01)


def test_a_budget_from_before_the_right_distance_continues_with_its_real_loss() -> None:
    """The state of `noise` in an early checkpoint of format 2: 20 rounds, reported as epsilon 3.85."""
    client = rml.RoleInstanceID("client0", "trainer")
    noise = Noise(multiplier=5.0, epsilon=9.0, at="clients")
    noise.load_state_dict({"multiplier": 5.0, "spent": {"known": {client: 20 * 0.04}, "sampled": []}})
    cohort = Cohort(rml.Role(), known=1, wanted=1, at_least=1, rounds=50)
    assert noise.end(cohort) is None
    noise.merged(np.zeros(1), replace(cohort, clients=[client]))
    assert noise.end(cohort) == (
        "the privacy budget is spent: epsilon is 8.98 of 9, and another round would make it 9.24"
    )


@pytest.mark.slow
@pytest.mark.parametrize("at", ["server", "clients"])
def test_the_suggested_multiplier_is_enough_for_all_rounds(at: str) -> None:
    for rounds in range(1, 40, 3):
        cohort = Cohort(rml.Role(), known=1, wanted=1, at_least=1, rounds=rounds)
        cohort = replace(cohort, clients=[rml.RoleInstanceID("client0", "trainer")])
        with pytest.raises(ValueError, match="too small") as error:
            Pipeline(private(multiplier=0.1, epsilon=2.0, at=at)).end(cohort)
        suggested = float(str(error.value).split("multiplier: ")[1].strip("'"))
        noise = Pipeline(private(multiplier=suggested, epsilon=2.0, at=at)).steps[-1]
        for _ in range(rounds):
            assert noise.end(cohort) is None
            noise.merged(np.zeros(1), cohort)
        assert 1.98 < cohort.metrics["epsilon"] <= 2


def test_with_poisson_sampling_the_same_noise_gives_more_privacy(host: Host) -> None:
    app = App(host, private(multiplier=3.0), clients=0.25, sampling="poisson")
    app.caller.listen("coordinator", "round-completed")
    result = app.run(8)
    assert result["noise"] == pytest.approx(3 * 2 * np.sqrt(8), rel=TOLERANCE)  # 1 client is expected
    numbers = {len(app.caller.next_event()["participants"]) for _ in range(8)}
    assert numbers <= {0, 1, 2, 3, 4}
    without_sampling = Accountant(1e-5)
    for _ in range(8):
        without_sampling.add(3.0, app.clients)
    assert result["epsilon"] < without_sampling.epsilon / 2


def test_a_round_without_clients_adds_only_noise(host: Host) -> None:
    result = App(host, private(multiplier=1.0), clients=1e-9, sampling="poisson").run()
    assert result["noise"] > 0


def test_the_norm_adapts_to_the_updates(host: Host) -> None:
    """All updates have the norm 10, so the limit oscillates around it."""
    result = App(host, private({"norm": 5.0, "quantile": 0.5}, multiplier=0.01), members=2).run(15)
    assert result["clip_norm"] == pytest.approx(10, rel=0.15)


@pytest.mark.parametrize(
    ("updates", "options", "reason"),
    [
        (["delta", "noise"], {}, "'multiplier' is missing"),
        (
            ["delta", {"noise": {"multiplier": 1}}],
            {},
            r"limit them first, as in \[delta, {clip: {norm: 1.0}}",
        ),
        ([{"clip": {"norm": 1}}], {}, "'clip' is for changes, and not for models"),
        (private({"norm": 0}, multiplier=1), {}, "'norm' is 0; write a positive number"),
        (private(multiplier=-1), {}, "'multiplier' is -1; write a positive number"),
        (private(epsilon=1, at="clients"), {}, "'multiplier' is missing"),
        (private(multiplier=1, at="client"), {}, "'at' is 'client'; write server or clients"),
        (private(multiplier=1, together=3), {}, "'together' is for noise of the clients"),
        (
            private({"norm": 1, "quantile": 0.5}, multiplier=1, at="clients"),
            {},
            "'quantile' needs noise that",
        ),
        (private(multiplier=1), {"late_weight": 0.5}, "'late_weight' would reveal more"),
        (private(multiplier=1), {"evaluate_every": 2}, "'evaluate_every' would reveal more"),
        (private(multiplier=1), {"metric": "clients.loss"}, "'metric' is clients.loss, but differential"),
        ([], {"sampling": "random"}, "'sampling' is 'random'; write fixed or poisson"),
    ],
)
def test_invalid_privacy_steps_are_refused(updates: Any, options: Any, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        FLCoordinator(updates=updates, **options)


@pytest.mark.parametrize(
    ("noise", "options", "reason"),
    [
        ({"multiplier": 0.3, "epsilon": 1}, {}, r"one round costs epsilon .* write 'multiplier: 3\.\d+'"),
        ({"multiplier": 1, "delta": 0.5}, {}, "'delta' is 0.5, which may expose one of 4 clients"),
        ({"multiplier": 1, "at": "clients", "together": 4}, {}, "write 'at_least: 4', or 'together: 2'"),
        (
            {"multiplier": 1, "at": "clients"},
            {"clients": 0.5, "sampling": "poisson"},
            "'sampling: poisson' gives no protection against the server",
        ),
        ({"multiplier": 1}, {"sampling": "poisson", "clients": 2}, "'clients' is 2; write a share"),
        ({"multiplier": 1}, {"merger": CoordinateMedian}, "the merger is CoordinateMedian"),
        ({"multiplier": 1}, {"algorithm": TELLING}, "sends only updates with noise, and the algorithm"),
    ],
)
def test_a_run_without_real_privacy_does_not_begin(host: Host, noise: Any, options: Any, reason: str) -> None:
    app = App(host, private(**noise), **options)
    with pytest.raises((rml.CallerError, rml.HandlerError), match=reason):
        app.run()


def test_the_example_is_valid() -> None:
    example = Path(__file__).parents[3] / "examples" / "updates" / "private.yaml"
    assert check_file(example).errors == []


def test_a_client_enforces_its_own_budget(host: Host) -> None:
    """The server has lost its count, as after a restart without checkpoints."""
    updates = private(multiplier=10.0, epsilon=1.5, at="clients")
    app = App(host, updates, required=updates[1:])
    spent = app.run(50)["epsilon"]
    app.coordinator.updates = Pipeline(updates)
    with pytest.raises(rml.HandlerError, match=r"client./trainer has spent its privacy budget"):
        app.run()
    assert spent <= 1.5


def test_changing_the_steps_does_not_reset_the_budget_of_a_client(host: Host) -> None:
    updates = private(multiplier=10.0, epsilon=1.0, at="clients")
    app = App(host, updates, members=1)
    model = {"w": np.zeros(SIZE), "steps": np.array(0)}

    def train_until_refused() -> None:
        for last in ("int8", {"top-k": {"share": 0.1}}) * 10:
            request = Pipeline([*updates, last]).request()
            app.caller.call_task(app.clients[0], "train2", {"updates": request}, {"update": model}).result(
                120
            )

    with pytest.raises(rml.CallerError, match="client0/trainer has spent its privacy budget"):
        train_until_refused()


def test_the_server_limits_updates_that_were_not_clipped() -> None:
    long: Any = np.full(100, 5.0, np.float32)
    clip = Clip(norm=2.0)
    assert np.linalg.norm(clip.decode(long, None, None)) == pytest.approx(2, rel=0.01)  # type: ignore[arg-type]


@pytest.mark.slow
def test_the_result_has_the_epsilon_of_all_rounds_also_if_the_first_is_the_best(host: Host) -> None:
    result = App(host, private(multiplier=0.1), metric="distance", mode="min").run(4)
    assert result["round"] == 0
    assert result["epsilon"] == pytest.approx(get_epsilon_gaussian(0.1 / 2, 1e-5))
