"""The progress of a user's own slow transfers: the upload of a submission, and the download of a run."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from time import monotonic

from roleml.hub.at_user.client import POLL_S, HubClient
from roleml.library.recorder.progress import BATCHES_S, LEAST_SHARE
from roleml.messaging.progress import NOTICEABLE_S, TransferProgress, transfer_to_show

#: The longest time between two lines about a transfer.
TRANSFERS_S = 60.0

SayLine = Callable[[str], object]


def transfer_interval_s(elapsed_s: float) -> float:
    """Return the time until the next line about a transfer. It grows with the time that a user has waited."""
    return min(max(BATCHES_S, LEAST_SHARE * elapsed_s), TRANSFERS_S)


def showing_upload(client: HubClient, say: SayLine) -> AbstractContextManager[None]:
    """Return a context in which a slow upload of the client is shown."""
    return _showing("sending", lambda: transfer_to_show(client.get_transfers("leaving")), say)


def showing_download(
    client: HubClient, say: SayLine, total: int, get_stored_bytes: Callable[[], int]
) -> AbstractContextManager[None]:
    """Return a context in which the pieces of several files are shown as one download of `total` bytes."""
    began_s = monotonic()

    def measure() -> TransferProgress | None:
        stored_bytes = get_stored_bytes()
        pieces = client.get_transfers("arriving")
        if not pieces:
            return None
        nbytes = min(total, stored_bytes + sum(piece.nbytes for piece in pieces))
        moving = min(pieces, key=lambda piece: piece.idle_s)
        return moving._replace(nbytes=nbytes, total=total, bytes_per_s=nbytes / (monotonic() - began_s))

    return _showing("receiving", measure, say)


@contextmanager
def _showing(verb: str, measure: Callable[[], TransferProgress | None], say: SayLine) -> Iterator[None]:
    """Show a transfer from a thread of its own, since the caller's thread waits for that transfer."""
    began_s = monotonic()
    ended = threading.Event()

    def show() -> None:
        pause_s = NOTICEABLE_S
        while not ended.wait(pause_s):
            pause_s = POLL_S
            progress = measure()
            if progress is not None:
                say(f"this machine: {verb}, {progress.describe()}")
                pause_s = transfer_interval_s(monotonic() - began_s)

    thread = threading.Thread(target=show, name="roleml-transfer-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
