"""The part that all peers share: a model, its training, and its mean with the models of neighbours."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Task
from roleml.library.architectures.graphs import neighbours_in
from roleml.library.mergers.robust import merger_factory
from roleml.library.models.entries import Entries
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.accounting.scopes import measuring

PEER = "peer"
#: A sum needs the memory of several models, so the peers of one process take turns.
_ONE_SUM = threading.Lock()

PeerModels = Mapping[RoleInstanceID, Mapping[str, Any]]
"""Models by their senders. Each has its sender's `details`, and the compressed parameters as "update"."""


class GraphPeer(Role):
    """A role with its own model, and with neighbours in a graph.

    The role `trainer` of its actor trains its model. The relationship `peer` has the other peers.
    """

    def __init__(
        self, updates: Sequence[Any] = (), merger: Any = None, graph: Mapping[str, Any] | None = None
    ) -> None:
        """
        Args:
            updates: the steps between two peers.
            merger: a robust merger: see `merger_factory`.
            graph: the arguments of `neighbours_in`, if the relationship has all peers, and not only the
                neighbours.
        """
        super().__init__()
        self.graph = graph
        self.pool = ClientPool(self, PEER)
        self.merging = Aggregation(self, self.pool, merger=merger_factory(merger))
        self.steps = Pipeline(updates, merges=False)
        self.params: Any = None
        """The parameters of this peer's model. Replace them, and never change them in place."""
        #: the run to which this peer's model belongs
        self.run = ""

    @MemberHandler(PEER)
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        """Record that another peer has gone offline, or is online."""
        self.pool.record(peer, change)

    def neighbours(self) -> list[RoleInstanceID]:
        """Return this peer's neighbours in the graph, including those that are offline."""
        if self.graph is None:
            return sorted(self.pool.all())
        me = self.id.actor_name
        names = sorted({me, *(each.actor_name for each in self.pool.all())})
        return [RoleInstanceID(name, self.name) for name in neighbours_in(peers=names, **self.graph)[me]]

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint. A subclass adds its own."""
        return {"params": self.params, "run": self.run, "steps": self.steps.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        self.params = state_dict["params"]
        self.run = state_dict["run"]
        self.steps.load_state_dict(state_dict["steps"])

    def _join_run(self, observer: RoleInstanceID, run: str, kinds: Mapping[str, Any], **_: Any) -> None:
        """Fetch this peer's parameters from the observer, if the run is new or a restart has lost them."""
        self.merging.entries = Entries(kinds)
        if run != self.run:
            with measuring():  # peers can make the first weights from a common seed
                self.params = self.call_task(observer, "get-own-model").result()  # a task outlasts a restart
            self._forget_run()
            self.run = run
        self.steps.request(self.merging.entries.untrained(self.params))

    def _forget_run(self) -> None:
        """Drop the state of the previous run."""

    def _train(self, training: Mapping[str, Any], key: str = "") -> dict[str, Any]:
        """Let the actor's trainer train this peer's parameters. Return its answer without the update."""
        task = self.call_task("trainer", "train2", training, {"update": self.params}, key=key)
        answer = dict(task.result())
        self.params = self.merging.trained_params(answer, self.params, "gossip")
        del answer["update"]
        return answer

    def _packed_params(self) -> Any:
        """Return this peer's parameters with the run's compression."""
        return self.steps.pack(self.params, self.params, self)[0]


class BasePeer(GraphPeer):
    """The base class of `RoundPeer` and `ActivePeer`, with the means to write their algorithms.

    It inherits `params`, the parameters of its model, and `neighbours()`, which includes offline ones.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.age: float = 0
        """The samples on which the model has been trained. With noise for records, its trainings."""
        self.random = Random(0)
        """Random numbers that follow from the run's seed, this peer, and its round or turn."""
        self._step_number = 0

    def reachable(self) -> list[RoleInstanceID]:
        """Return the neighbours that are not known to be offline."""
        return sorted(set(self.neighbours()) - self.pool.away())

    def details(self) -> dict[str, Any]:
        """Return the values that travel with the model, such as its age. By default, there are none."""
        return {}

    def params_of(self, sender: RoleInstanceID, models: PeerModels) -> Any:
        """Return the decompressed parameters of one of the `models`. Raises ValueError if it is damaged."""
        return self.steps.unpack(models[sender]["update"], self.params, self, sender)

    def average(
        self, models: PeerModels, weights: Mapping[RoleInstanceID, float] | None = None, own_weight: float = 1
    ) -> list[RoleInstanceID]:
        """Replace this peer's model by its weighted mean with `models`, or by the result of the merger.

        Each weight is 1 by default. A damaged model is logged and left out. Return the senders of the others.
        """
        if not isinstance(weights, Mapping | None):
            raise TypeError(f"the weights are a {type(weights).__name__}; pass a dict by sender")
        if not models:
            return []
        with _ONE_SUM:
            total = self.merging.begin(self.params, self._step_number)
            if own_weight:
                total.add_model(self.id, self.params, own_weight)
            for peer in sorted(models):
                try:
                    params = self.params_of(peer, models)
                except ValueError as error:
                    self.logger.warning(
                        "round %d continues without %s: %s", self._step_number + 1, peer, error
                    )
                else:
                    total.add_model(peer, params, 1.0 if weights is None else weights[peer])
            if total.count < self.merging.fewest_updates():
                return []
            self.params = total.next_model()
            return [peer for peer in models if peer in total.round.answers]

    @Task(expand=True, self_contained=True)
    def show_model(self, _: RoleInstanceID, run: str) -> dict[str, Any]:
        """Give the observer the model to measure it. The answer is empty if a restart has lost it."""
        return {"model": self.params} if run == self.run else {}

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint. A subclass adds its own."""
        return {**super().state_dict(), "age": self.age}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        super().load_state_dict(state_dict)
        self.age = state_dict["age"]

    def _forget_run(self) -> None:
        super()._forget_run()
        self.age = 0

    def _begin_step(self, number: int, phase: str = "") -> None:
        """Seed `random` for a round or turn, so that a restart draws the same numbers."""
        self._step_number = number
        self.random = Random(f"{self.ctx.seed}/{self.id}/{number}{phase}")

    def _train(self, training: Mapping[str, Any], key: str = "") -> dict[str, Any]:
        answer = super()._train(training, key)
        if "epsilon_of_records" in answer:
            self.age += 1
        else:
            self.age += answer.get(
                "trained_samples", answer.get("data_size", 1) * training.get("num_epochs", 1)
            )
        return answer
