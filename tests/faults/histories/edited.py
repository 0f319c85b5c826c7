"""The role of a history whose actors return with other code. Each process imports a class of its own.

From one process to the next, a channel is added, is removed, or changes its kind. The callers and the
subscribers do not know that: they call each name in both ways, and declare a handler for each.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from workload import SETTLED, Participant

import roleml.essentials as rml

#: With so few, a role often loses its last task, its last service, or its last channel.
CHANNELS = ("first", "second")
CALLS = ("service", "task")
LONGEST_PAUSE_S = 3.0


def code_of(seed: str, process: str) -> dict[str, str | None]:
    """Return the kind of each channel in a process such as `a2`, or None for a channel that it lacks."""
    draw = random.Random(f"code {seed} {process[0]}")
    kinds = [None, "event", *CALLS]
    code = {channel: draw.choice(kinds) for channel in CHANNELS}
    for _ in range(1, int(process[1:])):
        channel = draw.choice(CHANNELS)
        code[channel] = draw.choice([kind for kind in kinds if kind != code[channel]])
    return code


CODE = code_of(os.environ["HISTORY_SEED"], os.environ["HISTORY_PROCESS"])


class _Load(Participant):
    def run(self) -> None:
        self._record("code", channels=CODE)
        super().run()

    def _lanes(self) -> list[tuple[Callable[[str, random.Random], None], str, float]]:
        self._busy_since_s = time.monotonic()
        return [*((self._call_any, peer, 0.4) for peer in self._peers), (self._emit_all, "events", 1.0)]

    def _call_any(self, peer: str, draw: random.Random) -> None:
        self._send(peer, draw.choice(CHANNELS), draw.choice(CALLS))
        # On a busy machine, a steady load would leave no time for the processes that are starting.
        self._stopped.wait(min((time.monotonic() - self._busy_since_s) / 10, LONGEST_PAUSE_S))

    def _send(self, peer: str, channel: str, kind: str) -> None:
        call_id, is_last = self._new_id(), Path(SETTLED).exists()
        self._record("call", id=call_id, callee=peer, kind=kind, lane=peer, channel=channel, is_last=is_last)

        def end(error: BaseException | None) -> None:
            text = "" if error is None else f"{type(error).__name__}: {error}"
            self._record("end", id=call_id, callee=peer, error=text)

        try:
            if kind == "service":
                self.call(self._peers[peer], channel, {"id": call_id})
                end(None)
            else:
                task = self.call_task(self._peers[peer], channel, {"id": call_id})
                task.add_done_callback(lambda _: end(task.exception()))
        except Exception as error:  # each error is an outcome, which the rules judge
            end(error)

    def _emit_all(self, *_: object, is_last: bool = False) -> None:
        for channel in CHANNELS:
            if CODE[channel] == "event":
                event_id = self._new_id()
                getattr(self, channel).emit({"id": event_id})
                self._record("emit", id=event_id, channel=channel, is_last=is_last)

    def _send_last_messages(self) -> None:
        self._emit_all(is_last=True)
        for peer in self._peers:
            for channel in CHANNELS:
                for kind in CALLS:
                    self._send(peer, channel, kind)


def _declarations(channel: str) -> dict[str, Any]:
    """Return the attributes of the role's class for one name."""

    def answer(self: _Load, _: object, args: Any, payloads: Any) -> None:
        self._record("start", id=args["id"], callee=self._process[0], is_limited=False)

    def receive(self: _Load, _: object, args: Any, payloads: Any) -> None:
        self._record("receive", id=args["id"], channel=channel)

    attributes = {f"on_{channel}": rml.EventHandler("peer", channel)(receive)}
    if CODE[channel] == "event":
        attributes[channel] = rml.Event()
    elif CODE[channel] is not None:
        decorator = rml.Service if CODE[channel] == "service" else rml.Task
        attributes[channel] = decorator(channel)(answer)
    return attributes


Workload = type("Workload", (_Load,), {**_declarations("first"), **_declarations("second")})
