"""Roles that use a `WorkerPool` and a `LatestValue` during faults, and check the promises of both."""

from __future__ import annotations

import concurrent.futures
import itertools
import json
import random
import re
import time

import numpy as np

import roleml.essentials as rml
from roleml.core.actor.senders.declaration import rosters_of
from roleml.core.actor.senders.invariants import broken_invariants
from roleml.core.actor.senders.recipients import OFFER_PAUSES_S
from roleml.shared.waiting import VIRTUAL_EPOCH_S

STEPS = 40
#: the default of a pool
ATTEMPTS = 3
#: A worker prints this word, since the caller of a cancelled task never sees its error.
VIOLATION = "VIOLATION"


class ChanceError(Exception):
    """The error of a handler that fails at random."""


def require(condition, text):
    if not condition:
        print(VIOLATION, text, flush=True)  # noqa: T201
        raise RuntimeError(text)


def pause(seconds):
    with rml.waiting():
        time.sleep(seconds)


class Worker(rml.Role):
    """A version is the start time of its publisher, and the number of its step.

    Until the virtual time `calm_s`, `adopt` fails with the probability `sickness`, and jobs less often.
    """

    def __init__(self, step_s, sickness=0.0, calm_s=0.0):
        super().__init__()
        self.step_s, self.version, self.counts, self.jobs = step_s, (0, -1), {}, set()
        self.sickness, self.calm_s = sickness, calm_s

    def fail_at_random(self, probability):
        now_s = time.time() - VIRTUAL_EPOCH_S
        if now_s < self.calm_s and random.Random(f"{self.id} {now_s}").random() < probability:
            raise ChanceError(f"{self.id} fails at random")

    @rml.Task(expand=True)
    def square(self, _, start_s, n, steps, flushed, data):
        require((data == n).all(), f"job {n} is torn")
        require((start_s, n) not in self.jobs, f"one process of {self.id} gets job {n} twice")
        self.require_version(flushed)
        self.fail_at_random(self.sickness / 2)
        self.jobs.add((start_s, n))
        pause(steps * self.step_s)
        return n * n

    @rml.Task(expand=True)
    def count(self, _, session, flushed):
        self.require_version(flushed)
        pause(self.step_s)
        return next(self.counts.setdefault(session, itertools.count(1)))

    def require_version(self, flushed):
        require(
            self.version >= flushed, f"a job at {self.id} sees {self.version} after the flush of {flushed}"
        )

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _, version, data):
        step = version[1]
        require(data.tobytes() == value_of(step, len(data)).tobytes(), f"version {version} is torn")
        require(version >= self.version, f"{self.id} gets version {version} after {self.version}")
        pause(step % 4 * self.step_s)
        self.fail_at_random(self.sickness)
        self.version = version

    @rml.Service(expand=True)
    def get_step(self, _):
        return self.version[1]


class Boss(rml.Role):
    workers = rml.WorkerPool("worker", slots=2)
    policy = rml.LatestValue("worker", "adopt")

    def work(self, seed, step_s, steps=STEPS):
        """Submit jobs, sessions and values for some steps, always from the same array."""
        rng, data = random.Random(seed), np.zeros(array_length(seed))
        self.jobs, self.cancelled, self.sessions = {}, set(), []
        #: by job: the times of its submission and of its end
        self.times_s = {}
        self.flushes = 0
        start_s, flushed = time.time(), (0, -1)
        for step in range(steps):
            data[:] = value_of(step, len(data))
            self.policy.publish({"version": (start_s, step)}, {"data": data})
            data[:] = step
            if rng.random() < 0.25 and self.policy.flush(4 * step_s):
                flushed = start_s, step
                self.flushes += 1
            args = {"start_s": start_s, "n": step, "steps": rng.choice([0, 1, 3, 8, 30]), "flushed": flushed}
            self.times_s[step] = times_s = [time.time()]
            self.jobs[step] = self.workers.submit("square", args, {"data": data})
            self.jobs[step].add_done_callback(lambda _, times_s=times_s: times_s.append(time.time()))
            data[:] = -1
            if rng.random() < 0.15 and self.jobs[victim := rng.randint(max(step - 3, 0), step)].cancel():
                self.cancelled.add(victim)
            if rng.random() < 0.3:
                args = {"session": (start_s, step), "flushed": flushed}
                with self.workers.session() as session:
                    self.sessions.append([session.submit("count", args) for _ in range(4)])
            self.check_invariants()
            time.sleep(step_s)

    def check_invariants(self):
        (roster,) = rosters_of(self)
        broken = broken_invariants(roster)
        require(not broken, "; ".join(broken))

    def check_jobs(self, timeout_s):
        """Check the outcome of each job. Return the number of lost sessions, and the jobs that were given up.

        Each of those jobs has the times of its submission and its end, and the actors that its error blames.
        """
        futures = [*self.jobs.values(), *(future for session in self.sessions for future in session)]
        unfinished = concurrent.futures.wait(futures, timeout_s).not_done
        require(not unfinished, f"{len(unfinished)} futures of {self.id} have not ended")
        given_up = []
        for n, future in self.jobs.items():
            if n in self.cancelled:
                require(future.cancelled(), f"job {n} of {self.id} has ended as {future}")
            elif (error := future.exception()) is None:
                require(future.result() == n * n, f"job {n} of {self.id} has the result {future.result()}")
            elif error.remote_type != ChanceError.__name__:
                blamed = re.search(r"since it has lost (.*?)\. The job", str(error))
                require(error.lost and blamed, f"job {n} of {self.id} has failed: {error}")
                submitted_s, ended_s = [*self.times_s[n], time.time()][:2]
                given_up.append((submitted_s, ended_s, re.findall(r"([\w-]+)/worker", blamed[1])))
        lost_sessions = 0
        for session in self.sessions:
            errors = [error for future in session if (error := future.exception())]
            counts = [future.result() for future in session if not future.exception()]
            is_explained = all(error.lost or error.remote_type == ChanceError.__name__ for error in errors)
            require(is_explained, f"a session of {self.id} has failed: {errors}")
            require(len(set(counts)) == len(counts), f"several processes have answered a session: {counts}")
            lost_sessions += any(error.lost for error in errors)
        return lost_sessions, given_up

    def steps_of_workers(self):
        members = self.ctx.members("worker")
        answers = self.call_group(members, "get-step", on_error=rml.ErrorHandlingStrategy.KEEP)
        return [step for _, step in answers]


class BossWithChanges(Boss):
    policy = rml.LatestValue("worker", "adopt", changes=True)


def value_of(step, length):
    """Return the array of a version. Every tenth step changes all numbers, and the others a few."""
    value = np.full(length, np.pi ** (step // 10))
    value[step::50] = step
    return value


def array_length(seed):
    """Return the length of the array. A large one travels in chunks."""
    return 300_000 if seed % 5 == 4 else 100


class SimulatedBoss(Boss, rml.Runnable):
    """A boss on the virtual clock, whose faults have ended at `calm_s`."""

    def __init__(self, seed, step_s, calm_s):
        super().__init__()
        self.seed, self.step_s, self.calm_s = seed, step_s, calm_s

    def run(self):
        self.work(self.seed, self.step_s)
        lost_sessions, given_up = self.check_jobs(10 * self.calm_s)
        time.sleep(max(VIRTUAL_EPOCH_S + self.calm_s - time.time(), 0))
        if not self.policy.flush(60):  # a member that has failed waits for its next offer
            time.sleep(OFFER_PAUSES_S[-1])
        require(self.policy.flush(60), f"{self.id} cannot flush")
        self.check_invariants()
        steps = self.steps_of_workers()
        require(set(steps) == {STEPS - 1}, f"the workers of {self.id} end with the steps {steps}")
        outcome = {
            "seed": self.seed,
            "lost_sessions": lost_sessions,
            "flushes": self.flushes,
            "given_up": given_up,
        }
        print("history has passed:", json.dumps(outcome), flush=True)  # noqa: T201


class SimulatedBossWithChanges(SimulatedBoss):
    policy = BossWithChanges.policy


class LonelyBoss(Boss, rml.Runnable):
    def run(self):
        self.workers.submit("count").result()
