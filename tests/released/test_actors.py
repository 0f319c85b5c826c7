"""Actors of released versions and of this one, together in a run on RabbitMQ."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from roleml.cli.main import main
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.programs import Program, run_program
from tests.released.releases import EARLIER_CLIENTS, LAST_RELEASE

#: The first release has no short names.
TRAINER = "roleml.library.roles.trainer.epoch.EpochTrainer"
OPTIONS = {"updates": ["delta", "half"], "deadline_s": 600, "evaluate_every": 1}
#: The weight and the statistic after two rounds with two clients, in the precision of 16 bits.
RESULT_OF_TWO = pytest.approx((2 * 1.5, 2 * 15), rel=1e-3)
MODULE = """
import json, pathlib, sys
import numpy as np
import roleml.essentials as rml

def data(n=0):
    return [n + 1.0] * (n + 1)

class Model:
    '''Client N moves the weight by N + 1. The weight has a second name, and there is a statistic.'''
    def __init__(self):
        self.w, self.seen = np.zeros(5000), np.zeros(1)  # large enough to be sent only once
    def param_kinds(self):
        return {"w": "trained", "seen": "statistics", "same": "tied"}
    def get_params(self):
        return {"w": self.w.copy(), "seen": self.seen.copy(), "same": self.w.copy()}
    def set_params(self, params):
        self.w, self.seen = np.array(params.get("same", params["w"])), np.array(params["seen"])
    def train(self, data, **options):
        self.w, self.seen = self.w + data[0], self.seen + 10 * data[0]
        return {"loss": 1.0}
    def test(self, data):
        return {"accuracy": float(self.w[0]), "seen": float(self.seen[0])}

class Broken(Model):
    def train(self, data, **options):
        self.w = np.full(5000, np.nan)
        return {}

if __name__ == "__main__":
    builder = rml.ActorBuilder()
    builder.load_config(json.loads(pathlib.Path("server.json").read_text()))
    actor = builder.build()
    actor.start()
    try:
        task = actor.call_task("coordinator", rml.RoleInstanceID("server", "coordinator"), "run", rml.Message({}, {}))
        result = {**task.result(200), "package": rml.__file__}
        pathlib.Path("result.json").write_text(json.dumps(result))  # the log could run into a printed line
    finally:
        actor.stop()
"""  # noqa: E501


@pytest.fixture
def run(tmp_path: Path, broker_url: str, package_of):
    """Return a function that runs two rounds with a server and clients, each a version and a model."""

    def start(server, clients, **options):
        (tmp_path / "mine.py").write_text(MODULE)
        common = {"broker": broker_url, "log_file_path": ""}
        names = [f"client{n}" for n in range(len(clients))]
        everyone = {"rounds": 2, "clients": len(clients), "min_clients": len(clients)}
        roles = {
            "client-selector": "random-selector",
            "configurator": "configurator",
            "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
            "coordinator": {
                "class": "coordinator",
                "options": {**everyone, **options},
                "impl": {"model": {"class": "mine.Model"}, "dataset": {"constructor": "mine.data"}},
            },
        }
        relationships = {"client": [f"{name}/trainer" for name in names]}
        config = {"name": "server", "roles": roles, "relationships": relationships, **common}
        (tmp_path / "server.json").write_text(json.dumps(config))
        with ExitStack() as stack:
            started = []
            for n, (version, model) in enumerate(clients):
                data = {"constructor": "mine.data", "constructor_args": {"n": n}}
                elements = {"model": {"class": f"mine.{model}"}, "dataset": data, "dataset_test": data}
                config = {"name": names[n], "roles": {"trainer": {"class": TRAINER, "impl": elements}}}
                (tmp_path / f"{n}.yaml").write_text(json.dumps({**config, **common}))
                client = Program(tmp_path, "roleml", "run", f"{n}.yaml", PYTHONPATH=package_of(version))
                started.append(stack.enter_context(client))
            for client in started:  # a released server also calls a client that is still starting
                client.line_with("(trainer) is READY")
            code, text = run_program(tmp_path, "mine", PYTHONPATH=package_of(server))
        assert code == 0, text
        result = json.loads((tmp_path / "result.json").read_text())
        assert result["package"].startswith(package_of(server))
        return result["accuracy"], result["seen"]

    return start


@pytest.mark.parametrize(("server", "client"), [(None, LAST_RELEASE), (LAST_RELEASE, None)])
def test_clients_of_two_versions_train_together(run, server, client):
    assert run(server, [(client, "Model"), (server, "Model")], at_least=1.0, **OPTIONS) == RESULT_OF_TWO


@pytest.mark.parametrize(
    "version",
    [
        each if each == "bb80bcb1" else pytest.param(each, marks=pytest.mark.long)
        for each in EARLIER_CLIENTS[1:]
    ],
)
def test_an_earlier_client_trains_and_does_not_end_the_checks_of_answers(run, version):
    assert run(None, [(version, "Model"), (None, "Model"), (None, "Broken")], **OPTIONS) == RESULT_OF_TWO


@pytest.mark.long
def test_a_run_goes_on_without_a_client_of_the_first_release(run):
    """Actors of the first release count as offline, because their queues have another layout."""
    assert run(None, [(EARLIER_CLIENTS[0], "Model"), (None, "Model")], min_clients=1) == (2 * 2, 2 * 20)


@pytest.mark.parametrize(
    ("version", "text", "exit_code"),
    [
        pytest.param(EARLIER_CLIENTS[0], "update RoleML for veteran", 0, marks=pytest.mark.long),
        (LAST_RELEASE, ": veteran; this one is", 1),
    ],
)
def test_the_doctor_names_an_actor_of_another_major_release(
    tmp_path, managed_node, package_of, capsys, version, text, exit_code
):
    management = f"http://guest:guest@127.0.0.1:{managed_node.management_port}"

    def doctor_names_the_actor():
        code = main(["doctor", "--broker", url, "--management", management, "--json"])
        return text in capsys.readouterr().out and code == exit_code

    with vhost_on(managed_node) as vhost:
        url = managed_node.url(vhost=vhost)
        (tmp_path / "old.yaml").write_text(json.dumps({"name": "veteran", "broker": url, "roles": {}}))
        with Program(tmp_path, "roleml", "run", "old.yaml", PYTHONPATH=package_of(version)) as old:
            old.line_with("is READY")
            wait_until(doctor_names_the_actor, 60)
