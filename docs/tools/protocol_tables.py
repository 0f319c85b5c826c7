"""The tables of docs/reference/protocol.md that come from the source: queues and type tags."""

from __future__ import annotations

import re
from pathlib import Path

from roleml.messaging import codec
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import topology

#: type tag -> its type in Python, and its parts
TAGS = {
    1: ("integer of more than 64 bits", "binary data: big-endian, in two's complement"),
    2: ("bytes", "data"),
    3: ("bytearray", "data"),
    4: ("complex", "the real and the imaginary part"),
    5: ("decimal", "a string"),
    6: ("UUID", "16 bytes of binary data"),
    8: ("tuple", "the items"),
    9: ("set", "the items"),
    10: ("frozenset", "the items"),
    11: ("deque", "the maximum length or nil, then the items"),
    12: ("map with keys other than nil, booleans, numbers and strings", "key, value, key, value, …"),
    13: ("ordered map, such as a torch state dict", "metadata or nil, then key, value, key, value, …"),
    14: ("counter", "key, count, key, count, …"),
    15: ("ordered set, such as the members of a relationship", "the items"),
    16: ("date", "year, month, day"),
    17: ("time", "hour, minute, second, microsecond, time zone or nil, fold (0 or 1)"),
    18: ("date and time", "the parts of a date, then those of a time"),
    19: ("duration", "days, seconds, microseconds"),
    20: ("time zone", "the offset as a duration, and optionally a name"),
    21: ("immutable map: a `frozendict`, or on Python 3.14 a `dict`", "key, value, key, value, …"),
    32: ("dataclass", "the class, then name, value, name, value, …"),
    33: (
        "named tuple without the names of its fields, as RoleML writes its own",
        "the class, then the items",
    ),
    34: ("enum", "the class, then the name of the member, or those of combined flags"),
    35: ("named tuple of an application", "the class, a list of the names of its fields, then the items"),
    64: ("NumPy array", "dtype, shape, the index of a buffer. The dtype of a structured array is a list"),
    65: ("NumPy scalar", "dtype, binary data"),
    66: ("NumPy dtype", "dtype"),
    67: ("NumPy string", "a string"),
    68: ("NumPy bytes", "data"),
    80: ("torch tensor", "a dtype such as `torch.float32`, shape, the index of a little-endian buffer"),
    81: ("torch size", "the length of each axis"),
    82: ("torch dtype", "a string such as `torch.float32`"),
    127: ("pickle, which is rejected by default", "data, then the indices of further buffers"),
}


def tags_in_source() -> list[int]:
    """Return the tags of the codec's rows. This reads the source, so that it needs no torch."""
    sources = (file.read_text(encoding="utf-8") for file in Path(codec.__file__).parent.glob("*.py"))
    return sorted(int(tag) for source in sources for tag in re.findall(r"\bRow\(\s*(\d+),", source))


def type_tags() -> str:
    """Return the table of type tags. Raises KeyError for a tag that `TAGS` does not describe."""
    rows = [f"| {tag} | {' | '.join(TAGS[tag])} |\n" for tag in tags_in_source()]
    return "| tag | type | parts |\n|---|---|---|\n" + "".join(rows)


def queues() -> str:
    """Return the table of an actor's queues, with their routing keys and arguments."""
    actor, role, connection = "<actor>", "<role>", "<id>"
    wills = topology.wills_queue(actor, connection)
    rows = [
        _queue_row(
            topology.inbox_queue(actor),
            topology.inbox_key(actor),
            "answers and controls",
            topology.inbox_arguments(),
        ),
        _queue_row(
            topology.process_queue(actor, connection),
            topology.process_key(actor),
            "pings, events, presence and some chunks",
            topology.process_arguments(),
            flag="exclusive",
        ),
        *(
            _queue_row(
                topology.request_queue(actor, role, kind),
                topology.request_key(actor, role, kind, "<channel>"),
                content,
                topology.request_arguments(role, kind),
            )
            for kind, content in ((Kind.SERVICE, "service requests"), (Kind.TASK, "tasks and cancellations"))
        ),
        _queue_row(wills, topology.wills_key(wills), "optional: the last will", topology.wills_arguments()),
        _queue_row(topology.dead_queue(actor), topology.dead_key(actor), "optional: dead-lettered tasks", {}),
    ]
    return "| queue and routing key | holds | declared with |\n|---|---|---|\n" + "".join(rows)


def _queue_row(
    queue: str, key: str, content: str, arguments: dict[str, object], flag: str = "durable"
) -> str:
    common = topology.arguments("", "")
    own = [f"`{name}: {value}`" for name, value in arguments.items() if name not in common]
    return f"| `{queue}`<br>key: `{key}` | {content} | {', '.join([flag, *own])} |\n"
