"""Roles that use a `WorkerPool` and a `LatestValue` during faults, and check the promises of both."""

from __future__ import annotations

import concurrent.futures
import itertools
import random
import time

import numpy as np

import roleml.essentials as rml

STEPS = 40
#: A worker prints this word, since the caller of a cancelled task never sees its error.
VIOLATION = "VIOLATION"


def require(condition, text):
    if not condition:
        print(VIOLATION, text, flush=True)  # noqa: T201
        raise RuntimeError(text)


def pause(seconds):
    with rml.waiting():
        time.sleep(seconds)


class Worker(rml.Role):
    def __init__(self, step_s):
        super().__init__()
        self.step_s, self.version, self.counts = step_s, -1, {}

    @rml.Task(expand=True)
    def square(self, _, n, steps, data):
        require((data == n).all(), f"job {n} is torn")
        pause(steps * self.step_s)
        return n * n

    @rml.Task(expand=True)
    def count(self, _, session):
        pause(self.step_s)
        return next(self.counts.setdefault(session, itertools.count(1)))

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _, version, data):
        require((data == version).all(), f"version {version} is torn")
        require(version >= self.version, f"{self.id} gets version {version} after {self.version}")
        pause(version % 4 * self.step_s)
        self.version = version

    @rml.Service(expand=True)
    def get_version(self, _):
        return self.version


class Boss(rml.Role):
    workers = rml.WorkerPool("worker", slots=2, attempts=100)
    policy = rml.LatestValue("worker", "adopt")

    def work(self, seed, step_s):
        """Submit jobs, sessions and values for `STEPS` steps, always from the same array."""
        rng, data = random.Random(seed), np.zeros(array_length(seed))
        self.jobs, self.cancelled, self.sessions = {}, set(), []
        for step in range(STEPS):
            data[:] = step
            self.policy.publish({"version": step}, {"data": data})
            args = {"n": step, "steps": rng.choice([0, 1, 3, 8])}
            self.jobs[step] = self.workers.submit("square", args, {"data": data})
            data[:] = -1
            if rng.random() < 0.15 and self.jobs[victim := rng.randint(max(step - 3, 0), step)].cancel():
                self.cancelled.add(victim)
            if rng.random() < 0.3:
                with self.workers.session() as session:
                    self.sessions.append([session.submit("count", {"session": step}) for _ in range(4)])
            time.sleep(step_s)

    def check_jobs(self, timeout_s):
        """Check the outcome of each job. Return the number of sessions that were lost."""
        futures = [*self.jobs.values(), *(future for session in self.sessions for future in session)]
        unfinished = concurrent.futures.wait(futures, timeout_s).not_done
        require(not unfinished, f"{len(unfinished)} futures of {self.id} have not ended")
        for n, future in self.jobs.items():
            is_right = future.cancelled() if n in self.cancelled else future.result() == n * n
            require(is_right, f"job {n} of {self.id} has ended as {future}")
        lost_sessions = 0
        for session in self.sessions:
            errors = [error for future in session if (error := future.exception())]
            counts = [future.result() for future in session if not future.exception()]
            require(all(error.lost for error in errors), f"a session of {self.id} has failed: {errors}")
            require(len(set(counts)) == len(counts), f"several processes have answered a session: {counts}")
            lost_sessions += bool(errors)
        return lost_sessions

    def versions(self):
        members = self.ctx.members("worker")
        answers = self.call_group(members, "get-version", on_error=rml.ErrorHandlingStrategy.KEEP)
        return [version for _, version in answers]


def array_length(seed):
    """Return the length of the array. A large one travels in chunks."""
    return 300_000 if seed % 5 == 4 else 100


class SimulatedBoss(Boss, rml.Runnable):
    """A boss on the virtual clock, whose faults have ended at `calm_s`."""

    def __init__(self, seed, step_s, calm_s):
        super().__init__()
        self.seed, self.step_s, self.calm_s = seed, step_s, calm_s

    def run(self):
        began_s = time.monotonic()
        self.work(self.seed, self.step_s)
        lost_sessions = self.check_jobs(10 * self.calm_s)
        time.sleep(max(began_s + self.calm_s - time.monotonic(), 0))
        versions = self.versions()
        require(set(versions) == {STEPS - 1}, f"the workers of {self.id} end with the versions {versions}")
        require(self.policy.flush(60), f"{self.id} cannot flush")
        print(f"history {self.seed} has passed, with {lost_sessions} lost sessions", flush=True)  # noqa: T201


class LonelyBoss(Boss, rml.Runnable):
    def run(self):
        self.workers.submit("count").result()
