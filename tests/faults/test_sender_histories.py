"""`WorkerPool` and `LatestValue` in seeded histories of kills, stops, freezes, cuts and failing handlers."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from itertools import pairwise
from urllib.parse import urlsplit

import pytest

from roleml.core.actor.actor import failures_of
from roleml.messaging.rabbitmq.presence import RETURN_S
from roleml.shared.waiting import VIRTUAL_EPOCH_S
from roleml.simulation.simulated_devices.outages import DETECTION_S
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until
from tests.faults.proxy import Proxy
from tests.faults.sender_workload import ATTEMPTS, STEPS, VIOLATION, Boss, BossWithChanges
from tests.programs import ROOT, run_program

WORKLOAD = "tests.faults.sender_workload"
WORKERS = 3
with_and_without_changes = pytest.mark.parametrize("changes", [False, True], ids=["whole", "changes"])


def check_blame(given_up, faults, delay_s):
    """Check that a job was only given up after the loss of enough different processes during its life.

    `faults` has the begin, the end and the process of each fault, by actor. News may take `delay_s`.
    """
    for submitted_s, ended_s, blamed in given_up:
        assert len(blamed) >= ATTEMPTS
        for actor, count in Counter(blamed).items():
            lost = {
                process
                for begin_s, end_s, process in faults[actor]
                if begin_s <= ended_s and end_s + delay_s >= submitted_s
            }
            assert len(lost) >= count, (submitted_s, ended_s, blamed, faults[actor])


def test_the_check_of_blame_counts_each_process_once_and_only_during_the_job():
    faults = {"a": [(1, 2, 0), (3, 4, 0), (5, 6, 1), (20, 21, 2)], "b": [(1, 2, 0)]}
    check_blame([(0, 10, ["a", "a", "b"])], faults, delay_s=0)
    for job in [(0, 10, ["a", "a", "a"]), (3, 10, ["a", "a", "b"]), (0, 10, ["a", "b"])]:
        with pytest.raises(AssertionError):
            check_blame([job], faults, delay_s=0)


# the virtual clock

#: The histories of one simulation. They share nothing but its order of turns.
TOGETHER = 10
VIRTUAL_STEP_S = 4.0
#: the time at which all faults have ended
CALM_S = 500
#: the probabilities with which a worker fails to take a value
SICKNESSES = [0, 0.1, 0.3, 0.8]
#: An outage is a freeze that nobody notices, a cut that ends just after it was noticed, or a long one.
OUTAGES_S = [1, 10, DETECTION_S + 1, DETECTION_S + 1, DETECTION_S + 4, 50]


def intervals(rng, gaps_s):
    """Return the intervals in which a device works. Its gaps begin until a while after the last step."""
    found, begin_s = [], 0.0
    longest_s = rng.choice([20, 120, 120])
    while (end_s := begin_s + rng.uniform(1, longest_s)) < 1.5 * STEPS * VIRTUAL_STEP_S:
        found.append([begin_s, end_s])
        begin_s = end_s + rng.choice(gaps_s)
    return [*found, [begin_s, None]]


def faults_of(device):
    """Return a device's crashes and noticed outages for `check_blame`. Its processes are numbered."""
    running = device["running"]
    faults = [(before[1], after[0], number) for number, (before, after) in enumerate(pairwise(running))]
    for (_, down_s), (up_s, _) in pairwise(device["online"]):
        if up_s - down_s > DETECTION_S:
            for number, (begin_s, end_s) in enumerate(running):
                if begin_s <= up_s and (end_s is None or end_s >= down_s):
                    faults.append((down_s, up_s, number))
    return [(VIRTUAL_EPOCH_S + begin_s, VIRTUAL_EPOCH_S + end_s, number) for begin_s, end_s, number in faults]


def simulate(folder, seeds, *, stored_tasks=False, changes=False):
    """Run some histories, check them, and return the outcome of each."""
    profiles, devices = [], {}
    boss_class = "SimulatedBossWithChanges" if changes else "SimulatedBoss"
    for seed in seeds:
        rng, workers = random.Random(seed), [f"w{seed}-{n}" for n in range(WORKERS)]
        options = {"seed": seed, "step_s": VIRTUAL_STEP_S, "calm_s": CALM_S}
        boss = {"boss": {"class": f"{WORKLOAD}.{boss_class}", "options": options}}
        members = {"worker": [f"{name}/worker" for name in workers]}
        profiles.append({"name": f"lab{seed}", "roles": boss, "relationships": members})
        if seed % 2:
            crash_s = rng.uniform(1, STEPS * VIRTUAL_STEP_S / 2)
            devices[f"lab{seed}"] = {"running": [[0, crash_s], [crash_s + rng.choice([0.001, 5, 40]), None]]}
        for name in workers:
            health = {"sickness": rng.choice(SICKNESSES), "calm_s": CALM_S}
            worker = {"class": f"{WORKLOAD}.Worker", "options": {"step_s": rng.choice([0.1, 1, 2]), **health}}
            profiles.append({"name": name, "roles": {"worker": worker}})
            devices[name] = {"running": intervals(rng, [0.001, 0.1, 5, 40])}
        for name in [f"lab{seed}", *workers]:
            outages = {"online": intervals(rng, OUTAGES_S), "outages": "visible"}
            devices[name] = devices.get(name, {}) | outages | {"latency_ms": rng.choice([0, 20, 500])}
    experiment = {"clock": "virtual", "devices": devices, "stored_tasks": stored_tasks}
    folder.mkdir(exist_ok=True)
    (folder / "app.json").write_text(json.dumps({"profiles": profiles, "experiment": experiment}))
    code, output = run_program(folder, "roleml", "simulate", "app.json", "--strict", "--seed", str(seeds[0]))
    assert code == 0, output
    assert VIOLATION not in output
    assert "has not taken a value" in output, "no handler has failed"
    outcomes = list(map(json.loads, re.findall(r"history has passed: (\{.*\})", output)))
    faults = {name: faults_of(device) for name, device in devices.items() if name.startswith("w")}
    for outcome in outcomes:
        check_blame(outcome["given_up"], faults, delay_s=max(OUTAGES_S) + 2)  # the caller may be offline
    return outcomes


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    "first",
    [0, TOGETHER, *(pytest.param(n, marks=pytest.mark.long) for n in range(2 * TOGETHER, 500, TOGETHER))],
)
@with_and_without_changes
def test_histories_on_the_virtual_clock(tmp_path, first, changes):
    seeds = range(first, first + TOGETHER)
    outcomes = simulate(tmp_path, seeds, stored_tasks=first // TOGETHER % 2 == 1, changes=changes)
    assert sorted(each["seed"] for each in outcomes) == list(seeds)
    assert sum(each["lost_sessions"] for each in outcomes) > 0, "no fault has hit a running job"
    assert sum(each["flushes"] for each in outcomes) > 0, "no flush has succeeded"


@pytest.mark.first_rows(1)
@with_and_without_changes
def test_the_same_seed_gives_the_same_history(tmp_path, changes):
    def calls(name):
        simulate(tmp_path / name, [1], changes=changes)
        (file,) = (tmp_path / name).glob("runs/*/calls.jsonl")
        # Surveys follow the real time. They decide the order of the lines, and split outages.
        return "\n".join(sorted(line for line in file.read_text().splitlines() if '"outage"' not in line))

    first = calls("first")
    assert "square" in first
    assert first == calls("second")


def test_a_deadlock_names_the_jobs_without_a_member(tmp_path):
    lab = {"name": "lab", "roles": {"boss": f"{WORKLOAD}.LonelyBoss"}}
    (tmp_path / "app.json").write_text(json.dumps({"profiles": [lab]}))
    code, output = run_program(tmp_path, "roleml", "simulate", "app.json", "--clock", "virtual")
    assert code == 1
    assert "lab/boss.run() waits for its members: 1 job cannot start, since the relationship" in output


# RabbitMQ

STEP_S = 0.15


class Site:
    """A worker's process, behind a proxy."""

    def __init__(self, name, url, proxy, folder):
        self.proxy, self._log = proxy, folder / f"{name}.log"
        worker = {"class": f"{WORKLOAD}.Worker", "options": {"step_s": STEP_S}}
        self._config = folder / f"{name}.json"
        #: for `check_blame`
        self.faults = []
        self._config.write_text(json.dumps({"name": name, "broker": url, "roles": {"worker": worker}}))
        self.start()

    def start(self):
        command = [sys.executable, "-m", "roleml", "run", str(self._config), "--stop-timeout", "0.5"]
        with self._log.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            environment = {**os.environ, "PYTHONPATH": str(ROOT)}
            self.process = subprocess.Popen(command, cwd=self._log.parent, env=environment, **streams)

    def end(self, number=signal.SIGKILL):
        self.process.send_signal(number)
        self.process.wait(DEADLINE_S)

    def suffer(self, fault, seconds):
        begin_s, process = time.time(), self.process.pid
        if fault in ("kill", "stop"):
            self.end(signal.SIGKILL if fault == "kill" else signal.SIGTERM)
            time.sleep(seconds / 2)
            self.start()
        elif fault == "freeze":
            self.process.send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            self.process.send_signal(signal.SIGCONT)
        else:
            disturb(self.proxy, fault, seconds)
        if fault != "stop":
            self.faults.append((begin_s, time.time(), process))

    def keep_running(self):
        """Restart the process as a service manager would. Its start fails during an outage."""
        if self.process.poll() is not None:
            self.start()

    def output(self):
        return self._log.read_text()


def disturb(proxy, fault, seconds):
    if fault == "short cuts":
        for _ in range(ATTEMPTS):
            disturb(proxy, "cut", 1.2)
            time.sleep(0.8)
        return
    (proxy.cut if fault == "cut" else proxy.freeze)()
    time.sleep(seconds)
    proxy.mend()


def cause_faults(seed, faults, suffer):
    rng = random.Random(seed)
    for _ in range(2):
        time.sleep(rng.uniform(0, STEPS * STEP_S / 2))
        suffer(rng.choice(faults), rng.choice([0, 0.3, 1.5, 4]))


@pytest.mark.posix
@pytest.mark.parametrize("seed", [pytest.param(n, marks=pytest.mark.long) for n in range(20)])
@with_and_without_changes
def test_histories_on_rabbitmq(tmp_path, broker_url, seed, changes):
    broker = urlsplit(broker_url)
    boss_class = BossWithChanges if changes else Boss

    def url_of(proxy):
        login = broker.netloc.rpartition("@")[0]
        return broker._replace(netloc=f"{login}@127.0.0.1:{proxy.port}", query="heartbeat=1").geturl()

    with contextlib.ExitStack() as stack:
        own_proxy, *proxies = (stack.enter_context(Proxy(broker.port)) for _ in range(1 + WORKERS))
        sites = [Site(f"w{n}", url_of(proxy), proxy, tmp_path) for n, proxy in enumerate(proxies)]
        for site in sites:
            stack.callback(site.end)
        actors = Actors()
        actors.broker = url_of(own_proxy)
        stack.callback(actors.stop)

        def start_boss():
            members = {"worker": [f"w{n}/worker" for n in range(WORKERS)]}
            return actors.start("lab", {"boss": boss_class()}, relationships=members).roles["boss"]

        def all_have(step):
            for site in sites:
                site.keep_running()
            return boss.steps_of_workers() == [step] * WORKERS

        boss = start_boss()
        wait_until(lambda: all_have(-1))
        faults = ["kill", "kill", "stop", "freeze", "freeze", "cut", "short cuts", "silence"]
        trouble = [
            in_thread(cause_faults, f"{seed}/{n}", faults, site.suffer) for n, site in enumerate(sites)
        ]
        if seed % 2:
            boss.work(seed, STEP_S, steps=STEPS // 4)
            boss.base.kill()
            boss = start_boss()
        own_faults = ["cut", "silence"]
        trouble.append(in_thread(cause_faults, seed, own_faults, lambda *how: disturb(own_proxy, *how)))
        boss.work(seed, STEP_S)
        for each in trouble:
            each.result(DEADLINE_S)
        wait_until(lambda: all_have(STEPS - 1))
        _, given_up = boss.check_jobs(DEADLINE_S)
        check_blame(given_up, {f"w{n}": site.faults for n, site in enumerate(sites)}, delay_s=RETURN_S)
        assert boss.policy.flush(DEADLINE_S)
        assert not failures_of(boss.base).recorded()
    assert not [site.output() for site in sites if VIOLATION in site.output()]
