"""The number of workers for `workers: auto`, and the advice to use that setting."""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Mapping
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.runs.settings import settings
from roleml.shared.posix import has_posix
from roleml.shared.shares import share_of
from roleml.simulation import memory
from roleml.simulation.actors.task_limit import cores
from roleml.simulation.forking import prepare_for_fork
from roleml.simulation.worker_processes.placement import actors_for_workers, unsendable_values

#: In this environment variable, a sweep tells each run how many runs share the machine.
RUNS_AT_ONCE_VARIABLE = "ROLEML_RUNS_AT_ONCE"
#: Threads can keep fewer cores than this busy, so new interpreters would not pay for their imports.
MANY_CORES = 4
#: A worker is assumed to grow as large as the main process with its model and data, and at least this large.
LEAST_WORKER_BYTES = 256_000_000
#: Workers are only suggested after a run that is several times as long as their start may be.
LONG_RUN_S = 20.0
#: A run that keeps less than this share of one core busy mostly waits, and would do so with workers too.
LEAST_BUSY_CORES = 0.8


def resolve_auto_workers(experiment: Experiment) -> tuple[Experiment, str]:
    """Return the experiment with a number in place of `workers: auto`. Any other one is unchanged.

    Also return the reason if "auto" has chosen a single process, and else an empty string.
    """
    if not experiment.has_auto_workers:
        return experiment, ""
    count = useful_workers(experiment)
    reason = ""
    if experiment.stored_tasks:
        reason = "'stored_tasks' works only within one process"
    elif count == 1:
        reason = "a second one would lack a core, memory, a GPU, or a client that it can host"
    elif cores() < MANY_CORES and not count_gpus(experiment.config):
        obstacle = prepare_for_fork()
        if obstacle is not None:
            count = 1
            reason = (
                f"only forked workers are worthwhile on {cores()} cores, and forking is ruled out: {obstacle}"
            )
    return experiment.changed(workers=count), reason


def useful_workers(experiment: Experiment) -> int:
    """Return the largest number of workers that each have a core, a client, memory, and a GPU if needed."""
    if not has_posix() or experiment.clock == "virtual" or experiment.training_option("script"):
        return 1
    if experiment.stored_tasks:
        return 1
    runs = int(os.environ.get(RUNS_AT_ONCE_VARIABLE, "1"))
    worker_bytes = max(memory.own_bytes(), LEAST_WORKER_BYTES) + experiment.footprint.client_bytes
    limits = [
        cores() // runs,
        _cohort_size(experiment) - experiment.remote_workers,
        (memory.available_bytes() / runs - experiment.footprint.server_bytes) / worker_bytes,
    ]
    gpus = count_gpus(experiment.config)
    if gpus:
        limits.append(gpus // runs)
    return max(1, int(min(limits)))


def would_workers_pay(experiment: Experiment, seconds: float, processor_s: float) -> bool:
    """Return True if a long run without workers has used at most half of the cores that workers could use."""
    if _has_workers(experiment) or seconds < LONG_RUN_S or cores() < MANY_CORES:
        return False
    return LEAST_BUSY_CORES <= processor_s / seconds <= useful_workers(experiment) / 2


def would_workers_speed_up_fit(experiment: Experiment, seconds: float, processor_s: float) -> bool:
    """Return True if a long run without workers, whose calls of `fit` take turns, has left cores idle."""
    if _has_workers(experiment) or seconds < LONG_RUN_S:
        return False
    workers = useful_workers(experiment)
    return workers > 1 and processor_s / seconds <= 2 / 3 * workers


def _has_workers(experiment: Experiment) -> bool:
    return experiment.has_auto_workers or experiment.workers + experiment.remote_workers > 1


def _cohort_size(experiment: Experiment) -> int:
    """Return the number of clients that train in a round, or 0 if workers cannot create their roles."""
    if any(unsendable_values(experiment.config.get("roles") or experiment.config.get("profiles"))):
        return 0
    description = experiment.description
    clients = len(description.samples) or len(actors_for_workers(experiment.actor_configs()))
    per_round = description.method.clients
    if isinstance(per_round, int):
        return min(per_round, clients)
    if isinstance(per_round, float):
        return share_of(clients, per_round)
    return clients


def count_gpus(config: Mapping[str, Any]) -> int:
    """Return the number of GPUs over which workers would spread the models, or 0 if these use the CPU."""
    values = [setting.value for setting in settings(config) if setting.path[-1] == "device"]
    devices = {value for value in values if isinstance(value, str)}
    if not devices:
        devices = {os.environ.get("ROLEML_DEVICE") or "cpu"}
    if devices == {"cpu"} or importlib.util.find_spec("torch") is None:
        return 0
    from roleml.library.models.torch.devices import count_accelerators

    return count_accelerators(",".join(devices))
