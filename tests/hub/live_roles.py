"""Roles for live runs. They leave traces in the folder `out`, and wait while a file `NAME.hold` is there."""

from __future__ import annotations

import json
import os
import random
import signal
import sys
import threading
import time
from pathlib import Path

import numpy as np

import roleml.essentials as rml

EDITION = "first"


class Traced(rml.Role):
    def __init__(self, out):
        super().__init__()
        self.out = Path(out)
        self.built_with = random.random()

    def trace(self, name, value=None):
        with (self.out / f"{name}.jsonl").open("a") as file:
            file.write(json.dumps(value) + "\n")

    def hold(self):
        while (self.out / f"{self.profile.name}.hold").exists():
            time.sleep(0.05)


class Player(Traced, rml.Runnable):
    metrics = rml.Metrics()

    @rml.Service(expand=True)
    def roll(self, _):
        return np.random.default_rng([self.ctx.seed, *self.profile.name.encode()]).random()

    @rml.Task(expand=True)
    def remember(self, _, edition):
        self.trace("remembered", edition)
        while edition == "first":  # so the broker still has this task when its run is stopped
            time.sleep(0.05)

    def run(self):
        for step in range(200):
            self.metrics.log(step, value=step)
        self.trace(f"draws-{self.profile.name}", [self.built_with, random.random(), np.random.random()])
        self.hold()


class Referee(Traced, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        for step in range(200):
            self.metrics.log(step, value=step)
        if (self.out / "leave-a-task").exists():
            self.call_task("player", "remember", {"edition": EDITION})
        rolls = dict(self.call_group(self.ctx.relationships.get_relationship_view("player"), "roll"))
        return {"sum": np.float32(sum(rolls[name] for name in sorted(rolls))), "edition": EDITION}


class Publisher(Traced, rml.Runnable):
    plain = rml.LatestValue("worker", "adopt")
    patched = rml.LatestValue("worker", "adopt-array", changes=True)
    answer = None

    def state_dict(self):
        return self.answer

    def load_state_dict(self, state_dict):
        self.answer = state_dict

    @rml.Service(expand=True)
    def get_answer(self, _):
        return self.answer

    def run(self):
        self.trace("began", self.profile.name)
        self.answer = 42
        self.plain.publish({"version": 7})
        self.patched.publish(payloads={"array": np.arange(5)})
        return {"published": 7}


class Sleeper(Traced, rml.Runnable):
    def run(self):
        self.trace("began", self.profile.name)
        self.hold()


class Adopter(Sleeper):
    def __init__(self, out):
        super().__init__(out)
        self._values = {}
        self._has_both = threading.Semaphore(0)

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _, version):
        self._values["version"] = version
        self._has_both.release()

    @rml.Task(expand=True, concurrency=1)
    def adopt_array(self, _, array):
        self._values["array"] = array.tolist()
        self._has_both.release()


class Listener(Adopter):
    def run(self):
        super().run()
        while len(self._values) < 2:
            self._has_both.acquire()
        self.trace("heard", {**self._values, "answer": self.call("center", "get-answer")})


class Counter(Traced, rml.Runnable):
    """Saves its progress, and returns early if it is stopped."""

    step = 0
    is_stopped = False

    def state_dict(self):
        return self.step

    def load_state_dict(self, state_dict):
        self.step = state_dict

    def stop(self):
        self.is_stopped = True

    def run(self):
        self.step += 1
        self.save_checkpoint()
        self.trace("steps", self.step)
        while not self.is_stopped and (self.out / f"{self.profile.name}.hold").exists():
            time.sleep(0.05)


class Failing(Traced, rml.Runnable):
    def run(self):
        raise ValueError("the sensor is missing")


class Quitter(Sleeper):
    def run(self):
        super().run()
        self.base.stop()


class FailingQuitter(Sleeper):
    def run(self):
        super().run()
        try:
            raise ValueError("the sensor is missing")
        finally:
            self.base.stop()


class Stoppable(Traced):
    @rml.Service(expand=True)
    def shut_down(self, _):
        threading.Timer(0.2, self._stop_actor).start()

    def _stop_actor(self):
        self.base.stop()
        self.trace("stopped")


class Stopper(Sleeper):
    def run(self):
        if not (self.out / "began.jsonl").exists():
            self.call("worker", "shut-down")
        super().run()


class Weights:
    value = 0

    def state_dict(self):
        return self.value

    def load_state_dict(self, state_dict):
        self.value = state_dict


class Fitter(Traced, rml.Runnable):
    weights = rml.Element(Weights, default_constructor=Weights)

    @rml.Service(expand=True)
    def get_answer(self, _):
        return self.weights().value

    def run(self):
        self.weights().value = 42


class Asker(Sleeper):
    def run(self):
        super().run()
        while True:
            try:
                return self.trace("heard", self.call("center", "get-answer"))
            except rml.HandlerError:  # the centre is starting
                time.sleep(0.1)


class Squarer(Traced, rml.Runnable):
    """A worker of a pool. It tells the centre again and again where it is."""

    needs_no_checkpoint = True
    metrics = rml.Metrics()

    def __init__(self, out):
        super().__init__(out)
        job = json.loads(Path(sys.argv[1], "job.json").read_text())
        self.place = [job["assignment"]["moves"], job["settings"]["name"]]

    @rml.Task(expand=True)
    def square(self, _, x):
        self.metrics.log(x, value=x)
        time.sleep(0.05)
        return {"square": x * x, "actor": self.profile.name, "place": self.own_place()}

    def own_place(self):
        moves, site = self.place
        return [moves.get(self.profile.name, 0), site]

    def run(self):
        while (self.out / "center.hold").exists():
            try:
                self.call("center", "greet", {"place": self.own_place()})
            except rml.CallerError:
                self.trace("refused", [self.profile.name, self.own_place()])
            except rml.HandlerError:  # the centre is away, or is just starting
                pass
            time.sleep(0.1)


class Greeted(Traced):
    @rml.Service(expand=True)
    def greet(self, caller, place):
        self.trace("greetings", [caller.actor_name, place])


class Mapper(Greeted, rml.Runnable):
    workers = rml.WorkerPool("worker", attempts=100)
    done = 0

    def state_dict(self):
        return self.done

    def load_state_dict(self, state_dict):
        self.done = state_dict

    def jobs(self, x):
        while (self.out / "center.hold").exists():
            yield {"x": x}
            x += 1

    def run(self):
        self.trace("began", self.done)
        for answer in self.workers.map("square", self.jobs(self.done)):
            self.trace("answers", {"x": self.done, **answer})
            self.done += 1
            self.save_checkpoint()
        return {"jobs": self.done}


class Caller(Greeted, rml.Runnable):
    """Calls each worker by its name, whenever the file `call` appears."""

    def run(self):
        while (self.out / "center.hold").exists():
            if (self.out / "call").exists():
                (self.out / "call").unlink()
                for member in sorted(self.ctx.relationships.get_relationship_view("worker")):
                    threading.Thread(target=self.ask, args=[member], daemon=True).start()
            time.sleep(0.05)

    def ask(self, member):
        try:
            answer = self.call_task(member, "square", {"x": 3}).result()["place"][1]
        except rml.HandlerError as error:
            answer = "lost" if error.lost else str(error)
        self.trace("called", [member.actor_name, answer])


class Parameters(Traced):
    @rml.Service(expand=True)
    def pull(self, _):
        self.trace("pulls")
        self.hold()

    @rml.Task(expand=True)
    def work(self, _):
        self.hold()


class Puller(Counter):
    def run(self):
        self.step += 1
        self.save_checkpoint()
        self.trace("steps", self.step)
        self.call("center", "pull")


class Sampler(Traced):
    """Saves a checkpoint in its first job. The jobs 2 and 3 kill its process."""

    def state_dict(self):
        return 1

    def load_state_dict(self, state_dict):
        pass

    @rml.Task(expand=True)
    def draw(self, _, x):
        if x == 0:
            self.save_checkpoint()
        self.trace("draws", [self.ctx.start_number, self.built_with, random.random(), np.random.random()])
        if x in (2, 3):
            os.kill(os.getpid(), signal.SIGKILL)
        return x


class Estimator(Traced, rml.Runnable):
    needs_no_checkpoint = True
    workers = rml.WorkerPool("worker")

    def run(self):
        jobs = [self.workers.submit("draw", {"x": x}) for x in range(6)]
        return {"outcomes": ["lost" if job.exception() else job.result() for job in jobs]}
