"""The course of a history: three actors start, suffer their faults, recover, and are inspected."""

from __future__ import annotations

import contextlib
import itertools
import json
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.faults.histories import rules, workload
from tests.faults.histories.history import History, actor_of
from tests.faults.histories.machine import WORLD_LOG, Machine
from tests.faults.histories.schedule import ACTORS, BROKER, Fault
from tests.programs import ROOT

#: the `Plan.workloads` of actors that return with other code
EDITED = dict.fromkeys(ACTORS, Path(__file__).with_name("edited.py"))
START_TIMEOUT_S = 120
#: longer than the two minutes after which a silent transfer fails
CALLS_TIMEOUT_S = 150
#: longer than the half minute in which a broken connection is noticed
SETTLING_TIMEOUT_S = 45
LOOK_AT_LOGS_EVERY_S = 2
#: A message is left in a queue only if further looks find it too. Pings keep passing through.
FURTHER_LOOKS, LOOK_EVERY_S = 3, 0.3


@dataclass(frozen=True)
class Plan:
    """The input of a history. It fixes the workload and the faults, but not the timing."""

    folder: Path
    seed: int
    faults: Sequence[Fault]
    #: the folder with another version of RoleML, for some actors
    packages: Mapping[str, str] = field(default_factory=dict)
    #: a file with another class `Workload`, for some actors
    workloads: Mapping[str, Path] = field(default_factory=dict)
    settling_timeout_s: float = SETTLING_TIMEOUT_S


def run_histories(broker: Node, plans: Sequence[Plan]) -> list[History]:
    """Run histories concurrently, each in its own vhost. They need the same faults of the broker."""
    (broker_faults,) = {tuple(fault for fault in plan.faults if fault.victim == BROKER) for plan in plans}
    broker_is_back = threading.Event()
    with contextlib.ExitStack() as stack:
        worlds = [_World(plan, broker, stack) for plan in plans]
        for world in worlds:
            world.wait_for_start()
        with ThreadPoolExecutor(len(worlds)) as pool:
            running = [pool.submit(world.run, broker_is_back) for world in worlds]
            try:
                _disturb_broker(broker, broker_faults, worlds)
            finally:
                broker_is_back.set()
            return [each.result() for each in running]


def _disturb_broker(broker: Node, faults: Sequence[Fault], worlds: Sequence[_World]) -> None:
    begin_s = time.monotonic()
    for fault in faults:
        time.sleep(max(0, begin_s + fault.start_s - time.monotonic()))
        for world in worlds:
            world.record("fault", process=BROKER, kind=fault.kind, victim=BROKER, seconds=fault.seconds)
        if fault.kind == "alarm":
            broker.raise_alarm()
            time.sleep(fault.seconds)
            broker.clear_alarms()
            continue
        if fault.kind == "crash":
            broker.kill()
        else:
            broker.terminate()
        time.sleep(fault.seconds)
        broker.start()


class _World:
    """The actors of one history. They end when the `stack` is closed."""

    def __init__(self, plan: Plan, broker: Node, stack: contextlib.ExitStack) -> None:
        self._plan = plan
        self._broker = broker
        self._vhost = stack.enter_context(vhost_on(broker))
        _write_application(plan)
        self._machines = {}
        for actor in ACTORS:
            environment = {"PYTHONPATH": plan.packages.get(actor, str(ROOT)), "HISTORY_SEED": str(plan.seed)}
            machine = Machine(actor, plan.folder, environment)
            self._machines[actor] = stack.enter_context(machine.running(broker, self._vhost))

    def record(self, what: str, **facts: object) -> None:
        workload.append_entry(self._plan.folder / WORLD_LOG, what, **facts)

    def wait_for_start(self) -> None:
        def are_all_up(history: History) -> bool:
            return all(map(history.processes_of, ACTORS))

        if not self._wait_until(are_all_up, START_TIMEOUT_S):
            raise TimeoutError(f"the actors have not started; their logs are in {self._plan.folder}")

    def run(self, broker_is_back: threading.Event) -> History:
        plan = self._plan
        nodes = 1 + len(self._broker.others)
        self.record("begin", seed=plan.seed, faults=list(map(str, plan.faults)), nodes=nodes)

        # 1. The faults, under load.
        (plan.folder / workload.BUSY).touch()
        faults = [fault for fault in plan.faults if fault.victim != BROKER]
        with ThreadPoolExecutor(len(faults) + 1) as pool:
            list(pool.map(self._inject, faults))
        broker_is_back.wait()

        # 2. The load goes on until each actor has answered each other one.
        healed_time = time.time()
        self._wait_until(lambda history: _have_all_answered(history, since=healed_time), CALLS_TIMEOUT_S)
        (plan.folder / workload.QUIET).touch()
        self._wait_until(_have_all_calls_ended, CALLS_TIMEOUT_S)

        # 3. Last events show that the subscriptions live. Warnings and clean-ups may still be under way.
        (plan.folder / workload.SETTLED).touch()
        return self._settle()

    def _settle(self) -> History:
        """Return the history as soon as it breaks no rule, or when its time is up."""
        deadline_s = time.monotonic() + self._plan.settling_timeout_s
        while True:
            time.sleep(LOOK_AT_LOGS_EVERY_S)
            history = self._inspect()
            broken_rules = {finding.rule for finding in rules.check(history) if finding.is_violation}
            if not broken_rules:
                return history
            if time.monotonic() > deadline_s:
                for machine in self._machines.values():
                    machine.log_stacks()
                return history
            if rules.DEAD_SUBSCRIPTION in broken_rules:  # its renewal may have come after the last event
                with (self._plan.folder / workload.SETTLED).open("a") as settled:
                    settled.write("again\n")

    def _inject(self, fault: Fault) -> None:
        time.sleep(fault.start_s)
        self._machines[fault.victim].suffer(fault)

    def _wait_until(self, condition: Callable[[History], bool], timeout_s: float) -> bool:
        deadline_s = time.monotonic() + timeout_s
        while time.monotonic() < deadline_s:
            time.sleep(LOOK_AT_LOGS_EVERY_S)
            if condition(History.read(self._plan.folder)):
                return True
        return False

    def _inspect(self) -> History:
        """Inspect the actors and their queues, and return the history with the results."""
        backlogs = self._backlogs()
        for _ in range(FURTHER_LOOKS):
            if backlogs:
                time.sleep(LOOK_EVERY_S)
                backlogs &= self._backlogs()
        for actor, machine in self._machines.items():
            machine.inspect({name: size for name, size in backlogs.items() if f".{actor}." in name})
        return History.read(self._plan.folder)

    def _backlogs(self) -> Counter[str]:
        """Return the number of messages in each queue that is not empty, and should be."""
        sizes = {
            queue["name"]: queue["messages_ready"] + queue["messages_unacknowledged"]
            for queue in self._broker.list_queues(self._vhost)
            if "@wills" not in queue["name"] and "@dead" not in queue["name"]
        }
        return +Counter(sizes)


def _write_application(plan: Plan) -> None:
    plan.folder.mkdir(parents=True)
    for file in (workload.__file__, *plan.workloads.values()):
        shutil.copy(file, plan.folder)
    profiles = []
    for actor in ACTORS:
        peers = [peer for peer in ACTORS if peer != actor]
        module = plan.workloads[actor].stem if actor in plan.workloads else "workload"
        role = {"class": f"{module}.Workload", "options": {"seed": plan.seed, "peers": peers}}
        relationships = {"peer": [f"{peer}/node" for peer in peers]}
        profiles.append({"name": actor, "roles": {"node": role}, "relationships": relationships})
    (plan.folder / "app.json").write_text(json.dumps({"profiles": profiles}))


def _have_all_answered(history: History, since: float) -> bool:
    """Return True if each actor has got an answer from each other one, for a call after this time."""
    pairs = {
        (actor_of(call.request.process), call.request.callee)
        for call in history.calls
        if call.request.time > since and any(not end.error or rules.is_refusal(end) for end in call.ends)
    }
    return pairs == set(itertools.permutations(ACTORS, 2))


def _have_all_calls_ended(history: History) -> bool:
    return not any(finding.is_violation for finding in rules.check_calls_end(history))
