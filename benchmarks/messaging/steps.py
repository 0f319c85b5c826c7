"""The modules and Python calls of RoleML that a message passes from the caller to the handler and back.

    python -m benchmarks.messaging.steps [--broker URL] [--list]

It counts the calls for a service call, a task and an event between two actors of this process, over the
embedded broker and over RabbitMQ. A count includes both actors and all their threads. It does not depend on
time, so the counts of two commits can be compared if the version of Python is the same.

Modules "on the way" pass the message on. They are active when it is passed to another thread, to the
connection, or to the handler.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

import roleml
import roleml.essentials as rml
from benchmarks.messaging.broker import open_url
from benchmarks.rows import Row, report, write
from roleml.core.context import ActorProfile, Context

__all__ = ["MESSAGES", "Pair", "Recorder", "Trace"]

ROLEML = str(Path(roleml.__file__).resolve().parent) + "/"
#: Functions that pass a message to a thread, the broker or the caller -> the end of their file's path.
HANDOVERS = {
    "submit": "roleml/shared/executors.py",
    "succeed": "roleml/messaging/requests.py",
    "add_callback_threadsafe": "pika/adapters/select_connection.py",
    "basic_publish": "pika/channel.py",
}
#: Message -> the largest numbers of Python calls and of files over RabbitMQ.
AIMS = {"service": (250, 32), "task": (350, None), "event": (140, None)}
MOST_ON_THE_WAY = 10
DEADLINE_S = 10.0
#: Acknowledgements are sent after the message.
PAUSE_S = 0.05


class Trace:
    """The steps of one message: the number of calls of each function, and the functions on the way."""

    def __init__(self) -> None:
        self.calls: Counter[tuple[str, str]] = Counter()
        #: (module, function) from the caller to the handler, in the order in which they were first active
        self.way: dict[tuple[str, str], None] = {}
        #: the same from the handler to the waiting caller
        self.back: dict[tuple[str, str], None] = {}

    @property
    def files(self) -> list[str]:
        return sorted({file for file, _ in self.calls})

    @property
    def modules(self) -> list[str]:
        """The modules on the way, in order."""
        return list(dict.fromkeys(file for file, _ in self.way))


class Recorder:
    """A recorder for calls of RoleML's functions, in this thread and in threads that start later."""

    def __init__(self) -> None:
        self._trace: Trace | None = None
        self._arrived = False

    def __enter__(self) -> Recorder:
        threading.setprofile(self._profile)
        sys.setprofile(self._profile)
        return self

    def __exit__(self, *_: object) -> None:
        threading.setprofile(None)
        sys.setprofile(None)

    @contextmanager
    def record(self) -> Iterator[Trace]:
        trace = Trace()
        self._trace, self._arrived = trace, False
        try:
            yield trace
        finally:
            self._trace = None

    def arrive(self) -> None:
        """Mark the arrival of the message. The handler calls this."""
        if self._trace is not None and not self._arrived:
            self._arrived = True
            _follow(self._trace.way, sys._getframe(1))

    def _profile(self, frame: FrameType, event: str, _: object) -> None:
        trace, code = self._trace, frame.f_code
        if trace is None or event != "call":
            return
        if code.co_filename.startswith(ROLEML):
            trace.calls[_step(frame)] += 1
        file = HANDOVERS.get(code.co_name)
        if file is not None and code.co_filename.endswith(file):
            _follow(trace.back if self._arrived else trace.way, frame)


def _step(frame: FrameType) -> tuple[str, str]:
    code = frame.f_code
    return code.co_filename.removeprefix(ROLEML), getattr(code, "co_qualname", code.co_name)


def _follow(way: dict[tuple[str, str], None], frame: FrameType | None) -> None:
    """Add the active functions, beginning with the outermost."""
    stack = []
    while frame is not None:
        if frame.f_code.co_filename.startswith(ROLEML):
            stack.append(_step(frame))
        frame = frame.f_back
    way.update(dict.fromkeys(reversed(stack)))


class Caller(rml.Role):
    tick = rml.Event()


class Callee(rml.Role):
    """A role with a handler for each kind of message, which informs the recorder."""

    def __init__(self, recorder: Recorder) -> None:
        super().__init__()
        self._recorder = recorder
        self.ticked = threading.Semaphore(0)

    @rml.Service
    def serve(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> int:
        self._recorder.arrive()
        return 1

    @rml.Task
    def work(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> int:
        self._recorder.arrive()
        return 1

    def on_tick(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> None:
        self._recorder.arrive()
        self.ticked.release()


class Pair:
    """A caller and a callee, as actors of this process. A context manager."""

    def __init__(self, url: str, recorder: Recorder) -> None:
        self.caller, self.callee = Caller(), Callee(recorder)
        self._actors = []
        for name, role in (("steps-callee", self.callee), ("steps-caller", self.caller)):
            actor = rml.Actor(Context.build(ActorProfile(name)), broker=url)
            self._actors.append(actor)
            actor.add_role("role", role)
            actor.start()
        self._target = self.callee.id
        self.callee.subscribe(self.caller.id, "tick", self.callee.on_tick)

    def __enter__(self) -> Pair:
        return self

    def __exit__(self, *_: object) -> None:
        for actor in reversed(self._actors):
            actor.stop()

    def service(self) -> None:
        self.caller.call(self._target, "serve", {"number": 1})

    def task(self) -> None:
        self.caller.call_task(self._target, "work", {"number": 1}).result(DEADLINE_S)

    def event(self) -> None:
        self.caller.tick.emit({"number": 1})
        self.callee.ticked.acquire(timeout=DEADLINE_S)


MESSAGES: dict[str, Callable[[Pair], None]] = {
    "service": Pair.service,
    "task": Pair.task,
    "event": Pair.event,
}


def traces(recorder: Recorder, pair: Pair, message: str, repetitions: int) -> list[Trace]:
    """Return traces of equal messages, sorted by the number of calls. The first messages are left out."""
    found = []
    for number in range(repetitions + 3):
        time.sleep(PAUSE_S)
        with recorder.record() as trace:
            MESSAGES[message](pair)
            time.sleep(PAUSE_S)
        if number >= 3:
            found.append(trace)
    return sorted(found, key=lambda trace: trace.calls.total())


def measure(broker: str, message: str, found: list[Trace], *, lists: bool) -> list[Row]:
    trace = found[len(found) // 2]
    calls = statistics.median(trace.calls.total() for trace in found)
    if lists:
        print(f"\n{message} over {broker}: on the way\n  " + "\n  ".join(map(" ".join, trace.way)))
        print("on the way back\n  " + "\n  ".join(map(" ".join, trace.back)))
        print(
            "calls\n  " + "\n  ".join(f"{n:4d} {' '.join(step)}" for step, n in sorted(trace.calls.items()))
        )
    most_calls, most_files = AIMS[message] if broker == "RabbitMQ" else (None, None)
    most_modules = MOST_ON_THE_WAY if broker == "RabbitMQ" and message == "service" else None
    title = f"{message} over {broker}"
    return [
        _row(f"{title}: modules on the way", len(trace.modules), most_modules),
        _row(f"{title}: Python calls", calls, most_calls),
        _row(f"{title}: files", len(trace.files), most_files),
    ]


def _row(name: str, value: float, most: int | None) -> Row:
    return Row(
        name, value, "" if most is None else f"at most {most}", None if most is None else value <= most
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--broker", help="amqp://user:password@host/vhost; a private node if not given")
    parser.add_argument("--embedded", action="store_true", help="without RabbitMQ")
    parser.add_argument("--only", choices=MESSAGES, help="only this kind of message")
    parser.add_argument("--list", action="store_true", help="print each function, with its number of calls")
    parser.add_argument("--repeat", type=int, default=9, help="messages of each kind (default: %(default)s)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    messages = [options.only] if options.only else list(MESSAGES)
    rows: list[Row] = []

    def count(broker: str, url: str) -> None:
        with Pair(url, recorder) as pair:
            for message in messages:
                found = traces(recorder, pair, message, options.repeat)
                rows.extend(measure(broker, message, found, lists=options.list))

    with Recorder() as recorder:  # a single one, since it does not see the pool's existing threads
        count("the embedded broker", "embedded://steps")
        if not options.embedded:
            with open_url(options.broker) as (url, _):
                count("RabbitMQ", url)
    report(rows, f"Python {sys.version.partition(' ')[0]}")
    write(rows, options.json)


if __name__ == "__main__":
    main()
