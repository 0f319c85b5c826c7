"""`WorkerPool` and `LatestValue` in seeded histories of kills, stops, freezes and outages."""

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
from urllib.parse import urlsplit

import pytest

from roleml.core.actor.actor import failures_of
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until
from tests.faults.proxy import Proxy
from tests.faults.sender_workload import STEPS, VIOLATION, Boss
from tests.programs import ROOT, run_program

WORKLOAD = "tests.faults.sender_workload"
WORKERS = 3

# the virtual clock

#: The histories of one simulation. They share nothing but its order of turns.
TOGETHER = 10
VIRTUAL_STEP_S = 4.0


def intervals(rng, gaps_s):
    """Return the intervals in which a device works. Its gaps begin until a while after the last step."""
    found, begin_s = [], 0.0
    while (end_s := begin_s + rng.uniform(1, 120)) < 1.3 * STEPS * VIRTUAL_STEP_S:
        found.append([begin_s, end_s])
        begin_s = end_s + rng.choice(gaps_s)
    return [*found, [begin_s, None]]


def simulate(folder, seeds):
    """Run some histories, and return the output. An outage of less than 16 s is an unnoticed freeze."""
    profiles, devices = [], {}
    for seed in seeds:
        rng, workers = random.Random(seed), [f"w{seed}-{n}" for n in range(WORKERS)]
        options = {"seed": seed, "step_s": VIRTUAL_STEP_S, "calm_s": 500}
        boss = {"boss": {"class": f"{WORKLOAD}.SimulatedBoss", "options": options}}
        members = {"worker": [f"{name}/worker" for name in workers]}
        profiles.append({"name": f"lab{seed}", "roles": boss, "relationships": members})
        for name in workers:
            worker = {"class": f"{WORKLOAD}.Worker", "options": {"step_s": rng.choice([0.1, 1, 2])}}
            profiles.append({"name": name, "roles": {"worker": worker}})
            devices[name] = {"running": intervals(rng, [0.001, 0.1, 5, 40])}
        for name in [f"lab{seed}", *workers]:
            outages = {"online": intervals(rng, [1, 10, 20, 50]), "outages": "visible"}
            devices[name] = devices.get(name, {}) | outages | {"latency_ms": rng.choice([0, 20, 500])}
    config = {"profiles": profiles, "experiment": {"clock": "virtual", "devices": devices}}
    folder.mkdir(exist_ok=True)
    (folder / "app.json").write_text(json.dumps(config))
    code, output = run_program(folder, "roleml", "simulate", "app.json", "--strict", "--seed", str(seeds[0]))
    assert code == 0, output
    assert VIOLATION not in output
    return output


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(TOGETHER, 500, TOGETHER))]
)
def test_histories_on_the_virtual_clock(tmp_path, first):
    seeds = range(first, first + TOGETHER)
    passed = dict(re.findall(r"history (\d+) has passed, with (\d+) lost", simulate(tmp_path, seeds)))
    assert sorted(map(int, passed)) == list(seeds)
    assert sum(map(int, passed.values())) > 0, "no fault has hit a running job"


def test_the_same_seed_gives_the_same_history(tmp_path):
    def calls(name):
        simulate(tmp_path / name, [1])
        (file,) = (tmp_path / name).glob("runs/*/calls.jsonl")
        return file.read_text()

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

    def keep_running(self):
        """Restart the process as a service manager would. Its start fails during an outage."""
        if self.process.poll() is not None:
            self.start()

    def output(self):
        return self._log.read_text()


def disturb(proxy, fault, seconds):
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
def test_histories_on_rabbitmq(tmp_path, broker_url, seed):
    broker = urlsplit(broker_url)

    def url_of(proxy):
        login = broker.netloc.rpartition("@")[0]
        return broker._replace(netloc=f"{login}@127.0.0.1:{proxy.port}", query="heartbeat=1").geturl()

    with contextlib.ExitStack() as stack:
        own_proxy, *proxies = (stack.enter_context(Proxy(broker.port)) for _ in range(1 + WORKERS))
        sites = [Site(f"w{n}", url_of(proxy), proxy, tmp_path) for n, proxy in enumerate(proxies)]
        for site in sites:
            stack.callback(site.end)
        actors, boss = Actors(), Boss()
        actors.broker = url_of(own_proxy)
        stack.callback(actors.stop)
        actors.start(
            "lab", {"boss": boss}, relationships={"worker": [f"w{n}/worker" for n in range(WORKERS)]}
        )

        def all_have(version):
            for site in sites:
                site.keep_running()
            return boss.versions() == [version] * WORKERS

        wait_until(lambda: all_have(-1))
        faults = ["kill", "kill", "stop", "freeze", "cut", "silence"]
        trouble = [
            in_thread(cause_faults, f"{seed}/{n}", faults, site.suffer) for n, site in enumerate(sites)
        ]
        own_faults = ["cut", "silence"]
        trouble.append(in_thread(cause_faults, seed, own_faults, lambda *how: disturb(own_proxy, *how)))
        boss.work(seed, STEP_S)
        for each in trouble:
            each.result(DEADLINE_S)
        wait_until(lambda: all_have(STEPS - 1))
        boss.check_jobs(DEADLINE_S)
        assert boss.policy.flush(DEADLINE_S)
        assert not failures_of(boss.base).recorded()
    assert not [site.output() for site in sites if VIOLATION in site.output()]
