"""The private folder in which an actor and the ranks of its script find each other.

A *rank* is one of the processes that train a client's model together. A plain script has one. Each rank has
its own connection to the actor, so none waits for the next round in a collective of torch, which would time
out. Only the actor's user can enter the folder. It has:

- `socket`, on which the actor listens;
- `actor`, a file that the actor locks until it ends the script, or dies;
- `rank-N` for each rank that has entered the loop, which locks this file as long as it lives.
"""

from __future__ import annotations

import multiprocessing
import os
import shutil
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import IO, NamedTuple

from roleml.shared.children import POLL_S
from roleml.shared.file_locks import lock_file
from roleml.shared.forks import close_in_forks

#: the environment variable with the path of the folder
FOLDER = "ROLEML_RENDEZVOUS"
#: the environment variable that is set if a launcher has started the script
LAUNCHED = "ROLEML_LAUNCHED"
#: The time for all ranks to reach the loop. It is torch's own default for a process group.
JOIN_S = 1800.0
#: The same for a script that starts other ranks itself. It may have the loop in only one of them.
SELF_STARTED_JOIN_S = 10.0
#: The path of a socket has at most about 100 bytes, which leaves these for the temporary folder.
_LONGEST_PARENT = 70


class Place(NamedTuple):
    """The rank of a process, from 0, and the number of ranks."""

    rank: int
    size: int


def announced_place() -> Place:
    """Return this process's place according to torch, or else to the variables of its launcher."""
    distributed = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized():
        return Place(distributed.get_rank(), distributed.get_world_size())
    rank = os.environ.get("RANK") or os.environ.get("LOCAL_RANK")  # Lightning sets only the second
    return Place(int(rank or 0), int(os.environ.get("WORLD_SIZE") or 1))


def place_without_actor() -> Place:
    """Return the place of a script that is not a client. It has several ranks only under a launcher."""
    if "LOCAL_RANK" in os.environ:
        return announced_place()
    return Place(0, 1)


class Rendezvous:
    """The folder, as an actor or a rank sees it."""

    def __init__(self, folder: str) -> None:
        self.folder = Path(folder)
        self._own_rank = 0

    def ranks(self) -> list[int]:
        """Return the ranks that have entered the loop. Lightning starts further ones in the first round."""
        return sorted(int(file.name.removeprefix("rank-")) for file in self.folder.glob("rank-*"))

    # for the actor

    @staticmethod
    @contextmanager
    def hosted() -> Iterator[tuple[Rendezvous, socket.socket, IO[bytes]]]:
        """Create a folder. Yield it with its socket and a lifeline: closing that file ends the ranks."""
        parent = tempfile.gettempdir()
        if len(os.fsencode(parent)) > _LONGEST_PARENT:
            parent = "/tmp"
        with ExitStack() as stack:
            folder = tempfile.mkdtemp(prefix="roleml-script-", dir=parent)  # with the mode 0700
            stack.callback(shutil.rmtree, folder, ignore_errors=True)
            lifeline = stack.enter_context(Path(folder, "actor").open("wb"))
            close_in_forks(lifeline)
            lock_file(lifeline.fileno())
            lifeline.write(b"closed")  # it stays in the buffer until then, so a killed actor leaves none
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            close_in_forks(listener)
            listener.bind(f"{folder}/socket")
            listener.listen()
            yield Rendezvous(folder), listener, lifeline

    def has_living_ranks(self) -> bool:
        """Return True if a process that has entered the loop has not ended yet."""
        for rank in self.ranks():
            try:
                with (self.folder / f"rank-{rank}").open("rb") as file:
                    lock_file(file.fileno(), wait=False)
            except BlockingIOError:
                return True
            except FileNotFoundError:
                break
        return False

    # for a rank

    def join(self) -> Connection:
        """Register this process as a rank, wait for the other ranks, and connect to the actor.

        Raises:
            RuntimeError: this rank has had a loop before, or the others cannot join.
            ConnectionError: the actor has ended.
        """
        self._own_rank, size = announced_place()
        is_under_torchrun = "TORCHELASTIC_RUN_ID" in os.environ
        if is_under_torchrun and int(os.environ.get("LOCAL_WORLD_SIZE", size)) < size:
            raise RuntimeError("the ranks of a client must run on one machine; launch them with --nnodes 1")
        try:
            own_file = os.open(self.folder / f"rank-{self._own_rank}", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
            lock_file(own_file)  # it stays open until this process ends
            lifeline = os.open(self.folder / "actor", os.O_RDWR)
        except FileExistsError:
            raise RuntimeError(
                "this client has already begun its rounds; a script can have only one loop of rounds, and "
                "several processes need the variables RANK and WORLD_SIZE, as torchrun sets them"
            ) from None
        except FileNotFoundError as error:
            raise ConnectionError from error
        threading.Thread(
            target=self._end_with_actor, args=[lifeline], name="roleml-lifeline", daemon=True
        ).start()

        is_spawned = (
            multiprocessing.get_start_method(allow_none=True) == "spawn" and multiprocessing.parent_process()
        )
        if not (is_under_torchrun or is_spawned or LAUNCHED in os.environ):
            self._wait_for_ranks(size, SELF_STARTED_JOIN_S)
        elif not self._wait_for_ranks(size, JOIN_S):
            raise RuntimeError(
                f"only the ranks {self.ranks()} of {size} have reached federated.rounds within {JOIN_S:g} s; "
                "run the loop on every rank"
            )
        with socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(True)  # despite a default timeout that the script has set
            connection.connect(str(self.folder / "socket"))
            return Connection(connection.detach())

    def place(self) -> Place:
        """Return the place of this process among the ranks that have entered the loop so far."""
        ranks = sorted({self._own_rank, *self.ranks()})
        return Place(ranks.index(self._own_rank), len(ranks))

    def _wait_for_ranks(self, size: int, timeout_s: float) -> bool:
        """Wait until `size` ranks have entered the loop. Return False after the timeout."""
        end_s = time.monotonic() + timeout_s
        while len(self.ranks()) < size:
            if time.monotonic() > end_s:
                return False
            time.sleep(POLL_S)
        return True

    def _end_with_actor(self, lifeline: int) -> None:
        """End this rank when the actor releases its lock, even if the rank hangs in a collective.

        A script with a single process notices the closed connection instead, and can clean up.
        """
        lock_file(lifeline)
        if not os.read(lifeline, 1):  # the actor was killed
            shutil.rmtree(self.folder, ignore_errors=True)
        os.close(lifeline)  # the next rank gets the lock
        if self._own_rank or announced_place().size > 1:
            os._exit(1)
