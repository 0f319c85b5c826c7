"""The decision that a site has failed in every round of a run, although its process goes on."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from roleml.core.role.base import Role
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Answer, Envelope, Failure, Kind
from roleml.shared.replacing import replace_text

#: the kinds of channels, from the least to the most telling
_SERVICE, _TASK, _TRAINING = range(3)
#: the errors of calls that the server has cancelled, or that arrive while the site starts or stops
_NOT_THE_DEVICES_FAULT = (
    "",
    "TaskCancelledError",
    "InvocationCancelledError",
    "NotTakenError",
    "StatusError",
)


class FailureWatch:
    """An observer of a site's answers, which reports an error as long as all its work has failed.

    The work is the training. Until the site is asked to train, its other tasks count, or else its
    services. So a site that cannot train has failed, even if it can test. Thread-safe.

    Args:
        roles: the roles that the run has at the site, by name.
        file: keeps the state for the next process of the same run.
        report: is called with the last error, or with an empty text after the first success.
    """

    def __init__(self, roles: Mapping[str, Role], file: Path, report: Callable[[str], object]) -> None:
        self._file = file
        self._report = report
        self._lock = threading.Lock()
        self._ranks: dict[tuple[str, str], int] = {}
        for name, role in roles.items():
            for channel in type(role).services:
                self._ranks[name, channel] = _SERVICE
            for channel in type(role).tasks:
                self._ranks[name, channel] = _TRAINING if channel.startswith("train") else _TASK
        #: the most telling kind of channel that has answered, and its error unless it has ever succeeded
        self._rank = -1
        self._error = ""

    def restore(self) -> None:
        """Continue with the state of the run's last process, if there was one."""
        with suppress(OSError, ValueError):
            rank, _, self._error = self._file.read_text(encoding="utf-8").partition(" ")
            self._rank = int(rank)
            self._report(self._error)

    def observe(self, envelope: Envelope, censored: Body) -> None:
        """Look at a message that leaves the site."""
        rank = self._ranks.get((envelope.source[1], envelope.channel))
        if envelope.kind is not Kind.RESULT or rank is None:
            return
        error = ""
        if envelope.answer is Answer.FAILURE:
            failure = Failure.of_parts(Codec().decode(censored))
            if failure.error_type in _NOT_THE_DEVICES_FAULT:
                return
            error = failure.text
        with self._lock:
            if rank < self._rank or (rank == self._rank and self._error in ("", error)):
                return
            self._rank = rank
            self._error = error
            with suppress(OSError, UnicodeError):  # the answer must still leave
                replace_text(self._file, f"{rank} {error}")
            self._report(error)
