"""The hub's queue of runs, stored twice: on the broker and in the hub's folder. The newer copy counts.

So the queue survives a lost or full disk, a folder from a backup, and the move to an empty broker.
"""

from __future__ import annotations

import gc
import json
import logging
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Protocol

from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import OPEN, from_mapping
from roleml.hub.common.submission import MOST_BYTES, Packed
from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.paths import exists
from roleml.shared.replacing import replacing
from roleml.shared.spool import moved_to_disk
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

QUEUE = "queue"


@dataclass(frozen=True)
class State:
    """All that the next process of the hub needs, except for the submissions."""

    tickets: list[Ticket] = field(default_factory=list)
    #: the labels of each known site
    devices: dict[str, list[str]] = field(default_factory=dict)
    revision: int = field(default=0, compare=False)
    #: the highest number of a deleted run, which no later run may get
    last_deleted: int = 0
    #: `CheckIn.works_for` of each known site
    works_for: dict[str, list[str] | None] = field(default_factory=dict)
    #: see `Deliveries.latest_time`
    latest_offer_time: float = 0.0
    #: `CheckIn.sending` of each site that has unsent output
    sending: dict[str, dict[str, str]] = field(default_factory=dict)


class Place(Protocol):
    """Storage for values by key. Its methods raise OSError or MsgConnectionError."""

    def put(self, key: str, value: bytes) -> None: ...
    def get(self, key: str) -> bytes | None: ...
    def delete(self, key: str) -> None: ...


class Folder:
    """A place with a file for each key."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def put(self, key: str, value: bytes) -> None:
        self._path.mkdir(parents=True, exist_ok=True)
        with replacing(self._path / key, only_writer=True) as draft:
            draft.write_bytes(value)

    def get(self, key: str) -> bytes | None:
        file = self._path / key
        return file.read_bytes() if exists(file) else None

    def delete(self, key: str) -> None:
        (self._path / key).unlink(missing_ok=True)


@dataclass
class _Copy:
    place: Place
    state: State | None = None
    submissions: set[str] = field(default_factory=set)
    failing: bool = False


class _Encoder:
    """The compressed JSON of states. It keeps the part with all sites, which changes least often."""

    def __init__(self) -> None:
        self._sites: dict[str, object] = {}
        self._head = b""
        self._compressor = zlib.compressobj()

    def encode(self, state: State) -> bytes:
        sites: dict[str, object] = {"format": FORMAT, "devices": state.devices, "works_for": state.works_for}
        if sites != self._sites:
            self._sites = sites
            self._compressor = zlib.compressobj()
            self._head = self._compressor.compress(json.dumps(sites).removesuffix("}").encode())
        rest = asdict(replace(state, devices={}, works_for={}))
        tail = json.dumps({key: value for key, value in rest.items() if key not in sites}).removeprefix("{")
        compressor = self._compressor.copy()
        return self._head + compressor.compress(f", {tail}".encode()) + compressor.flush()


class Store:
    """The copies of a hub's state. Use it from one thread at a time."""

    def __init__(self, places: Sequence[Place]) -> None:
        self._copies = [_Copy(place) for place in places]
        self._state = State()
        self._large_digests: set[str] = set()
        self._encoder = _Encoder()
        #: False if `load` has found a place without a readable copy
        self.has_all_copies = True

    def load(self) -> tuple[State, dict[str, Packed]]:
        """Return the newest state, and the submissions of its open runs by digest.

        Raises the errors of `Place`, and CommandError if the only copies are damaged, or if any copy has a
        later format. That copy may be the newest one, so the other must not replace it.
        """
        values = [each.place.get(QUEUE) for each in self._copies]
        stored = [value for value in values if value is not None]
        states = [state for state in map(_decode_state, stored) if state is not None]
        if stored and not states:
            raise CommandError("the hub's queue is damaged; restore its folder from a backup")
        self.has_all_copies = len(states) == len(values)
        newest = max(states, key=lambda state: state.revision, default=State())
        self._state = State(revision=newest.revision)
        submissions = {}
        for digest in (ticket.digest for ticket in newest.tickets if ticket.state in OPEN):
            for copy in self._copies:
                value = copy.place.get(digest)
                if value is not None:
                    submissions[digest] = moved_to_disk(value)
                    copy.submissions.add(digest)
        return newest, submissions

    def save(self, state: State, submissions: Mapping[str, Packed]) -> bool:
        """Update the copies that are outdated. Return false if none could be written."""
        if state != self._state:
            self._state = replace(state, revision=self._state.revision + 1)
        for copy in self._copies:
            if copy.state is self._state:
                continue
            try:
                self._write_copy(copy, submissions)
            except (OSError, MsgConnectionError) as error:
                if not copy.failing:
                    logger.warning("a copy of the queue cannot be written; trying again: %s", error)
                copy.failing = True
        self._free_unused_weights(submissions)
        return any(copy.state is self._state for copy in self._copies)

    def _free_unused_weights(self, submissions: Mapping[str, Packed]) -> None:
        """Collect garbage if a large submission has come or gone. An idle hub would not do so for long.

        A closed connection of pika is a reference cycle, with the frames of its callers and so their values.
        """
        large_digests = {digest for digest, packed in submissions.items() if len(packed) > MOST_BYTES}
        if large_digests != self._large_digests:
            self._large_digests = large_digests
            gc.collect()

    def _write_copy(self, copy: _Copy, submissions: Mapping[str, Packed]) -> None:
        """Write the state and the new submissions to one place, and delete those of ended runs there."""
        for digest in submissions.keys() - copy.submissions:
            copy.place.put(digest, bytes(submissions[digest]))
            copy.submissions.add(digest)
        copy.place.put(QUEUE, self._encoder.encode(self._state))
        copy.state = self._state
        copy.failing = False
        for digest in copy.submissions - submissions.keys():
            copy.place.delete(digest)
            copy.submissions.remove(digest)


def stored_state(place: Place) -> State | None:
    """Return the state in one place, or None if it is missing or damaged. Raises as `Store.load`."""
    value = place.get(QUEUE)
    return None if value is None else _decode_state(value)


def _decode_state(value: bytes) -> State | None:
    """Return the state in a stored copy of the queue, or None with a warning if the copy is damaged."""
    try:
        return from_mapping(State, checked_content(json.loads(zlib.decompress(value)), "the hub's queue"))
    except (zlib.error, ValueError, TypeError) as error:
        logger.warning("a copy of the queue is damaged: %s", error)
        return None
