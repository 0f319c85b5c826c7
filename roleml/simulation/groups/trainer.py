"""The group trainer: a role that runs the local training of many simulated clients."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from roleml.core.actor.reports import Report
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Task
from roleml.core.role.types import Message
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.executors import shared_pool
from roleml.simulation.groups.loops import ClientLoops
from roleml.simulation.groups.preparation import PreparationOfTests, prepare_new_clients
from roleml.simulation.groups.replies import ReplyWriter
from roleml.simulation.groups.reports import client_report
from roleml.simulation.groups.roster import Configs, Roster
from roleml.simulation.groups.states import StateExporter, restore_state
from roleml.simulation.groups.tasks import ClientTask, MarkBusy, run_task
from roleml.simulation.groups.workload import LogMetrics

if TYPE_CHECKING:
    from roleml.simulation.groups.stacked import StackTrainer


#: The name of the role in the actor of a group.
ROLE = "trainer"
#: The key in the configuration of a group's actor that has the configurations of its clients.
CLIENTS = "clients"
#: The key in the configurations of other actors that has each client's group trainer.
GROUPS = "group_trainers"
#: Up to this number, all clients are created at the start. The report of the run then lists all of them.
FEW_CLIENTS = 200
#: In an asynchronous run, each client may have a task of its own here. That is not a pile-up.
_ANY_NUMBER = sys.maxsize


class GroupTrainer(Role):
    """A role that stands for many clients. A `ClientPool` sends it one task for all of them.

    A client is not an actor, but a `Workload`: a trainer role with its own name, data, seeds and state.

    Args:
        configs: the configuration that each client's actor would have, by name.
    """

    def __init__(self, configs: Configs, mark_busy: MarkBusy, log_metrics: LogMetrics) -> None:
        super().__init__()
        self.roster = Roster(configs, lambda: self.ctx, log_metrics)
        #: set this if the replies must have the states of the clients
        self.states: StateExporter | None = None
        self._mark_busy = mark_busy
        self._stack_trainer: StackTrainer | None = None
        self._open_calls: dict[str, tuple[ClientLoops, ReplyWriter]] = {}

    def use_stacks(self, size: int) -> None:
        """Train the models of up to `size` clients as one computation."""
        from roleml.simulation.groups.stacked import StackTrainer  # needs NumPy

        self._stack_trainer = StackTrainer(self.roster, self._mark_busy, size)

    def prepare(self) -> None:
        """Create the first client, so that errors come early. Create all if few, or with checkpoints."""
        for name in self.roster.configs:
            client = self.roster.get_or_create(name)
            if client.checkpoints is None and len(self.roster.configs) > FEW_CLIENTS:
                break

    def adopt(self, configs: Configs, states: Mapping[str, bytes]) -> None:
        """Take over the clients of a lost group. Each continues from its checkpoint or its exported state."""
        self.roster.add_configs(configs)
        for name, config in configs.items():
            if name in states:
                restore_state(self.roster.get_or_create(name), states[name])
            elif config.get("checkpoint"):
                self.roster.get_or_create(name)

    @Task(expand=True, self_contained=True, concurrency=_ANY_NUMBER)
    def ask(
        self,
        caller: RoleInstanceID,
        call: str,
        channel: str,
        key: str,
        requests: Sequence[tuple[str, str, Mapping[str, Any], int]],
        payloads: Sequence[Mapping[str, Any]],
        terms: Mapping[int, Mapping[str, Any]],
    ) -> dict[str, Any]:
        """Run a task of some clients. Return their outcomes, or the first ones if they take much memory.

        Args:
            call: an id, with which the task `continue` fetches the remaining outcomes.
            requests: for each client, its name, the name of its role, its args, and an index of `payloads`.
            terms: for the indices whose updates may come back as one sum, see `PartialSum.from_terms`.
        """
        from roleml.library.rounds.sums.partial_sum import PartialSum  # needs NumPy

        if self.states and self.states.folder and not key:  # a lost sum could not be made again
            terms = {}
        sums = {
            index: PartialSum.from_terms(self, payloads[index]["update"], terms[index]) for index in terms
        }
        sizes = list(map(payload_bytes, payloads))
        tasks = []
        sum_by_client = {}
        for actor_name, role_name, args, index in requests:
            client = RoleInstanceID(actor_name, role_name)
            tasks.append(
                ClientTask(caller, client, channel, key, Message(args, payloads[index]), sizes[index])
            )
            if index in sums:
                sum_by_client[client] = sums[index]

        if channel == "train2" and shared_pool().limit == 1:  # with several loops, it would delay all of them
            prepare_new_clients(self.roster, tasks)
        run: Callable[[ClientTask], tuple[Any, int]] = self._run_task
        if self._stack_trainer is not None and channel == "train2":
            run = partial(self._stack_trainer.run_task, self._stack_trainer.divide(tasks))
        elif channel == "evaluate":
            run = partial(self._run_test, PreparationOfTests(self.roster, tasks))
        writer = ReplyWriter(sum_by_client, self.states, self.roster)
        self._open_calls[call] = (ClientLoops(tasks, run, writer.shrink_answer), writer)
        return self._next_reply(call)

    @Task("continue", expand=True, self_contained=True, concurrency=_ANY_NUMBER)
    def continue_call(self, _: RoleInstanceID, call: str) -> dict[str, Any]:
        """Return further outcomes of an earlier `ask`."""
        self.require(call in self._open_calls, f"{self.id} has no open call {call}")
        return self._next_reply(call)

    def _run_task(self, task: ClientTask) -> tuple[Any, int]:
        return run_task(self.roster.get_or_create(task.target.actor_name), task, self._mark_busy)

    def _run_test(self, preparation: PreparationOfTests, task: ClientTask) -> tuple[Any, int]:
        preparation.prepare_row(task)
        return self._run_task(task)

    def _next_reply(self, call: str) -> dict[str, Any]:
        """Wait for the next reply to an open call. Forget the call after its last reply."""
        loops, writer = self._open_calls[call]
        try:
            outcomes = loops.take_outcomes()
            return writer.write_reply(outcomes, is_last=loops.is_finished)
        finally:
            if loops.is_finished:
                self._open_calls.pop(call, None)

    def client_reports(self, group_report: Report) -> dict[str, Report]:
        """Return a report for each client that has been created, given that of this role's actor."""
        clients = self.roster.created.copy()
        return {name: client_report(client, group_report) for name, client in clients.items()}

    def client_ids(self) -> list[RoleInstanceID]:
        """Return the ids of the trainers of all clients, whether or not they have been created."""
        first = self.roster.get_or_create(next(iter(self.roster.configs)))
        return [RoleInstanceID(name, role) for name in self.roster.configs for role in first.workloads]

    def close(self, timeout_s: float) -> None:
        """Cancel the open calls, and wait for their running clients. Afterwards, no checkpoints are saved."""
        for loops, _ in list(self._open_calls.values()):
            loops.cancel_and_wait(timeout_s)
        for client in self.roster.created.copy().values():
            if client.checkpoints is not None:
                client.checkpoints.close()
