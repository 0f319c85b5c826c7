"""The way from an experiment's validation to its report, which `federated.train` and the commands share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Protocol

from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.validation import require_closed
from roleml.library.models.elements import is_instance_by_name
from roleml.runs.report.page import write_page
from roleml.runs.run import Run
from roleml.shared.stop_limit import stop_limit
from roleml.simulation.virtual.caller import require_clock, suggestion
from roleml.simulation.worker_processes.starting import require_task_store, starting_workers_early


class Summaries(Protocol):
    """A validated experiment with its texts for the console. `Overview` documents the members."""

    experiment: Experiment
    understood: str
    model: Any

    def warn(self) -> None: ...

    def told(self) -> AbstractContextManager[None]: ...

    def store_notes(self, outcome: Outcome) -> None: ...

    def summary(self, outcome: Outcome, command: str | None = None) -> str: ...


class FrontEnd[S: Summaries](ABC):
    """A simulation that somebody watches. A subclass says how it starts the run, and where texts appear."""

    def __init__(self, *, quiet: bool, broker: str = "") -> None:
        self.quiet = quiet
        self.broker = broker
        #: the run, once it has a folder. If it fails, the caller writes its report.
        self.run: Run | None = None

    def simulate(self, experiment: Experiment) -> tuple[S, Outcome]:
        """Validate an experiment, show its setup, run it, and write its report."""
        require_closed(experiment)
        require_task_store(experiment, self.broker)
        with starting_workers_early(experiment):
            summaries = self.validate(experiment)
            experiment = summaries.experiment
            require_clock(experiment, self.broker)
            if self.quiet:
                summaries.warn()
            elif summaries.understood:
                self.show_setup(summaries.understood)
            speed_hint = suggestion(experiment, self.broker)
            if speed_hint:
                experiment = experiment.with_notes([("note", speed_hint)])
                if not self.quiet:
                    self.say(f"note: {speed_hint}")
            self.run = self.begin(experiment)
            silenced = nullcontext() if self.quiet else summaries.told()
            with self.run or nullcontext(), silenced, _keeping_on_disk(summaries.model):
                outcome = self.launch(experiment)
        with stop_limit.paused():
            summaries.store_notes(outcome)
            if outcome.run is not None:
                write_page(outcome.stored)
        return summaries, outcome

    @abstractmethod
    def validate(self, experiment: Experiment) -> S:
        """Check the experiment and read its data. Raises ConfigError."""

    @abstractmethod
    def begin(self, experiment: Experiment) -> Run | None:
        """Create the folder of the run, or return None if the run is not recorded."""

    @abstractmethod
    def launch(self, experiment: Experiment) -> Outcome:
        """Run the actors, record them in `run`, and show their progress."""

    @abstractmethod
    def say(self, text: str) -> None:
        """Show a message."""

    def show_setup(self, text: str) -> None:
        """Show the summary before the run."""
        self.say(text)


def _keeping_on_disk(model: Any) -> AbstractContextManager[None]:
    """Return a context in which the model for a run's result waits on disk, if it is a large torch model."""
    if not is_instance_by_name(model, "roleml.library.models.torch.base", "SimpleTorchModel"):
        return nullcontext()
    from roleml.library.models.torch.memory import weights_on_disk  # needs torch

    return weights_on_disk(model.module)
