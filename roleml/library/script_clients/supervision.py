"""The processes of a running script: their start, the messages to all ranks, and their end."""

from __future__ import annotations

import json
import logging
import math
import os
import re
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, NoReturn

from roleml.core.role.helpers import check_cancelled
from roleml.library.script_clients.rendezvous import FOLDER, LAUNCHED, Rendezvous
from roleml.library.trainers.current_client import CLIENT, ROUND, SEED
from roleml.shared.children import POLL_S, Children
from roleml.shared.error_output import failure_excerpt
from roleml.shared.forks import close_in_forks
from roleml.shared.posix import require_posix
from roleml.shared.process_tree import descendants, end_processes
from roleml.shared.signals import signal_name

logger = logging.getLogger("roleml.scripts")

#: The number of lines of a script's traceback that its failure shows.
LAST_LINES = 12
#: A script's error output is shortened to an excerpt of this size, after as many reads.
_STORED_LINES = 1000
#: The time that a script has to end after SIGTERM.
STOP_S = 2.0
#: The time for the other ranks to end by themselves, after one has failed or the main process has ended.
LINGER_S = 10.0


class RunningScript:
    """A script with all its ranks. Its output goes to the log.

    One thread at a time may ask it, and any thread may close it.
    """

    def __init__(
        self, command: Sequence[str], client: int, clients: int, seed: int, launcher: Sequence[str]
    ) -> None:
        """Start `command`, a file and its arguments, with the `launcher` or else with this Python."""
        require_posix("a client that is a script")
        self._name = Path(command[0]).name + (f" (client{client + 1})" if clients > 1 else "")
        self._launcher = launcher
        self._errors: list[bytes] = []
        self._children = Children()
        #: held while the connections are in use
        self._talking = threading.RLock()
        #: the first message, which a rank that joins late gets too, and the latest one
        self._greeting: Any = None
        self._message: Any = None
        self._asked = 0
        #: the number of messages that each rank has replied to, and the replies to the latest message
        self._replied: dict[Connection, int] = {}
        self._replies: list[Any] = []
        self._is_pending = False
        self._is_finishing = False

        defaults = {}
        if clients > 1:  # they share the processors
            defaults["OMP_NUM_THREADS"] = "1"
        if launcher:  # torchrun's default port is the same for all clients and runs on a machine
            defaults |= {"PET_MASTER_PORT": str(_free_port()), "PYTHONUNBUFFERED": "1", LAUNCHED: "1"}
        variables = {CLIENT: json.dumps([client, clients]), SEED: str(seed), ROUND: "0"}
        with ExitStack() as stack:
            self._rendezvous, self._listener, self._lifeline = stack.enter_context(Rendezvous.hosted())
            self._child = self._children.run(
                self._name,
                [*(launcher or [sys.executable, "-u"]), *command],
                output=(self._log, self._log_error),
                environment={**defaults, **os.environ, **variables, FOLDER: str(self._rendezvous.folder)},
                on_end=self._end_orphans,
            )
            self._resources = stack.pop_all()

    @property
    def ended(self) -> bool:
        """True if the main process has ended, which is the launcher if there is one."""
        return self._child.exit_code is not None

    def ask(self, message: Any) -> list[Any]:
        """Send a message to all ranks, and return their replies. Raises RuntimeError if one ends instead.

        If the task is cancelled during a round, a single process completes that round. Several ranks are
        ended, since they may be waiting for each other.
        """
        with self._talking:
            self._send(message)
            try:
                return self._receive()
            finally:
                if self._is_pending and self._asked > 1 and self._has_several_ranks():
                    self.close()

    def finish(self, message: Any) -> None:
        """Send the last message, and wait for the end of the script. Raises RuntimeError if it fails."""
        with self._talking:
            self._is_finishing = True
            self._send(message)
            self._wait_until(lambda: self.ended)
            if self._has_several_ranks():
                self._wait_until(lambda: not self._rendezvous.has_living_ranks(), LINGER_S)
            self._close_and_raise_failure()

    def close(self) -> None:
        """End all processes of the script, and wait for them. May be called again."""
        others = descendants([child.pid for child in self._children.running])
        try:
            self._children.stop(STOP_S)
        finally:
            self._lifeline.close()
            end_processes(others, STOP_S)
        if self._has_several_ranks():
            self._children.wait_for(lambda: not self._rendezvous.has_living_ranks(), STOP_S)
        with self._talking:
            self._resources.close()

    def _has_several_ranks(self) -> bool:
        return len(self._rendezvous.ranks()) > 1

    def _end_orphans(self, exit_code: int) -> None:
        """End the other ranks after the main process has ended, unless it has completed the run."""
        if exit_code or not self._is_finishing:
            self._lifeline.close()
            for child in self._children.running:  # its group has the ranks that have not reached the loop
                child.kill_group()

    def _send(self, message: Any) -> None:
        if self._is_pending:  # the replies to a message whose task was cancelled
            self._receive()
        if not self._asked:
            self._greeting = message
        self._message = message
        self._asked += 1
        self._is_pending = True
        for rank in self._replied:
            with suppress(OSError):  # the rank has ended, and its output says why
                rank.send(message)

    def _receive(self) -> list[Any]:
        """Wait until all ranks have replied to the latest message, and return the replies."""
        while not self._replies or len(self._replies) < len(self._rendezvous.ranks()):
            if not self._serve_ranks():
                self._fail()
        replies = self._replies
        self._replies = []
        self._message = None
        self._is_pending = False
        return replies

    def _serve_ranks(self) -> bool:
        """Wait a moment for new ranks and replies, and take them. Return False if a process has ended."""
        if self._listener.fileno() < 0:
            return False
        ready = wait([self._listener, *self._replied], POLL_S)
        if not ready:
            check_cancelled()
            return not self.ended
        try:
            if self._listener in ready:
                self._greet_rank()
            for rank in self._replied:
                if rank in ready:
                    self._take_reply(rank)
        except EOFError, OSError:
            return False
        return True

    def _greet_rank(self) -> None:
        if self._asked > 2:  # it would count rounds and shuffle batches unlike the others
            raise RuntimeError(f"a rank of {self._name} missed the first round; start all ranks by then")
        accepted, _ = self._listener.accept()
        accepted.setblocking(True)
        rank = self._resources.enter_context(Connection(accepted.detach()))
        close_in_forks(rank)
        self._replied[rank] = 0
        rank.send(self._greeting)

    def _take_reply(self, rank: Connection) -> None:
        reply = rank.recv()
        self._replied[rank] += 1
        if self._replied[rank] == self._asked:
            self._replies.append(reply)
        else:  # it has joined during the first round
            rank.send(self._message)

    def _fail(self) -> NoReturn:
        """End the script after a rank has left its loop too early, and raise RuntimeError with the reason."""
        self._wait_until(lambda: self.ended, LINGER_S if self._has_several_ranks() else math.inf)
        self._close_and_raise_failure()
        raise RuntimeError(
            f"{self._name} ended before the run did; it needs a loop 'for round in "
            "federated.rounds(model)', without 'break'"
        )

    def _wait_until(self, condition: Callable[[], bool], timeout_s: float = math.inf) -> None:
        """Wait for a condition or the timeout. Raises if the task is cancelled."""
        end_s = time.monotonic() + timeout_s
        while not self._children.wait_for(condition, POLL_S) and time.monotonic() < end_s:
            check_cancelled()

    def _close_and_raise_failure(self) -> None:
        """Close the script. Raise RuntimeError with its error output, unless it had ended with the code 0."""
        code = self._child.exit_code
        has_several_processes = bool(self._launcher) or self._has_several_ranks()
        lines = b"".join(self._errors).decode(errors="replace").splitlines()
        self.close()
        if code == 0:
            return
        if code is None:
            headline = f"a rank of {self._name} left its loop before the end of the run"
        else:
            how = signal_name(code) if code < 0 else f"exit code {code}"
            headline = f"{self._name} failed with {how}"
            if self._launcher and not self._replied:
                headline += f"; the launcher {Path(self._launcher[0]).name} runs it in place of python"
        shown = _until_first_error(lines) if has_several_processes else lines
        error = RuntimeError("\n".join([headline, *failure_excerpt(shown, LAST_LINES)]))
        if len(lines) <= LAST_LINES:
            raise error
        # only tracebacks show the cause, such as those in a site's log of errors
        raise error from ChildProcessError("\n".join(["the script's error output:", *lines]))

    def _log(self, output: bytes) -> None:
        text = output.decode(errors="replace").strip()
        if text:
            logger.info("%s: %s", self._name, text)

    def _log_error(self, output: bytes) -> None:
        self._errors.append(output)
        if len(self._errors) > _STORED_LINES:
            lines = re.split(r"\r\n?|\n", b"".join(self._errors).decode(errors="surrogateescape"))
            excerpt = "\n".join(failure_excerpt(lines, _STORED_LINES))
            self._errors = [excerpt.encode(errors="surrogateescape")]
        self._log(output)


def _until_first_error(lines: list[str]) -> list[str]:
    """Cut error output after its first traceback. Those of other ranks and of the launcher follow from it."""
    is_in_traceback = False
    for position, line in enumerate(lines):
        text = re.sub(r"^\[rank\d+\]: ", "", line)
        if text.startswith("Traceback"):
            is_in_traceback = True
        elif "ChildFailedError" in text:  # no rank has a traceback, and torchrun's summary follows
            break
        elif is_in_traceback and re.match(r"[\w.]+(: |$)", text):
            return lines[: position + 1]
    return lines


def _free_port() -> int:
    """Return a TCP port that is not in use at the moment."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
