"""Signatures of messages that contain pickles. Reading a pickle runs code, so its sender must be known first.

If messages leave the process, actors that exchange pickles share a key. Each message with a pickle is signed
with that key (HMAC-SHA256), over its content and its envelope. So nobody can change it, redirect it, or
pretend to be its sender. The signature includes the time and a number that is used once, so it is valid once.
"""

from __future__ import annotations

import hashlib
import heapq
import hmac
import logging
import os
import secrets
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.shared.private_files import advice_to_make_private, is_private
from roleml.shared.shell import join_words

logger = logging.getLogger("roleml.messaging")

KEY_VARIABLE = "ROLEML_PICKLE_KEY"
MIN_KEY_BYTES = 16
_KEY_COMMAND = join_words(["python", "-c", "import secrets; print(secrets.token_hex(32))"])

#: Maximum age of a message. A task may wait for an actor that is switched off.
WINDOW_S, TASK_WINDOW_S = 3600.0, 7 * 24 * 3600.0
#: Maximum time by which the sender's clock may be ahead.
SKEW_S = 300.0
#: Limit for remembered numbers, for tasks and for other messages. Messages older than a forgotten one are
#: refused.
REMEMBERED = 50_000

_VERSION = "1"
_UNSIGNED = (
    "a pickled object without a signature was not read, as it could run code here. Its sender needs "
    f"allow_pickle: true and the same key as this actor (pickle_key_file, or {KEY_VARIABLE})"
)


def load_key(file: str | os.PathLike[str] | None) -> bytes | None:
    """Return the shared key from the file or, without one, from the variable ``ROLEML_PICKLE_KEY``, if set.

    Raises:
        ValueError: the file cannot be read, or the key is too short.
    """
    if file is None:
        key, origin = os.environ.get(KEY_VARIABLE, "").strip().encode(), KEY_VARIABLE
        if not key:
            return None
    else:
        path, origin = Path(file), f"pickle_key_file {file}"
        try:
            key = path.read_bytes().strip()
            if not is_private(path):
                logger.warning("other users can read %s: %s", origin, advice_to_make_private(path))
        except OSError as e:
            raise ValueError(f"{origin} cannot be read: {e.strerror}") from e
    if len(key) < MIN_KEY_BYTES:
        raise ValueError(
            f"{origin} has {len(key)} bytes, but a key needs at least {MIN_KEY_BYTES}; create one with "
            f"{_KEY_COMMAND}"
        )
    return key


class Seals:
    """The signatures of one actor: it makes them, and accepts each one once. Thread-safe."""

    def __init__(
        self, key: bytes, *, now: Callable[[], float] = time.time, remembered: int = REMEMBERED
    ) -> None:
        self._key = key
        self._now = now
        self._used = {True: _Numbers(remembered), False: _Numbers(remembered)}

    @classmethod
    def of_file(cls, file: str | os.PathLike[str] | None) -> Seals:
        """Use the key that `load_key` returns.

        Raises:
            ValueError: there is no key, or it cannot be used.
        """
        key = load_key(file)
        if key is None:
            raise ValueError(
                "allow_pickle: true lets peers run code here, so on a broker outside of this process each "
                "message with a pickle must be signed with a key that they share. Make one with "
                f"{_KEY_COMMAND}, and name its file as pickle_key_file in the "
                f"configuration of every actor, or set {KEY_VARIABLE} to it; without allow_pickle, data "
                "travels as before"
            )
        return cls(key)

    def sealed(self, envelopes: list[Envelope], body: Body) -> list[Envelope]:
        """Return the envelopes of a body, each with its signature."""
        digest = body.digest()
        return [self._sealed(envelope, digest) for envelope in envelopes]

    def opener(self, codec: Codec, envelope: Envelope, body: Body) -> Callable[[], Any]:
        """Return a function that decodes the body, any number of times. Its first call checks the signature.

        It raises ``DecodeError`` if there is a pickle in the body, and the signature is missing or not valid.
        """
        if not envelope.seal:
            return lambda: codec.decode(body, refuse_pickle=_UNSIGNED)
        return _Opening(self, codec, envelope, body)

    def check(self, envelope: Envelope, body: Body) -> None:
        """Check the signature, which is valid once.

        Raises:
            DecodeError: it has another key, belongs to another message, is too old, or was used before.
        """
        parts = envelope.seal.split(".")
        if len(parts) != 4 or parts[0] != _VERSION or not parts[1].isascii() or not parts[1].isdigit():
            raise DecodeError("a signature cannot be read; install the same version of RoleML for all actors")
        _, signed_ms, number, mac = parts
        if not hmac.compare_digest(
            self._mac(envelope, signed_ms, number, body.digest()), mac.encode(errors="surrogatepass")
        ):
            raise DecodeError(
                f"a pickled object from {envelope.source[0]} is signed with another key, or was changed on "
                f"its way; all actors need the same pickle_key_file (or {KEY_VARIABLE})"
            )
        signed_s, now_s = int(signed_ms) / 1000, self._now()
        task = envelope.kind is Kind.TASK
        window_s = TASK_WINDOW_S if task else WINDOW_S
        if not now_s - window_s <= signed_s <= now_s + SKEW_S:
            raise DecodeError(
                f"a pickled object from {envelope.source[0]} was signed {now_s - signed_s:.0f} s ago by "
                f"this machine's clock, but the limit is {window_s:.0f} s. Check both machines' clocks"
            )
        if not self._used[task].use(number, signed_s, now_s - window_s):
            raise DecodeError(
                f"a pickled object from {envelope.source[0]} was received before: this is a replay"
            )

    def _sealed(self, envelope: Envelope, digest: bytes) -> Envelope:
        signed_ms, number = str(int(self._now() * 1000)), secrets.token_hex(16)
        mac = self._mac(envelope, signed_ms, number, digest).decode()
        return envelope._replace(seal=f"{_VERSION}.{signed_ms}.{number}.{mac}")

    def _mac(self, envelope: Envelope, signed_ms: str, number: str, digest: bytes) -> bytes:
        said = (
            f"roleml-seal-{_VERSION}",
            envelope.kind.value,
            envelope.id,
            *envelope.source,
            *envelope.target,
            envelope.channel,
            str(envelope.sequence),
            envelope.answer.value if envelope.answer else "",
            signed_ms,
            number,
            *filter(None, (envelope.key,)),
        )
        mac = hmac.new(self._key, digestmod=hashlib.sha256)
        for text in said:  # Each part has its length, so that no bytes can move between neighbours.
            encoded = text.encode(errors="surrogatepass")
            mac.update(len(encoded).to_bytes(4, "big") + encoded)
        mac.update(digest)
        return mac.hexdigest().encode()


class SigningCodec:
    """The codec of one actor. It signs messages with pickles, and reads nothing before its signature is good.

    Without ``seals``, messages are neither signed nor checked: they do not leave the process, or have no
    pickles.
    """

    def __init__(self, codec: Codec, seals: Seals | None) -> None:
        self._seals = seals
        #: called for each message with a pickle, before it is sent
        self.on_pickle: Callable[[Envelope, Body], object] | None = None
        #: see `Codec.encode`
        self.encode = codec.encode
        #: Returns the function that decodes a body. Nothing may be decoded in any other way.
        self.opener: Callable[[Envelope, Body], Callable[[], Any]] = (
            codec.opener if seals is None else partial(seals.opener, codec)
        )

    def sign(self, envelopes: list[Envelope], body: Body) -> list[Envelope]:
        """Return the envelopes to send with this body."""
        if self.on_pickle is not None and body.pickled:
            for envelope in envelopes:
                self.on_pickle(envelope, body)
        return self._seals.sealed(envelopes, body) if self._seals is not None and body.pickled else envelopes


class _Opening:
    """A signed body for one or more handlers. The first one that reads it checks the signature."""

    def __init__(self, seals: Seals, codec: Codec, envelope: Envelope, body: Body) -> None:
        self._seals = seals
        self._codec = codec
        self._envelope = envelope
        self._body = body
        self._lock = threading.Lock()
        self._broken = False

    def __call__(self) -> Any:
        with self._lock:
            if not self._broken:
                self._seals.check(self._envelope, self._body)
                self._broken = True
        return self._codec.decode(self._body)


class _Numbers:
    """The used numbers. If there are too many, the oldest are forgotten, and all older ones refused."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._lock = threading.Lock()
        self._known: set[str] = set()
        self._by_time: list[tuple[float, str]] = []
        self._forgotten_until_s = -1.0

    def use(self, number: str, signed_s: float, oldest_s: float) -> bool:
        """Return true if the number is new. Those signed before ``oldest_s`` need not be remembered."""
        with self._lock:
            if number in self._known or signed_s <= self._forgotten_until_s:
                return False
            self._known.add(number)
            heapq.heappush(self._by_time, (signed_s, number))
            while self._by_time[0][0] < oldest_s or len(self._by_time) > self._size:
                forgotten_s, forgotten = heapq.heappop(self._by_time)
                self._known.discard(forgotten)
                self._forgotten_until_s = max(self._forgotten_until_s, forgotten_s)
            return True
