"""Simulation of a complete application on one machine, with simulated devices."""

from __future__ import annotations

from roleml.experiments.experiment import Experiment
from roleml.simulation.entry_point import Outcome, RunEndedError, run
from roleml.simulation.worker_processes.handles import WorkerEndedError
from roleml.virtual.errors import DeadlockError, VirtualClockError

__all__ = [
    "DeadlockError",
    "Experiment",
    "Outcome",
    "RunEndedError",
    "VirtualClockError",
    "WorkerEndedError",
    "run",
]
