"""The creation of several new clients in a row, before their first training.

Between two trainings, the code that creates a client has left the processor's caches. With small models, it
then takes a sixth of a round. In a row, the clients also share one saving of the global random generators.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from roleml.core.actor import rng_state
from roleml.core.role.elements import ConstructStrategy
from roleml.simulation.groups.roster import Roster
from roleml.simulation.groups.tasks import ClientTask, workload_for
from roleml.simulation.groups.workload import Workload

logger = logging.getLogger("roleml.simulation")

#: After this time, the other datasets are left to their clients' tasks, whose durations should show them.
MOST_SECONDS = 0.1


def prepare_new_clients(roster: Roster, tasks: Sequence[ClientTask]) -> None:
    """Create the clients of training tasks that do not exist yet, and construct their datasets.

    This changes no result. If it fails for a client, that client's task tries again, and raises the error.
    """
    seeded_workloads = []
    for task in tasks:
        if task.target.actor_name in roster.created:
            continue
        try:
            workload = workload_for(roster.get_or_create(task.target.actor_name), task)
        except Exception:  # the client's task raises it again
            logger.debug("%s cannot be created in advance", task.target, exc_info=True)
            continue
        _construct_default_elements(workload)
        if _is_dataset_repeatable(workload):
            seeded_workloads.append(workload)
    if seeded_workloads:
        end_s = time.monotonic() + MOST_SECONDS
        with rng_state.seeded_in_a_row():
            for workload in seeded_workloads:
                if time.monotonic() > end_s:
                    break
                _construct_dataset(workload)


def _construct_default_elements(workload: Workload) -> None:
    """Construct those elements of a training that run no code of the user."""
    for name in ("planner", "round-memory"):
        element = workload.elements.get(name)
        if element is not None and name not in workload.blueprint.configured_elements:
            element()


def _is_dataset_repeatable(workload: Workload) -> bool:
    """Return True if a client's dataset is constructed once from its own seed, at whatever moment."""
    dataset = workload.implementations["dataset"]
    is_plain = dataset.impl is None and dataset.initializer is None
    return workload.ctx.seeded and is_plain and dataset.construct_strategy is ConstructStrategy.ONCE


def _construct_dataset(workload: Workload) -> None:
    try:
        with workload.ctx.activate():
            workload.role.dataset()
    except (Exception, SystemExit):  # the client's task raises it again
        logger.debug("the dataset of %s cannot be constructed in advance", workload.id, exc_info=True)
        workload.elements["dataset"].swap(None)  # so that the next attempt gets the same seed
