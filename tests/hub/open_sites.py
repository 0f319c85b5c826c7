"""An open run whose processes are threads of the test. The test is the hub: it starts the drawn sites."""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace

import numpy as np
import yaml

from roleml.core.logs import logged_warnings
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.availability import Availability
from roleml.hub.common.messages import HUB, Assignment
from roleml.hub.execution import fleet_facts
from roleml.hub.execution.process import RunProcess
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.floors import FLOORS
from roleml.library.rounds.clients import rotation
from roleml.runs.reading.reader import Run
from tests.actors import DEADLINE_S, in_thread
from tests.hub.sites import Seen, Sites

NAMES = [f"pi{number}" for number in range(1, 9)]


def rows_of(name):
    """Return the ages and labels of a site. Each site has another number of them."""
    random = np.random.default_rng(NAMES.index(name))
    ages = random.integers(30, 90, 50 + 10 * NAMES.index(name))
    return ages, ages + random.normal(0, 5, len(ages)) > 60


class OpenSites(Sites):
    """Eight sites with the data set `patients`. All threads share the floors of the hub."""

    def __init__(self, folder, patch, *, keys):
        super().__init__(folder, patch, *NAMES, keys=keys)
        patch.setattr(RunProcess, "keep_rules", lambda _: None)
        patch.setattr(rotation, "START_S", DEADLINE_S)  # so that the machine's load changes no cohort
        patch.setattr(fleet_facts, "ANSWER_S", DEADLINE_S)
        self.secret = "secret"
        #: is called with each site that has come to rest
        self.on_rest = lambda name: None
        self._running = {}
        for name in NAMES:
            rows = "".join(
                f"{age},{'yes' if label else 'no'}\n" for age, label in zip(*rows_of(name), strict=True)
            )
            (folder / f"{name}.csv").write_text(f"age,readmitted\n{rows}")

    def run_open(self, section, *, absent=None, min_counts=None, **fleet):
        """Make a run, and return it as its submitter reads it, with all messages of the sites."""
        os.environ[FLOORS] = ""
        logged_warnings.clear()
        file = self.folder / "study.yaml"
        file.write_text(yaml.safe_dump({**section, "fleet": {"open": True, **fleet}}))
        submission = read_submission(file)
        run = Assignment(1, "alice", os.urandom(8).hex(), {"pi1": "pi1"}, False, min_counts=min_counts or {})
        seen = self._seen = Seen(folder=self.folder / "results" / run.token)
        hub = self._process(replace(DeviceSettings(), name=HUB), run, submission)
        Availability(NAMES, absent or {}).write(self.folder / HUB / "parts" / run.token)
        hub._reporter.report_active = lambda sites: in_thread(
            lambda: self._activate(sites, run, submission)
        ).result(DEADLINE_S)
        try:
            hub.lead()
        finally:
            self._activate([], run, submission)
        assert not seen.reasons
        return Run.read(seen.folder), seen

    def _activate(self, sites, run, submission):
        for name in self._running.keys() - set(sites):
            self._running.pop(name).close()
            self.on_rest(name)
        for name in sorted(set(sites) - self._running.keys()):
            part = self._process(self.settings(name, {}), replace(run, hosts={name: name}), submission)
            self._running[name] = contextlib.ExitStack()
            self._start(part, self._running[name])
