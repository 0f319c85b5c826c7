"""A broker, a hub, and invited sites that can be switched on and off, with their counters."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path

import psutil
import yaml

from benchmarks.hub.changing_fleet import perceptron
from benchmarks.hub.changing_fleet.figures import Link, Usage
from benchmarks.hub.changing_fleet.warm_starts import STARTS, warm_parent, write_python
from roleml.hub.common.signatures import public_key
from roleml.hub.site_rules.keyring import Keyring
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.messaging.rabbitmq.private.node import HERE, raise_open_files_limit
from tests.broker.console import quoted
from tests.broker.node import Node
from tests.faults.proxy import Proxy

#: the name of the hub's folder, and of its vhost
STUDY = "study"
USER = "alice"
USER_INVITATION = f"{STUDY}/{USER}.invitation"
USER_KEY = f"keys/{USER}.key"
#: the pattern for the names of the sites that the run wants
FITTING = "site.*"
#: the manual's advice for thousands of connections
BROKER_SETTINGS = {"tcp_listen_options.sndbuf": "32768", "tcp_listen_options.recbuf": "32768"}
BROKER_TIMEOUT_S = 120.0


def data_file(folder: Path, name: str) -> Path:
    return folder / "data" / f"{name}.npz"


class Machines(contextlib.ExitStack):
    """All programs of a study, with their files in one folder. They end with the context."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.hub_folder = folder / STUDY / "roleml-hub"
        self.started_processes = 0
        self._environment = {key: each for key, each in os.environ.items() if not key.startswith("ROLEML_")}
        self._environment |= {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
        self._sites: dict[str, subprocess.Popen[bytes]] = {}
        #: the sites that are shutting down
        self._leaving: dict[str, subprocess.Popen[bytes]] = {}
        #: the last process of the run at each site
        self._run_processes: dict[str, psutil.Process] = {}
        self._node: Node
        self._relay: Proxy
        self._warm_parent: psutil.Process
        self._python: Path
        self._hub: psutil.Process

    # set-up

    def start_broker(self, *, cold_starts: bool) -> None:
        """Start the broker, the relay for the run's processes at the sites, and the warm parent."""
        raise_open_files_limit()
        self._warm_parent = self.enter_context(warm_parent(self.folder, self._environment))
        self._node = self.enter_context(Node(plugins=["rabbitmq_management"], settings=BROKER_SETTINGS))
        self._relay = self.enter_context(Proxy(self._node.port))
        self._python = write_python(self.folder, self._node.port, self._relay.port, cold_starts=cold_starts)

    def invite(self, names: Sequence[str], *, is_secure: bool) -> None:
        """Run `roleml hub init`. The sites keep the rules of an invitation, but need no approval."""
        trusts = {"trusts": {USER: public_key(self.folder / "keys", USER)}}
        rules = {"approve": False, **trusts}
        if not is_secure:
            rules |= {"requires": None, "sites": None}
        (self.folder / "rules.yaml").write_text(yaml.safe_dump(rules), encoding="utf-8")
        command = [sys.executable, "-m", "roleml", "hub", "init", STUDY, "--device-file", "rules.yaml"]
        command += ["--broker", self._node.url(vhost=STUDY), "--sites", ",".join(names), "--users", USER]
        command += ["--management", f"http://{HERE}:{self._node.management_port}"]
        subprocess.run(command, cwd=self.folder, env=self._environment, check=True, stdout=subprocess.DEVNULL)
        with (self.folder / STUDY / "hub.yaml").open("a", encoding="utf-8") as file:
            yaml.safe_dump(trusts, file)

    def publish_keys(self, names: list[str]) -> None:
        """Make the sites' keys, and give all to the hub, as if each site had been online once."""
        keys = {}
        for name in names:
            settings = DeviceSettings(name=name, folder=str(self.site_folder(name)), sites=names)
            keys[name] = Keyring().check_in_fields(settings)["key"]
        self.hub_folder.mkdir()
        (self.hub_folder / "keys.json").write_text(json.dumps(keys), encoding="utf-8")

    def start_hub(self) -> None:
        """Start the hub. Neither it nor the run's server has a warm start."""
        self._hub = psutil.Process(
            self._launch("hub", [sys.executable, "-m", "roleml", "hub", "hub.yaml"]).pid
        )
        self.callback(self._kill_hub)
        self.callback(lambda: self.cut_power([*self._sites, *self._leaving]))

    def _kill_hub(self) -> None:
        with contextlib.suppress(psutil.NoSuchProcess):
            for process in (*self._hub.children(), self._hub):
                process.kill()

    def _launch(self, name: str, command: Sequence[str | Path], **variables: str) -> subprocess.Popen[bytes]:
        with self._log_file(name).open("wb") as log:
            return subprocess.Popen(
                command,
                cwd=self.folder / STUDY,
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=name == "hub",  # Linux divides the processors among sessions
            )

    def _log_file(self, name: str) -> Path:
        return self.folder / STUDY / f"{name}.log"

    def site_folder(self, name: str) -> Path:
        return self.folder / STUDY / f"roleml-{name}"

    def stands_by(self, name: str) -> bool:
        """Tell whether the hub has answered a machine. Raises RuntimeError if its program has ended."""
        log = self._log_file(name).read_text(encoding="utf-8")
        if name in self._sites and self._sites[name].poll() is not None:
            raise RuntimeError(f"{name} has ended:\n{log[-2000:]}")
        return "stands by" in log

    # changes

    @property
    def online(self) -> list[str]:
        """The sites that are switched on, in the order of their starts."""
        return list(self._sites)

    def switch_on(self, names: Iterable[str]) -> None:
        for name in names:
            if name in self._leaving:
                self._leaving.pop(name).wait()
            command = [self._python, "-m", "roleml", "join", f"{name}.invitation"]
            command += ["--data", data_file(self.folder, name)]
            variables = {perceptron.SITE: name, perceptron.VANISH: str(self.folder / "vanish")}
            self._sites[name] = self._launch(name, command, **variables)

    def shut_down(self, names: Iterable[str]) -> None:
        """Let sites leave with a goodbye."""
        for name in names:
            self._leaving[name] = self._sites.pop(name)
            self._leaving[name].terminate()

    def cut_power(self, names: Iterable[str]) -> None:
        """Kill all processes of these sites."""
        self.take_starts()
        for name in names:
            site = self._sites.pop(name, None) or self._leaving.pop(name)
            site.kill()
            if name in self._run_processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    self._run_processes.pop(name).kill()
            site.wait()

    def ask_for_volunteer(self) -> None:
        """Let the next site that trains stop in mid-round, and appear among `take_volunteers`."""
        (self.folder / "vanish").touch()

    def take_volunteers(self) -> list[str]:
        files = list(self.folder.glob("vanish.*"))
        for file in files:
            file.unlink()
        return [file.suffix[1:] for file in files]

    # counters

    def take_starts(self) -> set[str]:
        """Return the sites that have started a process for the run since the last call."""
        lines = (self.folder / STARTS).read_text(encoding="utf-8").split("\n")[self.started_processes : -1]
        self.started_processes += len(lines)
        starts = dict(map(str.split, lines))
        for name, pid in starts.items():
            with contextlib.suppress(psutil.NoSuchProcess):
                self._run_processes[name] = psutil.Process(int(pid))
        return set(starts)

    def active_sites(self) -> set[str]:
        """Return the sites that have a process for the run, as of the last `take_starts`."""
        return {name for name, process in self._run_processes.items() if process.is_running()}

    @property
    def run_bytes(self) -> int:
        """All bytes so far from the broker to the run's processes at the sites."""
        return self._relay.down.nbytes

    def links(self) -> dict[str, Link]:
        """Return the broker's counters for the open connections of each machine."""
        rows = self._node.evaluate(
            "[[Value || {_, Value} <- Info] || Info <-"
            " rabbit_networking:connection_info_all([user, peer_port, recv_oct, send_oct])]",
            BROKER_TIMEOUT_S,
        )
        by_name = defaultdict[str, dict[int, int]](dict)
        for user, port, received, sent in rows:
            if isinstance(received, int) and isinstance(sent, int):  # else it is closing
                by_name[str(user).removeprefix(f"{STUDY}.")][port] = received + sent
        return {name: Link(frozenset(each), sum(each.values())) for name, each in by_name.items()}

    def count_queues(self) -> tuple[int, int]:
        """Return the numbers of all queues, and of the run's. Those have a label, and others have none."""
        total, labelled = self._node.evaluate(
            f"Arguments = lists:map(fun amqqueue:get_arguments/1, rabbit_amqqueue:list({quoted(STUDY)})),"
            'Labels = proplists:lookup_all(<<"x-rml-label">>, lists:append(Arguments)),'
            "[length(Arguments), length(Labels)]",
            BROKER_TIMEOUT_S,
        )
        return total, labelled

    def usage(self) -> dict[str, Usage]:
        """Return the usage of the hub, of the broker, and of the run's server if there is one."""
        processes = {"hub": self._hub, "broker": psutil.Process(self._node.pid)}
        for child in self._hub.children():
            processes["server"] = child
        found = {}
        for name, process in processes.items():
            with contextlib.suppress(psutil.NoSuchProcess):
                found[name] = Usage(process.pid, sum(process.cpu_times()[:2]), process.memory_info().rss)
        return found

    def cpu_of_sites_s(self) -> float:
        """Return the CPU time of the running processes that had a warm start."""
        seconds = 0.0
        for process in self._warm_parent.children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                seconds += sum(process.cpu_times()[:2])
        return seconds
