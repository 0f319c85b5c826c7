"""Bytes and processor time of one round with 1.6 million parameters, with and without `secure-sum`.

Clients have signing keys. They run one after the other, without a broker; every message passes through the
codec. The training is measured once, apart from the rest.

Of 1,000 clients, only the ten measured ones compute masks, each for 98 neighbours. The additional download
consists of keys and shares.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import numpy as np

from roleml.library.mergers.numpy import ArrayDictSum
from roleml.library.models.parameters import validate_update
from roleml.library.secure.client import ClientSide
from roleml.library.secure.identity import Identity, read_identity, write_keys
from roleml.library.secure.messages import request_digest
from roleml.library.secure.server import ServerSide
from roleml.library.secure.vector import Vector, checked, fields_of
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.messaging.codec import Body, Codec

SIZE, SAMPLES, EPOCHS = 1_663_370, 600, 5
MODEL, TRAINED = ({"w": np.random.default_rng(seed).random(SIZE, np.float32)} for seed in (0, 1))
ROLE: Any = SimpleNamespace(id="client/trainer", ctx=SimpleNamespace(seed=0))
SERVER = "server"


class Costs:
    """The seconds of each actor, and the bytes between each pair."""

    def __init__(self) -> None:
        self._codec = Codec()
        self._seconds: dict[str, float] = defaultdict(float)
        self._megabytes: dict[tuple[str, str], float] = defaultdict(float)

    @contextmanager
    def at(self, actor: str) -> Iterator[None]:
        began_s = time.process_time()
        yield
        self._seconds[actor] += time.process_time() - began_s

    def send(self, sender: str, receiver: str, value: Any) -> Any:
        with self.at(sender):
            frame = self._codec.encode(value).to_frame()
        self._megabytes[sender, receiver] += len(frame) / 1e6
        with self.at(receiver):
            return self._codec.decode(Body.from_frame(frame))

    def cells(self, clients: Collection[str]) -> str:
        """Return the means of these clients, and the time of the server for all."""
        down, up, seconds = np.mean(
            [(self._megabytes[SERVER, c], self._megabytes[c, SERVER], self._seconds[c]) for c in clients], 0
        )
        return f"{down:.2f} | {up:.2f} | {seconds:.3f} | {self._seconds[SERVER]:.2f}"


def training_s() -> float:
    """Return the time of a client in McMahan et al. (2017): their CNN, on images of the size of MNIST's."""
    import torch
    from torch import nn

    torch.set_num_threads(1)
    net = nn.Sequential(
        *(nn.Conv2d(1, 32, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Conv2d(32, 64, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Flatten(), nn.Linear(3136, 512), nn.ReLU(), nn.Linear(512, 10)),
    )
    assert sum(each.numel() for each in net.parameters()) == SIZE
    optimizer = torch.optim.SGD(net.parameters(), lr=0.01)
    batches = [(torch.rand(10, 1, 28, 28), torch.randint(10, (10,))) for _ in range(SAMPLES // 10)]
    began_s = time.process_time()
    for x, y in batches * EPOCHS:
        optimizer.zero_grad()
        torch.autograd.backward(nn.functional.cross_entropy(net(x), y))
        optimizer.step()
    return time.process_time() - began_s


def plain(names: list[str]) -> str:
    costs, total = Costs(), ArrayDictSum()
    for name in names:
        costs.send(SERVER, name, MODEL)
        update = costs.send(name, SERVER, TRAINED)
        with costs.at(SERVER):
            total.add(validate_update(update, MODEL), SAMPLES)
    return costs.cells(names)


def secure(names: list[str], measured: list[str], leaving: list[str], bits: int, folder: Path) -> str:
    """Run a sum. Clients that are not `measured` skip their masks and the check of signatures.

    The `leaving` clients leave before they send their masked values, which is the server's worst case.
    """
    write_keys(folder, names)
    costs, pipeline = Costs(), Pipeline([{"secure-sum": {"bits": bits}}])
    pipeline.end(Cohort(ROLE, len(names), len(names), len(names), 1))
    clients, receipts = {}, {}
    for name in names:
        model = costs.send(SERVER, name, MODEL)
        with costs.at(name):
            if name in measured or not clients:  # all clients have the same values
                start = {"w": model["w"].copy()}  # as a trainer does
                terms, asked = checked(pipeline.terms(TRAINED, start, ROLE, SAMPLES)), request_digest(model)
            clients[name] = ClientSide(name, fields_of(terms), bits, 2, read_identity(folder, name), asked)
        receipts[name] = costs.send(name, SERVER, clients[name].receipt)
    with costs.at(SERVER):
        phases = (server := ServerSide(receipts)).phases()
    while True:
        with costs.at(SERVER):
            if (phase := next(phases, None)) is None:
                total = server.result()
                break
        for name in phase.requests.keys() - set(leaving if phase.name == "mask" else ()):
            request = costs.send(SERVER, name, phase.requests[name])
            with ExitStack() as skipped:
                for cls, method in () if name in measured else ((Vector, "mask"), (Identity, "verify")):
                    skipped.enter_context(patch.object(cls, method, lambda *_: None))
                with costs.at(name):
                    answer = getattr(clients[name], phase.name)(*[terms] * (phase.name == "mask"), **request)
            answer = costs.send(name, SERVER, answer)
            with costs.at(SERVER):
                phase.take(name, answer)
    if measured == names:
        assert np.array_equal(total["update"], (len(names) - len(leaving)) * terms["update"])
    return costs.cells([name for name in measured if name not in leaving])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--bits", type=int, default=48)
    parser.add_argument(
        "--full", type=int, default=100, help="of more clients than this, only ten mask, and none leaves"
    )
    arguments = parser.parse_args()
    print(f"training: {training_s():.1f} s")
    print("| clients | step | MB down | MB up | seconds at a client | seconds at the server |")
    for count in arguments.clients:
        names, full = [f"client{number}" for number in range(count)], count <= arguments.full
        print(f"| {count:,} | none | {plain(names)} |", flush=True)
        cases = {"`secure-sum`": 0} | ({"`secure-sum`, a third drop out": count // 3} if full else {})
        for case, leaving in cases.items():
            with tempfile.TemporaryDirectory() as folder:
                measured = names if full else names[:10]
                cells = secure(names, measured, names[:leaving], arguments.bits, Path(folder))
            print(f"| {count:,} | {case} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
