"""Simulations whose clients are distributed over several processes."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import HandlerError
from roleml.simulation import Experiment, RunEndedError, WorkerEndedError, memory, run
from roleml.simulation.groups.choice import choose_groups
from roleml.simulation.worker_processes.placement import divide_among_workers
from tests.actors import wait_until
from tests.programs import Program

ROLES = '''
from __future__ import annotations

import os
import signal
import sys

import numpy as np

import roleml.essentials as rml
from roleml.library.conductor import Conductor


class Model:
    """Weights whose last bits depend on the order of all that was added to them."""

    def __init__(self):
        self.weights = np.linspace(0, 1, 1000)

    def get_params(self):
        return {"weights": self.weights.copy()}

    def set_params(self, params):
        self.weights = params["weights"].copy()

    def train(self, data, **_):
        for number in data:
            self.weights = np.sin(self.weights * number) + 0.1
        return {"loss": float(self.weights.mean())}

    def test(self, data):
        return {"digest": self.weights.tobytes().hex()}


def numbers(first):
    return [first, first + 0.1]


class Client(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        sys.stdout.write(f"pid {os.getpid()} of {self.profile.name}\\n")  # at once, beside other threads

    @rml.Service(expand=True)
    def pid(self, _):
        self.metrics.log(1, pid=os.getpid())
        sys.stderr.write(f"a warning of {self.profile.name}\\n")
        return os.getpid()

    @rml.Service(expand=True)
    def debug(self, _):
        breakpoint()

    @rml.Service(expand=True)
    def die(self, _, signal_number):
        os.kill(os.getpid(), signal_number)


class Commands(Conductor):
    def __init__(self):
        super().__init__("tests")
        for command in (self.train, self.pids, self.die, self.wait, self.debug):
            self.cli.add_command(command.__name__, command, expand_arguments=True)

    def train(self):
        return self.call_task("coordinator", "run", {"num_rounds": 3}).result()

    def pids(self):
        return {"here": os.getpid(), **{str(each): self.call(each, "pid") for each in self.clients}}

    def die(self, number: int):
        self.call(self.clients[-1], "die", {"signal_number": number})

    def wait(self):
        input()

    def debug(self):
        self.call(self.clients[0], "debug")

    @property
    def clients(self):
        return list(self.ctx.relationships.get_relationship("client"))


class Alone(rml.Role, rml.Runnable):
    def run(self):
        raise ValueError(f"{self.profile.name} is tired")
'''

CLIENTS = """
profiles: [{name: one, count: 3}]
roles: {one.*: {client: MODULE.Client}}
relationship_rules: {conductor: {client: one.*}}
experiment: {conductor: MODULE.Commands, commands: [pids]}
"""

FEDERATED = """
profiles: [{name: server}, {name: client, count: 5}]
roles:
  server:
    client-selector: {class: roleml.library.federated.selector.ClientSelector}
    configurator: {class: roleml.library.federated.configurator.ClientConfigurator}
    aggregator:
      class: roleml.library.federated.aggregator.CollectiveAggregator
      impl: {merger: {class: roleml.library.mergers.numpy.ArrayDictAverager}}
    coordinator:
      class: roleml.library.federated.coordinator.FLCoordinator
      impl: {model: {class: MODULE.Model}, dataset: {constructor: builtins.list}}
  client.*:
    trainer:
      class: roleml.library.trainers.epoch.EpochTrainer
      impl:
        model: {class: MODULE.Model}
        dataset: {constructor: MODULE.numbers, constructor_args: {first: '$c[2-6]'}}
relationship_rules: {server: {trainer: client.*}, conductor: {coordinator: server}}
relationship_links: {server: {client: trainer}}
experiment: {conductor: MODULE.Commands, commands: [train]}
"""

numbers = iter(range(10**6))
Write = Callable[[str], Path]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Write a configuration, and a module with the roles above, which has a unique name."""
    module = f"worker_roles_{next(numbers)}"
    (tmp_path / f"{module}.py").write_text(ROLES)
    monkeypatch.setattr(sys, "path", list(sys.path))

    def write(config: str) -> Path:
        (tmp_path / "config.yaml").write_text(config.replace("MODULE", module))
        return tmp_path / "config.yaml"

    return write


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.cold_starts
def test_any_number_of_workers_gives_the_same_weights(write: Write) -> None:
    experiment = Experiment.load(write(FEDERATED))
    one, two, three = (run(experiment, workers=workers).result for workers in (1, 2, 3))
    assert len(one["digest"]) == 16_000
    assert one == two == three


def test_output_and_events_of_clients_in_workers_arrive_as_usual(
    write: Write, capfd: pytest.CaptureFixture[str]
) -> None:
    outcome = run(Experiment.load(write(CLIENTS)).changed(devices={"one3": {"latency_ms": 50}}), workers=2)
    here, first, second, third = outcome.result.values()
    assert here == os.getpid()
    assert len({here, first, second}) == 3
    assert third == first
    assert [row["pid"] for row in outcome.metrics] == [first, second, third]
    assert outcome.seconds >= 0.1
    assert outcome.actors == 4
    output = capfd.readouterr()
    assert f"pid {second} of one2\n" in output.out
    assert "a warning of one2\n" in output.err
    assert not any(map(is_alive, (first, second)))


@pytest.mark.parametrize(
    ("number", "complaint"),
    [
        (signal.SIGKILL, r"worker 1 of 2 with one1, one3 was ended by signal SIGKILL; .* fewer workers"),
        (signal.SIGSEGV, r"worker 1 of 2 .* SIGSEGV; .* one worker"),
    ],
)
def test_a_dead_worker_ends_the_run(write: Write, number: int, complaint: str) -> None:
    experiment = Experiment.load(write(CLIENTS)).changed(commands=[f"die {int(number)}"])
    with pytest.raises(WorkerEndedError, match=complaint):
        run(experiment, workers=2)


@pytest.mark.parametrize(
    ("python", "error", "complaint"),
    [
        ("./missing", ChildProcessError, "cannot start a process for worker 1 of 2: .*missing"),
        ("false", WorkerEndedError, "worker 1 of 2 .* has ended with exit code 1"),
    ],
)
def test_a_worker_that_cannot_start_ends_the_run(
    write: Write, monkeypatch: pytest.MonkeyPatch, python: str, error: type[Exception], complaint: str
) -> None:
    monkeypatch.setenv("ROLEML_FORK", "0")
    monkeypatch.setattr(sys, "executable", python)
    with pytest.raises(error, match=complaint):
        run(Experiment.load(write(CLIENTS)), workers=2)


def test_a_breakpoint_in_a_worker_is_an_error(write: Write) -> None:
    with pytest.raises(HandlerError, match=r"breakpoint\(\) needs the terminal, .* --workers 1"):
        run(Experiment.load(write(CLIENTS)).changed(commands=["debug"]), workers=2)


def test_actors_with_their_own_roles_are_distributed_too(write: Write) -> None:
    actors = "profiles: [{name: a, roles: {x: MODULE.Alone}}, {name: b, roles: {x: MODULE.Client}}]"
    with pytest.raises(RunEndedError, match=r"run\(\) of a/x failed: ValueError: a is tired"):
        run(Experiment.load(write(actors)), workers=2)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("end", [Program.kill, Program.interrupt])
@pytest.mark.cold_starts
def test_no_worker_outlives_the_program(write: Write, tmp_path: Path, end: Callable[[Program], None]) -> None:
    file, temporary = write(CLIENTS.replace("[pids]", "[wait]")), tmp_path / "temporary"
    temporary.mkdir()
    command = ("roleml", "simulate", file.name, "--workers", "2")
    with Program(file.parent, *command, TMPDIR=str(temporary)) as program:
        pids = {int(re.findall(r"pid (\d+) of", program.line_with("pid "))[0]) for _ in range(3)}
        assert len(pids) == 2
        end(program)
        program.end()
    wait_until(lambda: not any(map(is_alive, pids)))
    assert not list(temporary.iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the memory is not known")
def test_more_workers_than_memory_allows_are_refused(write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROLEML_FORK", "0")
    monkeypatch.setattr(memory, "available_bytes", lambda: 10e6)
    with pytest.raises(
        ConfigError,
        match=r"experiment.workers: .* for 3 workers.* each needs \d\d+ MB, and 10 MB are free; .* most 1",
    ):
        run(Experiment.load(write(CLIENTS)), workers=3)


def test_actors_with_unique_roles_are_not_moved_to_workers(
    write: Write, caplog: pytest.LogCaptureFixture
) -> None:
    configs = Experiment.load(write(FEDERATED)).complete_configs()
    assert divide_among_workers(configs, 2) == [["client1", "client3", "client5"], ["client2", "client4"]]
    assert divide_among_workers(configs, 8) == [[f"client{number}"] for number in range(1, 6)]
    assert divide_among_workers({"a": {"name": "a", "roles": {"x": "m.X"}}}, 2) == []
    assert "no actors have the same roles" in caplog.text


def test_groups_have_about_the_same_number_of_samples(tmp_path: Path) -> None:
    sizes = {"a": 600, "b": 100, "c": 300, "d": 100, "e": 100}
    rows = (f"{site},{i},{i % 2}\n" for site, size in sizes.items() for i in range(size))
    (tmp_path / "sites.csv").write_text("site,x,y\n" + "".join(rows))
    options = {"model": "mlp", "data": "sites.csv", "target": "y", "by": "site", "workers": 2}
    experiment = Experiment(tmp_path / "config.yaml", {"federated": options})
    groups = choose_groups(experiment, experiment.configs(print), "embedded://").members
    assert list(groups.values()) == [["client1"], ["client2", "client3", "client4", "client5"]]


class Here:
    pass


Here.__module__ = "__main__"


@pytest.mark.parametrize(
    ("role", "complaint"),
    [
        ("__main__.Trainer", r"a.roles.x: a worker cannot import Trainer from this notebook or script. Move"),
        (Here, "a.roles.x: a worker cannot import Here from this notebook"),
        (
            {"class": "m.X", "impl": {"model": {"impl": open}}},
            "",
        ),
        (
            {"class": "m.X", "impl": {"model": {"impl": lambda: 1}}},
            r"a.roles.x.impl.model.impl: a worker cannot get this function: .* Name a class or function that",
        ),
    ],
)
def test_a_role_that_a_worker_cannot_import_is_refused(role: Any, complaint: str) -> None:
    configs = {name: {"name": name, "roles": {"x": role}} for name in "ab"}
    if complaint:
        with pytest.raises(ConfigError, match=complaint):
            divide_among_workers(configs, 2)
    else:
        assert divide_among_workers(configs, 2) == [["a"], ["b"]]
