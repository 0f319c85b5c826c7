"""One actor of a history: its links to the broker, and a supervisor that restarts its process."""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path

import psutil

from tests.broker.node import Node
from tests.faults.histories.schedule import ENDING_FAULTS, Fault
from tests.faults.histories.workload import append_entry
from tests.faults.proxy import Proxy

WORLD_LOG = "world.jsonl"
SLOW_BYTES_PER_S = 40_000
_SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGTERM, "freeze": signal.SIGSTOP}


class Machine:
    """An actor whose process starts again whenever it has ended. Its faults may overlap."""

    def __init__(self, actor: str, folder: Path, environment: Mapping[str, str]) -> None:
        self.actor = actor
        #: the name of the current process, such as `a2`
        self.process_name = ""
        self._folder = folder
        self._environment = {**os.environ, "MALLOC_MMAP_THRESHOLD_": "131072", **environment}
        self._links: list[Proxy] = []
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes]
        self._active_faults: Counter[str] = Counter()
        self._is_over = threading.Event()
        self._peak_mb = 0

    @contextlib.contextmanager
    def running(self, broker: Node, vhost: str) -> Iterator[Machine]:
        with contextlib.ExitStack() as stack:
            self._links = [stack.enter_context(Proxy(node.port)) for node in (broker, *broker.others)]
            hosts = ",".join(f"127.0.0.1:{link.port}" for link in self._links)
            self._environment["ROLEML_BROKER"] = f"amqp://{broker.admin}:{broker.admin}@{hosts}/{vhost}"
            self._start_process(1)
            supervisor = threading.Thread(target=self._supervise, name=f"supervisor of {self.actor}")
            supervisor.start()
            try:
                yield self
            finally:
                self._is_over.set()
                supervisor.join()
                self._process.kill()
                self._process.wait()

    def _start_process(self, number: int) -> None:
        self.process_name = f"{self.actor}{number}"
        with (self._folder / f"{self.process_name}.log").open("w") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "roleml", "run", "app.json", "--actor", self.actor],
                cwd=self._folder,
                env={**self._environment, "HISTORY_PROCESS": self.process_name},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def _supervise(self) -> None:
        for number in itertools.count(2):
            while self._process.poll() is None:
                with contextlib.suppress(psutil.NoSuchProcess):
                    self._peak_mb = max(self._peak_mb, self._memory_mb())
                if self._is_over.wait(0.2):
                    return
            self._record("exit", code=self._process.returncode)
            if self._process.returncode > 0:  # it has found no broker, or its predecessor's connection
                self._is_over.wait(4)
            while not self._restart_if_due(number):
                if self._is_over.wait(0.1):
                    return

    def _restart_if_due(self, number: int) -> bool:
        with self._lock:
            if any(self._active_faults[kind] for kind in ENDING_FAULTS):
                return False
            self._start_process(number)
            return True

    def _record(self, what: str, **facts: object) -> None:
        append_entry(self._folder / WORLD_LOG, what, process=self.process_name, **facts)

    def suffer(self, fault: Fault) -> None:
        """Apply a fault, and return when it has ended."""
        with self._lock:
            process = self._process
            self._record("fault", kind=fault.kind, victim=self.actor, seconds=fault.seconds)
            self._active_faults[fault.kind] += 1
            if fault.kind in _SIGNALS:
                process.send_signal(_SIGNALS[fault.kind])
            self._break_connections(fault)
            self._adjust_links()
        if fault.kind in ENDING_FAULTS:
            process.wait()
        time.sleep(fault.seconds)
        with self._lock:
            self._active_faults[fault.kind] -= 1
            if fault.kind == "freeze":
                process.send_signal(signal.SIGCONT)
            self._adjust_links()

    def _break_connections(self, fault: Fault) -> None:
        for link in self._links:
            if fault.kind == "reset":
                link.reset()
            elif fault.kind == "reset-first":
                link.reset_one(0)
            elif fault.kind == "reset-last":
                link.reset_one(-1)
            elif fault.kind == "half-open":
                link.reset_unnoticed(fault.seconds)

    def _adjust_links(self) -> None:
        """Give the links the state that the active faults demand."""
        active = self._active_faults
        for link in self._links:
            link.up.bytes_per_s = link.down.bytes_per_s = SLOW_BYTES_PER_S if active["slow"] else None
            if active["cut"]:
                link.cut()
                continue
            link.mend()
            if active["black-hole"]:
                link.freeze()

    def _memory_mb(self) -> int:
        """Return the memory of the process, without the pages of files."""
        memory = psutil.Process(self._process.pid).memory_info()
        return (memory.rss - memory.shared) // 1_000_000

    def inspect(self, backlogs: Mapping[str, int]) -> None:
        """Record what the idle process still holds, and the backlogs of its queues."""
        descriptors = Path(f"/proc/{self._process.pid}/fd").iterdir()
        self._record(
            "inspection",
            backlogs=dict(backlogs),
            threads=psutil.Process(self._process.pid).num_threads(),
            idle_mb=self._memory_mb(),
            peak_mb=self._peak_mb,
            temporary_files=sum("(deleted)" in os.path.realpath(each) for each in descriptors),
        )

    def log_stacks(self) -> None:
        self._process.send_signal(signal.SIGUSR1)
