"""The manual's page on upkeep, on one study that begins with the last release, and trains after each step."""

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

import pytest
import yaml

from roleml.hub.at_hub.unused_passwords import UnusedPasswords
from roleml.hub.site_rules.keyring import pending_key_change
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.rabbitmq.private import authority
from roleml.messaging.rabbitmq.private.broker import PrivateBroker
from tests.actors import wait_until
from tests.cli.test_prometheus_hub import by_label, scrape
from tests.manual import DOCS, type_in
from tests.programs import ROOT, Program, run_program
from tests.released.releases import LAST_RELEASE
from tests.test_readme import on_a_free_port

DEADLINE_S = 120


def blocks_by_heading():
    """Return the page's blocks of commands under each heading. Both of its hosts become this machine."""
    text = (DOCS / "deploy/upkeep.md").read_text("utf-8")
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
        #: the version of RoleML with which the hub and the sites start
        self.package = str(ROOT)
        self._up = on_a_free_port("broker up", server)
        self._programs = {}
        self._schema = ""
        self.callback(self.kill_broker)

    @property
    def broker(self):
        return PrivateBroker(self.home / ".local/share/roleml/hub-broker")

    def type(self, command, package=ROOT):
        return type_in(self.home, [command], HOME=str(self.home), XDG_DATA_HOME="", PYTHONPATH=str(package))

    def follow(self, heading, init_flags=""):
        """Type the next block of commands under a heading, and return their output."""
        said = ""
        for line in self.remaining[heading].pop(0):
            if line == "roleml hub study/hub.yaml":
                self.start("hub")
            else:
                said += self.type(line.replace("broker up", self._up).replace("init", f"init {init_flags}"))
        return said

    def start(self, name):
        """Start the hub or a site, after stopping it if it runs."""
        self.stop(name)
        folder = self.home
        words = ["hub", "study/hub.yaml"]
        if name != "hub":
            folder = self.folder / name
            words = ["join", f"{name}.invitation", "--data", ROOT / f"examples/standing/{name}/patients.csv"]
        with (self.folder / f"{name}.log").open("w") as log:
            self._programs[name] = subprocess.Popen(
                [sys.executable, "-m", "roleml", *words],
                cwd=folder,
                env=os.environ | {"PYTHONPATH": self.package},
                stdout=log,
                stderr=log,
            )
        self.callback(self.stop, name)
        self.wait_for_log(name, "stands by")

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

    def train(self, *sites, user_package=ROOT):
        """Train with a secure sum, in which exactly these sites must take part."""
        options = "model: mlp, data: patients, target: diagnosis, rounds: 1, updates: secure-sum"
        (self.home / "run.yaml").write_text(f"federated: {{{options}}}\nfleet: {{at_least: {len(sites)}}}")
        before = self._runs_at_sites()
        command = f"python -m roleml submit run.yaml --broker study/alice.invitation --watch {self._schema}"
        said = self.type(command, user_package)
        assert "test_accuracy" in said, said
        assert {name for name, count in self._runs_at_sites().items() if count > before[name]} == set(sites)
        self._schema = "--study 1"
        return said

    def _runs_at_sites(self):
        return {each.parent.name: len(SiteRecord(each).runs()) for each in self.folder.glob("*/roleml-*")}


@pytest.mark.long
@pytest.mark.broker
@pytest.mark.timeout(600)
def test_a_study_trains_after_each_step_of_its_upkeep(broker_server, package_of, monkeypatch):
    with Study(broker_server) as study:
        (study.home / "rules.yaml").write_text("approve: false")
        study.package = package_of(LAST_RELEASE)
        study.follow("Keep a study running", "--device-file rules.yaml")
        study.join("north")
        study.join("south")
        study.train("north", "south")

        monkeypatch.setattr(authority, "CERTIFICATE_DAYS", 3)  # almost two years have passed
        authority.issue_certificate(study.broker.folder, ["localhost"])
        study.stop("hub")
        study.package = str(ROOT)
        assert "expires in 3.0 days" in study.follow("Upgrade")
        study.start("north")
        study.train("north", "south")

        study.wait_for_log("hub", "expires in 3.0 days")
        code, said = run_program(study.home, "roleml", "status", "study/alice.invitation", "--strict")
        assert (code, "expires in 3.0 days" in said) == (1, True), said
        with Program(study.home, "roleml", "prometheus", "study/alice.invitation", "--port", "0") as exporter:
            found = scrape(exporter.line_with("/metrics"))
        left_s = by_label(found, "roleml_certificate_remaining_seconds", "holder")
        assert round(min(left_s.values()) / 86400) == 3
        assert {holder.split()[0] for holder in left_s} == {"broker", "authority"}
        monkeypatch.setattr(authority, "CERTIFICATE_DAYS", -0.5)  # nobody has read the warnings
        authority.issue_certificate(study.broker.folder, ["localhost"])
        code, said = run_program(study.home, "roleml", "status", "study/alice.invitation")
        assert (code, "operator must renew it" in said) == (3, True), said
        assert "expires" not in study.follow("Renew the certificate")
        study.train("north", "south", user_package=package_of(LAST_RELEASE))

        study.start("south")  # its owner upgrades too
        assert "broker down --host" in study.type("roleml broker down")
        study.follow("Add a site")
        study.join("west")
        study.accept_keys("north", "south")
        study.train("north", "south", "west")

        study.follow("Remove a site")
        study.wait_for_log("south", "south has stopped, since the broker has ended its login")
        assert study.is_locked_out("south")
        study.stop("south")
        study.accept_keys("north", "west")
        study.train("north", "west")

        study.type("roleml hub init study --users bob")
        assert "delete bob from 'trusts'" in study.follow("Remove a user")

        assert "set 'password' in your invitation" in study.follow("Change a password")
        study.wait_for_log("north", "is deleted")
        assert study.is_locked_out("north")
        owner_warnings = SiteRecord(study.folder / "north/roleml-north").faults
        wait_until(lambda: "copy its 'password'" in "".join(owner_warnings()), DEADLINE_S)
        wait_until(lambda: "new password" in study.type("roleml status study/alice.invitation"), DEADLINE_S)
        study.copy_key("north", "password")
        assert not owner_warnings()
        assert not UnusedPasswords(study.home / "study/roleml-hub").sites()
        study.train("north", "west")

        study.stop("hub")
        study.follow("Move to another machine or address")
        study.change_machine("second", "move.tgz")
        assert "set 'broker' in your invitation" in study.follow("Move to another machine or address")
        study.copy_key("north", "broker")  # west keeps the old name, which still leads to the broker
        study.stop("hub")
        study.follow("Back up and restore")
        study.start("hub")
        study.train("north", "west")

        study.stop("hub")
        study.kill_broker()
        study.change_machine("third", "backup.tgz")
        assert "nobody needs a new invitation" in study.follow("Back up and restore")
        study.train("north", "west")
        assert study.is_locked_out("south")

        (study.home / "rules.yaml").write_text("verify_keys: false")
        assert "remove 'sites'" in study.follow("Stop verifying keys")
        for name in ("north", "west"):
            study.copy_key(name, "verify_keys", "sites")
        assert "can then read each" in " ".join(study.train("north", "west").split())
        assert not any(study.remaining.values())
