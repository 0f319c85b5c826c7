"""Answers that come straight from a stack's weights.

The plain way borrows a model, loads the request, writes the stack's weights into the model, reads them again,
and checks the model. That takes almost as long as the stack's training. So clients skip it, as long as
those that still take the plain way answer with exactly the stack's weights.
"""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Mapping
from functools import partial
from typing import Any

from roleml.simulation.groups.roster import ClientRecord
from roleml.simulation.groups.stack_member import StackMember
from roleml.simulation.groups.tasks import ClientTask, MarkBusy, run_task

#: One of so many clients takes the plain way, to compare the two ways again.
COMPARE_EVERY = 32


class StackAnswers:
    """The last step of the tasks whose epochs the stacks of one group have trained."""

    def __init__(self, mark_busy: MarkBusy) -> None:
        self._mark_busy = mark_busy
        self._task_numbers = itertools.count(1)
        self._have_ways_differed = False
        #: by the lender and the modes of a client's layers: the state of a `Borrower` after the plain way
        self._borrower_states: dict[Hashable, Mapping[str, Any]] = {}

    def run_task(self, client: ClientRecord, task: ClientTask, member: StackMember) -> tuple[Any, int]:
        """Return a member's answer and its bytes. Call this within its `providing_epochs`."""
        borrower = client.borrowers.get(task.target.instance_name)
        if self._have_ways_differed or borrower is None or not borrower.will_borrow(task.message):
            return run_task(client, task, self._mark_busy)
        params = member.finished_params()
        if params is None:
            return run_task(client, task, self._mark_busy)

        key = (borrower.lender, borrower.state_dict()["modes"])
        is_comparison_due = next(self._task_numbers) % COMPARE_EVERY == 0
        if key in self._borrower_states and not is_comparison_due:
            borrower.load_state_dict(self._borrower_states[key])
            return run_task(client, task, self._mark_busy, partial(member.answer_without_model, params))

        answer, answer_bytes = run_task(client, task, self._mark_busy)
        if not borrower.owns_model and _are_same_tensors(params, answer["update"]):
            self._borrower_states[key] = borrower.state_dict()
        else:
            self._have_ways_differed = True
        return answer, answer_bytes


def _are_same_tensors(params: Mapping[str, Any], update: Any) -> bool:
    """Return True if an update has the names, types and values of the tensors in `params`."""
    if not isinstance(update, Mapping) or update.keys() != params.keys():
        return False
    for name, tensor in params.items():
        other = update[name]
        if type(other) is not type(tensor) or (other.dtype, other.device) != (tensor.dtype, tensor.device):
            return False
        if not tensor.equal(other):
            return False
    return True
