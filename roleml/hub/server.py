"""The server's side of a submitted run: its commands, and its folder, which is like that of any other run."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor.actor import Actor, require_written, unwritten
from roleml.core.logs import logged_warnings
from roleml.experiments.commands import conduct, conductor_of
from roleml.experiments.experiment import CONDUCTOR
from roleml.experiments.outcome import Outcome, total
from roleml.experiments.unfinished import check_finished
from roleml.hub.journal import last_entries
from roleml.hub.submission import RECORDER, Study
from roleml.hub.supervisor import Job
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.recorder.model_file import write_npz
from roleml.library.recorder.progress import OnProgress
from roleml.library.recorder.recording import Recording
from roleml.runs.folder import CONFIG, OUTCOME, RUN
from roleml.runs.run import Run
from roleml.shared.replacing import replace_text, replacing
from roleml.shared.yaml_files import save_yaml

__all__ = ["Server"]

STOP_S = 15.0
#: The recorder's time for a silent actor. On a busy machine, a shorter one loses the first metrics. A run
#: that no longer waits for all devices takes the second time.
RECORDER_S, HURRIED_S = 60.0, 5.0


class Server(ExitStack):
    """A context that begins or continues the `Run`. However it ends, the actors stop first."""

    def __init__(self, study: Study, job: Job, code: Path) -> None:
        super().__init__()
        self._study, self._assignment, self._folder = study, job.assignment, Path(job.results)
        self._experiment = study.experiment(job.assignment.hosts, code)
        self._actors: Mapping[str, Actor] = {}
        self._run: Run
        self._outcome: Outcome | None = None

    def begin(self, actors: Mapping[str, Actor]) -> None:
        """Take over the actors of this process, which are built but not started."""
        study, assignment, experiment = self._study, self._assignment, self._experiment
        sources = [str(experiment.path.parent)]
        if (self._folder / RUN).exists():
            run = Run.resume(self._folder, sources=sources)
        else:
            run = Run.begin(
                self._folder, name=study.name, settings=study.settings, seed=experiment.seed, sources=sources
            )
        self._run, self._actors = self.enter_context(run), actors
        run.command = f"roleml submit {experiment.path.name}"
        run.details["hub"] = {
            "number": assignment.number,
            "owner": assignment.owner,
            "devices": assignment.hosts,
        }
        run.save()
        save_yaml(self._folder / CONFIG, experiment.config)
        self.push(self._store_outcome)
        for actor in reversed(list(actors.values())):
            self.callback(actor.stop, STOP_S)
        conductor_of(actors[CONDUCTOR])
        for coordinator in self._coordinators():
            if not assignment.waits and coordinator.wait_for_lost is None:
                coordinator.wait_for_lost = False

    def record(self, on_progress: OnProgress) -> Recording:
        return self.enter_context(
            Recording("embedded://", self._folder, name=RECORDER, on_progress=on_progress)
        )

    def conduct(self, recording: Recording, configs: Mapping[str, Any]) -> None:
        """Execute the commands, once all actors have started."""
        roles = sum(len(config["roles"]) for config in configs.values()) - 1  # without the Conductor
        conductor = conductor_of(self._actors[CONDUCTOR])
        timeout_s = RECORDER_S if self._assignment.waits else HURRIED_S
        recording.follow(configs, timeout_s)
        recording.catch_up(self._assignment.hosts, partial(last_entries, conductor))
        try:
            outcome = conduct(self._experiment, conductor, roles)
        except KeyboardInterrupt:
            self._save_model(configs)
            self._cancel_tasks()
            raise
        self._save_model(configs)
        recording.finish(timeout_s)
        answers = recording.actor.reports_of(configs)
        needed = configs if self._assignment.waits else self._actors  # otherwise, devices may fail
        check_finished({name: each for name, each in answers.items() if name in needed})
        reports = [each for each in answers.values() if isinstance(each, dict)]
        sent = total((each["sent"]["messages"], each["sent"]["nbytes"]) for each in reports)
        warnings = logged_warnings.texts()
        if not self._assignment.waits:
            warnings.append("some rounds went on without devices that had failed or were away")
        if missing := sorted(set(self._study.actors) - configs.keys()):
            warnings.append(f"there was no device for {', '.join(missing)}")
        self._outcome = replace(
            outcome,
            actors=len(configs),
            messages_sent=sent.messages,
            bytes_sent=sent.nbytes,
            warnings=warnings,
        )

    def _store_outcome(self, error: object, *_: object) -> None:
        """Write the outcome, if the commands have ended and the stopped actors have saved their elements."""
        if error is None and self._outcome is not None:
            require_written(text for actor in self._actors.values() for text in unwritten(actor))
            self._run.result = self._outcome.result
            replace_text(self._folder / OUTCOME, self._outcome.to_json() + "\n")

    def _cancel_tasks(self) -> None:
        """End the roles that are at work, since they would wait for devices that have stopped."""
        for actor in self._actors.values():
            for role, handlers in reversed(actor.report()["running"].items()):
                if handlers:
                    actor.discard_role(role)

    def _coordinators(self) -> list[FLCoordinator]:
        return [
            role
            for actor in self._actors.values()
            for role in actor.roles.values()
            if isinstance(role, FLCoordinator)
        ]

    def _save_model(self, configs: Mapping[str, Any]) -> None:
        """Write the first element `model` of this process, unless the configuration saves it itself."""
        for name, actor in self._actors.items():
            for role, spec in configs[name]["roles"].items():
                model = (spec.get("impl") or {}).get("model") if isinstance(spec, Mapping) else None
                if model is not None:
                    if not (isinstance(model, Mapping) and model.get("serializer_destination")):
                        with replacing(self._folder / "model.npz") as draft, draft.open("wb") as file:
                            write_npz(vars(actor.roles[role])["model"](), file)
                    return
