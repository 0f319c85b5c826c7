"""One open run from the invitations to the model: it switches the sites on and off, and takes the figures."""

from __future__ import annotations

import json
import random
import sys
import time
from typing import Any, NamedTuple

from benchmarks.hub.changing_fleet import training
from benchmarks.hub.changing_fleet.figures import Figures, Plan, QuietTraffic, Usage, sites_with_update
from benchmarks.hub.changing_fleet.machines import STUDY, Machines

POLL_S = 0.2
#: the intervals between counts of the queues, and of the bytes of all connections
QUEUES_S = 2.0
LINKS_S = 15.0
#: The benchmark fails after this time without progress.
TIMEOUT_S = 600.0
#: the number of sites that start concurrently before the run
STARTING = 8
#: the duration of the measurement before the run, while all sites stand by
STAND_BY_S = 10.0


class Moment(NamedTuple):
    """The counters at one time."""

    at_s: float
    run_bytes: int
    usage: dict[str, Usage]

    def cpu_s_since(self, earlier: Moment, name: str) -> float:
        if self.usage[name].pid != earlier.usage[name].pid:
            raise RuntimeError(f"the {name} has started again, so its CPU time is unknown")
        return self.usage[name].cpu_s - earlier.usage[name].cpu_s


class Trial:
    """The steps of one run, on machines that have not been started yet."""

    def __init__(self, plan: Plan, machines: Machines) -> None:
        self._plan = plan
        self._machines = machines
        self._began_s = time.monotonic()
        self._draws = random.Random(0)
        self._first_online = self._draws.sample(plan.names, plan.online)
        self._joined = set(self._first_online)
        self._trained: set[str] = set()
        self._vanished = 0
        self._round_ends: list[Moment] = []
        self._record_offset = 0
        self._most_run_queues = 0
        self._quiet = QuietTraffic(plan.settle_s)
        self._needs: dict[str, float] = {}

    def run(self) -> Figures:
        plan = self._plan
        folder = self._machines.folder
        training.write_data(folder, plan.names + plan.idle_names)
        simulation = training.User(training.simulate, folder, plan)
        self._enrol()
        simulated_accuracy = simulation.accuracy()
        self._say(f"the simulation has the accuracy {simulated_accuracy:.3f}")
        self._connect_first_sites()
        self._measure_stand_by()
        user = training.User(training.train_on_sites, folder, plan)
        self._follow(user)
        accuracy = user.accuracy()
        self._say(f"the run has ended with the accuracy {accuracy:.3f}")
        self._measure_files()
        return self._figures(accuracy, simulated_accuracy)

    # before the run

    def _enrol(self) -> None:
        machines = self._machines
        names = self._plan.names + self._plan.idle_names
        machines.start_broker(cold_starts=self._plan.cold_starts)
        began_s = time.monotonic()
        machines.invite(names, is_secure=self._plan.is_secure)
        self._needs["seconds of hub init"] = time.monotonic() - began_s
        if self._plan.is_secure:
            machines.publish_keys(names)
        machines.start_hub()
        self._wait_for(["hub"])
        self._say(f"{len(names)} sites are invited")

    def _connect_first_sites(self) -> None:
        """Switch the first sites on, and record what each one costs the hub and the broker."""
        machines = self._machines
        names = self._plan.idle_names + self._first_online
        before = self._now()
        queues_before, _ = machines.count_queues()
        for number, name in enumerate(names):
            if number >= STARTING:
                self._wait_for([names[number - STARTING]])
            machines.switch_on([name])
            if number % 100 == 99:
                self._say(f"{number + 1} sites are switched on")
        self._wait_for(names[-STARTING:])
        after = self._now()
        links = machines.links()
        totals = {
            "connections of an online site": sum(len(links[name].ports) for name in names),
            "queues of an online site": machines.count_queues()[0] - queues_before,
            "kB on a site's link when it joins": sum(links[name].nbytes for name in names) / 1e3,
            "CPU ms of a site when it joins, after a warm start": machines.cpu_of_sites_s() * 1e3,
        }
        for name, usage in before.usage.items():
            self._needs[f"MB of the {name} without sites"] = usage.memory_bytes / 1e6
            grown_bytes = after.usage[name].memory_bytes - usage.memory_bytes
            totals[f"kB of the {name} for an online site"] = grown_bytes / 1e3
            totals[f"CPU ms of the {name} when a site joins"] = after.cpu_s_since(before, name) * 1e3
        self._needs |= {name: total / len(names) for name, total in totals.items()}
        self._say(f"{len(names)} sites are online")

    def _measure_stand_by(self) -> None:
        """Record the CPU time for sites without a run."""
        sites_before_s = self._machines.cpu_of_sites_s()
        before = self._now()
        time.sleep(STAND_BY_S)
        after = self._now()
        used_s = {f"the {name}": after.cpu_s_since(before, name) for name in before.usage}
        used_s["the site"] = self._machines.cpu_of_sites_s() - sites_before_s
        site_seconds = len(self._machines.online) * (after.at_s - before.at_s)
        for name, seconds in used_s.items():
            self._needs[f"CPU ms a second of {name} for a site that stands by"] = 1e3 * seconds / site_seconds

    def _wait_for(self, names: list[str]) -> None:
        end_s = time.monotonic() + TIMEOUT_S
        while not all(map(self._machines.stands_by, names)):
            if time.monotonic() > end_s:
                raise TimeoutError(f"not all of these have reached the hub: {', '.join(names)}")
            time.sleep(POLL_S / 4)

    # during the run

    def _follow(self, user: training.User) -> None:
        """Change the sites, and read the counters, until the user has the model."""
        machines = self._machines
        progress_s = time.monotonic()
        queues_due_s = links_due_s = 0.0
        active: set[str] = set()
        while not user.has_ended():
            time.sleep(POLL_S)
            active |= machines.take_starts() | machines.active_sites()
            for name in machines.take_volunteers():
                self._vanish(name)
            for entry in self._new_rounds():
                self._end_round(entry)
                progress_s = time.monotonic()
            now_s = time.monotonic()
            if now_s > queues_due_s and len(self._round_ends) < self._plan.rounds:
                self._most_run_queues = max(self._most_run_queues, machines.count_queues()[1])
                queues_due_s = now_s + QUEUES_S
            if now_s > links_due_s:
                links = machines.links()
                active |= machines.take_starts()
                self._quiet.add(time.monotonic(), links, active)
                active = set()
                links_due_s = now_s + LINKS_S
            if now_s > progress_s + TIMEOUT_S:
                raise TimeoutError(f"the run has made no progress after round {len(self._round_ends)}")

    def _new_rounds(self) -> list[dict[str, Any]]:
        """Return the lines about rounds that the run's record has gained."""
        file = self._machines.hub_folder / "runs/1/record.jsonl"
        if not file.exists():
            return []
        with file.open("rb") as record:
            record.seek(self._record_offset)
            lines = record.read().split(b"\n")[:-1]
        self._record_offset += sum(len(line) + 1 for line in lines)
        return [entry for entry in map(json.loads, lines) if entry.get("participants")]

    def _end_round(self, entry: dict[str, Any]) -> None:
        plan = self._plan
        machines = self._machines
        self._round_ends.append(self._now())
        number = len(self._round_ends)
        updated = sites_with_update(entry)
        self._trained |= updated
        self._say(
            f"round {number} has {len(updated)} updates; {len(self._trained)} sites have trained, "
            f"{len(self._trained.difference(self._first_online))} of them offline at the start"
        )
        if number == plan.rounds:
            return
        online = [name for name in machines.online if name not in plan.idle_names]
        leaving = online[: plan.replaced_after(number)]
        self._switch_others_on(len(leaving))
        machines.shut_down(leaving)
        if (number + 1) % plan.vanish_every == 0:
            machines.ask_for_volunteer()

    def _vanish(self, name: str) -> None:
        if name in self._machines.online:  # else it is shutting down, and has been replaced
            self._switch_others_on(1)
        self._machines.cut_power([name])
        self._vanished += 1
        self._say(f"{name} has vanished while it trained")

    def _switch_others_on(self, count: int) -> None:
        offline = sorted(set(self._plan.names).difference(self._machines.online))
        coming = self._draws.sample(offline, count)
        self._machines.switch_on(coming)
        self._joined.update(coming)

    # after the run

    def _measure_files(self) -> None:
        machines = self._machines
        name = self._plan.idle_names[0]
        sizes = {
            "an invitation": [machines.folder / STUDY / f"{name}.invitation"],
            "a site's keyring": machines.site_folder(name).glob("keys/*"),
            "the hub's queue": [machines.hub_folder / "queue/queue"],
            "the run's record": [machines.hub_folder / "runs/1/record.jsonl"],
        }
        for kind, files in sizes.items():
            self._needs[f"kB of {kind}"] = sum(file.stat().st_size for file in files) / 1e3
        self._needs["queues at the end, also of offline sites"] = machines.count_queues()[0]

    def _figures(self, accuracy: float, simulated_accuracy: float) -> Figures:
        plan = self._plan
        if len(self._round_ends) != plan.rounds:
            raise RuntimeError(f"the run's record has {len(self._round_ends)} rounds, not {plan.rounds}")
        first = self._round_ends[0]
        last = self._round_ends[-2]  # the final test begins before the last round is in the record
        rounds = plan.rounds - 2
        seconds = last.at_s - first.at_s
        for name, usage in last.usage.items():
            self._needs[f"cores of the {name} during the rounds"] = last.cpu_s_since(first, name) / seconds
            self._needs[f"MB of the {name} in the last rounds"] = usage.memory_bytes / 1e6
        return Figures(
            plan=plan,
            trained=len(self._trained),
            trained_latecomers=len(self._trained.difference(self._first_online)),
            vanished=self._vanished,
            joined=len(self._joined),
            started_processes=self._machines.started_processes,
            accuracy=accuracy,
            simulated_accuracy=simulated_accuracy,
            model_bytes=training.MODEL_BYTES,
            download_bytes_per_round=(last.run_bytes - first.run_bytes) / rounds,
            server_cpu_s_per_round=last.cpu_s_since(first, "server") / rounds,
            seconds_per_round=seconds / rounds,
            most_run_queues=self._most_run_queues,
            quiet_traffic={
                "idle": self._quiet.total(plan.idle_names),
                "resting": self._quiet.total(plan.names),
            },
            needs=self._needs,
        )

    def _now(self) -> Moment:
        return Moment(time.monotonic(), self._machines.run_bytes, self._machines.usage())

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_s:5.0f} s  {text}", file=sys.stderr, flush=True)
