"""E-Tree learning: clients form a tree, whose inner nodes average the models of their children.

Yang, Lu, Cao, Huang, Zhang, "E-Tree Learning: A Novel Decentralized Model Learning Framework for Edge AI",
IEEE Internet of Things Journal 8(14), 2021 (arXiv:2008.01553).
"""

from __future__ import annotations

from typing import Any

import roleml.essentials as rml
from roleml.library.conductor import Conductor
from roleml.library.data import IterableDataset
from roleml.library.mergers import ArrayDictAverager
from roleml.library.models import TestableModel
from roleml.library.rounds import Aggregation, ClientPool

__all__ = ["ELConductor", "ELCoordinator", "LayeredCollectiveAggregator"]


class LayeredCollectiveAggregator(rml.Role):
    """An inner node of the tree. Its children, trainers or other nodes, are related as ``source-<layer>``."""

    merger: rml.Factory[Any] = rml.Factory(object, default_constructor=ArrayDictAverager)
    step_completed = rml.Event()
    aggregation_completed = rml.Event()

    def __init__(self, layer: int = 0, num_steps: int = 1, deadline_s: float | None = None) -> None:
        super().__init__()
        self.num_steps, self.deadline_s = num_steps, deadline_s
        self.children = ClientPool(self, f"source-{layer}")
        self.aggregation = Aggregation(self, self.children, merger=self.new_merger)

    def new_merger(self) -> Any:
        return self.merger()  # elements are not available in `__init__`

    @rml.Task(expand=True)
    def train2(self, _: rml.RoleInstanceID, update: Any) -> dict[str, Any]:
        """Answer like a trainer, so that a parent need not know whether its children are leaves."""
        for step in range(self.num_steps):
            total = self.aggregation.begin(update, step)
            requests = total.requests(self.children.all())
            for answer in self.children.ask("train2", requests, timeout_s=self.deadline_s):
                total.add(answer)
            if not total.count:
                raise RuntimeError(f"no child of {self.id} has sent a model")
            update = total.next_model()
            self.step_completed.emit(args={"step": step})
        self.aggregation_completed.emit(args={"sources": sorted(total.round.answers)})
        return {"update": update, "data_size": total.samples, "metrics": total.metrics}


class ELCoordinator(rml.Role):
    """A role that begins each round at the root of the tree."""

    model: rml.Element[Any] = rml.Element(TestableModel)
    dataset: rml.Element[Any] = rml.Element(IterableDataset)
    round_completed = rml.Event()
    el_completed = rml.Event()

    @rml.Task(expand=True)
    def run(self, _: rml.RoleInstanceID, num_rounds: int = 10) -> Any:
        result = None
        for i in range(num_rounds):
            task = self.call_task("root", "train2", payloads={"update": self.model().get_params()})
            self.model().set_params(task.result()["update"])
            result = self.model().test(self.dataset())
            self.logger.info("round %d test result is: %s", i + 1, result)
            self.round_completed.emit(args={"round": i, "result": result})
        self.el_completed.emit()
        self.logger.info("EL is done!!!!")
        return result


class ELConductor(Conductor):
    def __init__(self) -> None:
        super().__init__("EL")
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self, num_rounds: int = 75) -> dict[str, Any]:
        """Train, and wait for the result."""
        result = self.call_task("coordinator", "run", {"num_rounds": num_rounds}).result()
        return {"rounds": num_rounds, **result}
