"""The file that tells health checks that an actor is in service. Its age reveals a frozen process."""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists
from roleml.shared.system_errors import explain, require_writable

logger = logging.getLogger("roleml.actor")

POLL_S = 0.25
#: The interval at which the modification time is renewed.
RENEW_S = 2.0


def prepare_ready_file(file: Path) -> None:
    """Make the folder, and remove the file of an earlier process. Raises OSError if it cannot be written."""
    require_writable(file.parent)
    file.parent.mkdir(parents=True, exist_ok=True)
    delete_file(file)


@contextlib.contextmanager
def present_while(is_ready: Callable[[], bool], file: Path | None) -> Iterator[None]:
    """Let a file exist only within this context, and only while `is_ready` returns True. Keep it fresh."""
    if file is None:
        yield
        return
    ended = threading.Event()
    thread = threading.Thread(target=_follow, args=(is_ready, file, ended), name="roleml-ready", daemon=True)
    try:
        thread.start()
        yield
    finally:
        ended.set()
        if thread.is_alive():
            thread.join()


def _follow(is_ready: Callable[[], bool], file: Path, ended: threading.Event) -> None:
    renewed_s = time.monotonic()
    while not ended.is_set():
        is_due = time.monotonic() - renewed_s >= RENEW_S
        if is_due:
            renewed_s = time.monotonic()
        _show(file, ready=is_ready(), renew=is_due)
        ended.wait(POLL_S)
    _show(file, ready=False)


def _show(file: Path, *, ready: bool, renew: bool = False) -> None:
    from roleml.core.logs import warn_once  # not needed by `roleml --help`

    try:
        if not ready:
            delete_file(file)
        elif renew or not exists(file):
            file.touch()
    except OSError as error:
        warn_once(logger, f"the ready file is out of date: {explain(error)}")
