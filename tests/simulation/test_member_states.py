"""Pools whose members are cut off, slow or sick, on the virtual clock."""

from __future__ import annotations

import json
import re
from collections import Counter

import pytest

from tests.programs import run_program

HEAD = """
import concurrent.futures, json, time
import roleml.essentials as rml

def show(value):
    print("shown:", json.dumps(value), flush=True)
"""


def simulate(folder, source, workers, devices=None):
    """Run a `Search` with a `Worker` on each of some actors. Return what they show, and all output."""
    (folder / "app.py").write_text(HEAD + source)
    profiles = [{"name": name, "roles": {"worker": "app.Worker"}} for name in workers]
    members = {"worker": [f"{name}/worker" for name in workers]}
    profiles.append({"name": "lab", "roles": {"search": "app.Search"}, "relationships": members})
    experiment = {"clock": "virtual", "devices": devices or {}, "stored_tasks": True}
    (folder / "app.json").write_text(json.dumps({"profiles": profiles, "experiment": experiment}))
    code, output = run_program(folder, "roleml", "simulate", "app.json", "--strict")
    assert code == 0, output
    return list(map(json.loads, re.findall(r"shown: (.*)", output))), output


def outages(*gaps):
    """Return a device that others see as offline in these intervals."""
    edges = [0, *(edge for gap in gaps for edge in gap), None]
    return {"online": [edges[n : n + 2] for n in range(0, len(edges), 2)], "outages": "visible"}


ONE_LONG_JOB = """
class Worker(rml.Role):
    @rml.Task(expand=True)
    def train(self, caller):
        show(f"begin {self.profile.name}")
        try:
            for _ in range(200):
                time.sleep(1)
                rml.check_cancelled()
        except rml.TaskCancelledError:
            show(f"cancel {self.profile.name}")
            raise
        return f"result {self.profile.name}"

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")

    def run(self):
        time.sleep(5)
        job = self.workers.submit("train")
        show("lost" if job.exception() and job.exception().lost else job.result())
        time.sleep(5)
"""


def test_a_cut_off_member_keeps_its_job_and_the_first_answer_wins(tmp_path):
    shown, _ = simulate(tmp_path, ONE_LONG_JOB, "ab", {"a": outages((10, 40), (50, 80), (90, 120))})
    assert shown == ["begin a", "begin b", "result a", "cancel b"]


FAILING_DURING_CUT = """
class Worker(rml.Role):
    @rml.Task(expand=True)
    def train(self, caller, error):
        show(f"begin {self.profile.name}")
        time.sleep(20)
        if error == "own" and self.profile.name == "a":
            raise ValueError("wrong")
        self.call_task(caller, "batch", wait=False).result(10)
        time.sleep(100)
        return f"result {self.profile.name}"

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker", attempts=2)

    @rml.Task(expand=True)
    def batch(self, caller):
        pass

    def run(self):
        time.sleep(5)
        job = self.workers.submit("train", {"error": ERROR})
        show(job.exception().remote_type if job.exception() else job.result())
"""


@pytest.mark.parametrize(
    ("error", "workers", "expected"),
    [
        ("timeout", "ab", ["begin a", "begin b", "result b"]),
        ("own", "ab", ["begin a", "begin b", "result b"]),
        ("timeout", "a", ["begin a", "begin a", "result a"]),
        ("own", "a", ["begin a", "ValueError"]),
    ],
)
def test_an_error_that_a_cut_may_have_caused_does_not_fail_the_job(tmp_path, error, workers, expected):
    source = f"ERROR = {error!r}\n{FAILING_DURING_CUT}"
    assert simulate(tmp_path, source, workers, {"a": outages((10, 60))})[0] == expected


def test_the_members_of_a_rack_that_fails_together_cost_one_attempt(tmp_path):
    rack = {f"a{n}": outages((20 + n, 5000)) for n in range(4)}
    shown, _ = simulate(tmp_path, ONE_LONG_JOB, [*rack, "b"], rack)
    assert shown == ["begin a0", "begin b", "result b"]


def test_a_job_fails_once_it_has_lost_three_processes_of_one_member(tmp_path):
    running = [[0, 20], [20.001, 40], [45, 60], [60.001, None]]
    shown, _ = simulate(tmp_path, ONE_LONG_JOB, "a", {"a": {"running": running}})
    assert shown == ["begin a"] * 3 + ["lost"]


def test_a_member_stops_the_job_of_a_restarted_caller_even_if_another_one_gets_the_new_job(tmp_path):
    devices = {"lab": {"running": [[0, 50], [60, None]]}, "b": {"running": [[55, None]]}}
    shown, _ = simulate(tmp_path, ONE_LONG_JOB, "ba", devices)
    assert shown == ["begin a", "cancel a", "begin b", "result b"]


def test_a_returning_member_scores_no_job_with_the_value_before_a_flush(tmp_path):
    source = """
class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, scale):
        time.sleep(3)
        self.scale = scale

    @rml.Task(expand=True)
    def score(self, caller):
        scale = self.scale
        time.sleep(1)
        return f"{self.profile.name} {scale}"

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")
    model = rml.LatestValue("worker", "adopt")

    def run(self):
        for scale in (10, 20):
            self.model.publish({"scale": scale})
            assert self.model.flush()
            time.sleep(60 if scale == 10 else 0)
        show(sorted(set(self.workers.map("score", [{}] * 200))))
"""
    devices = {"b": outages((20, 90)), "c": {"running": [[0, 80], [80.001, None]]}}
    assert simulate(tmp_path, source, "abc", devices)[0] == [["a 20", "b 20", "c 20"]]


FAILING_ADOPT = """
class Worker(rml.Role):
    scale, failures = None, 0

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, scale):
        if scale == 20 and self.failures < FAILURES.get(self.profile.name, 0):
            self.failures += 1
            for _ in range(0 if self.failures == 1 else REPEAT_S):
                time.sleep(1)
                rml.check_cancelled()
            raise MemoryError("no room for the model")
        self.scale = scale

    @rml.Task(expand=True)
    def score(self, caller):
        time.sleep(1)
        return f"{self.profile.name} {self.scale}"

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")
    model = rml.LatestValue("worker", "adopt")

    def run(self):
        self.model.publish({"scale": 10})
        time.sleep(60)
        self.model.publish({"scale": 20})
        show(self.model.flush())
        jobs = [self.workers.submit("score") for _ in range(100)]
        show(sorted({job.exception().remote_type if job.exception() else job.result() for job in jobs}))
"""
ALWAYS = 10**9


@pytest.mark.parametrize(
    ("failures", "devices", "expected"),
    [
        pytest.param(
            {"b": 1}, {"b": outages((20, 70))}, [True, ["a 20", "b 20"]], id="once, after the flush"
        ),
        pytest.param({"a": ALWAYS, "b": ALWAYS}, {}, [False, ["MemoryError"]], id="all members"),
        pytest.param(
            {"b": ALWAYS},
            {"a": {"running": [[0, 70], [100, None]]}},
            [False, ["a 20"]],
            id="the other restarts",
        ),
        pytest.param(
            {"b": ALWAYS},
            {"a": {"running": [[0, 70]]}},
            [False, ["MemoryError", "a 20"]],
            id="the other dies",
        ),
    ],
)
def test_a_member_that_fails_to_take_a_value_gives_no_result_and_fails_no_run(
    tmp_path, failures, devices, expected
):
    source = f"FAILURES, REPEAT_S = {failures}, 0\n{FAILING_ADOPT}"
    assert simulate(tmp_path, source, "ab", devices)[0] == expected


def test_the_end_of_a_run_does_not_wait_for_a_repeated_offer(tmp_path):
    source = f"FAILURES, REPEAT_S = {{'b': 2}}, 10_000\n{FAILING_ADOPT}"
    shown, output = simulate(tmp_path, source, "ab")
    assert shown == [False, ["a 20"]]
    assert output.count("ERROR") == 1  # only the first offer has ended
    assert "WARNING" not in output


def test_jobs_never_wait_behind_a_download_and_a_member_that_never_catches_up_still_works(tmp_path):
    source = """
import threading

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, weights):
        pass

    @rml.Task(expand=True)
    def score(self, caller):
        time.sleep(1)
        return self.profile.name

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker", slots=2)
    model = rml.LatestValue("worker", "adopt")

    def publish(self):
        for _ in range(100):
            self.model.publish({}, {"weights": bytes(1_000_000)})
            time.sleep(2)

    def run(self):
        time.sleep(1)
        threading.Thread(target=self.publish, daemon=True).start()
        time.sleep(1)
        ends_s = []

        def record_end(job):
            if job.result() == "slow":
                ends_s.append(time.monotonic() - began_s)

        jobs = [self.workers.submit("score") for _ in range(200)]
        for job in jobs:
            job.add_done_callback(record_end)
        began_s = time.monotonic()
        concurrent.futures.wait(jobs)
        show(ends_s)
"""
    (ends_s,), _ = simulate(tmp_path, source, ["fast", "slow"], {"slow": {"down_mbps": 0.4}})
    # Each download takes 20 s, and the first one began a second before the jobs.
    assert [round(each) for each in ends_s] == [20, 20, 40, 40, 60, 60, 80, 80]


def test_jobs_that_follow_a_large_value_go_to_the_member_that_has_it_first(tmp_path):
    source = """
class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, weights):
        time.sleep(1000)

    @rml.Task(expand=True)
    def score(self, caller):
        return self.profile.name

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")
    model = rml.LatestValue("worker", "adopt")

    def run(self):
        time.sleep(1)
        began_s = time.monotonic()
        self.model.publish({}, {"weights": bytes(1_000_000)})
        show(sorted(set(self.workers.map("score", [{}] * 8))))
        show(round(time.monotonic() - began_s))
        self.model.flush()
"""
    devices = {"slow": {"down_mbps": 0.08}, "fast": {"down_mbps": 0.2}}
    shown, output = simulate(tmp_path, source, ["slow", "fast"], devices)
    assert shown == [["fast"], 40]
    assert "4 jobs cannot start, since slow/worker has yet to take the value of lab/search.model" in output


def test_a_member_with_a_hanging_job_is_avoided(tmp_path):
    source = """
class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def score(self, caller, x):
        time.sleep(5000 if x == 0 else 1)

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker", rest_after=1)

    def run(self):
        for x in range(40):
            job = self.workers.submit("score", {"x": x})
            if not concurrent.futures.wait([job], timeout=10).done:
                job.cancel()
                show(x)
"""
    shown, output = simulate(tmp_path, source, "ab")
    assert shown == [0]
    assert "rest for" not in output


SICK_WORKERS = """
class Worker(rml.Role):
    @rml.Task(expand=True)
    def score(self, caller):
        if self.profile.name.startswith("sick") and time.monotonic() - BEGAN_S < HEALED_S:
            raise OSError("no space left on device")
        time.sleep(1)
        return self.profile.name

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker", **OPTIONS)

    def run(self):
        jobs = [self.workers.submit("score") for _ in range(200)]
        show(["failed" if job.exception() else job.result() for job in jobs])
        show(time.monotonic() - BEGAN_S)

BEGAN_S = time.monotonic()
"""


def outcomes_with(folder, workers, healed_s=1e9, devices=None, **options):
    source = f"OPTIONS, HEALED_S = {options}, {healed_s}\n{SICK_WORKERS}"
    (outcomes, seconds), output = simulate(folder, source, workers, devices)
    return Counter(outcomes), seconds, re.findall(r"WARNING.*lets sick/worker rest for (\d+) s", output)


def test_a_failing_member_rests_for_a_growing_time_unless_that_is_turned_off(tmp_path):
    counts, _, rests = outcomes_with(tmp_path, ["a", "b", "sick"])
    assert (counts["failed"], rests) == (6, ["16", "64", "256"])
    counts, _, rests = outcomes_with(tmp_path, ["a", "b", "sick"], rest_after=None)
    assert (counts["failed"], rests) == (198, [])


def test_a_member_that_has_recovered_gets_its_share_after_its_rest(tmp_path):
    counts, _, rests = outcomes_with(tmp_path, ["a", "sick"], healed_s=10)
    assert (counts["failed"], rests) == (4, ["16"])
    assert abs(counts["a"] - 20 - counts["sick"]) <= 1


def test_a_rest_outlasts_a_short_absence_of_the_healthy_member_but_not_a_long_one(tmp_path):
    counts, _, _ = outcomes_with(tmp_path, ["a", "sick"], devices={"a": {"running": [[0, 10.5], [50, None]]}})
    assert counts == {"a": 194, "failed": 6}
    counts, seconds, _ = outcomes_with(tmp_path, ["a", "sick"], devices={"a": {"running": [[0, 10.5]]}})
    assert (counts, round(seconds - 10.5)) == ({"a": 10, "failed": 190}, 60)


def test_no_member_rests_if_all_fail(tmp_path):
    counts, seconds, rests = outcomes_with(tmp_path, ["sick", "sick2", "sick3"])
    assert (counts, rests) == ({"failed": 200}, [])
    assert seconds < 1  # on the virtual clock


def test_an_only_member_never_rests_even_just_after_its_return(tmp_path):
    counts, seconds, rests = outcomes_with(
        tmp_path, ["sick"], devices={"sick": {"running": [[0, 0.01], [5, None]], "latency_ms": 20}}
    )
    assert (counts, rests) == ({"failed": 200}, [])
    assert seconds < 20  # on the virtual clock


def test_a_link_takes_the_time_of_the_changes_that_it_carries(tmp_path):
    source = """
import numpy as np

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, weights):
        pass

class Search(rml.Role, rml.Runnable):
    policy = rml.LatestValue("worker", "adopt", changes=True)

    def run(self):
        time.sleep(5)
        random = np.random.default_rng(0)
        weights = random.integers(2**16, size=1_000_000, dtype="u2")
        for _ in range(2):
            weights[random.integers(len(weights), size=20_000)] += 1
            begin_s, before = time.monotonic(), self.base.sent.nbytes
            self.policy.publish({}, {"weights": weights})
            self.policy.flush()
            show([time.monotonic() - begin_s, self.base.sent.nbytes - before])
"""
    whole, change = simulate(tmp_path, source, "a", {"a": {"down_mbps": 0.08}})[0]
    assert change[1] < whole[1] / 50
    for seconds, nbytes in (whole, change):
        assert seconds == pytest.approx(nbytes / 10_000, rel=0.05)


@pytest.mark.slow
def test_members_that_were_dormant_get_changes_too(tmp_path):
    source = """
import numpy as np

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, weights):
        pass

class Search(rml.Role, rml.Runnable):
    policy = rml.LatestValue("worker", "adopt", changes=True)

    def run(self):
        weights = np.random.default_rng(0).integers(2**16, size=100_000, dtype="u2")
        for _ in range(2):
            weights[0] += 1
            before = self.base.sent.nbytes
            self.policy.publish({}, {"weights": weights})
            self.policy.flush()
        return {"bytes": self.base.sent.nbytes - before}
"""
    (tmp_path / "app.py").write_text(HEAD + source)
    config = {
        "profiles": [{"name": "lab"}, {"name": "w", "count": 201}],
        "roles": {"lab": {"search": "app.Search"}, "w.+": {"worker": "app.Worker"}},
        "relationship_rules": {"lab": {"worker": "w.+"}},
        "experiment": {"result": "lab/search", "clock": "virtual", "commands": []},
    }
    (tmp_path / "app.json").write_text(json.dumps(config))
    code, output = run_program(tmp_path, "roleml", "simulate", "app.json", "--strict", "-o", "run")
    assert code == 0, output
    assert json.loads((tmp_path / "run/run.json").read_text())["result"]["bytes"] < 2000
