"""The note on a message, which tells its receiver what the message is for, and what a call has cost."""

from __future__ import annotations

import json
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NamedTuple

# The purposes of a message.
LEARNING = 0
#: The request and the reply only measure. The handler's time and its own calls belong to the learning.
OBSERVING = 1
MEASUREMENT = 2

# The phases of a call. Stored runs have these words, and reports show them.
DOWNLOADING = "downloading"
UPLOADING = "uploading"
#: a transfer whose direction a real broker does not reveal
IN_TRANSIT = "in transit"
TRAINING = "training"
COMPUTING = "computing"
#: the wait for a free processor, or for the caller's earlier requests
QUEUED = "queued"
OFFLINE = "offline"
#: the call of a callee that does not tell its times, such as a site, except for slow transfers
ANSWERING = "answering"
#: the whole call of a callee that has missed a deadline
UNANSWERED = "without an answer"
WAITING = "waiting"
MEASURING = "measuring"
PHASES = (
    DOWNLOADING,
    TRAINING,
    COMPUTING,
    UPLOADING,
    IN_TRANSIT,
    ANSWERING,
    UNANSWERED,
    OFFLINE,
    QUEUED,
    WAITING,
    MEASURING,
)

#: the number of steps to which a chain is shortened
MOST_STEPS = 16
_MOST_CHARACTERS = 32_000
_LARGEST = 2**53


class Step(NamedTuple):
    """The time that an actor has spent in one phase, for a call of `channel`."""

    actor: str
    phase: str
    seconds: float
    channel: str = ""


Steps = tuple[Step, ...]


class Note(NamedTuple):
    """The accounting data of one message. All durations are from the clock of a single machine."""

    purpose: int = LEARNING
    #: the actor whose rounds have caused the message, if any
    meter: str = ""
    #: True if the calls that this one causes belong to the recorded sample
    sampled: bool = False
    #: the payload of this message
    nbytes: int = 0
    #: in a reply: the bytes of the callee's own calls, and the part of them that clients have sent
    caused_bytes: int = 0
    caused_update_bytes: int = 0
    #: in a reply: the time before the handler began, and its duration; None if the callee does not tell
    queued_s: float = 0.0
    handled_s: float | None = None
    has_trained: bool = False
    #: the way of this message through simulated devices, or the time that its chunks took to arrive
    transfer: Steps = ()
    #: in a reply: the `transfer` of its request
    request_transfer: Steps = ()
    #: in a reply: the chain that decided the handler's duration, if the handler has called other actors
    chain: Steps = ()
    #: in a simulated request: the bytes of its body that a real callee would not need, and `nbytes` lacks
    omitted_bytes: int = 0


def note_to_text(note: Note) -> str:
    """Return a note as a header for a broker. Its fields are separated by slashes, which no name has."""
    text = f"{note.purpose}/{note.meter}/{note.sampled:d}/{note.nbytes}"
    if note.handled_s is not None:
        handled_us = int(note.handled_s * 1e6)
    elif note.caused_bytes or note.transfer or note.request_transfer:
        handled_us = -1
    else:
        return text
    text += (
        f"/{note.caused_bytes}/{note.caused_update_bytes}"
        f"/{int(note.queued_s * 1e6)}/{handled_us}/{note.has_trained:d}"
    )
    if note.transfer or note.request_transfer or note.chain:
        text += "/" + json.dumps([note.transfer, note.request_transfer, note.chain])
    return text


def note_from_text(text: object) -> Note | None:
    """Parse the result of `note_to_text`. Return None for anything else: a message works without its note."""
    if type(text) is not str or len(text) > _MOST_CHARACTERS:
        return None
    parts = text.split("/", 9)
    try:
        head = _parse_head(*parts[:4])
        if len(parts) == 4:
            return head
        caused, updates, queued_us, handled_us, has_trained = map(int, parts[4:9])
        if not (0 <= updates <= caused < _LARGEST and 0 <= queued_us < _LARGEST and handled_us < _LARGEST):
            return None
        steps: tuple[Steps, Steps, Steps] = ((), (), ())
        if len(parts) == 10:
            transfer, request_transfer, chain = map(parse_steps, json.loads(parts[9]))
            steps = (transfer, request_transfer, chain)
        handled_s = None if handled_us < 0 else handled_us / 1e6
        return Note(*head[:4], caused, updates, queued_us / 1e6, handled_s, has_trained == 1, *steps)
    except TypeError, ValueError, RecursionError:
        return None


@lru_cache(64)
def _parse_head(purpose: str, meter: str, sampled: str, nbytes: str) -> Note:
    """Parse the fields that all notes have, and that most messages share with earlier ones."""
    if int(purpose) not in (LEARNING, OBSERVING, MEASUREMENT):
        raise ValueError(f"{purpose} is not a purpose")
    return Note(int(purpose), parse_name(meter), sampled == "1", int(nbytes))


def parse_name(value: Any) -> str:
    """Return a name that another actor has sent. Raises ValueError unless it is short and printable."""
    if not (isinstance(value, str) and len(value) < 256 and value.isprintable()):
        raise ValueError("a name is not a short, printable text")
    return value


def parse_amount(value: Any) -> float:
    """Return seconds or bytes that another actor has sent. Raises ValueError if they are impossible."""
    if not (isinstance(value, (int, float)) and 0 <= value < _LARGEST):
        raise ValueError("an amount is not a finite number of at least 0")
    return value


def parse_steps(rows: Any) -> Steps:
    """Convert lists from JSON to steps. Raises TypeError or ValueError if they are something else."""
    steps = []
    for actor, phase, seconds, channel in rows:
        if phase not in PHASES:
            raise ValueError("a step has an unknown phase")
        steps.append(Step(parse_name(actor), phase, parse_amount(seconds), parse_name(channel)))
    return tuple(steps)


def shorten_chain(steps: Iterable[Step]) -> Steps:
    """Add up repeated steps, and keep the longest `MOST_STEPS`. The rest becomes one without an actor."""
    totals: dict[tuple[str, str, str], float] = {}
    for actor, phase, seconds, channel in steps:
        if seconds > 0:
            key = (actor, phase, channel)
            totals[key] = totals.get(key, 0.0) + seconds
    if len(totals) > MOST_STEPS:
        others = ("", WAITING, "")
        rest_s = totals.pop(others, 0.0)
        for key in sorted(totals, key=totals.__getitem__, reverse=True)[MOST_STEPS - 1 :]:
            rest_s += totals.pop(key)
        totals[others] = rest_s
    return tuple(Step(actor, phase, seconds, channel) for (actor, phase, channel), seconds in totals.items())


def last_seconds(steps: Steps, seconds: float) -> Steps:
    """Return the end of a chain, so that it lasts at most so many seconds."""
    kept = []
    for step in reversed(steps):
        if step.seconds >= seconds:
            kept.append(step._replace(seconds=max(seconds, 0.0)))
            break
        kept.append(step)
        seconds -= step.seconds
    return tuple(reversed(kept))
