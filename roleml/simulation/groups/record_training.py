"""The local training of a simulated client that protects each record. Unlike `training`, it needs torch."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.core.role.exceptions import CallerError
from roleml.library.rounds.local_training import Request
from roleml.library.trainers.records import DEFAULT_DELTA, DEFAULT_NORM, PROTECTS_RECORDS, RecordPrivacy
from roleml.simulation.groups.training import ClientTraining


class RecordTraining(ClientTraining, RecordPrivacy):
    """The local training that gives the answers of a `RecordTrainer`, and takes that role's options."""

    can_be_stacked = False

    def __init__(
        self,
        *args: Any,
        epsilon: float,
        epochs: int,
        delta: float = DEFAULT_DELTA,
        norm: float = DEFAULT_NORM,
        **options: Any,
    ) -> None:
        super().__init__(*args, **options)
        self._set_budget(epsilon, epochs, delta, norm)

    def answer(self, model: Any, data: Any, request: Request) -> dict[str, Any]:
        return self._with_spent_epsilon(super().answer(model, data, request))

    def run(self, model: Any, data: Any, request: Request, prefix: str) -> dict[str, Any]:
        for metrics, seconds in self._private_epochs(
            self.workload, self, request.num_epochs, request.options
        ):
            self.log({**metrics, "seconds": seconds})
            self.event_counts["epoch-completed"] += 1
        return {}

    def require_public(self, *, within_sum: bool = False) -> None:
        raise CallerError(f"{self.workload.id} {PROTECTS_RECORDS}")

    def state_without_model(self) -> dict[str, Any]:
        return {**super().state_without_model(), "accountant": self.accountant.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.accountant.load_state_dict(state_dict["accountant"])
