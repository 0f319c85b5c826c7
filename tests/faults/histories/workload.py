"""The role that each actor of a history runs. It calls the others, emits events, and logs all of that.

This file imports only RoleML's public names, so that an actor of the last release can run it too.
A process has a name such as `a2`, the second process of the actor `a`. Files in its folder mark the phases.
"""

from __future__ import annotations

import faulthandler
import inspect
import itertools
import json
import logging
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import roleml.essentials as rml

#: The load begins; the load ends; all calls have ended, so each channel emits its last event.
#: Whenever the last of these files grows, each channel emits another last event.
BUSY, QUIET, SETTLED = "busy", "quiet", "settled"
#: the mean pause between the events of each channel. The handler of `tagged` has a condition.
EVENT_PAUSES_S = {"tick": 0.6, "tagged": 1.0, "rare": 4.0}


class Kind(NamedTuple):
    """A kind of call."""

    channel: str
    #: its relative frequency
    weight: float
    request_bytes: int = 50
    reply_bytes: int = 50
    handler_s: float = 0.0


KINDS = {
    "service": Kind("serve", 20),
    "large service": Kind("serve", 3, 500_000, 400_000),
    "task": Kind("work", 20, handler_s=0.1),
    "large task": Kind("work", 5, 1_500_000, 400_000, 4),
    "huge task": Kind("work", 0.6, 20_000_000, handler_s=1),
    "long task": Kind("work", 3, handler_s=8),
    "nested task": Kind("work", 4),
    "cancelled task": Kind("work", 3, 400_000, handler_s=3),
    "limited task": Kind("work-in-turn", 8, 100_000, handler_s=1),
}
GROUP_KINDS = ("service", "large service", "task", "large task")
#: Version 1.0.0 lacks this option.
_IN_TURN = {"concurrency": 1} if "concurrency" in inspect.signature(rml.Task).parameters else {}


def append_entry(file: Path, what: str, **facts: Any) -> None:
    """Add a line to a log. One write makes it whole, also if threads share the file or the process dies."""
    line = json.dumps({"time": time.time(), "what": what, **facts}) + "\n"
    with file.open("ab", buffering=0) as stream:
        stream.write(line.encode())


def payload_of(name: str, nbytes: int) -> bytes:
    """Return bytes that depend on the name. Their period is a prime, so that swapped chunks show."""
    period = 4099
    return (random.Random(name).randbytes(min(nbytes, period)) * (nbytes // period + 1))[:nbytes]


class _Warnings(logging.Handler):
    def __init__(self, record: Callable[..., None]) -> None:
        super().__init__(logging.WARNING)
        self._record = record

    def emit(self, record: logging.LogRecord) -> None:
        self._record("warning", text=self.format(record))


class Participant(rml.Role, rml.Runnable):
    """A role without channels that follows the phases of a history. A subclass says what it sends."""

    def __init__(self, seed: int, peers: list[str]) -> None:
        super().__init__()
        self._seed = seed
        self._peers = {peer: rml.RoleInstanceID(peer, "node") for peer in peers}
        self._process = os.environ["HISTORY_PROCESS"]
        self._numbers = itertools.count()
        self._stopped = threading.Event()
        logging.getLogger("roleml").addHandler(_Warnings(self._record))
        faulthandler.register(signal.SIGUSR1)

    def _record(self, what: str, **facts: Any) -> None:
        append_entry(Path(f"{self._process}.jsonl"), what, process=self._process, **facts)

    def _new_id(self) -> str:
        return f"{self._process}-{next(self._numbers)}"

    def _lanes(self) -> list[tuple[Callable[[str, random.Random], None], str, float]]:
        """Return the step, the name and the mean pause of each thread, whose messages have an order."""
        raise NotImplementedError

    def _send_last_messages(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        self._record("up")
        if not self._wait_for_phase(BUSY):
            return
        lanes = self._lanes()
        with ThreadPoolExecutor(len(lanes)) as pool:
            for running in [pool.submit(self._repeat, *lane) for lane in lanes]:
                running.result()
        if self._wait_for_phase(SETTLED):
            self._answer_requests_for_last_messages()

    def _answer_requests_for_last_messages(self) -> None:
        answered_size = None
        while not self._stopped.wait(0.2):
            size = Path(SETTLED).stat().st_size
            if size != answered_size:
                answered_size = size
                self._send_last_messages()

    def stop(self) -> None:
        self._stopped.set()

    def _wait_for_phase(self, phase: str) -> bool:
        """Return True when the phase has begun, or False if the role stops before."""
        while not Path(phase).exists():
            if self._stopped.wait(0.2):
                return False
        return True

    def _repeat(self, step: Callable[[str, random.Random], None], lane: str, pause_s: float) -> None:
        draw = random.Random(f"{self._seed} {self._process} {lane}")
        while not self._stopped.wait(draw.uniform(0, 2 * pause_s)) and not Path(QUIET).exists():
            step(lane, draw)


class Workload(Participant):
    tick = rml.Event()
    tagged = rml.Event()
    rare = rml.Event()

    def _lanes(self) -> list[tuple[Callable[[str, random.Random], None], str, float]]:
        lanes = [(self._call_peer, peer, 1.0) for peer in self._peers]
        lanes += [(self._call_group, "group", 5.0)]
        return lanes + [(self._emit, channel, pause_s) for channel, pause_s in EVENT_PAUSES_S.items()]

    def _send_last_messages(self) -> None:
        for channel in EVENT_PAUSES_S:
            self._emit_event(channel, nbytes=20, is_wanted=True, is_last=True)

    # ---- calling

    def _call_peer(self, peer: str, draw: random.Random) -> None:
        (kind,) = draw.choices(list(KINDS), [each.weight for each in KINDS.values()])
        self._send(kind, peer, lane=peer)

    def _send(self, kind: str, peer: str, lane: str | None) -> Any:
        """Make one call, and return the invocation if it is a task that the broker has accepted."""
        call_id, message = self._begin_call(kind, [peer], lane)
        channel = KINDS[kind].channel
        try:
            if channel == "serve":
                self._end_call(call_id, kind, peer, self.call(self._peers[peer], channel, *message))
                return None
            task = self.call_task(self._peers[peer], channel, *message)
        except Exception as error:  # each error is an outcome, which the rules judge
            self._end_call(call_id, kind, peer, error)
            return None
        self._follow_task(call_id, kind, peer, task)
        if kind == "cancelled task" and task.cancel():
            self._record("cancel", id=call_id, callee=peer)
        return task

    def _call_group(self, lane: str, draw: random.Random) -> None:
        kind = draw.choice(GROUP_KINDS)
        call_id, message = self._begin_call(kind, self._peers, lane)
        members, strategies = self._peers.values(), rml.ErrorHandlingStrategy
        if KINDS[kind].channel == "serve":
            for member, outcome in self.call_group(members, "serve", *message, on_error=strategies.KEEP):
                self._end_call(call_id, kind, member.actor_name, outcome)
            return
        tasks = self.call_task_group(members, "work", *message, on_call_error=strategies.IGNORE)
        for peer, member in self._peers.items():
            if member in tasks:
                self._follow_task(call_id, kind, peer, tasks[member])
            else:
                self._end_call(call_id, kind, peer, RuntimeError("left out of a group call"))

    def _begin_call(self, kind: str, peers: Iterable[str], lane: str | None) -> tuple[str, tuple[Any, Any]]:
        """Return the id of a new call, and its arguments and payloads."""
        call_id = self._new_id()
        for peer in peers:
            self._record("call", id=call_id, callee=peer, kind=kind, lane=lane)
        data = payload_of(call_id, KINDS[kind].request_bytes)
        return call_id, ({"call_id": call_id, "kind": kind}, {"data": data})

    def _follow_task(self, call_id: str, kind: str, peer: str, task: Any) -> None:
        self._record("accepted", id=call_id, callee=peer)
        task.add_done_callback(
            lambda _: self._end_call(call_id, kind, peer, task.exception() or task.result())
        )

    def _end_call(self, call_id: str, kind: str, peer: str, outcome: Any) -> None:
        if isinstance(outcome, BaseException):
            self._record("end", id=call_id, callee=peer, error=f"{type(outcome).__name__}: {outcome}")
            return
        self._record("end", id=call_id, callee=peer, error="")
        self._verify(call_id, outcome, payload_of(call_id + peer, KINDS[kind].reply_bytes))

    def _verify(self, message_id: str, found: bytes, expected: bytes) -> None:
        if found != expected:
            self._record("damage", id=message_id)

    # ---- answering

    @rml.Service(expand=True)
    def serve(self, _, call_id: str, kind: str, data: bytes) -> bytes:
        return self._answer(call_id, kind, data)

    @rml.Task(expand=True, self_contained=True)
    def work(self, _, call_id: str, kind: str, data: bytes) -> bytes:
        return self._answer(call_id, kind, data)

    @rml.Task(expand=True, self_contained=True, **_IN_TURN)
    def work_in_turn(self, _, call_id: str, kind: str, data: bytes) -> bytes:
        return self._answer(call_id, kind, data)

    def _answer(self, call_id: str, kind: str, data: bytes) -> bytes:
        actor = self._process[0]
        is_limited = bool(_IN_TURN) and kind == "limited task"
        self._record("start", id=call_id, callee=actor, is_limited=is_limited)
        self._verify(call_id, data, payload_of(call_id, KINDS[kind].request_bytes))
        if kind == "nested task":
            third_actor = next(peer for peer in self._peers if peer != call_id[0])
            inner = self._send("task", third_actor, lane=None)
            if inner is not None:
                inner.exception()
        time.sleep(KINDS[kind].handler_s)
        self._record("return", id=call_id, callee=actor, is_limited=is_limited)
        return payload_of(call_id + actor, KINDS[kind].reply_bytes)

    # ---- events

    def _emit(self, channel: str, draw: random.Random) -> None:
        nbytes = 600_000 if draw.random() < 0.04 else 20
        is_wanted = channel != "tagged" or draw.random() < 0.5
        self._emit_event(channel, nbytes=nbytes, is_wanted=is_wanted, is_last=False)

    def _emit_event(self, channel: str, *, nbytes: int, is_wanted: bool, is_last: bool) -> None:
        event_id = self._new_id()
        arguments = {"id": event_id, "is_wanted": is_wanted, "nbytes": nbytes}
        getattr(self, channel).emit(arguments, {"data": payload_of(event_id, nbytes)})
        self._record("emit", id=event_id, channel=channel, is_wanted=is_wanted, is_last=is_last)

    def _receive(self, channel: str, args: dict[str, Any], payloads: dict[str, Any]) -> None:
        self._record("receive", id=args["id"], channel=channel, is_wanted=args["is_wanted"])
        self._verify(args["id"], payloads["data"], payload_of(args["id"], args["nbytes"]))

    @rml.EventHandler("peer", "tick", one_at_a_time=True)
    def on_tick(self, _, args, payloads) -> None:
        self._receive("tick", args, payloads)

    @rml.EventHandler("peer", "tagged", conditions={"is_wanted": True}, one_at_a_time=True)
    def on_tagged(self, _, args, payloads) -> None:
        self._receive("tagged", args, payloads)

    @rml.EventHandler("peer", "rare", one_at_a_time=True)
    def on_rare(self, _, args, payloads) -> None:
        self._receive("rare", args, payloads)
