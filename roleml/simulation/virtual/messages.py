"""The messages between the caller of a run with a virtual clock and the process of that run."""

from __future__ import annotations

from enum import Enum, auto
from pathlib import Path
from typing import Any, NamedTuple

from roleml.experiments.experiment import Experiment


class Setup(NamedTuple):
    """The first message to the process, except for the folders of the application."""

    experiment: Experiment
    record: Path | None
    shows_progress: bool
    keep_metrics: bool
    #: true if the run continues from checkpoints
    resumes: bool
    #: the warnings that the caller has shown already
    told: list[str]
    #: see `changed_torch_settings`
    torch_settings: dict[str, Any]
    strict: bool
    stop_timeout_s: float | None


class News(Enum):
    """The kinds of messages from the process. Each comes with one value."""

    PROGRESS = auto()
    #: it waits for a line of the standard input; the value is the prompt
    READS = auto()
    OUTCOME = auto()
    ERROR = auto()
