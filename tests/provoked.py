"""Functions that provoke RoleML's errors in the way that their pages describe."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import roleml.essentials as rml
from roleml.cli.main import parser
from roleml.cli.run import run
from roleml.core.actor.group.util.collections import AsynchronousKeyValueMerger
from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import ActorProfile, RoleInstanceID
from roleml.core.role.types import Message
from roleml.core.status import Status, StatusControl
from roleml.hosting.foreground import RunFailedError
from roleml.hosting.processes import EndedTooEarlyError
from roleml.library.conductor.deployment import AbsentError, DeploymentError
from roleml.library.prediction.saved import FORMAT, predictor_of
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.settings import SettingError
from roleml.shared.cli import RuntimeCLI
from roleml.shared.collections.merger import ValueMerger
from roleml.simulation.entry_point import RunEndedError
from roleml.simulation.worker_processes.handles import WorkerEndedError, reason
from roleml.virtual.errors import DeadlockError
from roleml.virtual.outside import refuse
from tests.actors import Actors
from tests.library.secure import sums

__all__ = ["APPLICATION", "CHECKED", "PROVOKED"]

OWN_MODEL = {"class": "torch-module", "arguments": {"module": "my_app.CNN"}}

APPLICATION = """
import roleml.essentials as rml

class Trainer(rml.Role):
    model = rml.Element(dict)
    trained = rml.Event()

    def __init__(self, rounds):
        super().__init__()

class Server(rml.Role):
    pool = rml.WorkerPool("trainers")

    @rml.EventHandler("trainer", "traind", expand=True)
    def on_trained(self, _): pass

    @rml.EventHandler("trainr", "trained", expand=True)
    def on_other(self, _): pass

    @rml.EventHandler("trainer", "trained", conditions={"loss__lt": 0.1, "loss__gt": 0.5}, expand=True)
    def on_good(self, _): pass

class Hermit(rml.Role):
    @rml.Service(expand=True)
    def ask(self, _): pass

class Linear:
    def get_params(self): pass
    def set_params(self, params): pass
"""

#: invalid configurations whose errors only `roleml check` finds
CHECKED = {
    "actors.yaml": """
profiles:
- name: server
  roles: {server: application.Server}
  relationships: {trainer: [client1/trainer, client1/trainr, a/b/c]}
  relationship_links: {workers: traine}
- name: client1
  roles: {trainer: {class: application.Trainer, options: {rounds: 3}}}
- name: client1
- name: client2
  roles: {hermit: application.Hermit}
""",
    "run.yaml": """
profiles: [{name: server}, {name: client1}]
roles:
  server: {server: application.Hermit}
relationship_rules:
  clinet1: {server: server}
""",
    "client1.yaml": """
name: client1
src: missing
""",
    "peers.yaml": """\
profiles:
  - name: a
    roles: {peer: tests.start_orders.Peer}
    relationships: {other: [b/peer]}
  - {name: b, roles: {peer: tests.start_orders.Peer}}
""",
    "models.yaml": """
profiles: [{name: client, count: 1000}]
roles:
  client.*:
    trainer: {class: application.Trainer, options: {rounds: 3}, impl: {model: application.Linear}}
""",
    "rounds.yaml": """
name: server
relationships: {client: [client1/trainer, client2/trainer]}
roles:
  coordinator:
    options: {clients: 3}
    class: roleml.library.federated.coordinator.FLCoordinator
    impl: {model: {class: roleml.library.models.sklearn.MLPClassifierModel}}
""",
}


class Trainer(rml.Role):
    trained = rml.Event()

    @rml.Service(expand=True)
    def score(self, caller: RoleInstanceID, rounds: int) -> float:
        self.require(rounds > 0, "rounds must be above 0")
        return 1 / (rounds - 1)

    @rml.Task(expand=True)
    def train(self, caller: RoleInstanceID) -> None:
        self.asked.wait(5)

    def __init__(self) -> None:
        super().__init__()
        self.asked = threading.Event()


@contextlib.contextmanager
def pair() -> Iterator[tuple[Any, Any, Trainer]]:
    """Start two actors. Yield the role `server` of the first, that actor, and the other's role `trainer`."""
    actors, trainer, server = Actors(), Trainer(), rml.Role()
    try:
        actors.start("client1", {"trainer": trainer})
        actor = actors.start("server", {"server": server}, relationships={"trainer": ["client1/trainer"]})
        yield server, actor, trainer
    finally:
        trainer.asked.set()
        actors.stop()


def with_pair(act: Callable[[Any, Any, Trainer], Any]) -> Callable[[Path], Any]:
    def provoke(_: Path) -> None:
        with pair() as roles:
            act(*roles)

    return provoke


def cancelled(server: Any, _: Any, trainer: Trainer) -> None:
    task = server.call_task("trainer", "train")
    task.cancel()
    task.result()


def configured(text: str) -> Callable[[Path], Any]:
    def provoke(folder: Path) -> None:
        (folder / "client1.yaml").write_text(text, encoding="utf-8")
        builder = rml.ActorBuilder()
        builder.load_file("client1.yaml")
        builder.build()

    return provoke


def raising(error: Callable[[], Exception]) -> Callable[[Path], Any]:
    def provoke(_: Path) -> None:
        raise error()

    return provoke


def decode_damaged(_: Path) -> None:
    codec = Codec()
    codec.decode(Body(codec.encode({"loss": 0.5}).header[:-3]))


def name_taken(_: Path) -> None:
    actors = Actors()
    actors.broker = "embedded://desk"
    try:
        actors.start("client1")
        actors.start("client1")
    finally:
        actors.stop()


class Sum(ValueMerger[int, int]):
    def __init__(self) -> None:
        self.total = 0

    def push(self, value: int) -> None:
        self.total += value

    def merge(self) -> int:
        return self.total


def left_out(_: Path) -> None:
    collector = AsynchronousKeyValueMerger(["client1/trainer", "client2/trainer"], merger=Sum())
    collector.push("client2/trainer", 1)
    collector.result(timeout=0.01)


def unmergeable(_: Path) -> None:
    collector = AsynchronousKeyValueMerger(["client1/trainer"], merger=Sum())
    with contextlib.suppress(TypeError):  # both push and result raise it
        collector.push("client1/trainer", "many")
    collector.result(timeout=1)


def wrong_status(_: Path) -> None:
    StatusControl("trainer").pause()


def moved(_: Path) -> None:
    control = StatusControl("trainer")
    control.declared()
    control.ready()
    control.pause()
    control.terminate_as_offloaded(ActorProfile("client2"))
    control.acquire_execution()


def refused_status(_: Path) -> None:
    def load(_: Status) -> None:
        raise FileNotFoundError("model.npz")

    control = StatusControl("trainer")
    control.add_callback(Status.STARTING, load)
    control.declared()
    control.ready()


def stopped_pool(_):
    class Search(rml.Role):
        workers = rml.WorkerPool("worker")

    search = Search()
    Actors().start("lab", {"search": search}).stop()
    search.workers.submit("score")


def no_role(_: Path) -> None:
    RoleStatusManager().ctrl("trainr")


def no_checkpoints(_: Path) -> None:
    actors = Actors()
    try:
        actors.make("server", resume=True)
    finally:
        actors.stop()


TRAINER = "{class: application.Trainer, options: {rounds: 3}, impl: {model: {class: builtins.dict}}}"

#: error code -> function that raises the error in a folder with the module `application`
PROVOKED: dict[str, Callable[[Path], Any]] = {
    "RML-R002": with_pair(lambda server, actor, _: server.call("trainer", "score", {"rounds": 0})),
    "RML-R003": with_pair(lambda server, actor, _: server.call("trainer", "score", {"rounds": 1})),
    "RML-R004": with_pair(lambda server, actor, _: server.call("trainer", "scroe")),
    "RML-R005": with_pair(lambda server, actor, _: server.call_task("trainer", "train").result(timeout=0.05)),
    "RML-R006": with_pair(lambda server, actor, trainer: trainer.base.emit("trainer", "traind", Message())),
    "RML-R008": no_role,
    "RML-R009": wrong_status,
    "RML-R010": moved,
    "RML-R011": refused_status,
    "RML-R012": with_pair(lambda server, actor, _: server.ctx.contacts.get_actor_profile("clinet1")),
    "RML-R013": left_out,
    "RML-R014": unmergeable,
    "RML-R015": no_checkpoints,
    "RML-R016": with_pair(cancelled),
    "RML-R020": lambda _: sums.Sum(5).run({"mask": 3}),
    "RML-R021": lambda _: sums.Sum(3).swap("client1/trainer").run(),
    "RML-R022": lambda folder: predictor_of(folder, {"format": FORMAT, "model": OWN_MODEL}),
    "RML-R023": stopped_pool,
    "RML-C001": configured("name: my client"),
    "RML-C002": configured("roles: {}"),
    "RML-C003": configured("naem: client1\nname: client1"),
    "RML-C004": configured("name: client1\nroles: [trainer]"),
    "RML-C005": configured(
        "name: client1\nroles:\n  trainer: "
        + TRAINER.replace("class: builtins", "construct_strategy: often, class: builtins")
    ),
    "RML-C006": configured("name: client1\nroles:\n  trainer: " + TRAINER.replace("model", "modle")),
    "RML-C007": configured("name: client1\nroles:\n  trainer: aplication.Trainer"),
    "RML-C008": configured("name: client1\nroles:\n  trainer: application.Trianer"),
    "RML-C009": configured("name: client1\nroles:\n  trainer: broken.Trainer"),
    "RML-C010": configured("name: client1\nroles: {trainer: [}"),
    "RML-M003": lambda _: Codec().encode({"when": object()}),
    "RML-M004": decode_damaged,
    "RML-M012": name_taken,
    "RML-M013": with_pair(lambda server, actor, _: actor.handshake("client9")),
    "RML-M014": with_pair(lambda server, actor, _: actor.handwave("client9")),
    "RML-D001": raising(lambda: AbsentError({"client3": MsgConnectionError("cannot reach client3")})),
    "RML-D003": raising(lambda: RunEndedError("run() of server/server failed: ValueError: the disk is full")),
    "RML-D004": raising(lambda: SettingError("'lr' is ambiguous; write 'configurator.lr' or 'model.lr'")),
    "RML-D005": raising(
        lambda: WorkerEndedError(reason("worker 2 of 4", ["client2", "client6"], -signal.SIGKILL))
    ),
    "RML-D006": raising(
        lambda: DeadlockError(
            "the run is stuck at 2.0 min: all handlers wait, and nothing will ever wake them\n"
            "  a/peer.peek waits for a lock that a/peer.run() holds\n"
            "  a/peer.run() waits for b/peer.merge\n"
            "  b/peer.merge waits for a/peer.peek"
        )
    ),
    "RML-D007": lambda _: refuse("start a process"),
    "RML-D002": raising(
        lambda: DeploymentError([("client1", "start roles", FileNotFoundError("model.npz"))], {"client1": []})
    ),
    "RML-L001": lambda _: run(parser().parse_args(["run", "clinet1.yaml"])),
    "RML-L002": lambda _: RuntimeCLI().execute("strat"),
    "RML-L003": raising(lambda: RunFailedError("server", ValueError("the disk is full"))),
    "RML-L005": raising(lambda: EndedTooEarlyError("client1", 1)),
}
