"""The group trainer: a role that runs the tasks of many simulated clients, which are not actors."""

from __future__ import annotations

import threading
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from roleml.core.actor.reports import Report
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Task
from roleml.core.role.types import Message
from roleml.simulation.groups.client import Client, Surroundings
from roleml.simulation.groups.replies import Replies
from roleml.simulation.groups.states import States, restore
from roleml.simulation.groups.work import Work

if TYPE_CHECKING:
    from roleml.simulation.groups.stacked import Stacks


#: The name of the role in the actor of a group.
ROLE = "trainer"
#: Keys that a simulation adds to configurations: a group's clients, and each client's group trainer.
CLIENTS, GROUPS = "clients", "group_trainers"
#: Up to this number, all clients are made at the start. The report of the run then lists all of them.
FEW = 200


class GroupTrainer(Role):
    """A role that stands for many clients. A `ClientPool` sends it one task for all of them.

    Each client is the role that its configuration names, with its own name, data, seeds and state. It is made
    when it is first asked. Clients without a state in their model borrow one: see `Lender`.

    Args:
        configs: the configuration of each client's actor, by name.
    """

    def __init__(self, configs: Mapping[str, Mapping[str, Any]], surroundings: Surroundings) -> None:
        super().__init__()
        self._configs, self._surroundings = configs, surroundings
        self._replies: dict[str, Replies] = {}
        self._clients: dict[str, Client] = {}
        self._work: dict[str, Work] = {}
        self._stacks: Stacks | None = None
        self._making = threading.Lock()
        #: set this if the replies must have the states of the clients
        self.states: States | None = None

    def use_stacks(self, size: int) -> None:
        """Train the models of up to so many clients as one computation."""
        from roleml.simulation.groups.stacked import Stacks  # needs NumPy

        self._stacks = Stacks(self.client, size)

    def prepare(self) -> None:
        """Make the first client, so that errors come early. Make all if they are few, or have checkpoints."""
        for name in self._configs:
            if not self.client(name).keeps_checkpoints and len(self._configs) > FEW:
                break

    def adopt(self, configs: Mapping[str, Mapping[str, Any]], states: Mapping[str, bytes]) -> None:
        """Also stand for the clients of a lost group. Each continues from its checkpoint, or its `State`."""
        self._configs = ChainMap(dict(configs), self._configs)  # type: ignore[arg-type]  # it is only read
        for name, config in configs.items():
            if name in states:
                restore(self.client(name), states[name])
            elif config.get("checkpoint"):
                self.client(name)

    def client(self, name: str) -> Client:
        """Return a client. Make it if this is its first use."""
        if (found := self._clients.get(name)) is not None:
            return found
        with self._making:
            if name not in self._clients:
                self._clients[name] = Client(self._configs[name], self.ctx, self._surroundings)
            return self._clients[name]

    @Task(expand=True)
    def ask(
        self,
        caller: RoleInstanceID,
        call: str,
        channel: str,
        key: str,
        calls: Sequence[tuple[str, str, Mapping[str, Any], int]],
        payloads: Sequence[Mapping[str, Any]],
        terms: Mapping[int, Mapping[str, Any]],
    ) -> dict[str, Any]:
        """Run a task of some clients. Return their outcomes, or the first ones if they take much memory.

        Each of the `calls` has a client's actor and role, its args, and the index of its `payloads`. The
        updates for an index with `terms` come back as one sum.
        """
        from roleml.simulation.groups.summing import GroupSum  # needs NumPy

        if self.states and self.states.folder and not key:  # a lost sum could not be made again
            terms = {}
        sums = {i: GroupSum(self, payloads[i]["update"], each) for i, each in terms.items()}
        sum_of = {RoleInstanceID(actor, role): sums[i] for actor, role, _, i in calls if i in sums}
        self._replies[call] = Replies(sum_of, self.states, self._clients.get)
        messages = {RoleInstanceID(actor, role): Message(args, payloads[i]) for actor, role, args, i in calls}
        work = self._work[call] = Work(self.client, caller, channel, key, messages, self._stacks)
        work.served = self._replies[call].served
        return self._reply(call, work)

    @Task("continue", expand=True)
    def continue_call(self, _: RoleInstanceID, call: str) -> dict[str, Any]:
        """Return further outcomes of an earlier `ask`."""
        self.require(call in self._work, f"{self.id} has no open call {call}")
        return self._reply(call, self._work[call])

    def _reply(self, call: str, work: Work) -> dict[str, Any]:
        try:
            return self._replies[call].of(work.next_reply(), is_last=work.is_over)
        finally:
            if work.is_over:
                self._work.pop(call, None)
                self._replies.pop(call, None)

    def reports(self, own: Report) -> dict[str, Report]:
        """Return a report for each client that has been made, given that of this role's actor."""
        return {name: client.report(own) for name, client in self._clients.copy().items()}

    def describe(self, describe: Callable[[Mapping[str, Role]], Any]) -> dict[str, Any]:
        """Describe the roles of all clients. They have the same ones, so only the first is asked."""
        return dict.fromkeys(self._configs, describe(self.client(next(iter(self._configs))).roles))

    def close(self, timeout_s: float) -> None:
        """Cancel the work that nobody has fetched, and wait for it. Afterwards, no checkpoints are saved."""
        for work in list(self._work.values()):
            work.end(timeout_s)
        for client in self._clients.copy().values():
            client.close()
