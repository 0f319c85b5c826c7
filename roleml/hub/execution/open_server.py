"""The server's side of an open run. It has no fixed sites, so it records counts where others have names."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import wait
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.logs import logged_warnings
from roleml.experiments.commands import conductor_of
from roleml.experiments.experiment import CONDUCTOR
from roleml.hub.common.submission import Study
from roleml.hub.execution.ending import saves_elements
from roleml.hub.execution.fleet_facts import FleetFacts
from roleml.hub.execution.job import Job
from roleml.hub.execution.open_fleet import OpenFleet
from roleml.hub.execution.server import HURRIED_S, RECORDER_S, Server
from roleml.hub.site_rules.caveats import series_caveats, trained_row_caveats
from roleml.library.caveats import Caveat
from roleml.library.recorder.logs import LogLine
from roleml.library.recorder.recording import Recording
from roleml.library.rounds.clients.rotation import Rotation
from roleml.runs.place import FLEET_COUNTS, SITE_ABSENCES
from roleml.runs.reading.reader import Reader
from roleml.shared.accounting.scopes import measuring
from roleml.shared.overlapping import in_background
from roleml.shared.units import counted

#: the file in the folder of the server's part with its `FleetFacts`
FACTS = "site-facts.jsonl"
#: the most warnings in the outcome; each failing site causes one
MOST_WARNINGS = 10


class OpenServer(Server):
    """A `Server` whose coordinator draws its sites. The recorder follows only the hub's own actors.

    `activate` passes the sites that should have a process on to the hub.
    """

    #: A survey fetches the server's account, which has a row for each site so far.
    _survey_s = 60.0

    def __init__(self, study: Study, job: Job, part: Path, activate: Callable[[list[str]], object]) -> None:
        without_sites = replace(job, assignment=replace(job.assignment, hosts={}))
        super().__init__(study, without_sites, part / "code")
        self._part = part
        self._fleet = OpenFleet(part, activate)
        self._rotation: Rotation
        self._facts: FleetFacts
        self._recording: Recording | None = None
        self._sites_save_elements = any(map(saves_elements, study.configs_for("site", {}).values()))

    def _prepare_roles(self) -> None:
        conductor = conductor_of(self._actors[CONDUCTOR])
        self._facts = FleetFacts(self._part / FACTS, conductor, self._log_warnings)
        self._fleet.on_rest = self._before_rest
        self._rotation = self._fleet.rotation_of(self._actors["server"].roles["coordinator"], self._study)
        self._record_counts()

    def _before_rest(self, sites: Collection[str]) -> None:
        """Collect the facts and failures of these sites, and wait until their elements are written."""
        due_s = time.monotonic() + HURRIED_S
        with measuring(messages_only=True):  # no cost of the round that is running
            closed = in_background(self._ending.close_sites, sites)
        self._facts.collect(sites)
        wait([closed], None if self._sites_save_elements else max(0.0, due_s - time.monotonic()))

    def _log_warnings(self, lines: Sequence[LogLine]) -> None:
        if self._recording is not None:
            self._recording.catch_up_logs(lines)

    def conduct(self, recording: Recording, configs: Mapping[str, Any]) -> None:
        self._recording = recording
        conductor = conductor_of(self._actors[CONDUCTOR])
        roles = sum(len(config["roles"]) for config in configs.values()) - 1  # without the Conductor
        recording.follow(configs, RECORDER_S)  # these are the hub's own actors, but the broker may be busy
        self._begin_runs(recording, conductor, {})
        outcome = self._execute(recording, conductor, roles)
        verdict = self._ending.end(
            lambda: self._fleet.active,
            lambda _: self._rotation.finish(),
            HURRIED_S,
            expects_absence=lambda: True,
        )
        reports = self._finish_recording(recording, verdict, configs, HURRIED_S)
        self._set_outcome(outcome, reports, len(configs), _abridged(logged_warnings.texts()))

    def participation(self) -> dict[str, Any]:
        """Return no names, since most sites of a fleet have no update in the model."""
        return {}

    def _store_caveats(self, result: object) -> None:
        absences = self._fleet.absences()
        if absences:
            self._run.details[SITE_ABSENCES] = [list(each) for each in absences]
        self._record_counts()
        super()._store_caveats(result)

    def _caveats_of_sites(self, result: object, *, may_have_classes: bool) -> list[Caveat]:
        study = self._study
        min_counts = self._assignment.min_counts
        caveats = self._facts.caveats_about_data(study, result)
        if not self._facts.have_unseen_tests():
            caveats += trained_row_caveats(study, {})
        if min_counts and may_have_classes:
            trained = Reader(self._folder).read().digest.contributions
            caveats += self._facts.caveats_about_rare_rows(study, trained)
        of_any_site = self._caveats_of_rare_values(is_regression=not may_have_classes)
        of_any_site += series_caveats(study, min_counts, result)
        return caveats + [replace(each, sites=()) for each in of_any_site]

    def _record_counts(self) -> None:
        """Store the present numbers of the fleet's sites with the run."""
        self._run.details[FLEET_COUNTS] = {
            **self._fleet.describe(self._rotation.excluded),
            "sample_size": self._rotation.sizes.sample,
            "data_sets": self._facts.count_data_sets(),
        }
        self._run.save()


def _abridged(warnings: list[str]) -> list[str]:
    """Return the first and the last warnings, and count the others. The last may say why a run ended."""
    if len(warnings) <= MOST_WARNINGS:
        return warnings
    half = MOST_WARNINGS // 2
    omitted = f"the run's log has {counted(len(warnings) - 2 * half, 'further warning')}: roleml logs"
    return [*warnings[:half], *warnings[-half:], omitted]
