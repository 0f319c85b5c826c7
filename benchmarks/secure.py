"""Bytes and processor time of one round with 1.6 million parameters, with and without `secure-sum`.

Clients have signing keys, and none leaves. They run one after the other, without a broker; every message
passes through the codec. All figures are for one client. The training is measured once, apart from the rest.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from roleml.library.mergers.numpy import ArrayDictSum
from roleml.library.models.parameters import fitted
from roleml.library.secure.client import ClientSide
from roleml.library.secure.graph import Graph
from roleml.library.secure.identity import read_identity, write_keys
from roleml.library.secure.messages import digest
from roleml.library.secure.server import ServerSide
from roleml.library.secure.vector import checked, fields_of
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.messaging.codec import Body, Codec

SIZE, SAMPLES, EPOCHS = 1_663_370, 600, 5
MODEL, TRAINED = ({"w": np.random.default_rng(seed).random(SIZE, np.float32)} for seed in (0, 1))
ROLE: Any = SimpleNamespace(id="client/trainer", ctx=SimpleNamespace(seed=0))


class Costs:
    """The seconds and the sent bytes of the `client` and the `server`."""

    def __init__(self, clients: int) -> None:
        self._clients, self._codec = clients, Codec()
        self.seconds: dict[str, float] = defaultdict(float)
        self.megabytes: dict[str, float] = defaultdict(float)

    @contextmanager
    def at(self, side: str) -> Iterator[None]:
        began_s = time.process_time()
        yield
        self.seconds[side] += (time.process_time() - began_s) / self._clients

    def send(self, sender: str, value: Any) -> Any:
        with self.at(sender):
            frame = self._codec.encode(value).to_frame()
        self.megabytes[sender] += len(frame) / 1e6 / self._clients
        with self.at("client" if sender == "server" else "server"):
            return self._codec.decode(Body.from_frame(frame))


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


def plain(count: int) -> Costs:
    costs, total = Costs(count), ArrayDictSum()
    for _ in range(count):
        costs.send("server", MODEL)
        update = costs.send("client", TRAINED)
        with costs.at("server"):
            total.add(fitted(update, MODEL), SAMPLES)
    return costs


def secure(count: int, sample: int, bits: int, folder: Path) -> Costs:
    """Measure the first `sample` clients. The others send only what these need from them."""
    names, costs = [f"client{number}" for number in range(count)], Costs(sample)
    write_keys(folder, names)
    pipeline = Pipeline([{"secure-sum": {"bits": bits}}])
    pipeline.end(Cohort(ROLE, count, count, count, 1))
    identities, clients, receipts = {}, {}, {}
    for name in names[:sample]:
        model = costs.send("server", MODEL)
        with costs.at("client"):
            terms = checked(pipeline.terms(TRAINED, model, ROLE, SAMPLES))  # the same at all clients
            clients[name] = ClientSide(name, fields_of(terms), bits, 2, read_identity(folder, name))
        receipts[name] = costs.send("client", clients[name].receipt)
    for name in names[sample:]:
        identities[name] = read_identity(folder, name)
        clients[name] = ClientSide(name, fields_of(terms), bits, 2, identities[name])
        receipts[name] = clients[name].receipt
    server = ServerSide(receipts)
    graph = Graph(server.plan)
    near = {holder for name in names[:sample] for holder in graph.holders(name)}
    for phase in server.phases():
        for name in names[:sample]:
            request = costs.send("server", phase.requests[name])
            with costs.at("client"):
                answer = getattr(clients[name], phase.name)(*[terms] * (phase.name == "mask"), **request)
            answer = costs.send("client", answer)
            with costs.at("server"):
                phase.take(name, answer)
        statement = digest("sharers" if phase.name == "mask" else "survivors", graph.session, sorted(names))
        for name, identity in identities.items():
            if phase.name == "share":
                empty = dict.fromkeys(set(graph.holders(name)) - {name}, b"")
                phase.take(name, clients[name].share(server.plan) if name in near else empty)
            elif phase.name == "mask":
                server.survivors[name] = identity.sign(statement)
            elif phase.name == "confirm":
                phase.take(name, identity.sign(statement))
            else:
                del costs.seconds["server"]  # it cannot remove the masks
                return costs
    with costs.at("server"):
        total = server.result()
    assert np.array_equal(total["update"], count * terms["update"])
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--bits", type=int, default=48)
    parser.add_argument("--full", type=int, default=100, help="of more clients than this, measure three")
    arguments = parser.parse_args()
    print(f"training: {(train_s := training_s()):.2f} s")
    print("| clients | measured | step | MB down | MB up | client s, with training | server s |")
    for count in arguments.clients:
        sample = count if count <= arguments.full else 3
        with tempfile.TemporaryDirectory() as folder:
            both = {"none": plain(sample), "secure-sum": secure(count, sample, arguments.bits, Path(folder))}
        for step, costs in both.items():
            server = f"{costs.seconds['server']:.3f}" if "server" in costs.seconds else ""
            sizes = f"{costs.megabytes['server']:.2f} | {costs.megabytes['client']:.2f}"
            client_s = train_s + costs.seconds["client"]
            print(f"| {count} | {sample} | {step} | {sizes} | {client_s:.2f} | {server} |", flush=True)


if __name__ == "__main__":
    main()
