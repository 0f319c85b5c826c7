"""A trainer that protects each of its records, such as a patient, with differential privacy."""

from __future__ import annotations

import copy
import math
import time
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.library.declarations import declared
from roleml.library.floors import spend
from roleml.library.models.torch.hooks import count_forward_hooks
from roleml.library.models.torch.loss_terms import expects_term
from roleml.library.models.turns import on_device
from roleml.library.trainers.dp_sgd import check_model, train_privately
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.independence import check_independence
from roleml.library.trainers.local_steps import split_steps
from roleml.library.trainers.local_training import Request
from roleml.library.updates.accountant import Accountant, required_multiplier
from roleml.shared.errors import option_error
from roleml.shared.running_passes import RunningPass
from roleml.shared.training_time import pace_training

DEFAULT_DELTA = 1e-5
DEFAULT_NORM = 1.0


class RecordTrainer(EpochTrainer):
    """A trainer of torch models that adds noise in each step, and keeps the account of its own budget.

    It protects its records from the server, too. It reveals their number, and neither losses nor tests. Its
    `dataset` has the records as `dataset`, and a `batch_size`, like the batches of `data` or a `DataLoader`.
    """

    answers_in_sums = made_on_demand = trains_in_groups = True
    honours = EpochTrainer.honours
    reads_gradients = False
    _can_be_stacked = False
    #: the number of forward hooks that the model had before the algorithm got it
    __hooks_of_model = math.inf
    #: True if the last training found further hooks, which must not count as the model's in the next round
    __has_added_hooks = False

    def __init__(
        self,
        epsilon: float,
        epochs: int,
        delta: float = DEFAULT_DELTA,
        norm: float = DEFAULT_NORM,
        **options: Any,
    ) -> None:
        """
        Args:
            epsilon: the budget of each record. When it is spent, this role no longer changes the model.
            epochs: the number of epochs in all rounds, for which the budget has to last.
            delta: the probability with which the guarantee may fail.
            norm: the largest norm of a record's gradient.
            options: see `EpochTrainer`.
        """
        super().__init__(**options)
        for name, value in {"epsilon": epsilon, "epochs": epochs, "norm": norm}.items():
            if not 0 < value < math.inf:
                raise option_error(name, f"is {value}; write a number above 0")
        if not 0 < delta < 1:
            raise option_error("delta", f"is {delta}; write a small probability, such as 0.00001")
        self.epsilon = epsilon
        self.epochs = epochs
        self.norm = norm
        self.accountant = Accountant(delta)
        #: the noise multiplier, by the number of steps in a pass over the records, and in an epoch
        self._multipliers: dict[tuple[int, int], float] = {}
        self.__is_checked = False

    def _state_without_model(self) -> dict[str, Any]:
        return {**super()._state_without_model(), "accountant": self.accountant.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.accountant.load_state_dict(state_dict["accountant"])

    def require_public(self) -> None:
        self.require(False, f"{self.id} protects its records, and sends nothing but updates with noise")

    def _require_visible_batches(self) -> None:
        self.require(
            False,
            f"{self.id} uses record-level DP, so an algorithm gets neither batches nor the outputs of "
            "layers; use one that only reads weights and gradients, such as fedprox",
        )

    def _accept_steps(self, caller: RoleInstanceID, steps: Sequence[Mapping[str, Any]] | None) -> None:
        super()._accept_steps(caller, steps)
        if not self.__has_added_hooks:
            self.__hooks_of_model = self.__count_hooks()

    def __count_hooks(self) -> int:
        """Return the number of hooks on the module and the loss, which all see records."""
        model = self.model()
        return count_forward_hooks(getattr(model, "module", None), getattr(model, "criterion", None))

    def _take_part(self, request: Request) -> dict[str, Any]:
        answer = super()._take_part(request)
        if answer["update"] is None:
            return answer
        answer = {**answer, "epsilon_of_records": self._spent}
        is_for_own_peer = request.caller[0] == self.id[0]
        if is_for_own_peer:  # its observer may miss later turns, and then needs a bound
            answer["epsilon_budget"] = float(self.epsilon)
        return answer

    @property
    def _spent(self) -> float:
        """The epsilon so far. In secure sums it is the budget, since its digits reveal the number of rows."""
        return float(self.epsilon) if self.updates.summed else self.accountant.epsilon

    def _train(self, num_epochs: int, options: dict[str, Any], prefix: str) -> dict[str, Any]:
        """Train while the budget lasts, and report only the public metrics of each epoch."""
        model = self.model()
        batches = self.dataset()
        check_model(model)
        self.__has_added_hooks = self.__count_hooks() > self.__hooks_of_model
        if self.__has_added_hooks or expects_term(model.optimizer):
            self._require_visible_batches()
        if not (hasattr(batches, "dataset") and getattr(batches, "batch_size", None)):
            raise TypeError(
                f"{self.id} draws its own batches; give it the constructor 'data', or a DataLoader"
            )
        if not self.__is_checked:
            check_independence(model, batches.dataset)
            self.__is_checked = True
            own = getattr(type(model), "train", None)
            if own is not None and not declared(model, "trains_as_usual"):
                warn_once(
                    self.logger,
                    f"{own.__qualname__} is never called: to protect records, RoleML has its own training "
                    "loop, which uses only the model's module, optimiser and loss",
                )
        steps_per_pass = math.ceil(len(batches.dataset) / batches.batch_size)
        local_steps, options = split_steps(options)
        steps = local_steps or steps_per_pass
        for hyperparams in islice(self.planner().make_plan(num_epochs, **options), num_epochs):
            began_s = time.perf_counter()
            if (multiplier := self._spend(steps_per_pass, steps)) is None:
                warn_once(
                    self.logger, f"{self.id} has spent its epsilon of {self.epsilon:g}, and trains no more"
                )
                break
            self.current_epoch += 1
            with (
                on_device(model),
                model.adjusted(**hyperparams),
                RunningPass(self.id.actor_name, "training", lambda: steps),
            ):
                train_privately(model, batches.dataset, steps_per_pass, self.norm, multiplier, steps)
            pace_training(len(batches.dataset) * steps // steps_per_pass, time.perf_counter() - began_s)
            metrics = {"epsilon": self._spent}
            if not self.updates.summed:
                metrics["noise_multiplier"] = multiplier
            self.metrics.log(self.current_epoch + 1, **metrics, seconds=time.perf_counter() - began_s)
            self.epoch_completed.emit(args={**metrics, "epoch": self.current_epoch})
        return {}

    def _spend(self, steps_per_pass: int, steps: int) -> float | None:
        """Count an epoch of `steps`, and return its noise multiplier, or None if it exceeds the budget."""
        probability = 1 / steps_per_pass if steps_per_pass > 1 else None
        key = (steps_per_pass, steps)
        if key not in self._multipliers:
            self._multipliers[key] = required_multiplier(
                self.epsilon, self.accountant.delta, steps * self.epochs, probability
            )
        multiplier = self._multipliers[key]
        after = copy.deepcopy(self.accountant)
        for _ in range(steps):
            after.add(multiplier, ["record"], probability)
        if after.epsilon > self.epsilon * (1 + 1e-9):
            return None
        if not spend(multiplier, probability, steps):
            return None
        self.accountant = after
        return multiplier
