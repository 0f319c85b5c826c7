"""Measurements of processes, brokers and the tables in an actor. In a healthy run, none of them grows."""

from __future__ import annotations

import gc
import statistics
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any

from roleml.shared.allocator import return_freed_memory
from tests.broker.console import ConsoleError
from tests.broker.node import Node

__all__ = ["RESTLESS", "RINGS", "Tolerance", "broker", "growth", "process", "tables"]

MIB = 1 << 20


def process(pid: int) -> dict[str, float]:
    """Return resident memory, threads and file descriptors of a process, from /proc."""
    folder = Path(f"/proc/{pid}")
    status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
    return {
        "memory MiB": int(status["VmRSS"].split()[0]) / 1024,
        "threads": int(status["Threads"]),
        "descriptors": len(list((folder / "fd").iterdir())),
    }


#: RabbitMQ 4.3 keeps 1.2 kB in memory for each change of a queue or binding, until its log of them is full.
EMPTY_LOG = "catch ra_log_wal:force_roll_over(ra_coordination_log_wal)"
#: A vhost has two message stores, for persistent and for transient messages. RabbitMQ keeps the newest file
#: of each in memory. It fills up to 16 MiB, and is then emptied.
CACHE_BYTES = (
    "lists:sum([erlang:external_size(ets:tab2list(T)) || T <- ets:all(), "
    "ets:info(T, name) == rabbit_msg_store_cur_file])"
)


def broker(node: Node, vhost: str) -> dict[str, float]:
    """Count what exists on a broker node, and measure its Erlang VM after a garbage collection."""
    node.evaluate(f"{EMPTY_LOG}, [erlang:garbage_collect(Pid) || Pid <- erlang:processes()], ok")
    everything, connections = node.list_queues(vhost), connected(node, vhost)
    # An actor's last will is a message that its process leaves unacknowledged while it lives.
    wills = [row for row in everything if ".@wills." in row["name"]]
    queues = [row for row in everything if row not in wills]
    system: list[int] = node.evaluate(
        "[erlang:memory(total), erlang:system_info(process_count), length(rabbit_channel:list())]"
    )
    cache: int = node.evaluate(CACHE_BYTES)
    return {
        "memory MiB": (system[0] - cache) / MIB,
        "message cache MiB": cache / MIB,
        "Erlang processes": system[1],
        "descriptors": process(node.pid)["descriptors"],
        "queues": len(everything),
        "exchanges": len(node.list_exchanges(vhost)),
        "bindings": len(node.list_bindings(vhost)),
        "connections": len(connections),
        "channels": system[2],
        "last wills": sum(row["messages_unacknowledged"] for row in wills),
        "messages ready": sum(row["messages_ready"] for row in queues),
        "messages unacknowledged": sum(row["messages_unacknowledged"] for row in queues),
    }


def connected(node: Node, vhost: str) -> list[dict[str, Any]]:
    """List the connections. The broker fails to do so while one of them opens or closes."""
    for _ in range(50):
        try:
            return list(node.list_connections(vhost))
        except ConsoleError:
            time.sleep(0.1)
    return list(node.list_connections(vhost))


# ---- the tables of an actor

#: Tables with a fixed limit, which grow by design until they are full.
RINGS = {
    "Uploads._fast_until_s",  # 20,000 receivers
    *("Window._large_arrivals_s", "Window._small_arrivals_s"),  # the times of the last 4 and 256 messages
    # 20,000 messages, requests and tasks each, 1,000 replies, and 1,000 completed transfers
    *(f"Ledger._{kind}" for kind in ("messages", "requests", "finished", "replies")),
    *("Process._last_events", "Chunks._failed", "Chunks._used", "LargeEvents._seen", "Outgoing.headers"),
    *("MessageStats._calls", "MessageStats._links"),  # 1,000 kinds of calls, and the bytes of 10,000 links
    # for their return: 10,000 subscribers of a channel, 1,000 sources, and `MOST_CALLEES` callees
    *(
        "Source.departures",
        "Source.unmet",
        "MissedEvents.ended",
        "Preparations._callees",
        "_Callee.calls",
        "_Callee.required",
        "_Callee.lost_tasks",
    ),
}
#: Tables that vary all the time: timers (pika keeps cancelled ones until they are due), and callbacks of
#: pooled channels.
RESTLESS = {"Connection._timers", "_Timer._timeout_heap", "CallbackManager._stack"}
GROWING = (dict, list, set, deque)
CONTAINERS = (*GROWING, frozenset, tuple)
#: packages whose objects are searched
PACKAGES = ("roleml", "pika")


def tables(*roots: object) -> dict[str, int]:
    """Count the entries of all containers, by class and attribute.

    It finds every container that can be reached from these objects or from a module of roleml, without a list
    of names.

    It frees unused memory first, so a later measurement shows only memory in use.
    """
    give_back()
    for _ in range(10):
        try:
            return dict(_count(roots))
        except RuntimeError:  # a container changed during the count
            continue
    raise RuntimeError("the tables never stop changing")


def give_back() -> None:
    """Collect garbage, and return free memory from the allocator to the system."""
    gc.collect()
    return_freed_memory()


def _count(roots: Sequence[object]) -> Counter[str]:
    counts: Counter[str] = Counter()
    seen: set[int] = set()
    waiting: list[tuple[str, object]] = [(type(root).__name__, root) for root in roots]
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] == "roleml":
            waiting += [
                (f"{name}.{key}", value)
                for key, value in list(vars(module).items())
                if not key.startswith("__") and (isinstance(value, CONTAINERS) or _is_ours(value))
            ]
    while waiting:
        name, each = waiting.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, CONTAINERS):
            if isinstance(each, GROWING):
                counts[name] += len(each)
            values = [*each.values(), *each.keys()] if isinstance(each, dict) else list(each)
            waiting += [(f"{name}[]", value) for value in values if _leads_on(value)]
        else:
            waiting += [(name, value) for name, value in _parts(each) if _leads_on(value)]
    return counts


def _is_ours(value: object) -> bool:
    return type(value).__module__.partition(".")[0] in PACKAGES and not isinstance(value, type)


def _leads_on(value: object) -> bool:
    return isinstance(value, (*CONTAINERS, partial, MethodType, FunctionType)) or _is_ours(value)


def _parts(value: object) -> Iterator[tuple[str, object]]:
    """Yield the names and values that an object holds."""
    if isinstance(value, MethodType):
        yield "method", value.__self__
    elif isinstance(value, partial):
        yield "partial", (value.func, *value.args, *value.keywords.values())
    elif isinstance(value, FunctionType):
        for cell in value.__closure__ or ():
            try:
                yield "closure", cell.cell_contents
            except ValueError:  # empty
                continue
    else:
        cls = type(value)
        for name, part in list(getattr(value, "__dict__", {}).items()):
            yield f"{cls.__name__}.{name}", part
        for base in cls.__mro__:
            slots = base.__dict__.get("__slots__", ())
            for name in (slots,) if isinstance(slots, str) else slots:
                if hasattr(value, name):
                    yield f"{cls.__name__}.{name}", getattr(value, name)


# ---- the verdict


@dataclass(frozen=True)
class Tolerance:
    """The allowed growth of a measure: a number, or a share of its first value if that is more."""

    absolute: float
    share: float = 0.0

    def of(self, begin: float) -> float:
        return max(self.absolute, self.share * begin)


#: Rounds after which the disturbances repeat. Some of them leave queues that expire in the next rounds.
CYCLE = 6


def growth(windows: Sequence[float], tolerance: Tolerance) -> float | None:
    """Return the growth of a measure, or `None` if it is within the tolerance.

    ``windows`` are the medians of the measure in successive quiet windows, without those of the warm-up.
    There are two checks, and the larger result counts:

    - The median of the last cycle of windows minus that of the first. It shows what was taken and never
      given back.
    - The slope over the second half, times its length. It shows steady growth, even from below the first
      value. The slope is the median over all pairs of windows, so one outlier neither causes nor hides it.
    """
    if not windows:
        return None
    few = min(CYCLE, max(1, len(windows) // 2))
    begin, end = statistics.median(windows[:few]), statistics.median(windows[-few:])
    half = windows[len(windows) // 2 :]
    risen = end - begin
    if len(half) >= 4:
        slopes = [(half[j] - half[i]) / (j - i) for i in range(len(half)) for j in range(i + 1, len(half))]
        risen = max(risen, statistics.median(slopes) * (len(half) - 1))
    return risen if risen > tolerance.of(begin) else None


def window(samples: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Return the medians of the samples of one window."""
    return {
        name: statistics.median([sample[name] for sample in samples if name in sample])
        for name in dict.fromkeys(name for sample in samples for name in sample)
    }
