"""Simulation of a complete application on one machine, with simulated devices.

- `entry_point.py` starts a simulation from Python, and `command_line.py` from a command's flags.
- `front_end.py` has the steps from validation to report, for `federated.train` and the commands.
- `main_process/` places, starts and stops all actors. `actors/` hosts those of one process.
- `groups/` trains many clients without an actor for each.
- `simulated_devices/` slows handlers, delays messages, and schedules outages.
- `worker_processes/` chooses the number of workers, starts them, and calls them.
- `python_child.py` starts a worker, or the process with the virtual clock. `forking.py` and
  `module_generators.py` decide whether forking is safe.
- `process_per_actor.py` runs each actor in its own process, for `--processes`.
"""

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
