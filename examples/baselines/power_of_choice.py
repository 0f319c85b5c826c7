"""Power-of-choice: the server draws a few candidates, and selects those on whose data its model is worst.

Cho, Wang and Joshi, "Client Selection in Federated Learning: Convergence Analysis and Power-of-Choice
Selection Strategies", 2020 (arXiv:2010.01243).

This is the variant pow-d, in which each candidate measures the loss on all its training samples. Candidates
are drawn in proportion to their sizes, so the server takes a mean without weights. A selected client gets the
model a second time, with its task to train, and both transfers count as bytes.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass
from typing import Annotated, Any

import roleml.essentials as rml
from roleml.library.architectures import ClientNames, Option, Server, Setup
from roleml.library.rounds import ClientPool
from roleml.library.trainers import EpochTrainer

Client = rml.RoleInstanceID


class LossSelector(rml.Role):
    """A replacement for the role `client-selector`.

    `select_client` has no parameter `probability`, so a coordinator with Poisson sampling rejects this role.
    """

    def __init__(self, candidates: int | None = None) -> None:
        super().__init__()
        self.candidates = candidates
        self.pool = ClientPool(self)
        self.sizes = {}
        self.draws = 0

    @rml.Service(expand=True)
    def select_client(
        self, _: rml.RoleInstanceID, count: int = 1, without: Collection[Client] = ()
    ) -> list[Client]:
        clients = sorted(self.pool.all() - set(without))
        self.sizes.update(self.ask("count-samples", [each for each in clients if each not in self.sizes]))
        candidates = self.draw([each for each in clients if self.sizes.get(each)], count)
        losses = self.ask("measure-loss", candidates, params=self.call("coordinator", "get-model"))
        return sorted(sorted(losses), key=losses.get, reverse=True)[:count]

    def draw(self, clients: list[Client], count: int) -> list[Client]:
        """Draw the candidates for a cohort of `count`, by their sizes and without replacement."""
        wanted = self.candidates or 2 * count
        self.require(wanted >= count, f"'candidates' is {wanted}; write at least {count}, the cohort's size")
        self.draws += 1
        generator = random.Random(f"{self.ctx.seed}/{self.draws}")
        return sorted(clients, key=lambda client: generator.expovariate(self.sizes[client]))[:wanted]

    def ask(self, task: str, clients: list[Client], **payloads: Any) -> dict[Client, Any]:
        """Return the clients' answers to a task. Leave out the clients that go offline."""
        values = {}
        for answer in self.pool.ask(task, dict.fromkeys(clients, rml.Message({}, payloads))):
            if answer.error is None:
                values[answer.client] = answer.value
            elif not answer.lost:
                raise answer.error
        return values

    @rml.MemberHandler("client")
    def on_client(self, client: Client, change: Any) -> None:
        self.pool.record(client, change)

    def state_dict(self) -> dict[str, Any]:
        return {"draws": self.draws}

    def load_state_dict(self, state: Any) -> None:
        self.draws = state["draws"]


class LossReporter(EpochTrainer):
    """A trainer that tells its size and its loss, unless noise or secure aggregation hide them.

    It does not declare `honours`, so a site with a rule such as `min_count` refuses it.
    """

    @rml.Task(expand=True)
    def count_samples(self, _: rml.RoleInstanceID) -> int:
        self.require_public()
        return len(self.dataset())

    @rml.Task(expand=True, checkpoint=True)  # the pass advances the shuffling
    def measure_loss(self, _: rml.RoleInstanceID, params: Any) -> float:
        self.require_public()
        with self.lock:
            self.model().set_params(params)
            return self.model().test(self.dataset())["loss"]


@dataclass
class PowerOfChoice(Server):
    """The usual server with these two roles, for the option `architecture`."""

    candidates: Annotated[int | None, Option("the paper's d; by default twice the cohort", minimum=1)] = None

    supports = frozenset({"client-algorithm", "optimizer", "merger", "rounding", "selection", "per-round"})
    reasons = {
        **dict.fromkeys(["noise", "records", "secure-sum"], "its selector needs each candidate's loss"),
        "deadline": "its selector waits for all candidates",
    }

    def build(self, setup: Setup) -> dict[str, Any]:
        if setup.per_round is None:
            raise ValueError("power-of-choice selects a cohort; set 'per_round'")
        layout = super().build(setup)
        server = layout["roles"]["server"]
        server["client-selector"] = setup.role(LossSelector, candidates=self.candidates)
        if "merger" not in setup.uses:
            server["aggregator"].update({"class": "aggregator", "impl": {"merger": "average"}})
        layout["roles"][ClientNames.ALL]["trainer"] = setup.trainer("server", role_class=LossReporter)
        return layout
