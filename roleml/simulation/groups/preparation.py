"""The creation of several new clients in a row, before their first training or test.

Between two trainings, the code that creates a client has left the processor's caches. With small models, it
then takes a sixth of a round. In a row, the clients also share one saving of the global random generators.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from roleml.core.actor import rng_state
from roleml.core.actor.element_recipe import ShortcutConstructor
from roleml.core.role.elements import ConstructStrategy
from roleml.shared.accounting.scopes import current_scope
from roleml.simulation.groups.roster import Roster
from roleml.simulation.groups.tasks import ClientTask, workload_for
from roleml.simulation.groups.workload import Workload

logger = logging.getLogger("roleml.simulation")

#: After this time, the other datasets are left to their clients' tasks, whose durations should show them.
MOST_SECONDS = 0.1
#: the number of clients that are prepared in a row for a test
TESTS_IN_A_ROW = 64


def prepare_new_clients(roster: Roster, tasks: Sequence[ClientTask]) -> None:
    """Create the clients of training tasks that do not exist yet, and construct their datasets.

    This changes no result. If it fails for a client, that client's task tries again, and raises the error.
    """
    seeded_workloads = []
    for task in tasks:
        if task.target.actor_name in roster.created:
            continue
        workload = _create_workload(roster, task)
        if workload is None:
            continue
        _construct_default_elements(workload, "planner", "round-memory")
        if _is_dataset_repeatable(workload, "dataset"):
            seeded_workloads.append(workload)
    if seeded_workloads:
        end_s = time.monotonic() + MOST_SECONDS
        with rng_state.seeded_in_a_row():
            for workload in seeded_workloads:
                if time.monotonic() > end_s:
                    break
                _construct_dataset(workload, "dataset")


class PreparationOfTests:
    """The tasks `evaluate` of one call, in rows. The first task of a row prepares all its clients.

    A test may ask a million clients, so preparing all at once would delay the first answers for minutes.
    """

    def __init__(self, roster: Roster, tasks: Sequence[ClientTask]) -> None:
        self._roster = roster
        begins = range(0, len(tasks), TESTS_IN_A_ROW)
        self._rows = {tasks[begin].target: tasks[begin : begin + TESTS_IN_A_ROW] for begin in begins}

    def prepare_row(self, first: ClientTask) -> None:
        """Prepare the clients of the row that begins with this task, if one does. This changes no result."""
        row = self._rows.pop(first.target, None)
        if row is None:
            return
        for task in row:
            workload = _create_workload(self._roster, task)
            if workload is not None:
                _prepare_test(workload, task)
        scope = current_scope.get()
        if scope is not None:  # else the account would show this client as a straggler
            scope.began_s = time.monotonic()


def _prepare_test(workload: Workload, task: ClientTask) -> None:
    """Construct the elements of a test, as far as they are the library's."""
    _construct_default_elements(workload, "round-memory")
    is_validation = not task.message.args.get("part") and "dataset-validation" in workload.elements
    name = "dataset-validation" if is_validation else "dataset-test"
    dataset = workload.implementations.get(name)
    is_from_library = dataset is not None and isinstance(dataset.constructor, ShortcutConstructor)
    if is_from_library and _is_dataset_repeatable(workload, name):
        _construct_dataset(workload, name)


def _create_workload(roster: Roster, task: ClientTask) -> Workload | None:
    """Return the workload that a task addresses, or None if that fails."""
    try:
        return workload_for(roster.get_or_create(task.target.actor_name), task)
    except Exception:  # the client's task raises it again
        logger.debug("%s cannot be created in advance", task.target, exc_info=True)
        return None


def _construct_default_elements(workload: Workload, *names: str) -> None:
    """Construct those of these elements that run no code of the user."""
    for name in names:
        element = workload.elements.get(name)
        if element is not None and name not in workload.blueprint.configured_elements:
            element()


def _is_dataset_repeatable(workload: Workload, name: str) -> bool:
    """Return True if a client's dataset is constructed once from its own seed, at whatever moment."""
    dataset = workload.implementations[name]
    is_plain = dataset.impl is None and dataset.initializer is None
    return workload.ctx.seeded and is_plain and dataset.construct_strategy is ConstructStrategy.ONCE


def _construct_dataset(workload: Workload, name: str) -> None:
    try:
        with workload.ctx.activate():
            workload.elements[name]()
    except Exception, SystemExit:  # the client's task raises it again
        logger.debug("the dataset of %s cannot be constructed in advance", workload.id, exc_info=True)
        workload.elements[name].swap(None)  # so that the next attempt gets the same seed
