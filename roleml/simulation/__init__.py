"""Simulation of a complete application on one machine, with simulated devices."""

from __future__ import annotations

from roleml.experiments.experiment import Experiment
from roleml.simulation.session import Outcome, RunEndedError, run
from roleml.simulation.workers import WorkerEndedError

__all__ = ["Experiment", "Outcome", "RunEndedError", "WorkerEndedError", "run"]
