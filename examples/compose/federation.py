"""The clients' data, a filtered subscription and a summary for `docker-compose.yml`."""

from __future__ import annotations

import json
import socket
import threading
import zlib
from pathlib import Path
from typing import Any

import numpy as np

import roleml.essentials as rml
from roleml.library.data import DigitsDataset, XYDataset
from roleml.library.trainers import EpochTrainer

#: time limit for the last events of a run, which may arrive after its result
LAST_EVENTS_S = 10.0
#: an epoch with a higher loss is poor
POOR_LOSS = 1.0


class LocalDigits(XYDataset):
    """The data of this machine: a part of the training set, drawn with a seed from the host name."""

    def __init__(self, samples: int) -> None:
        digits = DigitsDataset("train")
        drawn = np.random.default_rng(zlib.crc32(socket.gethostname().encode())).permutation(len(digits.y))
        super().__init__(digits.x[drawn[:samples]], digits.y[drawn[:samples]])


class RatingTrainer(EpochTrainer):
    """A trainer that rates its epochs. The broker can only test for equality, so the event has a flag."""

    epoch_rated = rml.Event()

    @rml.EventHandler("trainer", "epoch-completed")
    def rate(self, _: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        self.epoch_rated.emit(args={**args, "poor": args["loss"] > POOR_LOSS})


class PoorEpochs(rml.Role):
    """A subscriber that reports the clients' poor epochs. The broker drops the events of all other epochs."""

    @rml.EventHandler("client", "epoch-rated", conditions={"poor": True})
    def report(self, client: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        print(f"{client.actor_name} had a poor epoch: loss {args['loss']:.2f}", flush=True)


class Experiment(rml.Role, rml.Runnable):
    """The conductor. It starts the training, prints the rounds, and saves the model and a summary."""

    needs_no_checkpoint = True  # the coordinator saves the progress

    def __init__(self, folder: str) -> None:
        super().__init__()
        self.folder = Path(folder)
        self.rounds: dict[int, Any] = {}
        self.completed = threading.Event()

    @rml.MemberHandler("coordinator", "lost", "back")
    def on_server(self, _: rml.RoleInstanceID, change: rml.MemberChange) -> None:
        print("the server is away" if change == "lost" else "the server is back", flush=True)

    @rml.EventHandler("coordinator", "round-completed")
    def on_round(self, _: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        self.rounds[args["round"]] = args
        accuracy, clients = args["result"]["accuracy"], len(args["answered"])
        print(f"round {args['round'] + 1:>3}: accuracy {accuracy:.4f}, {clients} clients", flush=True)

    @rml.EventHandler("coordinator", "fl-completed")
    def on_end(self, _: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        self.completed.set()

    def run(self) -> None:
        # Each `docker compose up`, also one that only adds clients, starts an ended container again.
        finished_by, container = self.folder / ".finished-by", socket.gethostname()
        if finished_by.exists() and finished_by.read_text(encoding="utf-8") == container:
            print("the run is complete; to train further: docker compose up -d --force-recreate conductor")
            return
        self.train()
        finished_by.write_text(container, encoding="utf-8")

    def train(self) -> None:
        # If the server is killed, its next process gets this task again, and continues from its checkpoint.
        result = self.call_task("coordinator", "run").result()
        self.completed.wait(LAST_EVENTS_S)
        np.savez(self.folder / "model.npz", **self.call("coordinator", "get-model"))
        clients = sorted({client.actor_name for each in self.rounds.values() for client in each["answered"]})
        summary = {"rounds": len(self.rounds), "accuracy": result["accuracy"], "clients": clients}
        (self.folder / "summary.json").write_text(json.dumps(summary, indent=1) + "\n", encoding="utf-8")
        print(f"test accuracy {result['accuracy']:.4f} after {len(self.rounds)} rounds", flush=True)
        print(f"summary.json, record.jsonl and model.npz are in {self.folder}", flush=True)
