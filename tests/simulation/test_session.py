"""Complete applications, in one process or with a process for each actor."""

from __future__ import annotations

import json
import signal
import sys
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import RoleInteractionError
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment, RunEndedError, run
from roleml.simulation.process_per_actor import run_apart
from tests.programs import Program

ROLES = """
import random
import roleml.essentials as rml
from roleml.library.conductor import Conductor

class Worker(rml.Role):
    def __init__(self, index=0):
        super().__init__()
        self.index = index

    @rml.Service(expand=True)
    def square(self, _, data):
        return self.index ** 2, len(data)

    @rml.Service(expand=True)
    def fail(self, _):
        raise RuntimeError("out of paint")

class Adds(Conductor):
    def __init__(self, title="adds"):
        super().__init__(title)
        self.cli.add_command("start", self.start, expand_arguments=True)
        self.cli.add_command("fail", self.fail, expand_arguments=True)
        self.cli.add_command("quiet", lambda: None, expand_arguments=True)

    def start(self, times: int = 1):
        total = 0
        for _ in range(times):
            for worker in self.ctx.relationships.get_relationship("worker"):
                square, _ = self.call(worker, "square", payloads={"data": bytes(1000)})
                total += square
        return {"total": total, "random": random.random()}

    def fail(self):
        self.call(next(iter(self.ctx.relationships.get_relationship("worker"))), "fail")
"""

CONFIG = """
profiles: [{name: w1}, {name: w2}, {name: w3}]
roles:
  w.: {worker: {class: MODULE.Worker, options: {index: '$c[1-3]'}}}
relationship_rules:
  conductor: {worker: 'w.*'}
experiment:
  conductor: MODULE.Adds
  commands: [start, quiet]
  seed: 3
"""

numbers = iter(range(10**6))


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a folder with an application, whose module has a unique name."""
    name = f"simulated_roles_{next(numbers)}"
    (tmp_path / f"{name}.py").write_text(ROLES)
    (tmp_path / "config.yaml").write_text(CONFIG.replace("MODULE", name))
    monkeypatch.setattr(sys, "path", list(sys.path))
    return tmp_path


def change(folder: Path, old: str, new: str) -> Path:
    file = folder / "config.yaml"
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))
    return file


def test_an_experiment_is_deployed_and_run(folder: Path) -> None:
    before = {thread for thread in threading.enumerate() if thread.name == "roleml-simulated-links"}
    outcome = run(Experiment.load(folder / "config.yaml"))
    assert outcome.result["total"] == 14
    assert (outcome.actors, outcome.roles) == (4, 3)
    assert 3000 < outcome.bytes_sent < 10_000
    assert outcome.seconds > 0
    assert not list(folder.glob("run-*.yaml"))
    assert {thread for thread in threading.enumerate() if thread.name == "roleml-simulated-links"} == before


@pytest.mark.parametrize("workers", [1, 2])
def test_a_conductor_that_overrides_deploy_deploys_the_roles(folder: Path, workers: int) -> None:
    (module,) = folder.glob("simulated_roles_*.py")
    with module.open("a") as file:
        file.write("""
class Doubles(Adds):
    def deploy(self, spec):
        for roles in spec["roles"].values():
            roles["worker"]["options"] = {"index": 2 * int(roles["worker"]["options"]["index"])}
        return super().deploy(spec)
""")
    experiment = Experiment.load(change(folder, "Adds", "Doubles"))
    outcome = run(experiment, workers=workers)
    assert outcome.result["total"] == 4 * 14
    assert (outcome.actors, outcome.roles) == (4, 3)


def test_the_seed_determines_the_result(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml")
    first, again, other = (run(experiment.changed(seed=seed)).result["random"] for seed in (1, 1, 2))
    assert first == again != other


def test_commands_can_be_replaced(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml").changed(commands=["start --times 2"])
    assert run(experiment).result["total"] == 28


def test_an_error_of_a_command_is_raised(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml").changed(commands=["fail"])
    with pytest.raises(RoleInteractionError, match="out of paint"):
        run(experiment)
    assert run(experiment.changed(commands=["start"])).result["total"] == 14  # nothing was left behind


def test_a_role_that_cannot_be_created_ends_the_run(folder: Path) -> None:
    change(folder, "{index:", "{indx:")
    with pytest.raises(ConfigError, match=r"w1.roles.worker.options.indx: unknown option 'indx'"):
        run(Experiment.load(folder / "config.yaml"))


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        (
            "seed: 3",
            "sed: 3",
            "10:3: experiment.sed: unknown key 'sed' of an experiment; did you mean 'seed'?",
        ),
        ("seed: 3", "devices: {w1: {sped: 1}}", "experiment.devices.w1.sped: unknown key 'sped' of a device"),
        ("seed: 3", "actor: {log_level: INFO}", "'log_level' is not a key that all actors can share"),
        (
            "seed: 3",
            "devices: {w1: {mean_on_s: 3}}",
            "10:18: experiment.devices.w1.mean_on_s: 'mean_on_s' needs",
        ),
        ("seed: 3", "actor: {name: x}", "'name' is not a key that all actors can share"),
        ("seed: 3", "actor: {debug: 3}", "10:18: experiment.actor.debug: expected"),
        ("profiles", "profile", "unknown key 'profile' of a run configuration"),
    ],
)
def test_an_error_in_an_experiment_has_its_place(folder: Path, old: str, new: str, complaint: str) -> None:
    file = change(folder, old, new)
    with pytest.raises(ConfigError) as caught:
        Experiment.load(file)
    assert complaint in str(caught.value)


def test_an_experiment_can_be_a_mapping(folder: Path) -> None:
    config = load_yaml(folder / "config.yaml")
    config["experiment"]["seed"] = 7
    made = Experiment(folder / "config.yaml", config)
    assert made.seed == 7
    assert run(made).result == run(Experiment.load(folder / "config.yaml").changed(seed=7)).result
    with pytest.raises(ConfigError, match="unknown key 'sed' of an experiment"):
        Experiment(folder / "config.yaml", {**config, "experiment": {"sed": 7}})


def test_an_experiment_takes_its_settings_as_arguments() -> None:
    config = {"profiles": [{"name": "a"}], "experiment": {"seed": 1, "workers": 2}}
    devices, actor = {"a": {"speed": 0.5}}, {"log_console_level": "ERROR"}
    experiment = Experiment(Path("x.yaml"), config, None, "own.Conductor", ("start",), 3, devices, actor)
    assert (experiment.conductor, experiment.commands) == ("own.Conductor", ["start"])
    assert (experiment.seed, experiment.devices, experiment.actor) == (3, devices, actor)
    assert (experiment.workers, config["experiment"]["seed"]) == (2, 1)
    assert replace(experiment, seed=4).seed == 4
    assert Experiment(Path("x.yaml"), config).seed == 1


def test_devices_slow_a_run_down(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml")
    slow = experiment.changed(devices={"w1": {"seconds": {"square": 0.3}}, "w2": {"latency_ms": 150}})
    outcome = run(slow)
    assert outcome.result["total"] == 14
    assert outcome.seconds >= 0.3 + 2 * 0.15  # one call after the other: there and back


def test_devices_change_the_time_but_not_the_result(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml")
    slow = experiment.changed(
        devices={
            "w1": {"speed": [0.3, 0.6], "latency_ms": [1, 5], "jitter_ms": 10},
            "w2": {"mean_on_s": 0.05, "mean_off_s": 0.05, "down_mbps": 1},
            ".*": {"seconds": {"square": [0.01, 0.05]}},
        }
    )
    assert run(slow).result == run(experiment).result == run(slow).result


def test_the_deployment_takes_no_simulated_time(folder: Path) -> None:
    experiment = Experiment.load(folder / "config.yaml").changed(
        commands=["quiet"], devices={".*": {"latency_ms": 10**9}}
    )
    assert run(experiment).roles == 3  # and nobody is waited for in the end


def test_an_error_in_the_device_file_of_an_experiment_has_its_place(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = folder / "devices.yaml"
    file.write_text("w1:\n  sped: 0.5\n")
    assert main(["simulate", str(folder / "config.yaml"), "--devices", str(file)]) == 2
    assert f"{file}:2:3: w1.sped: unknown key 'sped' of a device; did you mean" in capsys.readouterr().err


def test_the_conductor_must_be_a_subclass_of_conductor(folder: Path) -> None:
    file = change(folder, ".Adds", ".Worker")
    with pytest.raises(ConfigError, match=r"experiment.conductor: Worker is not a subclass of .*Conductor"):
        run(Experiment.load(file))


def test_without_commands_the_conductor_reads_them_from_the_terminal(folder: Path) -> None:
    file = change(folder, "  commands: [start, quiet]\n", "")
    with Program(folder, "roleml", "simulate", str(file)) as program:
        program.write("start --times 3\n")
        program.close_input()
        assert program.end() == 0, program.text
    assert "3 roles on 4 actors" in program.text


def test_a_mistyped_command_in_a_pipe_fails_the_run(folder: Path) -> None:
    file = change(folder, "  commands: [start, quiet]\n", "")
    with Program(folder, "roleml", "simulate", str(file)) as program:
        program.write("unknown\nstart --times 3\n")
        program.close_input()
        assert program.end() == 1, program.text
    assert "unknown command 'unknown'" in program.text


def test_a_script_ends_at_the_first_command_that_fails(folder: Path) -> None:
    file = change(folder, "  commands: [start, quiet]\n", "")
    with Program(folder, "roleml", "simulate", str(file)) as program:
        program.write("fail\nunknown\n")
        program.close_input()
        assert program.end() == 1, program.text
    assert "out of paint" in program.text
    assert "unknown command" not in program.text


def test_breakpoints_work(folder: Path) -> None:
    (module,) = folder.glob("simulated_roles_*.py")
    line = "        return self.index ** 2"
    module.write_text(module.read_text().replace(line, f"        breakpoint()\n{line}"))
    with Program(folder, "roleml", "simulate", "config.yaml") as program:
        program.write("p self.index * 100\nc\n" * 3)
        assert program.end() == 0, program.text
    for number in (100, 200, 300):
        assert str(number) in program.text


def test_the_command_line_prints_the_outcome(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", str(folder / "config.yaml"), "--json", "--seed", "5"]) == 0
    outcome = json.loads(capsys.readouterr().out)
    assert outcome["result"]["total"] == 14
    assert outcome["actors"] == 4


@pytest.mark.parametrize(
    ("arguments", "code", "complaint"),
    [
        (["nowhere.yaml"], 2, "nowhere.yaml: No such file"),
        (["config.yaml", "-c", "fail"], 1, "out of paint"),
        (["config.yaml", "-c", "strat"], 1, "unknown command 'strat'; did you mean 'start'?"),
        (["config.yaml", "--processes"], 2, "--broker"),
        (["config.yaml", "--broker", "amqp://127.0.0.1:9"], 3, "cannot connect"),
        (["config.yaml", "--devices", "nowhere.yaml"], 2, "nowhere.yaml: No such file"),
    ],
)
def test_errors_are_reported(
    folder: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    code: int,
    complaint: str,
) -> None:
    monkeypatch.chdir(folder)
    assert main(["simulate", *arguments]) == code
    assert complaint in capsys.readouterr().err


def test_device_profiles_need_one_process(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "devices.yaml").write_text("w1: {speed: 0.5}")
    arguments = [str(folder / "config.yaml"), "--devices", str(folder / "devices.yaml"), "--processes"]
    assert main(["simulate", *arguments, "--broker", "amqp://127.0.0.1:9"]) == 2
    assert "remove --processes" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("option", "complaint"),
    [("--workers", "there are no workers; remove one of the two"), ("--stack", "only within one process")],
)
def test_workers_and_batches_exclude_a_process_for_each_actor(
    folder: Path, capsys: pytest.CaptureFixture[str], option: str, complaint: str
) -> None:
    arguments = [str(folder / "config.yaml"), option, "2", "--processes"]
    assert main(["simulate", *arguments, "--broker", "amqp://127.0.0.1:9"]) == 2
    assert complaint in capsys.readouterr().err


def test_an_interruption_stops_all_actors(folder: Path) -> None:
    change(folder, "commands: [start, quiet]", "commands: ['start --times 100000000']")
    with Program(folder, "roleml", "simulate", "config.yaml", "--verbose") as program:
        program.line_with(" actors have started")
        program.interrupt()
        assert program.end() == 128 + signal.SIGINT, program.text
    assert "interrupted; all actors were stopped. Only a run with --checkpoint can be" in program.text
    assert "Traceback" not in program.text


def test_an_interruption_ends_long_pauses(folder: Path) -> None:
    change(folder, "seed: 3", "devices: {w1: {seconds: {square: 100000}}, w2: {latency_ms: 1.0e+8}}")
    with Program(folder, "roleml", "simulate", "config.yaml", "--verbose") as program:
        program.line_with(" actors have started")
        program.interrupt()
        assert program.end() == 128 + signal.SIGINT, program.text


LIST = """
profiles:
  - name: worker
    roles: {worker: {class: MODULE.Worker, options: {index: 3}}}
  - name: asker
    relationships: {worker: worker/worker}
    roles: {asker: MODULE.Asker}
experiment: {seed: 1, devices: {worker: {seconds: {square: 0.05}}}}
"""

ASKER = """

class Asker(rml.Role, rml.Runnable):
    def run(self):
        square, _ = self.call("worker", "square", payloads={"data": bytes(1000)})
        print(f"the square is {square}", flush=True)
"""


@pytest.fixture
def actor_list(folder: Path) -> Path:
    """A list of actors that configure themselves."""
    (module,) = folder.glob("simulated_roles_*.py")
    module.write_text(ROLES + ASKER)
    file = folder / "list.yaml"
    file.write_text(LIST.replace("MODULE", module.stem))
    return file


def test_actors_with_their_own_roles_run_until_they_have_finished(
    actor_list: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    outcome = run(Experiment.load(actor_list))
    assert "the square is 9" in capsys.readouterr().out
    assert (outcome.result, outcome.actors, outcome.roles) == (None, 2, 2)
    assert outcome.bytes_sent > 1000
    assert outcome.messages_sent >= 2
    assert outcome.seconds >= 0.05


def test_a_failed_run_is_reported_when_the_others_have_finished(
    actor_list: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = actor_list.read_text()
    position = text.index("  - name: asker")
    failing = text[position : text.index("experiment")].replace("worker/worker", "worker/waker")
    actor_list.write_text(text[:position] + failing.replace("name: asker", "name: first") + text[position:])
    with pytest.raises(RunEndedError, match=r"run\(\) of first/asker failed: .*no role named 'waker'"):
        run(Experiment.load(actor_list))
    assert "the square is 9" in capsys.readouterr().out


def test_a_failed_run_without_others_ends_the_simulation(actor_list: Path) -> None:
    actor_list.write_text(actor_list.read_text().replace("worker/worker", "worker/waker"))
    with pytest.raises(RunEndedError, match=r"run\(\) of asker/asker failed: .*no role named 'waker'"):
        run(Experiment.load(actor_list))


def test_actors_without_a_runnable_role_are_refused(actor_list: Path) -> None:
    text = actor_list.read_text()
    actor_list.write_text(text[: text.index("  - name: asker")])
    with pytest.raises(ConfigError, match="no role of any of these actors is Runnable"):
        run(Experiment.load(actor_list))


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        (
            "roles: {asker",
            "rolls: {asker",
            "list.yaml:7:5: profiles[1].rolls: unknown key 'rolls' of an actor",
        ),
        (
            "name: asker",
            "name: worker",
            "list.yaml:5:5: profiles[1].name: there are two actors named 'worker'; rename one of them",
        ),
        (
            "seed: 1",
            "commands: [start]",
            "list.yaml:8:14: experiment.commands: remove this key: these actors already have",
        ),
    ],
)
def test_an_error_in_a_list_of_actors_has_its_place(
    actor_list: Path, old: str, new: str, complaint: str
) -> None:
    actor_list.write_text(actor_list.read_text().replace(old, new))
    with pytest.raises(ConfigError) as caught:
        Experiment.load(actor_list)
    assert complaint in str(caught.value)


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["-c", "start"], "there is no Conductor"),
        (["--processes", "--broker", "amqp://127.0.0.1:9"], "roleml batch list.yaml --exit-when-done"),
    ],
)
def test_options_that_need_a_conductor_are_refused_without_one(
    actor_list: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], complaint: str
) -> None:
    assert main(["simulate", str(actor_list), *arguments]) == 2
    assert complaint in capsys.readouterr().err


@pytest.mark.broker
def test_a_process_for_each_actor_gives_the_same_result(folder: Path, broker_url: str) -> None:
    outcomes: list[Any] = []
    for how in (["--broker", broker_url], ["--broker", broker_url, "--processes"]):
        with Program(folder, "roleml", "simulate", "config.yaml", "--json", "--quiet", *how) as program:
            assert program.end() == 0, program.text
        outcomes.append(json.loads(program.text.splitlines()[-1]))
    assert outcomes[0]["result"]["total"] == outcomes[1]["result"]["total"] == 14
    # without a record, which separate processes send through the broker
    apart = run_apart(Experiment.load(folder / "config.yaml"), broker_url)
    assert abs(outcomes[0]["bytes_sent"] - apart.bytes_sent) < 6000  # its Conductor asks for their reports


LOGGING = """

class Logging(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        for step in (1, 2):
            self.metrics.log(step, loss=1 / step, who=["w1", "w2"])


class Unlike(rml.Role, rml.Runnable):
    metrics = rml.Event()

    def run(self):
        self.metrics.emit({"count": 3})
"""


def test_without_a_conductor_the_result_is_a_table_of_metrics(folder: Path) -> None:
    (module,) = folder.glob("simulated_roles_*.py")
    module.write_text(ROLES + LOGGING)
    roles = {"logging": f"{module.stem}.Logging", "unlike": f"{module.stem}.Unlike"}
    outcome = run(Experiment(folder / "config.yaml", {"profiles": [{"name": "alone", "roles": roles}]}))
    assert [{**row, "time": 0} for row in outcome.metrics] == [
        {"time": 0, "actor": "alone", "role": "logging", "step": 1, "loss": 1.0, "who": ["w1", "w2"]},
        {"time": 0, "actor": "alone", "role": "logging", "step": 2, "loss": 0.5, "who": ["w1", "w2"]},
    ]
    assert "loss" not in outcome.to_json()


WITHOUT_DEVICE = """
from roleml.library.models.torch.devices import choose_device

class Trains(rml.Role, rml.Runnable):
    def run(self):
        choose_device("xpu")
"""
NO_DEVICE = "models with the device 'xpu' are trained on the CPU, as torch finds no xpu device"


@pytest.mark.extra
@pytest.mark.parametrize("workers", [1, 2])
def test_the_result_has_each_warning_once(
    folder: Path, workers: int, capfd: pytest.CaptureFixture[str]
) -> None:
    (module,) = folder.glob("simulated_roles_*.py")
    module.write_text(ROLES + WITHOUT_DEVICE)
    profiles = [{"name": f"c{i}", "roles": {"trainer": f"{module.stem}.Trains"}} for i in range(4)]
    experiment = Experiment(folder / "config.yaml", {"profiles": profiles}).quieter()
    for _ in range(2):  # also in a second run
        assert run(experiment, workers=workers).warnings == [NO_DEVICE]
        assert capfd.readouterr().out.count(NO_DEVICE) == workers


def test_warnings_are_shown_at_the_end_and_in_the_files_of_a_run(
    actor_list: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (module,) = actor_list.parent.glob("simulated_roles_*.py")
    module.write_text(
        f"{module.read_text()}        for n in range(7): self.logger.warning('trap %d <b>', n)\n"
    )
    folder = actor_list.parent / "runs"
    assert main(["simulate", str(actor_list), "--quiet", "-o", str(folder)]) == 0
    last = capsys.readouterr().out.splitlines()[-6:]
    assert last == [*(f"  warning: trap {n} <b>" for n in range(5)), "  and 2 more warnings in the log"]
    warnings = [f"trap {n} <b>" for n in range(7)]
    assert json.loads((folder / "outcome.json").read_text())["warnings"] == warnings
    assert '<p class="bad">trap 6 &lt;b&gt;</p>' in (folder / "report.html").read_text()
