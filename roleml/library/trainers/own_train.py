"""The task `train2` for subclasses of `EpochTrainer` that override only `train`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.types import Args, Payloads
from roleml.library.data.generic.counting import count_samples
from roleml.library.models.arrays import named


def answer_with_own_train(cls: type) -> None:
    """Let a new subclass that has overridden only `train` answer `train2` with that method."""
    task = Task("train2", checkpoint=True, self_contained=True)(_train2_by_train)
    setattr(cls, "_train2", task)  # noqa: B010  # not typed


def _train2_by_train(self: Any, caller: RoleInstanceID, args: Args, payloads: Payloads) -> Any:
    """Answer a coordinator with the result of a subclass's own `train`, which does not expect a model."""
    for name, given in {**args, **payloads}.items():
        self.require(
            given is None or name not in ("algorithm", "updates", "state"),
            f"{self.id} has a 'train' of its own, which cannot use the option {name!r} of {caller}; remove "
            "that option, or override 'train2' instead",
        )
    self._accept_steps(caller, None)
    options = {**args, **payloads}
    update = options.pop("update", None)
    if self.dataset.implemented and count_samples(self.dataset()) == 0 and not self._data_size(caller):
        return {"update": None, "data_size": 0}
    if update is not None:
        with self.lock:
            self._receive(caller, update)
            self.replaced_params = frozenset()
    trained = self.train(caller, options, {})  # as a handler
    if isinstance(update, Mapping) and isinstance(trained, Mapping):
        kept = (self._param_loader.names or named(self.model().get_params()).keys()) - update.keys()
        trained = {name: value for name, value in trained.items() if name not in kept}
    answer = {"update": trained, "data_size": self._data_size(caller)}
    return answer if _form(trained) == _form(update) else {**answer, "own_form": True}


def _form(params: Any) -> Any:
    """Return the names and shapes in parameters."""
    return {name: _form(value) for name, value in named(params).items()} or tuple(
        getattr(params, "shape", ())
    )
