"""The roles of `own_run.py`. They measure their own processes, and so leave out the supervisors (Linux)."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import numpy as np

import roleml.essentials as rml

WARM_UP_JOBS = 20
DEADLINE_S = 600


def usage() -> tuple[float, int]:
    """Return the CPU time of this process in seconds, and its peak memory in bytes."""
    (peak_kb,) = re.findall(r"VmHWM:\s+(\d+)", Path("/proc/self/status").read_text(encoding="utf-8"))
    return time.process_time(), 1024 * int(peak_kb)


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.adopted_bytes = 0

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, number: int) -> int:
        return number

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _: rml.RoleInstanceID, weights: np.ndarray) -> None:
        self.adopted_bytes += weights.nbytes

    @rml.Service(expand=True)
    def get_usage(self, _: rml.RoleInstanceID) -> tuple[float, int, int]:
        return *usage(), self.adopted_bytes


class Center(rml.Role, rml.Runnable):
    """Runs tiny jobs, publishes values, and writes the costs of all processes to a file."""

    workers = rml.WorkerPool("worker", slots=2)
    policy = rml.LatestValue("worker", "adopt")

    def __init__(self, file: str, jobs: int = 0, values: int = 0, value_bytes: int = 0) -> None:
        super().__init__()
        self.file = Path(file)
        self.jobs = jobs
        self.values = values
        self.value_bytes = value_bytes

    def run(self) -> None:
        self.run_jobs(WARM_UP_JOBS)
        before_s, _ = self.total_usage(adopted_bytes=0)
        self.run_jobs(self.jobs)
        for version in range(self.values):
            self.policy.publish({}, {"weights": np.full(self.value_bytes, version, np.uint8)})
            self.policy.flush(timeout_s=DEADLINE_S)
        after_s, peak_bytes = self.total_usage(adopted_bytes=self.values * self.value_bytes)
        costs = {"work_s": after_s - before_s, "start_s": before_s, "peak_bytes": peak_bytes}
        self.file.write_text(json.dumps(costs), encoding="utf-8")

    def run_jobs(self, count: int) -> None:
        results = self.workers.map("work", ({"number": number} for number in range(count)))
        if list(results) != list(range(count)):
            raise RuntimeError("the results of the jobs are wrong")

    def total_usage(self, adopted_bytes: int) -> tuple[float, int]:
        """Return the sums of `usage` over all processes. Each worker must have adopted these bytes."""
        answers = [self.call(member, "get-usage") for member in self.ctx.members("worker")]
        if any(adopted != adopted_bytes for _, _, adopted in answers):
            raise RuntimeError("a worker has missed a value")
        answers.append(usage())
        return sum(each[0] for each in answers), sum(each[1] for each in answers)
