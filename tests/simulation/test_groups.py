"""One group trainer in place of the actors of many clients."""

from __future__ import annotations

import gc
import inspect
import json
import logging
import random
import threading
import weakref
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

import roleml.essentials as rml
from roleml.core.builders.errors import ConfigError
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.exceptions import HandlerError
from roleml.library.algorithms import Algorithm
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.models.torch import sharing
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.updates.step import Stage, Step
from roleml.shared.executors import ElasticPool, shared_pool
from roleml.simulation import Experiment, run
from roleml.simulation.groups import backend, loops, trainer
from roleml.simulation.groups.tasks import ClientTask
from roleml.simulation.groups.trainer import GroupTrainer
from tests.actors import DEADLINE_S

CLIENTS = 14
HERE = __name__


class Net(nn.Linear):
    """A layer whose outputs depend on a state outside of its state dict, of the given kind."""

    def __init__(self, kind):
        super().__init__(4, 2)
        self.kind, self.count, self.cache, self.generator = kind, 0, {}, np.random.default_rng(0)
        self.register_buffer("hidden", torch.ones(()), persistent=False)
        self.factor = random.random() if kind == "drawn" else 1.0
        self.lock = threading.Lock() if kind == "lock" else None
        calls = [0]
        self.tick = lambda: calls.__setitem__(0, calls[0] + 1) or calls[0]

    def forward(self, x):
        if self.kind == "counter" or (self.kind == "rare" and x[0, 0] > 0.8):
            self.count += 1
        if self.kind == "buffer":
            self.hidden += 1
        factor = {
            "cache": lambda: self.cache.setdefault("first", float(x.mean())),
            "generator": self.generator.random,
            "closure": self.tick,
        }.get(self.kind, lambda: 1.0)()
        return super().forward(x) * factor * self.factor * self.hidden.item() / (1 + self.count)


class Counting(torch.optim.SGD):
    steps = 0

    def step(self):
        self.steps += 1
        self.param_groups[0]["lr"] = 1 / self.steps
        super().step()
        self.param_groups[0]["lr"] = 0.1


class Model(SimpleTorchXYModel):
    made = weakref.WeakSet()

    def build_model(self, kind="none", client=None):
        self.made.add(self)
        module = Net(kind)
        module.factor += client or 0
        optimizer = Counting if kind == "optimiser" else torch.optim.SGD
        momentum = 0.9 if kind == "momentum" else 0
        return module, optimizer(module.parameters(), lr=0.1, momentum=momentum), nn.CrossEntropyLoss()

    def test(self, data):
        if Context.active_context().profile.name != "server":
            return super().test(data)
        gc.collect()
        return {"weights": self.module.weight.tolist(), "models": len(self.made)}


def batches(client=0, broken=None):
    if client == broken:
        raise OSError("no such file")
    x = torch.rand(2, 3, 4, generator=torch.Generator().manual_seed(client))
    return [(each, torch.tensor([0, 1, client % 2])) for each in x]


def configuration(model=None, data=None, clients=CLIENTS, **options):
    own = {
        "constructor": f"{HERE}.batches",
        "constructor_args": {"client": f"$c[1-{clients}]", **(data or {})},
    }
    impl = {"model": f"{HERE}.Model", "dataset": f"{HERE}.batches"}
    of_client = {"model": {"class": f"{HERE}.Model", "constructor_args": model or {}}, "dataset": own}
    return {
        "profiles": [{"name": "server"}, {"name": "client", "count": clients}],
        "roles": {
            "server": {
                "client-selector": "random-selector",
                "configurator": "configurator",
                "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
                "coordinator": {
                    "class": "coordinator",
                    "options": {"rounds": 3, "clients": 1.0, **options},
                    "impl": impl,
                },
            },
            "client.*": {"trainer": {"class": "epoch", "callers": "server", "impl": of_client}},
        },
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"]},
    }


def simulate(config, record=None, **section):
    config = {**config, "experiment": {**config["experiment"], **section}}
    return run(Experiment(Path(__file__), config).quieter(), record=record)


@pytest.fixture
def groups(monkeypatch):
    """The group trainers of the runs so far."""
    found, prepare = [], GroupTrainer.prepare
    monkeypatch.setattr(GroupTrainer, "prepare", lambda self: (found.append(self), prepare(self)))
    monkeypatch.setattr("roleml.simulation.actors.host.cores_for_worker", lambda _: 1)
    monkeypatch.setattr(Model, "made", weakref.WeakSet())
    return found


@pytest.mark.parametrize("large_bytes", [loops.LARGE_BYTES, 1], ids=["small", "in waves"])
def test_clients_without_a_state_share_one_model(large_bytes, groups, monkeypatch):
    for module in (loops, sharing):
        monkeypatch.setattr(module, "LARGE_BYTES", large_bytes)
    config = configuration(evaluate_every=1)
    config["roles"]["client.*"]["trainer"]["impl"]["dataset_test"] = f"{HERE}.batches"
    shared = simulate(config).result
    assert (len(groups), shared["models"]) == (1, 2)  # the other one is the server's
    assert shared["weights"] == simulate(configuration(), separate_actors=True).result["weights"]
    assert len(groups) == 1


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    "model",
    [
        {"client": f"$c[1-{CLIENTS}]"},
        *({"kind": kind} for kind in "rare closure momentum counter buffer cache".split()),
        *({"kind": kind} for kind in "generator drawn lock optimiser".split()),
    ],
    ids=str,
)
def test_a_state_outside_of_the_weights_stays_with_its_client(model, groups):
    grouped = simulate(configuration(model)).result
    assert groups
    assert grouped["weights"] == simulate(configuration(model), separate_actors=True).result["weights"]


class Personal(Model):
    """A model that keeps its own bias, as FedBN keeps its normalisation."""

    def set_params(self, params):
        super().set_params({**params, "bias": self.module.bias.detach().clone()})


class Mixing(Model):
    def build_model(self, hooked=False):
        def mix(module, state, *_):
            state["weight"] = (state["weight"] + module.weight.detach()) / 2

        class Mixed(nn.Linear):
            def load_state_dict(self, state, **options):
                mix(self, state := dict(state))
                return super().load_state_dict(state, **options)

        module = (nn.Linear if hooked else Mixed)(4, 2)
        if hooked:
            module.register_load_state_dict_pre_hook(mix)
        return module, torch.optim.SGD(module.parameters(), lr=0.1), nn.CrossEntropyLoss()


class MixingTrainer(EpochTrainer):
    trains_in_groups = made_on_demand = True

    def _take_part(self, request):
        answer = super()._take_part(request)
        self.model().optimizer.zero_grad()
        return answer

    @rml.Service(expand=True)
    def apply_update(self, _, update):
        own = self.model().get_params()
        self.model().set_params({name: (each + own[name]) / 2 for name, each in update.items()})


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("role", "model"),
    [
        ("epoch", {"class": Personal}),
        ("epoch", {"class": Mixing}),
        ("epoch", {"class": Mixing, "constructor_args": {"hooked": True}}),
        (MixingTrainer, {"class": Model}),
    ],
    ids=["set_params", "load_state_dict", "hook", "apply_update"],
)
def test_weights_that_a_task_does_not_replace_stay_with_their_client(role, model, groups):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["class"] = role
    config["roles"]["client.*"]["trainer"]["impl"]["model"] = model
    grouped = simulate(config).result
    assert bool(groups) == (role == "epoch")
    assert grouped["weights"] == simulate(config, separate_actors=True).result["weights"]


class Holding(Algorithm):
    """An algorithm that keeps or returns a part of the model, without a copy."""

    def __init__(self, kind):
        self.kind, self.held = kind, None

    def train(self, local, state):
        module = local.model.module
        if self.kind == "gradient hook":
            module.weight.register_hook(lambda gradient: gradient / 2)
        local.train()
        local.model.optimizer.zero_grad()
        if self.kind in ("parameter", "array"):
            self.held = self.held or [
                module.weight.data.numpy()[1:] if self.kind == "array" else module.weight
            ]
            with torch.no_grad():
                self.held[0] *= 0.9
        return module.state_dict() if self.kind == "tensors" else local.weights(), None


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("kind", ["nothing", "tensors", "array", "parameter", "gradient hook"])
def test_a_client_keeps_the_model_to_which_its_algorithm_refers(kind, groups):
    config = configuration(algorithm={"type": f"{HERE}.Holding", "options": {"kind": kind}})
    config["roles"]["client.*"]["trainer"]["options"] = {"algorithms": [f"{HERE}.Holding"]}
    grouped = simulate(config).result
    assert grouped["weights"] == simulate(config, separate_actors=True).result["weights"]
    assert grouped["models"] == (2 if kind == "nothing" else CLIENTS + 1)


class Marking(Algorithm):
    """An algorithm that lowers the learning rate within its model."""

    def train(self, local, state):
        local.model._estimator.learning_rate_init *= 0.7
        return super().train(local, state)


def arrays(client=0):
    return [(x.numpy(), y.numpy()) for x, y in batches(client)]


@pytest.mark.parametrize("algorithm", ["fedavg", f"{HERE}.Marking"])
def test_clients_share_an_mlp_unless_their_algorithm_is_an_own_one(algorithm, groups):
    config = configuration(algorithm=algorithm)
    server, client = config["roles"]["server"]["coordinator"], config["roles"]["client.*"]["trainer"]
    model = {"class": "mlp", "constructor_args": {"n_features": 4, "n_classes": 2, "momentum": 0.9}}
    server["impl"] = {"model": model, "dataset": f"{HERE}.arrays"}
    client["impl"]["model"], client["impl"]["dataset"]["constructor"] = model, f"{HERE}.arrays"
    client["options"] = {"algorithms": [f"{HERE}.Marking"]}
    assert simulate(config).result["loss"] == simulate(config, separate_actors=True).result["loss"]
    borrowers = [
        groups[0].roster.get_or_create(f"client{i + 1}").borrowers["trainer"] for i in range(CLIENTS)
    ]
    assert {not each.owns_model for each in borrowers} == {algorithm == "fedavg"}


class ScriptedLayer(torch.jit.ScriptModule):
    def __init__(self):
        super().__init__()
        self.refuses_hooks = nn.Tanh()  # torch compiles each layer of a ScriptModule


class Scripted(Model):
    def build_model(self):
        module, *rest = super().build_model()
        module.unused = ScriptedLayer()
        return module, *rest


def test_a_model_with_a_layer_that_refuses_hooks_trains(groups):
    config = configuration(clients=2)
    config["roles"]["client.*"]["trainer"]["impl"]["model"] = f"{HERE}.Scripted"
    assert simulate(config).result["weights"] == simulate(configuration(clients=2)).result["weights"]


def test_only_clients_that_were_asked_are_made(groups, monkeypatch, tmp_path):
    monkeypatch.setattr(trainer, "FEW_CLIENTS", 3)
    config = configuration(clients=40)
    config["roles"]["server"]["coordinator"]["options"]["clients"] = 2
    outcome = simulate(config, tmp_path)
    made = json.loads((tmp_path / "actors.json").read_text())["actors"]
    assert made.keys() == {"conductor", "client1", *(row["actor"] for row in outcome.metrics)}
    assert (outcome.actors, outcome.roles) == (42, 44)


def test_the_record_has_the_metrics_failures_and_calls_of_each_client(groups, tmp_path):
    def recorded(name, **section):
        outcome = simulate(configuration(data={"broken": 3}), tmp_path / name, **section)
        reports = json.loads((tmp_path / name / "actors.json").read_text())["actors"]
        rows = [
            {key: row[key] for key in row.keys() & {"actor", "step", "loss", "failed", "bytes"}}
            for row in outcome.metrics
        ]
        roles = {name: each["roles"].get("trainer", {}) for name, each in reports.items()}
        return {
            "metrics": sorted(json.dumps(row, sort_keys=True) for row in rows),
            "handled": {
                name: [own.get(key) for key in ("handled", "failures", "events")]
                for name, own in roles.items()
            },
            "failure": {key: reports["client3"]["last_failure"][key] for key in ("where", "type", "text")},
            "calls": sorted(
                str(call) for call in reports["server"]["calls"] if call["target"] != "server/aggregator"
            ),
            "warnings": outcome.warnings,
        }

    grouped = recorded("grouped")
    assert groups
    assert grouped == recorded("separate", separate_actors=True)
    assert "client3/trainer.train2 raised OSError: no such file" in grouped["warnings"][0]


@pytest.mark.parametrize(("reply_bytes", "tasks"), [(loops.REPLY_BYTES, {"ask"}), (1, {"ask", "continue"})])
def test_a_round_is_one_task_unless_its_answers_are_large(reply_bytes, tasks, groups, monkeypatch):
    expected, called = simulate(configuration()).result["weights"], []
    call_task = rml.Role.call_task

    def counted(role, target, channel, *more, **options):
        called.extend([channel] if role.name == "coordinator" else [])
        return call_task(role, target, channel, *more, **options)

    monkeypatch.setattr(rml.Role, "call_task", counted)
    monkeypatch.setattr(backend, "MOST_LOCAL_SUM_BYTES", 0)
    monkeypatch.setattr(loops, "REPLY_BYTES", reply_bytes)
    assert simulate(configuration()).result["weights"] == expected
    assert (set(called), called.count("ask")) == (tasks, 3)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("first_is_separate", [False, True])
def test_checkpoints_resume_in_the_other_way(first_is_separate, groups, tmp_path):
    model, actor = {"kind": "momentum"}, {"checkpoint": str(tmp_path)}
    simulate(configuration(model, rounds=2), actor=actor, separate_actors=first_is_separate)
    assert len(list(tmp_path.glob("client*.checkpoint"))) == CLIENTS
    more = {"actor": {**actor, "resume": True}, "separate_actors": not first_is_separate}
    resumed = simulate(configuration(model), **more)
    assert len(groups) == 1
    assert {row["step"] for row in resumed.metrics if row["actor"] == "client1"} == {3}
    assert resumed.result["weights"] == simulate(configuration(model)).result["weights"]


class Curious(ClientConfigurator):
    @rml.Service(expand=True)
    def configure(self, _, clients):
        return {each: {"num_epochs": self.call(each, "get-data-size")} for each in clients}


class Own(EpochTrainer):
    pass


class Untruthful(Curious):
    asks_only_pools = True


def test_a_trainer_of_ones_own_says_why_it_is_an_actor(groups):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["class"] = Own
    assert simulate(config).why_separate == "client1/trainer (Own) may call other roles"
    assert not groups


class Unchanged(Step):
    stage = Stage.ROUND

    def encode(self, values, transfer):
        return values, None


class Logging(Step):
    stage = Stage.ROUND

    def encode(self, values, transfer):
        transfer.role.metrics.log(1, sent_values=len(values))
        return values, None


@pytest.mark.parametrize(("step", "uses_role"), [("Unchanged", False), ("Logging", True)])
def test_an_own_step_that_uses_its_role_has_a_real_one(step, uses_role, groups):
    updates = [f"{HERE}.{step}"]
    config = configuration(updates=updates)
    config["roles"]["client.*"]["trainer"]["options"] = {"updates": updates}
    outcome = simulate(config)
    assert any("sent_values" in row for row in outcome.metrics) == uses_role
    assert bool(groups) != uses_role


@pytest.mark.parametrize("own", ["step", "trainer"])
def test_a_stack_is_not_refused_if_own_code_needs_separate_actors(own, caplog):
    updates = [f"{HERE}.Logging"] if own == "step" else []
    config = configuration(updates=updates, rounds=1)
    trainer_spec = config["roles"]["client.*"]["trainer"]
    trainer_spec["options"] = {"updates": updates}
    if own == "trainer":
        trainer_spec["class"] = f"{HERE}.MixingTrainer"
    stacked = simulate(config, stack=4)
    assert stacked.result["weights"] == simulate(config).result["weights"]
    assert "trained one after the other, as separate actors" in caplog.text


def test_a_call_to_a_single_client_of_a_group_names_the_declaration():
    with pytest.raises(HandlerError, match=r"is not an actor in this simulation; .* 'asks_only_pools'"):
        simulate(with_role(configuration(), "configurator", Untruthful))


def with_role(config, name, role):
    config["roles"]["server"][name] = role
    return config


@pytest.mark.parametrize(
    ("config", "section", "reason"),
    [
        (configuration(), {"devices": {"client1": {"latency_ms": 1}}}, "the run simulates devices"),
        (configuration(enough=0.9), {}, "server/coordinator has the option 'enough'"),
        (configuration(deadline_s=600), {}, "server/coordinator has the option 'deadline_s'"),
        (with_role(configuration(), "configurator", Curious), {}, "(Curious) may call single clients"),
        (
            configuration(),
            {"commands": ["call client2/trainer train"]},
            "'call client2/trainer train' may use",
        ),
    ],
    ids=["devices", "enough", "deadline", "role", "command"],
)
def test_a_run_that_needs_separate_actors_says_why(config, section, reason, groups, caplog):
    with caplog.at_level(logging.INFO, "roleml.simulation"):
        summary = simulate(config, **section).summary()
    for lines in (caplog.messages, summary.splitlines()):
        (line,) = (each for each in lines if "separate actor" in each)
        assert reason in line
    assert not groups


class WarmUp(Algorithm):
    """An algorithm whose clients keep their bias after the first round."""

    is_warm = False

    def travelling(self, params):
        return {"weight": params["weight"]} if self.is_warm else params

    def next_model(self, *arguments):
        self.is_warm = True
        return super().next_model(*arguments)


def test_clients_keep_their_weights_for_an_algorithm_that_later_sends_fewer():
    outcome = simulate(configuration(algorithm=f"{HERE}.WarmUp", clients=3))
    assert "may send only a part of the model" in outcome.why_separate


class Asker(rml.Role):
    asks_only_pools = True

    @rml.Task(expand=True)
    def run(self, _, tasks):
        pool, update = ClientPool(self), {"update": Model().get_params()}
        for task in tasks.split(","):
            message = rml.Message({}, update if task == "train2" else {})
            answers = list(pool.ask(task, dict.fromkeys(pool.all(), message)))
        return sorted(
            {f"{type(each.error).__name__}: {each.error}".replace(str(each.client), "") for each in answers}
        )


@pytest.mark.parametrize(
    ("tasks", "callers", "error"),
    [
        ("train2,train", "server", "CallerError:  has not kept its weights"),
        ("trane", "server", "ChannelNotFoundError:  has no task named 'trane'"),
        ("train2", "other", "CallerError: server/coordinator may not call .train2"),
    ],
)
def test_a_role_of_ones_own_gets_the_error_of_each_client(tasks, callers, error, groups):
    config = with_role(configuration(), "coordinator", Asker)
    config["roles"]["client.*"]["trainer"]["callers"] = callers
    errors = simulate(config, commands=[f"call coordinator run tasks={tasks}"]).result
    assert groups
    assert all(each.startswith(error) for each in errors), errors


def test_an_error_in_the_configuration_names_the_client(groups):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["options"] = {"algorithm": []}
    with pytest.raises(ConfigError, match="client1"):
        simulate(config)


class Endless:
    """Batches that never end."""

    begun, ended = threading.Event(), threading.Event()

    def __iter__(self):
        self.begun.set()
        try:
            while True:
                rml.check_cancelled()
                yield batches()[0]
        finally:
            self.ended.set()


class Impatient(rml.Role):
    asks_only_pools = True

    @rml.Task(expand=True)
    def run(self, _):
        pool = ClientPool(self)
        with pool.calls("train2") as answers:
            answers.ask(dict.fromkeys(pool.all(), rml.Message({}, {})))
            assert Endless.begun.wait(DEADLINE_S)
        return Endless.ended.wait(DEADLINE_S)


def test_a_cancelled_call_stops_its_clients(groups):
    config = with_role(configuration(), "coordinator", Impatient)
    config["roles"]["client.*"]["trainer"]["impl"]["dataset"] = f"{HERE}.Endless"
    assert simulate(config).result is True
    assert groups


def test_a_call_that_is_cancelled_between_two_waves_ends(monkeypatch):
    monkeypatch.setattr(loops, "LARGE_BYTES", 1)
    monkeypatch.setattr(shared_pool(), "limit", 1)
    clients = [RoleInstanceID(name, "trainer") for name in "ab"]
    tasks = [ClientTask(clients[0], client, "test", "", rml.Message({}, {}), 8) for client in clients]
    begun = []

    def cancel_after_task(task, answer, answer_bytes):
        call.cancel_and_wait(0)
        return answer, answer_bytes

    call = loops.ClientLoops(tasks, lambda task: (begun.append(task), 0), cancel_after_task)
    caller = threading.Thread(target=call.take_outcomes, daemon=True)
    caller.start()
    caller.join(DEADLINE_S)
    assert not caller.is_alive()
    assert begun == tasks[:1]


def test_a_round_fails_if_all_clients_do(groups):
    with pytest.raises(HandlerError, match=f"{CLIENTS} of {CLIENTS} clients failed"):
        simulate(configuration({"kind": "none", "client": "text"}))


def test_a_group_runs_the_guards_of_the_role_itself_without_an_actor(groups, monkeypatch):
    hosts = []
    monkeypatch.setattr(EpochTrainer, "_accept_steps", lambda role, *_: hosts.append(role.base))
    assert simulate(configuration(clients=2, rounds=1)).result["weights"]
    assert len(hosts) == 2
    assert set(hosts) == {client.workloads["trainer"] for client in groups[0].roster.created.values()}


def test_the_code_of_an_edited_copy_of_the_trainer_runs(groups, tmp_path, monkeypatch):
    source = Path(inspect.getfile(EpochTrainer)).read_text(encoding="utf-8")
    edited = source.replace("self.planner(), num_epochs,", "self.planner(), 2 * num_epochs,")
    (tmp_path / "twice_the_epochs.py").write_text(edited, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    config = configuration(clients=2)
    config["roles"]["client.*"]["trainer"]["class"] = "twice_the_epochs.EpochTrainer"
    weights = simulate(config).result["weights"]
    assert not groups
    config = configuration(clients=2)
    config["roles"]["server"]["configurator"] = {"class": "configurator", "options": {"num_epochs": 2}}
    assert weights == simulate(config).result["weights"]


@pytest.mark.parametrize("cores", [1, 3])
def test_there_is_one_loop_for_each_core(cores, monkeypatch):
    pool = ElasticPool(limit=cores, idle_s=0.01)
    monkeypatch.setattr(loops, "shared_pool", lambda: pool)
    clients = [RoleInstanceID(f"client{number}", "trainer") for number in range(12)]
    tasks = [ClientTask(clients[0], client, "test", "", rml.Message({}, {}), 0) for client in clients]
    side_by_side = threading.Barrier(cores)

    def name_thread(task):
        side_by_side.wait(DEADLINE_S)
        return threading.get_ident(), 0

    outcomes = loops.ClientLoops(tasks, name_thread, lambda _, answer, size: (answer, size)).take_outcomes()
    assert [outcome.failure for outcome in outcomes] == [None] * 12
    assert len({outcome.answer for outcome in outcomes}) == cores


def random_batches(client):
    scale = random.random() + np.random.random() + torch.rand(())
    return [(x * scale, y) for x, y in batches(client, broken=3)]


def test_datasets_that_are_constructed_in_a_row_have_their_own_seeds_and_errors(groups, monkeypatch):
    monkeypatch.setattr(trainer, "FEW_CLIENTS", 1)
    config = configuration(clients=5, rounds=1)
    config["roles"]["client.*"]["trainer"]["impl"]["dataset"]["constructor"] = f"{HERE}.random_batches"
    grouped = simulate(config)
    separate = simulate(config, separate_actors=True)
    assert (grouped.result["weights"], grouped.warnings) == (separate.result["weights"], separate.warnings)
    assert "no such file" in grouped.warnings[0]
