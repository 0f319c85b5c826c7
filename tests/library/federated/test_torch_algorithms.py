"""Each algorithm is compared with its paper's formula, computed with NumPy for a linear classifier."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import roleml.essentials as rml
from roleml.library.algorithms import Algorithm, LocalTraining, make_algorithm, name_of
from roleml.library.models.entries import Entries
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.trainers.epoch import EpochTrainer
from roleml.messaging.codec import Codec
from tests.library.conftest import Caller

MANUAL = Path(__file__).resolve().parents[3] / "docs/reference/extending.md"

Host = Callable[..., rml.Actor]
Vector = np.ndarray[Any, np.dtype[np.float64]]

FEATURES, CLASSES, LR = 4, 3, 0.3
#: clients have different data, and different numbers of batches
BATCHES = [2, 5, 3]
CLIENTS = [rml.RoleInstanceID(f"client{i}", "trainer") for i in range(len(BATCHES))]


class Linear(SimpleTorchXYModel):
    """Logistic regression in double precision."""

    def build_model(self, momentum: float = 0.0) -> Any:
        module = nn.Linear(FEATURES, CLASSES).double()
        return module, torch.optim.SGD(module.parameters(), lr=LR, momentum=momentum), nn.CrossEntropyLoss()


class Normalised(SimpleTorchXYModel):
    def build_model(self) -> Any:
        module = nn.Sequential(nn.BatchNorm1d(FEATURES), nn.Linear(FEATURES, CLASSES)).double()
        return module, torch.optim.SGD(module.parameters(), lr=LR), nn.CrossEntropyLoss()


class Data(list[Any]):
    """The batches of one client. Most samples have the same label."""

    def __init__(self, client: int) -> None:
        generator = np.random.default_rng(client)
        super().__init__(
            (
                generator.normal(client, 1, (6, FEATURES)),
                np.where(generator.random(6) < 0.8, client, generator.integers(0, CLASSES, 6)),
            )
            for _ in range(BATCHES[client])
        )


def test_a_loader_does_not_change_the_weight_of_a_client(host: Host) -> None:
    samples = TensorDataset(torch.ones(100, FEATURES).double(), torch.zeros(100).long())
    for client, batch_size in zip(CLIENTS, (10, 50), strict=False):
        data = DataLoader(samples, batch_size)
        elements = {"model": Linear(), "dataset": data, "dataset_test": data}
        host(client.actor_name, {"trainer": (EpochTrainer(), elements)})
    host("server", {"caller": (caller := Caller())})
    for task in ("train2", "evaluate"):
        answers = [caller.call_task(client, task).result(120) for client in CLIENTS[:2]]
        assert [answer["data_size"] for answer in answers] == [100, 100]


def flat(params: dict[str, torch.Tensor]) -> Vector:
    return np.concatenate([np.asarray(params[name]).ravel() for name in ("weight", "bias")])


def gradient(w: Vector, batch: tuple[Any, Any]) -> Vector:
    """Return the gradients of the cross entropy of a linear classifier."""
    x, y = batch
    logits = x @ w[: FEATURES * CLASSES].reshape(CLASSES, FEATURES).T + w[FEATURES * CLASSES :]
    p = np.exp(logits - logits.max(axis=1, keepdims=True))
    p = p / p.sum(axis=1, keepdims=True) - np.eye(CLASSES)[y]
    return np.concatenate([(p.T @ x).ravel(), p.sum(axis=0)]) / len(x)


class Federation:
    """Trainers and a server that, like a coordinator, takes the mean of all updates."""

    def __init__(self, host: Host, spec: Any, model: Callable[[], Any] = Linear, **trainer: Any) -> None:
        self.algorithm = make_algorithm(spec)
        self.algorithm.entries = Entries.of(model())
        self.model = model().get_params()
        for i, client in enumerate(CLIENTS):
            elements = {"model": model(), "dataset": Data(i), "dataset_test": Data(i)}
            host(client.actor_name, {"trainer": (EpochTrainer(**trainer), elements)})
        self.caller = Caller()
        host("server", {"caller": self.caller})

    def round(self, clients: Iterable[int] = range(3), weights: Any = None, **options: Any) -> list[Any]:
        """Run a round, and return the answers of the clients."""
        payloads = {"update": self.algorithm.travelling(self.model)}
        if (state := self.algorithm.state()) is not None:
            payloads["state"] = state
        args = {**options, **self.algorithm.options()}
        answers = {
            client: self.caller.call_task(client, "train2", args, payloads).result(120)
            for client in [CLIENTS[i] for i in clients]
        }
        updates = [answer.pop("update") for answer in answers.values()]
        weights = np.ones(len(updates)) if weights is None else np.asarray(weights)
        merged = {
            name: sum(w * each[name] for w, each in zip(weights / weights.sum(), updates, strict=True))
            for name in updates[0]
        }
        for answer, weight in zip(answers.values(), weights, strict=True):
            self.algorithm.check(answer, self.model)
            answer["weight"] = weight
        self.model = self.algorithm.next_model(self.model, merged, answers, len(CLIENTS))
        return list(answers.values())


def test_fedprox_is_gradient_descent_with_a_proximal_term(host: Host) -> None:
    mu = 0.7
    federation = Federation(host, {"type": "fedprox", "options": {"mu": mu}})
    x = flat(federation.model)
    for _ in range(3):
        federation.round(num_epochs=2)
        ends = []
        for i in range(3):
            w = x
            for batch in [*Data(i), *Data(i)]:
                w = w - LR * (gradient(w, batch) + mu * (w - x))
            ends.append(w)
        x = np.mean(ends, axis=0)
        np.testing.assert_allclose(flat(federation.model), x, atol=1e-12)


def test_scaffold_is_algorithm_1_with_option_2(host: Host) -> None:
    federation = Federation(host, "scaffold")
    x = flat(federation.model)
    c, own = np.zeros_like(x), np.zeros((3, len(x)))
    for chosen in ([0, 1], [1, 2], [0, 2], [0, 1, 2]):
        federation.round(chosen)
        moves, changes = [], []
        for i in chosen:
            y = x
            for batch in Data(i):
                y = y - LR * (gradient(y, batch) - own[i] + c)
            new = own[i] - c + (x - y) / (len(Data(i)) * LR)
            moves.append(y - x)
            changes.append(new - own[i])
            own[i] = new
        x = x + np.mean(moves, axis=0)
        c = c + np.sum(changes, axis=0) / 3
        np.testing.assert_allclose(flat(federation.model), x, atol=1e-12)
    np.testing.assert_allclose(c, own.mean(axis=0), atol=1e-12)


def test_ditto_is_gradient_descent_on_the_personal_objective(host: Host) -> None:
    lam = 0.5
    federation = Federation(host, {"type": "ditto", "options": {"lam": lam}})
    x = flat(federation.model)
    v = [x] * 3
    for _ in range(3):
        answers = federation.round()
        ends = []
        for i in range(3):
            w = x
            for batch in Data(i):
                w = w - LR * gradient(w, batch)
                v[i] = v[i] - LR * (gradient(v[i], batch) + lam * (v[i] - x))
            ends.append(w)
        x = np.mean(ends, axis=0)
        np.testing.assert_allclose(flat(federation.model), x, atol=1e-12)
        assert set(answers[0]["metrics"]) == {"loss", "personal_loss"}
    for i, client in enumerate(CLIENTS):
        evaluation = federation.caller.call_task(client, "evaluate", payloads={"update": federation.model})
        np.testing.assert_allclose(evaluation.result(120)["metrics"]["loss"], loss(v[i], Data(i)), atol=1e-12)


def loss(w: Vector, data: list[Any]) -> float:
    model = Linear()
    weight, bias = np.split(w, [FEATURES * CLASSES])
    model.set_params({"weight": torch.tensor(weight).reshape(CLASSES, FEATURES), "bias": torch.tensor(bias)})
    return model.test(data)["loss"]


@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_fednova_normalises_the_updates(host: Host, momentum: float) -> None:
    federation = Federation(host, "fednova", lambda: Linear(momentum=momentum))
    x = flat(federation.model)
    p = np.array(BATCHES) / sum(BATCHES)  # the weights of a weighted mean
    for _ in range(3):
        federation.round(weights=BATCHES)
        directions, norms = [], []
        for i in range(3):
            y, velocity, steps = x, np.zeros_like(x), len(Data(i))
            for batch in Data(i):
                velocity = momentum * velocity + gradient(y, batch)
                y = y - LR * velocity
            a = [sum(momentum**j for j in range(steps - k)) for k in range(steps)]
            directions.append((x - y) / (LR * sum(a)))
            norms.append(sum(a))
        x = x - p @ norms * LR * (p @ np.array(directions))
        np.testing.assert_allclose(flat(federation.model), x, atol=1e-12)


def test_fedbn_does_not_send_batch_normalisation(host: Host) -> None:
    federation = Federation(host, "fedbn", Normalised)
    clients = [Normalised() for _ in CLIENTS]
    x = {name: value for name, value in federation.model.items() if name.startswith("1.")}
    for _ in range(3):
        federation.round()
        for i, model in enumerate(clients):
            model.set_params({**model.get_params(), **x})
            model.train(Data(i))
        x = {name: sum(model.get_params()[name] for model in clients) / 3 for name in x}
    for name, value in x.items():
        torch.testing.assert_close(federation.model[name], value)
    kept = [federation.caller.call(client, "get-model")["0.running_mean"] for client in CLIENTS]
    assert not torch.equal(kept[0], kept[1])
    torch.testing.assert_close(kept, [model.get_params()["0.running_mean"] for model in clients])


def test_scaffold_drops_a_control_variate_that_the_server_did_not_merge(host: Host) -> None:
    """Neither side uses a late answer, so that the client and the server stay consistent."""
    once, twice = Federation(host, "scaffold"), make_algorithm("scaffold")
    once.round()
    local = Linear()
    start = local.get_params()

    def train(client: Algorithm) -> Any:
        local.set_params(start)
        run = LocalTraining(CLIENTS[0], local, lambda _: local.train(Data(0)))
        return client.train(run, once.algorithm.state())[1]["change"]

    first = train(twice)
    assert first.keys() == {"weight", "bias"}
    again = train(twice)
    assert all(torch.equal(first[name], again[name]) for name in first)


@pytest.mark.parametrize("name", ["scaffold", "ditto"])
def test_the_state_of_a_client_survives_its_restart(host: Host, name: str) -> None:
    algorithm, model = make_algorithm(name), Linear(seed=1).get_params()
    change = {each: torch.ones_like(value) for each, value in model.items()}
    args = algorithm.options()
    roles = [EpochTrainer(), EpochTrainer()]
    caller = Caller()
    trainers = {
        f"trainer{i}": (role, {"model": Linear(), "dataset": Data(i), "dataset_test": Data(i)})
        for i, role in enumerate(roles)
    }
    host("client", {**trainers, "caller": caller})

    def state(counted: str) -> Any:
        known = {rml.RoleInstanceID("client", f"trainer{i}"): counted for i in range(2)}
        return {
            "update": model,
            "state": {"control": change, "counted": known} if name == "scaffold" else None,
        }

    answer = caller.call_task("trainer0", "train2", args, state("")).result(120)
    counted = answer["state"]["id"] if name == "scaffold" else ""
    saved = Codec().decode(Codec().encode(roles[0].state_dict()).snapshot())
    roles[1].load_state_dict(saved)
    trainers["trainer1"][1]["dataset"][:] = Data(0)
    results = [caller.call_task(f"trainer{i}", "train2", args, state(counted)).result(120) for i in range(2)]
    for each in model:
        assert torch.equal(results[0]["update"][each], results[1]["update"][each])
    assert results[0]["metrics"] == results[1]["metrics"]
    assert results[0]["metrics"] != answer["metrics"]


class Clipped(Algorithm):
    """A custom algorithm that limits gradients to `most`."""

    needs_hooks = True

    def __init__(self, most: float = 1.0) -> None:
        self.most = most

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        def correct(gradients: Any) -> None:
            for gradient in gradients.values():
                gradient.clamp_(-self.most, self.most)

        local.train(correct=correct)
        return local.model.get_params(), None


def test_a_custom_algorithm_runs_if_the_client_allows_it(host: Host) -> None:
    spec = {"type": name_of(Clipped), "options": {"most": 0.0}}
    federation = Federation(host, spec, algorithms=[name_of(Clipped)])
    before = flat(federation.model)
    federation.round()
    np.testing.assert_allclose(flat(federation.model), before)


def test_a_message_cannot_make_a_client_import_anything(host: Host) -> None:
    federation = Federation(host, Clipped)
    with pytest.raises(
        rml.CallerError, match=r"allow it in the options of the role, with 'algorithms: \[.*Clipped\]'"
    ):
        federation.round()


def test_a_model_without_hooks_is_refused_with_both_names(host: Host) -> None:
    class Plain:
        def get_params(self) -> Any:
            return {"weight": np.zeros(1)}

        def set_params(self, params: Any) -> None: ...

        def train(self, data: Any, **options: Any) -> Any:
            return {}

    federation = Federation(host, "fednova", Plain)
    with pytest.raises(
        rml.HandlerError, match=r"'fednova' cannot train .*Plain, which has no method 'hooked'"
    ):
        federation.round()


def test_fedbn_without_batch_normalisation_needs_names() -> None:
    params = {"body.weight": 1, "head.weight": 2}
    with pytest.raises(ValueError, match=r"the model has no batch normalisation.*head\.weight"):
        make_algorithm("fedbn").travelling(params)
    algorithm = make_algorithm({"type": "fedbn", "options": {"local": "head.*"}})
    assert algorithm.travelling(params) == {"body.weight": 1}


def test_the_algorithm_in_the_manual_is_right_for_unequal_sampled_clients(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (code,) = re.findall(r"```python\n(# my_algorithms.*?)```", MANUAL.read_text(encoding="utf-8"), re.DOTALL)
    (tmp_path / "my_algorithms.py").write_text(code, encoding="utf-8")
    monkeypatch.syspath_prepend(str(tmp_path))
    federation = Federation(host, "my_algorithms.ProxMomentum", algorithms=["my_algorithms.ProxMomentum"])
    mu, beta = 0.1, 0.5
    x = flat(federation.model)
    velocity = np.zeros_like(x)
    for chosen in ([0, 1], [1, 2], [0, 1, 2]):
        weights = [BATCHES[i] for i in chosen]
        federation.round(chosen, weights)
        ends = []
        for i in chosen:
            w = x
            for batch in Data(i):
                w = w - LR * (gradient(w, batch) + mu * (w - x))
            ends.append(w)
        velocity = beta * velocity + np.average(ends, axis=0, weights=weights) - x
        x = x + velocity
        np.testing.assert_allclose(flat(federation.model), x, atol=1e-12)


@pytest.mark.parametrize(
    ("name", "state"),
    [
        ("scaffold", None),
        ("scaffold", {"id": "a" * 32, "change": [1]}),
        ("scaffold", {"id": "a" * 32, "change": 1}),
        ("scaffold", {"id": "a" * 1000, "change": {}}),
        ("scaffold", {"id": "a" * 32, "change": {"weight": torch.full((3, 4), torch.nan)}}),
        ("scaffold", {"id": "a" * 32, "change": {"weight": torch.zeros(4, 3)}}),
        ("scaffold", {"id": "a" * 32, "change": {"other": torch.zeros(1)}}),
        ("fednova", None),
        ("fednova", float("inf")),
        ("fednova", -1.0),
    ],
)
def test_a_server_refuses_an_invalid_client_state(name: str, state: Any) -> None:
    params = {"weight": torch.ones(3, 4), "bias": torch.ones(3)}
    answer = {"data_size": 1, "metrics": {}, "state": state}
    with pytest.raises(ValueError):
        make_algorithm(name).check(answer, params)


@pytest.mark.parametrize("name", ["fedprox", "scaffold", "ditto", "fednova"])
def test_the_server_may_have_its_model_on_another_device(name: str) -> None:
    """The device `meta` replaces a GPU here, since its tensors cannot be mixed with CPU tensors either."""
    before, merged = {"weight": torch.ones(2, device="meta")}, {"weight": torch.ones(2)}
    state = {"scaffold": {"id": "a", "change": merged}, "fednova": 2.0}.get(name)
    answers = {CLIENTS[0]: {"data_size": 1, "state": state}}
    after = make_algorithm(name).next_model(before, merged, answers, 3)
    assert after["weight"].shape == (2,)


@pytest.mark.parametrize("change", ["a client leaves", "data grow"])
def test_scaffold_has_the_goal_of_todays_clients(host: Host, change: str) -> None:
    """The mean of the control variates is made anew. With an old one, the model would end elsewhere."""
    federation = Federation(host, "scaffold")
    clients, weights = ([0, 1], [1, 1]) if change == "a client leaves" else ([0, 1, 2], [1, 5, 1])
    for _ in range(3):
        federation.round()
    assert federation.algorithm.state()["counted"].keys() == set(CLIENTS)
    federation.algorithm.clients = [CLIENTS[i] for i in clients]
    federation.round(clients, weights)
    assert federation.algorithm.state() == {"control": {}, "counted": {}}
    federation.round(clients, weights)
    assert federation.algorithm.state()["counted"].keys() == {CLIENTS[i] for i in clients}


def test_an_algorithm_of_ones_own_may_send_changes(host: Host) -> None:
    """Statistics are always those of the client's model, whatever the algorithm sends."""
    federation = Federation(host, Changes, Normalised, algorithms=[name_of(Changes)])
    before = federation.model
    answer = federation.caller.call_task(
        CLIENTS[0], "train2", federation.algorithm.options(), {"update": before}
    ).result(120)
    trained = federation.caller.call(CLIENTS[0], "get-model")
    torch.testing.assert_close(answer["update"]["0.running_var"], trained["0.running_var"])
    torch.testing.assert_close(answer["update"]["1.bias"], trained["1.bias"] - before["1.bias"])


class Changes(Algorithm):
    """Clients send the change of each entry."""

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.params()
        local.train()
        return {name: value - start[name] for name, value in local.params().items()}, None


@pytest.mark.parametrize("event", ["a client joins", "a client restarts", "answers are late"])
def test_the_control_variate_of_the_server_stays_the_mean_of_the_clients(event: str) -> None:
    """An error in it would never go away, and move the goal."""
    server: Any = make_algorithm("scaffold")
    clients: list[Any] = [make_algorithm("scaffold") for _ in CLIENTS]
    model = Linear(seed=0)

    def answers(*numbers: int) -> dict[Any, Any]:
        runs = {i: LocalTraining(CLIENTS[i], model, lambda _, i=i: model.train(Data(i))) for i in numbers}
        return {CLIENTS[i]: {"state": clients[i].train(run, server.state())[1]} for i, run in runs.items()}

    server.next_model({}, {}, answers(0, 1), 2 if event == "a client joins" else 3)
    if event == "a client restarts":
        clients[0] = make_algorithm("scaffold")
    if event == "answers are late":  # the client trains again before the server counts its first answer
        for late in [answers(0), answers(0)]:
            server.next_model({}, {}, late, 3)
    for _ in range(2 if event == "a client restarts" else 1):
        server.next_model({}, {}, answers(0, 1, 2), 3)
    own = [flat(each.own[server.counted[name]]) for name, each in zip(CLIENTS, clients, strict=True)]
    np.testing.assert_allclose(flat(server.control), np.mean(own, axis=0), atol=1e-12)


@pytest.mark.parametrize("options", [{"nesterov": True}, {"dampening": 0.5}])
def test_fednova_sends_one_plain_step_if_all_gradients_are_equal(options: dict[str, Any]) -> None:
    model: Any = Linear(momentum=0.9)
    model.optimizer.param_groups[0].update(options)
    before = model.get_params()["bias"]

    def epoch(_: str) -> Any:
        for _step in range(4):
            model.module.bias.grad = torch.ones_like(before)
            model.optimizer.step()
        return {}

    update, _ = make_algorithm("fednova").train(LocalTraining(CLIENTS[0], model, epoch), None)
    torch.testing.assert_close(update["bias"], before - LR)


def test_the_momentum_of_a_personal_model_stays_out_of_the_shared_one() -> None:
    ditto, model, plain = make_algorithm("ditto"), Linear(seed=0, momentum=0.9), Linear(seed=0, momentum=0.9)
    for _ in range(3):
        model.set_params(plain.get_params())
        update, _ = ditto.train(LocalTraining(CLIENTS[1], model, lambda _: model.train(Data(1))), None)
        plain.train(Data(1))
        torch.testing.assert_close(update, plain.get_params())


def test_a_training_that_fails_does_not_change_the_learning_rate() -> None:
    model = Linear()
    with pytest.raises(RuntimeError, match="shapes"):
        model.train([(torch.ones(2, FEATURES + 1).double(), torch.zeros(2))], lr=9.0)
    assert model.optimizer.param_groups[0]["lr"] == LR
