"""A study whose operator and owners type the commands of the manual's page on upkeep."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import yaml

from roleml.hub.site_rules.keyring import pending_key_change
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.rabbitmq.private.broker import PrivateBroker
from tests.actors import wait_until
from tests.manual import DOCS, type_in
from tests.programs import ROOT, run_program
from tests.test_readme import on_a_free_port

PAGE = DOCS / "deploy/upkeep.md"
DEADLINE_S = 120


def blocks_by_heading():
    """Return the page's blocks of commands under each heading. Both of its hosts become this machine."""
    text = PAGE.read_text("utf-8")
    text = text.replace("hub.example.org", "localhost").replace("new.example.org", "127.0.0.1")
    found = {}
    for section in re.split(r"(?m)^#+ ", text)[1:]:
        blocks = re.findall(r"(?s)```console\n(.*?)```", section)
        found[section.partition("\n")[0]] = [re.findall(r"(?m)^\$ (.+)", block) for block in blocks]
    return found


class Study(ExitStack):
    """An operator, whose machine is the folder `home`, and owners, each with a folder of her own."""

    def __init__(self, server):
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(dir=server.scratch))).resolve()
        self.home = self.folder / "first"
        self.home.mkdir()
        self.remaining = blocks_by_heading()
        #: the version of RoleML with which commands and programs start
        self.package = str(ROOT)
        self._up = on_a_free_port("broker up", server)
        self._programs = {}
        self._schema = ""
        self.callback(self.kill_broker)

    @property
    def broker(self):
        return PrivateBroker(self.home / ".local/share/roleml/hub-broker")

    def type(self, command):
        return type_in(self.home, [command], HOME=str(self.home), XDG_DATA_HOME="", PYTHONPATH=self.package)

    def set_up(self, sites):
        """Start a broker and a hub as in the tutorial, but with the rules of `rules.yaml`."""
        self.type(f"roleml {self._up} --host localhost")
        self.type(f"roleml hub init study --sites {sites} --users alice --device-file rules.yaml")
        self.start("hub")

    def follow(self, heading, site="north", awaited_log="stands by"):
        """Type the next block under a heading, and return the output. An owner's command starts `site`."""
        said = ""
        for line in self.remaining[heading].pop(0):
            if line == "roleml hub study/hub.yaml":
                self.start("hub")
            elif line == "roleml join north.invitation --data patients.csv":
                self.start(site, awaited_log)
            else:
                said += self.type(line.replace("broker up", self._up))
        return said

    def start(self, name, awaited_log="stands by"):
        """Start the hub or a site, after stopping it if it runs."""
        self.stop(name)
        folder = self.home
        words = ["hub", "study/hub.yaml"]
        if name != "hub":
            folder = self.folder / name
            words = ["join", f"{name}.invitation", "--data", "patients.csv"]
        with (self.folder / f"{name}.log").open("w") as log:
            self._programs[name] = subprocess.Popen(
                [sys.executable, "-m", "roleml", *words],
                cwd=folder,
                env=os.environ | {"PYTHONPATH": self.package},
                stdout=log,
                stderr=log,
            )
        self.callback(self.stop, name)
        self.wait_for_log(name, awaited_log)

    def stop(self, name):
        if program := self._programs.pop(name, None):
            program.terminate()
            program.wait()
            sys.stdout.write((self.folder / f"{name}.log").read_text())  # pytest shows it if the test fails

    def wait_for_log(self, name, text):
        wait_until(lambda: text in (self.folder / f"{name}.log").read_text(), DEADLINE_S)

    def join(self, name):
        (self.folder / name).mkdir()
        shutil.copy(self.home / f"study/{name}.invitation", self.folder / name)
        shutil.copy(ROOT / f"examples/standing/{name}/patients.csv", self.folder / name)
        self.start(name)

    def copy_key(self, name, *keys):
        """Let an owner copy some keys of her new invitation into her own file, and restart."""
        own = self.folder / name / f"{name}.invitation"
        new = yaml.safe_load((self.home / "study" / own.name).read_text())
        own.write_text(yaml.safe_dump(yaml.safe_load(own.read_text()) | {key: new[key] for key in keys}))
        self.start(name)

    def accept_keys(self, *names):
        for name in names:
            pending = partial(pending_key_change, self.folder / name / f"roleml-{name}")
            wait_until(pending, DEADLINE_S)
            type_in(
                self.folder / name, [f"roleml runs {name}.invitation --accept-keys {pending().fingerprint}"]
            )

    def is_locked_out(self, name):
        return (
            "password is wrong"
            in run_program(self.folder / name, "roleml", "doctor", f"{name}.invitation")[1]
        )

    def change_machine(self, name, archive):
        """Continue in another folder, to which only an archive is copied."""
        old = self.home
        self.home = self.folder / name
        self.home.mkdir()
        shutil.copy(old / archive, self.home)
        shutil.rmtree(old)

    def kill_broker(self):
        if running := self.broker.running():
            os.kill(next(iter(running.processes.values())), signal.SIGKILL)
        self.broker.stop()

    def train(self, *sites):
        """Train with a secure sum, in which exactly these sites must take part."""
        options = "model: mlp, data: patients, target: diagnosis, rounds: 1, updates: secure-sum"
        (self.home / "run.yaml").write_text(f"federated: {{{options}}}\nfleet: {{at_least: {len(sites)}}}")
        before = self._runs_at_sites()
        command = f"python -m roleml submit run.yaml --broker study/alice.invitation --watch {self._schema}"
        said = self.type(command)
        assert "test_accuracy" in said, said
        assert {name for name, count in self._runs_at_sites().items() if count > before[name]} == set(sites)
        self._schema = "--study 1"
        return said

    def _runs_at_sites(self):
        return {each.parent.name: len(SiteRecord(each).runs()) for each in self.folder.glob("*/roleml-*")}
