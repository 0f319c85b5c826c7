"""Each architecture over RabbitMQ, with a process for each actor. At least a third of them are killed.

With checkpoints, they are started again, and rounds end with the weights of a run in one process.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml import simulation
from roleml.core.context import ActorProfile, Context
from roleml.shared.yaml_files import save_yaml
from tests.actors import DEADLINE_S, Probe, wait_until
from tests.faults.resumable import Numbers
from tests.programs import Program, run_program

pytestmark = pytest.mark.broker

LONG = bool(os.environ.get("ROLEML_FAULTS"))
ROUNDS = 4

EPOCH = "tests.faults.resumable:Model.train"
WRITE = "roleml.core.actor.checkpoints:Checkpoints._write"
TELL = "roleml.library.rounds.coordinating:BaseCoordinator._tell"
ASK = "roleml.library.rounds.clients.answers:Answers.ask"
STEP = "roleml.library.architectures.hierarchy:EdgeAggregator._train_step"
MERGE = "roleml.library.architectures.round_peer:RoundPeer._merge_offers"
OFFER = "roleml.library.architectures.peer:BasePeer._train"
MASK = "roleml.library.secure.client:ClientSide.mask"

STEPS = {"aggregators": 2, "steps": 2}
PUSH = {"mode": "push"}


def case(name: str, options: Any, *, short: bool = False, updates: Any = None, **points: str) -> Any:
    """Return a run in which these actors are killed. Those that are not `short` need `make faults`."""
    study = {"architecture": {"type": name, "options": options}, **({"updates": updates} if updates else {})}
    ends = [f"{actor} {point.split('.')[-1]}" for actor, point in points.items()]
    words = [name, *map(str, options.values()), *filter(None, [updates]), *ends]
    return [pytest.param(study, points, id=", ".join(words))] * (short or LONG)


IN_ROUNDS = [
    *case("hierarchy", STEPS, short=True, updates="small", aggregator1=f"{STEP}:2:before",
          client3=f"{EPOCH}:3:after", server=f"{ASK}:2:after"),
    *case("gossip", {}, short=True, client1=f"{MERGE}:2:before", client2=f"{MERGE}:3:after",
          observer=f"{ASK}:1:after"),
    *case("local", {}, short=True, client1=f"{EPOCH}:2:after", observer=f"{TELL}:3:after"),
    *case("server", {}, client1=f"{EPOCH}:2:after", server=f"{ASK}:3:after"),
    *case("pooled", {}, pool=f"{EPOCH}:2:after", server=f"{TELL}:3:after"),
    *case("hierarchy", STEPS, aggregator1=f"{STEP}:2:after", aggregator2=f"{ASK}:3:after"),
    *case("hierarchy", STEPS, aggregator1=f"{WRITE}:2:after", server=f"{TELL}:1:after"),
    *case("gossip", {}, client1=f"{OFFER}:2:after", observer=f"{ASK}:4:after"),
    *case("gossip", {}, updates="int8", client2=f"{WRITE}:3:after", observer=f"{TELL}:2:after"),
]  # fmt: skip
IN_ANY_ORDER = [
    *case("async", {}, short=True, client1=f"{EPOCH}:1:after", server=f"{TELL}:2:after"),
    *case("gossip", PUSH, short=True, client1=f"{EPOCH}:1:after", observer=f"{TELL}:2:after"),
    *case("hierarchy", STEPS, updates="secure-sum", client1=f"{MASK}:1:before", aggregator2=f"{ASK}:3:after",
          server=f"{ASK}:2:after"),
]  # fmt: skip
FOR_GOOD = [
    *case("gossip", {}, short=True, client1=f"{MERGE}:2:before"),
    *case("gossip", PUSH, client1=f"{EPOCH}:1:after"),
    *case("async", {}, client1=f"{EPOCH}:1:after"),
    *case("local", {}, client1=f"{EPOCH}:2:after"),
    *case("hierarchy", STEPS, aggregator1=f"{STEP}:2:before", client3=f"{EPOCH}:3:after"),
    *case("hierarchy", STEPS, updates="secure-sum", client1=f"{MASK}:1:before"),
    *case("hierarchy", STEPS, updates="secure-sum", client1=f"{EPOCH}:2:after"),
]
APART = [
    (name, words)
    for name in ("gossip", "hierarchy", "async", "local", "pooled")
    for words in (["--processes"], ["--workers", "2"])
][: None if LONG else 1]


def experiment_in(folder: Path, study: Mapping[str, Any]) -> simulation.Experiment:
    numbers = Numbers(0)
    table = np.column_stack([numbers.x, numbers.y])
    np.savetxt(folder / "numbers.csv", table, delimiter=",", header="a,b,c,d,e,f,g,h,y", comments="")
    options = {"model": "tests.faults.resumable.Model", "data": "numbers.csv", "batch_size": 5}
    clients = 4 if study["architecture"]["type"] == "hierarchy" else 3
    options |= {"clients": clients, "rounds": ROUNDS, "validation": 0, **study}
    return simulation.Experiment(folder / "study.yaml", {"federated": options}).quieter()


@contextlib.contextmanager
def conductor_on(broker: str) -> Iterator[Probe]:
    actor = rml.Actor(Context.build(ActorProfile("conductor")), broker=broker)
    actor.add_role("conductor", probe := Probe())
    actor.start()
    try:
        yield probe
    finally:
        actor.stop(1)


def write_configs(folder: Path, configs: Mapping[str, Any]) -> None:
    for name, config in configs.items():
        members = {key: list(map(str, each)) for key, each in config["relationships"].items()}
        for role in config["roles"].values():
            for element in role.get("impl", {}).values() if isinstance(role, dict) else ():
                if isinstance(element, dict) and "serializer_destination" in element:
                    element["serializer_destination"] = Path(element["serializer_destination"]).name
        save_yaml(str(folder / f"{name}.yaml"), {**config, "relationships": members})


def disturbed(
    experiment: simulation.Experiment, broker: str, points: Mapping[str, str], *, restarts: bool = True
) -> tuple[Any, dict[str, Any]]:
    """Return the weights and the result of a run whose actors kill themselves at these points."""
    folder, configs = experiment.path.parent, experiment.actor_configs()
    (lead,) = configs.pop("conductor")["relationships"]["coordinator"]
    together = experiment.training_option("clients") if experiment.description.round_shape == "turns" else 0
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as watchers, stack:

        def start(name: str, point: str = "-") -> Program:
            words = ["run", f"{name}.yaml", "--broker", broker, "--ready-file", f"{name}.ready"]
            words += ["--checkpoint", "checkpoints", "--resume"] * restarts
            command = ["tests.faults.resumable", "SIGKILL", point, *words]
            return stack.enter_context(Program(folder, *command, TRAINERS_TOGETHER=str(together)))

        def watch(name: str) -> None:
            assert programs[name].end() == -9, programs[name].text
            if restarts and not over:
                start(name)

        write_configs(folder, configs)
        programs, over = {name: start(name, points.get(name, "-")) for name in configs}, []
        stack.callback(over.append, True)
        wait_until(lambda: all((folder / f"{name}.ready").exists() for name in configs), 4 * DEADLINE_S)
        killed = [watchers.submit(watch, name) for name in points]
        conductor = stack.enter_context(conductor_on(broker))
        result = conductor.call_task(lead, "run", key="run").result(4 * DEADLINE_S)
        for each in killed:
            each.result(DEADLINE_S)
        return conductor.call(lead, "get-model")["weights"], result


def undisturbed(experiment: simulation.Experiment) -> tuple[Any, dict[str, Any]]:
    outcome = simulation.run(experiment, record=experiment.path.parent / "undisturbed")
    with np.load(outcome.run.folder / "model.npz") as saved:
        return saved["weights"], outcome.result


def assert_learnt(weights: Any) -> None:
    """Each input raises the target, and the first weights are 0."""
    assert weights.mean() > 0.02


@pytest.mark.parametrize(("study", "points"), IN_ROUNDS)
@pytest.mark.first_rows(1)
def test_rounds_with_restarted_processes_end_with_the_weights_of_one_process(
    broker_url: str, tmp_path: Path, study: Any, points: Any
) -> None:
    experiment = experiment_in(tmp_path, study)
    (weights, result), (wanted, calm) = disturbed(experiment, broker_url, points), undisturbed(experiment)
    np.testing.assert_array_equal(weights, wanted)
    assert result["loss"] == calm["loss"]
    assert_learnt(weights)


@pytest.mark.parametrize(("name", "words"), APART)
def test_the_same_file_gives_the_same_weights_in_several_processes(
    broker_url: str, tmp_path: Path, name: str, words: list[str]
) -> None:
    experiment = experiment_in(tmp_path, {"architecture": {"type": name}})
    save_yaml(str(experiment.path), {"federated": experiment.short["federated"]})
    command = ["roleml", "simulate", "study.yaml", "--broker", broker_url, "--output", "apart", *words]
    code, text = run_program(tmp_path, *command)
    assert code == 0, text
    with np.load(tmp_path / "apart" / "model.npz") as saved:
        assert_learnt(saved["weights"])
        assert name == "async" or np.array_equal(saved["weights"], undisturbed(experiment)[0])
    assert (tmp_path / "apart" / "own-models.npz").exists() == (name in ("gossip", "local"))


@pytest.mark.parametrize(("study", "points"), IN_ANY_ORDER)
@pytest.mark.first_rows(1)
def test_a_run_that_cannot_be_repeated_exactly_learns_with_restarted_processes(
    broker_url: str, tmp_path: Path, study: Any, points: Any
) -> None:
    weights, result = disturbed(experiment_in(tmp_path, study), broker_url, points)
    assert result["round"] == ROUNDS - 1
    assert_learnt(weights)


@pytest.mark.parametrize(("study", "points"), FOR_GOOD)
def test_a_run_without_checkpoints_ends_without_the_processes_that_never_return(
    broker_url: str, tmp_path: Path, study: Any, points: Any
) -> None:
    weights, result = disturbed(experiment_in(tmp_path, study), broker_url, points, restarts=False)
    assert result["round"] == ROUNDS - 1
    assert_learnt(weights)
