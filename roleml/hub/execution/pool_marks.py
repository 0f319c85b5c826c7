"""The files from which a supervisor learns whether a run's process has died in a job of a `WorkerPool`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from roleml.messaging.server import Request
from roleml.shared.files_in_use import delete_file

_IN_JOB = "in-job"
_HAS_DONE_JOB = "has-done-job"


class PoolMarks:
    """The marks of the latest process in the folder of a part. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._running_jobs = 0
        self._has_marked_success = False

    @property
    def is_in_job(self) -> bool:
        """True if the handler of a job is running, or was running when its process died."""
        return os.path.lexists(self._folder / _IN_JOB)

    @property
    def has_done_job(self) -> bool:
        """True if the handler of a job has returned."""
        return os.path.lexists(self._folder / _HAS_DONE_JOB)

    def clear(self) -> None:
        """Delete the marks before a new process starts. Raises OSError."""
        delete_file(self._folder / _IN_JOB)
        delete_file(self._folder / _HAS_DONE_JOB)

    def run_handler(self, request: Request, work: Callable[[], Any]) -> Any:
        """Run a handler, and leave the marks if it serves a job. A full disk does not fail the job."""
        if not request.is_pool_job:
            return work()
        self._count_jobs(+1)
        try:
            value = work()
        finally:
            self._count_jobs(-1)
        if not self._has_marked_success:
            with suppress(OSError):
                (self._folder / _HAS_DONE_JOB).touch()
                self._has_marked_success = True
        return value

    def _count_jobs(self, change: int) -> None:
        with self._lock, suppress(OSError):
            self._running_jobs += change
            if self._running_jobs:
                (self._folder / _IN_JOB).touch()
            else:
                delete_file(self._folder / _IN_JOB)
