"""The recorder of the test vectors in docs/reference/protocol-vectors.json.

It runs a few conversations between actors, and keeps what they publish and declare. The stored vectors are
from 1.0.0, and never change. This repeats their recording, given that release's package and an empty vhost:

    PYTHONPATH=FOLDER_OF_THE_RELEASE python tests/released/record_protocol.py BROKER_URL vectors.json

So this file imports nothing that 1.0.0 lacks, and no other file of the tests.
"""

from __future__ import annotations

import base64
import dataclasses
import datetime as dt
import enum
import hashlib
import inspect
import json
import sys
import threading
import uuid
import zlib
from collections import Counter, OrderedDict, deque
from contextlib import ExitStack, contextmanager, suppress
from decimal import Decimal
from pathlib import Path
from unittest import mock

import numpy as np
import pika
import pika.channel

import roleml
import roleml.essentials as rml
from roleml.core.actor.kept_payloads import PayloadReference
from roleml.core.status import Status
from roleml.messaging.codec import Body, Codec
from roleml.messaging.codec.classes import wire_name
from roleml.messaging.rabbitmq import inquiries
from roleml.shared.collections.frozen import OrderedFrozenSet

DEADLINE_S = 60
#: Longer bodies are stored compressed, and longer arrays are described by their hash.
LONG_BYTES = 4096
WEIGHTS = np.array([0.5, -2.0], dtype="<f4")
#: This array needs chunks, and compresses well.
LARGE = (np.arange(270_000) % 251).astype("u1")
WORKER = rml.RoleInstanceID("client", "worker")


# values


def describe(value):
    """Return the meaning of a value in JSON. A type that JSON lacks is an object with its name as `$`."""
    kind = type(value)
    if value is None or kind in (bool, float, str):
        return value
    if kind is int:
        return value if abs(value) < 2**53 else {"$": "int", "text": str(value)}
    if kind is list:
        return [describe(item) for item in value]
    if kind is dict and all(type(key) is str for key in value):
        return {key: describe(item) for key, item in value.items()}
    name = kind.__name__
    if kind in (dict, OrderedDict, Counter):
        return {"$": name, "pairs": [describe(list(pair)) for pair in value.items()]}
    if kind in (tuple, deque, OrderedFrozenSet) or name == "Size":
        return {"$": name, "items": describe(list(value))}
    if kind in (set, frozenset):
        return {"$": name, "items": describe(sorted(value))}
    if isinstance(value, tuple):
        return {"$": "named tuple", "class": wire_name(kind), "items": describe(list(value))}
    if dataclasses.is_dataclass(value):
        return {"$": "dataclass", "class": wire_name(kind), "fields": describe(dataclasses.asdict(value))}
    if isinstance(value, enum.Enum):
        return {"$": "enum", "class": wire_name(kind), "text": value.name}
    if isinstance(value, bytes | bytearray):
        return {"$": name, **_describe_bytes(bytes(value))}
    if kind is np.ndarray:
        return {"$": name, "dtype": value.dtype.str, "shape": list(value.shape), **_describe_numbers(value)}
    if name == "Tensor":
        numbers = _describe_numbers(value.numpy())
        return {"$": name, "dtype": str(value.dtype), "shape": list(value.shape), **numbers}
    if isinstance(value, np.number):
        return {"$": "scalar", "dtype": value.dtype.str, "value": value.item()}
    return {"$": "dtype" if isinstance(value, np.dtype) else name, "text": str(value)}


def _describe_bytes(data):
    return {"hex": data.hex()} if len(data) <= LONG_BYTES else {"sha256": hashlib.sha256(data).hexdigest()}


def _describe_numbers(array):
    if array.nbytes > LONG_BYTES:
        return _describe_bytes(array.tobytes())
    return {"values": array.ravel().tolist()}


def store_body(body):
    """Return the field of a vector that holds these bytes."""
    if len(body) <= LONG_BYTES:
        return {"body": body.hex()}
    return {"body_zlib": base64.b64encode(zlib.compress(body, 9)).decode()}


def load_body(vector):
    if "body" in vector:
        return bytes.fromhex(vector["body"])
    return zlib.decompress(base64.b64decode(vector["body_zlib"]))


def record_values():
    """Return frames with each type tag, except that of pickles."""
    import torch

    zone = dt.timezone(dt.timedelta(hours=2))
    values = {
        "nil": None,
        "plain values": {"yes": True, "count": -3, "rate": 0.25, "name": "Zoë", "list": [1, [2.5]]},
        "integer of 64 bits": 2**63 + 1,
        "larger integer": -(2**70),
        "short bytes": b"\x00\xff",
        "long bytes": bytes(LARGE[:5000]),
        "bytearray": bytearray(b"ab"),
        "complex": 1.5 - 2j,
        "decimal": Decimal("1.10"),
        "uuid": uuid.UUID(int=1),
        "tuple": ("a", 1, ()),
        "set": {1},
        "frozenset": frozenset({"lr"}),
        "deque": deque([1, 2], 5),
        "map with integer keys": {1: "a"},
        "map with tuple keys": {(1, 2): "a"},
        "counter": Counter("aab"),
        "ordered set": OrderedFrozenSet(["b", "a"]),
        "date": dt.date(2020, 2, 29),
        "time": dt.time(1, 2, 3, 4),
        "datetime": dt.datetime(2020, 2, 29, 1, 2, 3, 4, zone),
        "timedelta": dt.timedelta(1, 2, 3),
        "timezone": zone,
        "dataclass": PayloadReference("update", ""),
        "enum": Status.READY,
        "address of a role": WORKER,
        "message": rml.Message({"lr": 0.5}, {"w": WEIGHTS}),
        "matrix": np.arange(6, dtype="<f8").reshape(2, 3),
        "two arrays": {"mask": np.array([True, False, True]), "counts": np.array([1, -2], dtype="<i8")},
        "array without axes": np.array(7, dtype="<i4"),
        "empty array": np.zeros((0, 3), dtype="<f4"),
        "numpy scalar": np.float32(0.25),
        "numpy dtype": np.dtype("<f4"),
        "numpy string": np.str_("a"),
        "numpy bytes": np.bytes_(b"a"),
        "torch tensor": torch.tensor([[0.5, -2.0]]),
        "torch state dict": OrderedDict(weight=torch.tensor([[1.0, 2.0]]), steps=torch.tensor(3)),
        "torch size": torch.Size([2, 3]),
        "torch dtype": torch.float16,
    }
    return [
        {"name": name, "meaning": describe(value), **store_body(Codec().encode(value).to_frame())}
        for name, value in values.items()
    ]


# conversations


class Recording:
    """The messages and declarations that the actors of this process hand to pika."""

    OPERATIONS = ("exchange_declare", "queue_declare", "queue_bind", "exchange_bind")

    def __init__(self):
        self.conversation = ""
        self.messages = []
        self.declarations = []
        self._chunks = {}
        self._changed = threading.Condition()

    @contextmanager
    def running(self):
        with ExitStack() as stack:
            for operation in ("basic_publish", *self.OPERATIONS):
                stack.enter_context(mock.patch.object(pika.channel.Channel, operation, self._spy(operation)))
            yield

    def wait_for(self, **headers):
        """Wait until this conversation has a message with these headers."""

        def is_recorded():
            current = (each for each in self.messages if each["conversation"] == self.conversation)
            return any(headers.items() <= each["headers"].items() for each in current)

        with self._changed:
            assert self._changed.wait_for(is_recorded, DEADLINE_S), f"no message has {headers}"

    def _spy(self, operation):
        original = getattr(pika.channel.Channel, operation)

        def spy(*args, **kwargs):
            call = inspect.signature(original).bind(*args, **kwargs)
            call.apply_defaults()
            given = {name: each for name, each in call.arguments.items() if name not in ("self", "callback")}
            with self._changed:
                if operation == "basic_publish":
                    self._add_message(**given)
                elif not given.pop("passive", False) and self.conversation != "round":  # it adds nothing
                    self._add_declaration({"method": operation.replace("_", "."), **given})
                self._changed.notify_all()
            return original(*args, **kwargs)

        return spy

    def _add_declaration(self, declaration):
        if declaration not in self.declarations:
            self.declarations.append(declaration)

    def _add_message(self, exchange, routing_key, body, properties, mandatory):
        on_wire = pika.BasicProperties().decode(b"".join(properties.encode()))
        fields = {name: value for name, value in vars(on_wire).items() if value is not None}
        headers = fields.pop("headers")
        self.messages.append(
            {
                "conversation": self.conversation,
                "exchange": exchange,
                "routing_key": routing_key,
                "mandatory": mandatory,
                "properties": fields,
                "headers": headers,
                **self._read_meaning(headers, bytes(body)),
                **store_body(bytes(body)),
            }
        )

    def _read_meaning(self, headers, body):
        transfer = headers.get("transfer")
        if headers["kind"] == "chunk":
            self._chunks[transfer] = self._chunks.get(transfer, b"") + body
            return {}
        if "question" in headers:
            return {"meaning": body.decode()}
        frame = body if transfer is None else self._chunks[transfer]
        return {"meaning": describe(Codec().decode(Body.from_frame(frame)))} if frame else {}


class Worker(rml.Role):
    scaled = rml.Event()

    def __init__(self):
        super().__init__()
        self.may_end = threading.Semaphore(0)

    @rml.Service(expand=True)
    def add(self, caller, a, b):
        return a + b

    @rml.Service(expand=True)
    def count(self, caller, w):
        return len(w)

    @rml.Service(expand=True)
    def pause(self, caller):
        assert self.may_end.acquire(timeout=DEADLINE_S)

    @rml.Task(expand=True, self_contained=True)
    def scale(self, caller, factor, w):
        assert self.may_end.acquire(timeout=DEADLINE_S)
        return {"w": w * factor}

    @rml.Service(expand=True)
    def divide(self, caller, a, b):
        self.require(a >= 0, "a is negative")
        return a / b


class Model:
    """A model for the library's trainer."""

    def __init__(self):
        self.weights = WEIGHTS

    def get_params(self):
        return {"w": self.weights.copy()}

    def set_params(self, params):
        self.weights = params["w"].copy()

    def train(self, data, **options):
        self.weights = self.weights + 1
        return {"loss": 0.5}

    def test(self, data):
        return {"accuracy": 0.75}


def make_data():
    return [1.0, 2.0, 3.0]


def start_actor(stack, url, name, **config):
    builder = rml.ActorBuilder()
    # Actors with different URLs share no connection, like those of different processes.
    broker = f"{url}?heartbeat=60" if name == "server" else url
    builder.load_config({"name": name, "broker": broker, "log_file_path": "", **config})
    actor = stack.enter_context(builder.build())
    actor.start()
    return actor


def record_calls(recording, driver, worker):
    recording.conversation = "service"
    driver.call(WORKER, "add", {"a": 1, "b": 2})

    recording.conversation = "task"
    task = driver.call_task(WORKER, "scale", {"factor": 2}, {"w": WEIGHTS}, key="round-1")
    recording.wait_for(kind="accepted")
    worker.may_end.release()
    task.result(DEADLINE_S)

    for name, channel, args in (
        ("wrong argument", "divide", {"a": -1, "b": 1}),
        ("failed handler", "divide", {"a": 1, "b": 0}),
        ("missing channel", "subtract", {}),
    ):
        recording.conversation = name
        with suppress(rml.RoleInteractionError):
            driver.call(WORKER, channel, args)

    recording.conversation = "large task"
    task = driver.call_task(WORKER, "scale", {"factor": 1}, {"w": LARGE})
    recording.wait_for(kind="accepted")
    worker.may_end.release()
    task.result(DEADLINE_S)

    recording.conversation = "large service"
    driver.call(WORKER, "count", payloads={"w": LARGE})
    recording.wait_for(kind="chunk", **{"from": "client/"})


def record_waiting(recording, driver, worker, client):
    recording.conversation = "cancelled task"
    with mock.patch.object(inquiries, "FIRST_PAUSE_S", 0.0):  # instead of seconds
        task = driver.call_task(WORKER, "scale", {"factor": 2}, {"w": WEIGHTS})
        recording.wait_for(kind="accepted")
        recording.wait_for(id=inquiries.PROBE)
    task.cancel()
    recording.wait_for(kind="cancel")

    recording.conversation = "question"
    caller = threading.Thread(target=driver.call, args=(WORKER, "pause"))
    caller.start()
    recording.wait_for(channel="pause")
    client.add_role("spare", rml.Role())  # the actor announces this, and its callers ask for outcomes
    client.start_role("spare")
    recording.wait_for(kind="service", question=1)
    driver.call(WORKER, "count", {"w": []})  # it follows the question, which must find the call running
    worker.may_end.release(2)
    caller.join()


def record_events(recording, driver, worker):
    recording.conversation = "subscription"
    arrived = threading.Semaphore(0)
    driver.subscribe(WORKER, "scaled", lambda *_: arrived.release(), conditions={"phase": "train"})

    recording.conversation = "event"
    worker.scaled.emit({"phase": "train", "epoch": 3, "loss": 0.5, "best": True, "note": None})
    assert arrived.acquire(timeout=DEADLINE_S)

    recording.conversation = "large event"
    worker.scaled.emit({"phase": "train", "shape": [2, 3]}, {"w": LARGE})
    assert arrived.acquire(timeout=DEADLINE_S)

    recording.conversation = "unsubscription"
    driver.unsubscribe(WORKER, "scaled")
    recording.wait_for(channel="unsubscribe")


def record_roles(recording, url):
    with ExitStack() as stack:
        recording.conversation = "start"
        client = start_actor(stack, url, "client", roles={"worker": Worker})
        server = start_actor(stack, url, "server", roles={"driver": rml.Role})
        for actor in ("client", "server"):
            recording.wait_for(actor=actor, state="ready")
        driver, worker = server.roles["driver"], client.roles["worker"]
        record_calls(recording, driver, worker)
        record_waiting(recording, driver, worker, client)
        record_events(recording, driver, worker)
        recording.conversation = "report"
        server.reports_of(["client"], DEADLINE_S)
        recording.conversation = "stop"


def record_round(recording, url):
    """Let the library's coordinator train for one round, and test at its client."""
    data = {"constructor": make_data}
    trainer = {"class": "epoch", "impl": {"model": {"class": Model}, "dataset": data, "dataset_test": data}}
    roles = {
        "client-selector": "random-selector",
        "configurator": {"class": "configurator", "options": {"lr": 0.25}},
        "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
        "coordinator": {
            "class": "coordinator",
            "options": {"rounds": 1, "clients": 1, "evaluate_every": 1},
            "impl": {"model": {"class": Model}},
        },
    }
    with ExitStack() as stack:
        recording.conversation = "round"
        start_actor(stack, url, "phone", roles={"trainer": trainer})
        server = start_actor(stack, url, "server", roles=roles, relationships={"client": ["phone/trainer"]})
        coordinator = server.roles["coordinator"]
        coordinator.call_task(coordinator.id, "run").result(DEADLINE_S)


def record_conversations(url):
    """Return the `Recording` of all conversations. It names neither this machine nor its files."""
    recording = Recording()
    with (
        recording.running(),
        mock.patch("socket.gethostname", return_value="example"),
        mock.patch.object(sys, "tracebacklimit", 0, create=True),
        mock.patch.object(inquiries, "REVIEW_S", 0.05),
    ):
        record_roles(recording, url)
        record_round(recording, url)
    return recording


def select_vectors(messages):
    """Leave out repetitions, and the messages that occur only if a machine is slow."""
    selected = {}
    for message in messages:
        conversation, headers = message["conversation"], message["headers"]
        kind = headers["kind"]
        is_inquiry = "overdue" in headers or headers.get("id") == inquiries.PROBE
        if (kind == "accepted" and conversation != "task") or (
            is_inquiry and conversation != "cancelled task"
        ):
            continue
        place = message["exchange"] if kind == "ping" else (conversation, message["routing_key"])
        details = [headers.get(name) for name in ("channel", "index", "question")]
        selected.setdefault((place, kind, *details), message)
    return list(selected.values())


def format_vectors(lists):
    """Return the text of the file, with a line for each vector."""
    sections = [f'"release": "{roleml.__version__}"']
    for name, vectors in lists.items():
        lines = ",\n".join(json.dumps(vector) for vector in vectors)
        sections.append(f'"{name}": [\n{lines}\n]')
    return "{\n" + ",\n".join(sections) + "\n}\n"


if __name__ == "__main__":
    recorded = record_conversations(sys.argv[1])
    vectors = {"values": record_values(), "messages": select_vectors(recorded.messages)}
    Path(sys.argv[2]).write_text(
        format_vectors({**vectors, "declarations": recorded.declarations}), encoding="utf-8"
    )
