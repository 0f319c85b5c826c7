"""The administrator of the test's own broker and server, who reads everything and changes messages."""

from __future__ import annotations

import dataclasses
import logging
import os
import struct
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.recorder.base import MetricsRecorder
from roleml.library.secure.ciphers import KeyPair, mask_stream
from roleml.library.secure.graph import Graph
from roleml.library.secure.messages import Masked, Plan, Receipt
from roleml.library.secure.server import ServerSide
from roleml.library.secure.shares import combine
from roleml.library.secure.vector import Vector
from roleml.messaging.codec import Body, Codec
from roleml.messaging.embedded import EmbeddedTransport
from roleml.messaging.envelope import Envelope
from tests.actors import DEADLINE_S, Actors
from tests.library.secure.study import SIZE, Study


def contents(value: Any) -> Iterator[Any]:
    """Yield a value, and all that it contains."""
    yield value
    if dataclasses.is_dataclass(value) or isinstance(value, ServerSide | Vector):
        value = vars(value)
    if isinstance(value, Mapping | list | tuple):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from contents(each)


class Administrator:
    """A record of every message that the broker delivers, and of the server's state in each sum."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.messages: list[tuple[Envelope, Any]] = []
        self.memory: list[ServerSide] = []
        self.forge: Callable[[Envelope, Any], None] = lambda envelope, value: None
        deliver, phases = EmbeddedTransport._take, ServerSide.phases

        def tap(transport: EmbeddedTransport, envelope: Envelope, body: Body) -> None:
            if body.nbytes:
                content = Codec().decode(body.snapshot())
                for value in contents(content):
                    self.forge(envelope, value)
                self.messages.append((envelope, content))
                body = Codec().encode(content).snapshot()
            deliver(transport, envelope, body)

        def remember(server: ServerSide) -> Any:
            self.memory.append(server)
            return phases(server)

        monkeypatch.setattr(EmbeddedTransport, "_take", tap)
        monkeypatch.setattr(ServerSide, "phases", remember)

    def seen(self, kind: type) -> list[tuple[str, Any]]:
        """Return the values of a type in all messages, with their senders."""
        every = ((envelope, value) for envelope, content in self.messages for value in contents(content))
        return [("/".join(envelope.source), value) for envelope, value in every if isinstance(value, kind)]

    def unmasked(self) -> Iterator[Any]:
        """Yield each client's masked values, without all masks whose secrets the server can combine."""
        for name, masked in self.seen(Masked):
            (server,) = (each for each in self.memory if each.survivors.get(name) == masked.signature)
            graph, keys = Graph(server.plan), server.plan.keys
            vector = Vector(server.plan.fields, server.plan.bits)
            vector.add(masked.words, masked.wide)
            yield vector.arrays(1)
            for owner in keys:
                secret = combine({graph.points[by]: given[owner] for by, given in server._shares.items()})
                if owner == name:
                    vector.mask([(-1, mask_stream(secret, graph.session))])
                elif KeyPair(secret).public == keys[owner].for_masks:
                    common = KeyPair(secret).agree(name, keys[name].for_masks)
                    vector.mask([(1 if owner < name else -1, mask_stream(common, graph.session))])
            yield vector.arrays(1)

    def learned(self, study: Study, stored: bytes) -> list[set[str]]:
        """Return the secrets of each client that are in messages, in memory or in stored bytes."""
        known = [content for _, content in self.messages], self.memory, study.coordinator.state_dict()
        values = list(contents([known, list(self.unmasked())]))
        arrays = [each for each in values if isinstance(each, np.ndarray)]
        numbers = {each for each in values if isinstance(each, int | float)}
        numbers |= {number for each in arrays if each.size < 10 for number in each.ravel().tolist()}
        rows = [each for each in arrays if each.shape == (SIZE,) and each.any()]
        stored += " ".join(each for each in values if isinstance(each, str)).encode()
        found = []
        for model in study.models:
            similar = any(abs(np.corrcoef(row, model.change)[0, 1]) > 0.8 for row in rows)
            secrets = {"update": similar or model.change.tobytes() in stored}
            secrets["samples"] = model.samples in numbers
            for name, value in {"loss": model.loss, "accuracy": model.accuracy}.items():
                forms = repr(value).encode(), struct.pack("<d", value), struct.pack(">d", value)
                secrets[name] = bool({value, value * model.samples} & numbers) or any(
                    f in stored for f in forms
                )
            found.append({name for name, revealed in secrets.items() if revealed})
        return found


@pytest.fixture
def administrator(monkeypatch: pytest.MonkeyPatch) -> Administrator:
    return Administrator(monkeypatch)


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("case", ["secure", "plain", "without masks between clients"])
def test_the_administrator_reads_clients_only_without_the_step(
    case: str,
    administrator: Administrator,
    actors: Actors,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG, "roleml")
    if case == "plain":
        monkeypatch.delenv("ROLEML_KEYS")
    elif case != "secure":  # shows that the administrator would notice a defect of the masks
        mask = Vector.mask

        def without_pairs(vector: Vector, streams: Any) -> None:
            is_client = streams[0][0] > 0  # a client adds its own mask first, and the server subtracts these
            mask(vector, streams[:1] if is_client else streams)

        monkeypatch.setattr(Vector, "mask", without_pairs)
    disk, steps = tmp_path / "disk", [] if case == "plain" else ["secure-sum"]
    study = Study(actors, steps, range(6), checkpoint=disk, evaluate_every=1, wait_for_lost=False)
    recorder, recorded = MetricsRecorder(str(disk)), [*study.ids, study.coordinator.id]
    actors.start("recorder", {"recorder": recorder}, relationships={"recorded": map(str, recorded)})
    for client in study.ids:
        for event in ("epoch-completed", "test-completed"):
            study.probe.subscribe(client, event, study.probe.note)
    if case == "secure":
        study.trainers[0].dies_in = "mask"  # the server then knows its key for masks
    assert np.array_equal(study.run()["w"], study.mean("change", slice(case == "secure", 6)))
    assert recorder.wait_for(dict.fromkeys(recorded, 1), DEADLINE_S)
    actors.stop()
    files = [file.read_bytes() for file in disk.rglob("*") if file.is_file()]
    assert len(files) >= 2
    learned = administrator.learned(study, b"".join([*files, caplog.text.encode()]))
    assert learned == [set() if case == "secure" else {"update", "samples", "loss", "accuracy"}] * 6
    assert "no signing keys" not in caplog.text


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("way", ["to the server", "to one client"])
def test_a_swapped_key_ends_the_round_with_the_name_of_the_client(
    way: str, administrator: Administrator, actors: Actors
) -> None:
    own = KeyPair(os.urandom(32)).public

    def swap(envelope: Envelope, value: Any) -> None:
        if way == "to the server" and isinstance(value, Receipt) and envelope.source[0] == "client2":
            vars(value)["keys"] = value.keys._replace(for_shares=own)
        elif way == "to one client" and isinstance(value, Plan) and envelope.target[0] == "client0":
            value.keys["client2/trainer"] = value.keys["client2/trainer"]._replace(for_shares=own)

    administrator.forge = swap
    with pytest.raises(rml.HandlerError, match="client2/trainer has not signed the key"):
        Study(actors).run()
    assert not administrator.seen(Masked)


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("changed", ["epochs", "weight", "model", "tested model"])
def test_a_forger_cannot_isolate_a_client_by_asking_the_others_for_zeros(
    changed: str, administrator: Administrator, actors: Actors
) -> None:
    channel = "evaluate-for-sum" if changed == "tested model" else "train2"

    def silence(envelope: Envelope, value: Any) -> None:
        if isinstance(value, dict) and envelope.channel == channel and envelope.target[0] in silenced:
            if changed == "epochs" and "num_epochs" in value:
                value["num_epochs"] = 0
            elif changed == "weight" and "told" in value:
                value["told"][1] = 0
            elif "model" in changed and "w" in value:
                value["w"] = value["w"] + 1

    silenced, administrator.forge = {"client1", "client2", "client3"}, silence
    with pytest.raises(rml.HandlerError, match=r"client\d/trainer has answered another request than client"):
        Study(actors, evaluate_every=1).run()
    assert len(administrator.seen(Masked)) == (4 if changed == "tested model" else 0)


@pytest.mark.parametrize("by", ["keys", "option"])
def test_a_protected_client_refuses_to_answer_in_plain(
    by: str, actors: Actors, request: pytest.FixtureRequest
) -> None:
    if by == "keys":
        request.getfixturevalue("keys")
    study = Study(actors, [], range(1), required=["secure-sum"] * (by == "option"))
    for task in ("train", "train2", "test", "evaluate"):
        with pytest.raises(rml.CallerError, match=r"secure.sum"):
            study.probe.call_task(study.ids[0], task).result(DEADLINE_S)
    for service in ("get-model", "get-data-size"):
        with pytest.raises(rml.CallerError, match="only in secure sums"):
            study.probe.call(study.ids[0], service)


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("phase", ["share", "mask", "confirm", "unmask"])
def test_below_the_threshold_a_round_begins_again_with_others_and_new_secrets(
    phase: str, administrator: Administrator, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    study = Study(actors, members=range(6), clients=4)

    def doom(_: Envelope, value: Any) -> None:
        if isinstance(value, Plan) and len(administrator.memory) == 1:
            for trainer in [each for each in study.trainers if str(each.id) in value.keys][:2]:
                trainer.dies_in = phase

    administrator.forge = doom
    params = study.run()
    assert f"round 1 restarts with new secrets: 2 of 4 clients are left in the phase '{phase}'" in caplog.text
    first, second = (server.plan.keys for server in administrator.memory)
    assert len(second.keys() - first.keys()) == 2
    assert len({key for keys in (*first.values(), *second.values()) for key in keys[:3]}) == 8 * 3
    study.models = [study.models[i] for i, each in enumerate(study.trainers) if not each.dies_in]
    assert np.array_equal(params["w"], study.mean("change"))
