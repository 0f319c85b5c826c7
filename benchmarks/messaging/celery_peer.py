"""Tasks with Celery, for comparison: its rpc backend, and a worker with 8 threads in another process.

The project does not use Celery. `make bench` installs it into a separate environment.
"""

from __future__ import annotations

import multiprocessing
import time
from typing import Any
from urllib.parse import urlsplit

from celery import Celery

from benchmarks.messaging.raw_pika import DEADLINE_S

__all__ = ["CeleryPeer"]

THREADS = 8


def _work(data: str) -> str:
    return data


def _application(url: str, queue: str) -> tuple[Celery, Any]:
    """Return the application and its task."""
    application = Celery(queue, broker=urlsplit(url)._replace(query="").geturl(), backend="rpc://")
    application.conf.update(
        task_default_queue=queue,
        worker_prefetch_multiplier=128,  # as its manual advises for short tasks
        worker_enable_remote_control=False,
    )
    return application, application.task(name="work")(_work)


def _run_worker(url: str, queue: str) -> None:
    quiet = ["--loglevel=ERROR", "--without-gossip", "--without-mingle", "--without-heartbeat"]
    application, _ = _application(url, queue)
    application.worker_main(["--quiet", "worker", "--pool=threads", f"--concurrency={THREADS}", *quiet])


class CeleryPeer:
    """A caller in this process, and a worker in another. A context manager."""

    def __init__(self, url: str) -> None:
        self._queue = f"celery-{time.monotonic_ns():x}"
        self._application, self._work = _application(url, self._queue)
        self._worker = multiprocessing.get_context("spawn").Process(
            target=_run_worker, args=(url, self._queue)
        )

    def __enter__(self) -> CeleryPeer:
        self._worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._worker.terminate()
        self._worker.join(DEADLINE_S)
        with self._application.connection_for_write() as connection:
            connection.default_channel.queue_delete(self._queue)
            connection.default_channel.exchange_delete(self._queue)
        self._application.close()

    def run_tasks(self, bodies: list[str], *, wait: bool) -> list[str]:
        """Send all tasks, and then collect their results. Celery never waits until a task is stored."""
        results = [self._work.delay(body) for body in bodies]
        return [result.get(DEADLINE_S) for result in results]
