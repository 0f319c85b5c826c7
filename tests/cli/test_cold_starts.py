"""Each command does its work once in a new interpreter.

All other tests call a command where most modules are imported already: in pytest's process, or after a warm
start. There, nobody notices a missing import, or imports that only work in one order.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack

import pytest

from roleml.cli.main import parser
from tests.broker.fixtures import vhost_on
from tests.programs import ROOT, Program, run_program, write_application
from tests.released.flags import parsers

pytestmark = [pytest.mark.slow, pytest.mark.extra, pytest.mark.cold_starts]

# Each table has commands in their order, with a part of their output. A command with & stays running.
WITHOUT_A_BROKER = {
    "new blank app": "app",
    "check app/config.yaml": "0 errors",
    "graph app/config.yaml": "office",
    "show app/config.yaml": "office",
    "simulate app/config.yaml": "runs/",
    "demo --rounds 1": "accuracy",
    "data patients.csv --target diagnosis": "diagnosis",
    "stats patients.csv": "diagnosis",
    "train patients.csv --target diagnosis --model mlp --clients 2 --rounds 1": "accuracy",
    "predict last patients.csv": "patients.csv",
    "export last patients.onnx": "probabilities",
    "runs": "complete",
    "report last": "report.html",
    "logs last": "server",
    "compare last": "accuracy",
    "sweep training.yaml --seeds 1": "accuracy",
    "key alice": "alice",
    "help train": "--rounds",
    "explain RML-L001": "RML-L001",
    "completion bash": "complete",
}
WITH_ACTORS = {
    "broker provision tour.yaml --vhost app": "app",
    "broker load definitions.json --to {management}": "loaded",
    "batch tour.yaml &": "has finished round",
    "run echo.yaml &": "(echo) is READY",
    "call echo/echo echo text=answered": "answered",
    "tail client1/trainer trained -n 1": "client1/trainer",
    "status --management {management}": "client1/trainer",
    "top --management {management} &": "client1/trainer",
    "doctor --management {management}": "RabbitMQ",
    "record -o live --for 1 --management {management}": "live",
    "prometheus --port 0 --management {management} &": "http://",
    "worker &": "waiting for a simulation",
    "broker forget gone --management {management}": "gone",
}
WITH_A_HUB = {
    "hub init study --devices a,b --users alice --device-file site.yaml --management {management}": "alice",
    "hub study/hub.yaml &": "stands by",
    "join study/a.invitation --data patients.csv &": "have the fingerprint",
    "join study/b.invitation --data patients.csv &": "have the fingerprint",
    "devices --broker study/alice.invitation": "min_count",
    "submit at_sites.yaml --broker study/alice.invitation": "run 2",
    "watch 2 --broker study/alice.invitation": "accuracy",
    "fetch 2 --broker study/alice.invitation": "runs/",
    "deliver 2 --broker study/alice.invitation": "model from run 2",
    "submit at_sites.yaml --study 1 --set rounds=1000 --broker study/alice.invitation": "run 3",
    "stop 3 --broker study/alice.invitation": "run 3",
    "ui --port 0 --broker study/alice.invitation &": "http://",
}
#: test_broker_up.py has the mark `cold_starts`.
ELSEWHERE = ["broker up", "broker down"]

FILES = {
    "training.yaml": "federated: {model: mlp, data: patients.csv, target: diagnosis, clients: 2, rounds: 1}",
    "at_sites.yaml": "federated: {model: mlp, data: patients, target: diagnosis, rounds: 1,"
    " updates: secure-sum}\nfleet: {deliver_as: diagnosis}",
    "site.yaml": "{approve: false}",
    "echo.yaml": "{name: echo, roles: {echo: application.Echo}}",
    "definitions.json": '{"vhosts": [{"name": "/"}]}',
}


@pytest.fixture
def folder(tmp_path):
    shutil.copytree(ROOT / "examples/tour", tmp_path, dirs_exist_ok=True)
    shutil.copy(ROOT / "examples/standing/north/patients.csv", tmp_path)
    write_application(tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    return tmp_path


def run_in_order(commands, folder, management=None, **environment):
    """Run the commands of a table. Neighbours with & start together, since sites wait for each other."""
    starting = {}

    def wait_for_starts():
        while starting:
            program, expected = starting.popitem()
            program.line_with(expected)

    with ExitStack() as running:
        for command, expected in commands.items():
            words = command.format(management=management).removesuffix("&").split()
            if command.endswith("&"):
                program = running.enter_context(Program(folder, "roleml", *words, **environment))
                running.callback(program.end)
                running.callback(program.terminate)
                starting[program] = expected
            else:
                wait_for_starts()
                code, output = run_program(folder, "roleml", *words, **environment)
                assert code == 0, f"{command}\n{output}"
                assert expected in output, command
        wait_for_starts()


def test_the_commands_that_need_no_broker(folder):
    run_in_order(WITHOUT_A_BROKER, folder)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("commands", [WITH_ACTORS, WITH_A_HUB], ids=["actors", "hub"])
def test_the_commands_that_need_a_broker(commands, folder, managed_node):
    management = f"http://guest:guest@127.0.0.1:{managed_node.management_port}"
    with vhost_on(managed_node) as vhost:
        url = managed_node.url(vhost=vhost)
        run_in_order(commands, folder, management, ROLEML_BROKER=url, ROLEML_PICKLE_KEY="k" * 64)


@pytest.mark.check
def test_each_command_has_a_cold_start():
    commands = {each.prog.removeprefix("roleml ") for each in parsers(parser())} - {"roleml", "broker"}
    started = set()
    for line in [*WITHOUT_A_BROKER, *WITH_ACTORS, *WITH_A_HUB, *ELSEWHERE]:
        words = line.split()
        subcommand = " ".join(words[:2])
        started.add(subcommand if subcommand in commands else words[0])
    assert started == commands
