"""A publisher and two workers for `changes.py`, each in a process of its own (Linux)."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import time
import uuid
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from multiprocessing.managers import BaseManager
from pathlib import Path
from typing import Any, NamedTuple

import torch

import roleml.essentials as rml
from benchmarks.messaging.model_steps import Replay
from benchmarks.messaging.raw_pika import memory_bytes, reset_peak
from benchmarks.messaging.runtime_broker import ROLE, actor, bytes_sent

TIMEOUT_S = 300


class Learner(rml.Role):
    whole = rml.LatestValue("worker", "adopt")
    changes = rml.LatestValue("worker", "adopt", changes=True)


class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _: rml.RoleInstanceID, weights: dict[str, torch.Tensor]) -> None:
        self.adopted_s = time.monotonic()  # this clock is the same in all processes
        self.weights = weights


class Process:
    """The part of a process that the benchmark controls: an actor with one role."""

    def __init__(self, url: str, role: rml.Role, workers: Sequence[rml.RoleInstanceID] = ()) -> None:
        self._actor = actor(f"bench-{uuid.uuid4().hex[:12]}", url)
        if workers:
            self._actor.ctx.relationships.add_to_relationship("worker", *workers)
        self._actor.add_role(ROLE, role)
        self._actor.start()
        self._uncounted_s = 0.0

    def address(self) -> rml.RoleInstanceID:
        return rml.RoleInstanceID(self._actor.profile.name, ROLE)

    def pid(self) -> int:
        return os.getpid()

    def cpu_s(self) -> float:
        """Return the CPU time so far, without the benchmark's own steps and checksums."""
        return time.process_time() - self._uncounted_s

    def stop(self) -> None:
        self._actor.stop()

    @contextlib.contextmanager
    def _uncounted(self) -> Iterator[None]:
        began_s = time.thread_time()
        yield
        self._uncounted_s += time.thread_time() - began_s

    def _checksum(self, weights: Mapping[str, torch.Tensor]) -> int:
        crc = 0
        with self._uncounted():
            for weight in weights.values():
                crc = zlib.crc32(weight.view(torch.int16).numpy(), crc)
        return crc


class WorkerProcess(Process):
    def __init__(self, url: str) -> None:
        self._role = Worker()
        super().__init__(url, self._role)

    def release_value(self) -> tuple[float, int]:
        """Drop the adopted value, and return the time of its arrival and its checksum."""
        crc = self._checksum(self._role.weights)
        del self._role.weights
        return self._role.adopted_s, crc


class PublisherProcess(Process):
    def __init__(self, url: str, workers: Sequence[rml.RoleInstanceID], steps: Path, changes: bool) -> None:
        role = Learner()
        super().__init__(url, role, workers)
        self._url = url
        self._value = role.changes if changes else role.whole
        self._replay = Replay(steps)
        reset_peak()
        self._idle_bytes = memory_bytes("VmRSS")

    def change_weights(self, all_of_them: bool) -> None:
        with self._uncounted():
            if all_of_them:
                self._replay.change_all_weights()
            else:
                self._replay.take_step()

    def publish(self) -> tuple[float, int]:
        """Publish the weights, and wait for the workers. Return the time of the call, and the checksum."""
        began_s = time.monotonic()
        self._value.publish({}, {"weights": self._replay.weights})
        if not self._value.flush(TIMEOUT_S):
            raise RuntimeError("the workers have not adopted the weights")
        return began_s, self._checksum(self._replay.weights)

    def uploaded_bytes(self) -> int:
        return bytes_sent(self._url)

    def peak_copies(self) -> float:
        """Return the growth of the peak memory since the start, in copies of the weights."""
        return (memory_bytes("VmHWM") - self._idle_bytes) / self._replay.bits.nbytes


class Host(BaseManager):
    """A new process, whose objects this one can call."""


Host.register("worker", WorkerProcess)
Host.register("publisher", PublisherProcess)


class Group(NamedTuple):
    """Proxies of a `PublisherProcess` and its `WorkerProcess`es."""

    publisher: Any
    workers: list[Any]

    def deliver(self) -> float:
        """Publish the weights, and check them at each worker. Return the seconds until the last handler."""
        published_s, crc = self.publisher.publish()
        arrivals = [worker.release_value() for worker in self.workers]
        if any(adopted_crc != crc for _, adopted_crc in arrivals):
            raise RuntimeError("a worker has other weights than the publisher")
        return max(adopted_s for adopted_s, _ in arrivals) - published_s

    def deliver_next(self, *, changes_all: bool = False) -> float:
        """Take a recorded step, or change all weights, and then `deliver`."""
        self.publisher.change_weights(changes_all)
        return self.deliver()


def start_group(stack: ExitStack, urls: Sequence[str], steps: Path, *, changes: bool) -> Group:
    """Start a publisher with the first URL, and a worker with each other one. Deliver the first weights."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])  # so torch is imported once

    def start(kind: str, *arguments: object) -> Any:
        process = getattr(stack.enter_context(Host(ctx=context)), kind)(*arguments)
        stack.callback(process.stop)
        return process

    workers = [start("worker", url) for url in urls[1:]]
    publisher = start("publisher", urls[0], [worker.address() for worker in workers], steps, changes)
    group = Group(publisher, workers)
    group.deliver()
    return group
