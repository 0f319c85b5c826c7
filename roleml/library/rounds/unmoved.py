"""The warning about trained weights that the first round has not moved."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.advisories import OptionalSearch
from roleml.library.models.arrays import as_array, is_float, named
from roleml.library.models.entries import digest_of
from roleml.library.models.parameters import params_to_read
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.server_step import ServerStep
from roleml.library.updates.step import Stage
from roleml.shared.units import some_of

#: steps for updates that may leave out the change of a whole layer
_LOSSY = (Stage.SELECT, Stage.ROUND, Stage.SUM)


class UnmovedWeights:
    """The checksums of a model's trained weights at the start of a run, until they have moved."""

    def __init__(
        self, model: Any, step: ServerStep, logger: logging.Logger, *, is_lossy: bool = False
    ) -> None:
        """`is_lossy` is True if the server itself may put off the change of a whole layer."""
        self._is_lossy = is_lossy
        self._step = step
        self._logger = logger
        self._digests: dict[str, Any] = {}
        self._moved: set[str] = set()
        #: Weights of zeros, such as LoRA's matrix B, stop other layers' gradients until they have moved.
        self._zeros: set[str] = set()
        self._record(model)

    @OptionalSearch("the unchanged weights")
    def _record(self, model: Any) -> None:
        trained = self._step.entries.trained(_entries_of(model))
        self._zeros = {
            name
            for name, value in trained.items()
            if is_float(value) and not str(name).endswith("bias") and not as_array(value).any()
        }
        self._digests = {name: digest_of(value) for name, value in trained.items()}

    @OptionalSearch("the unchanged weights")
    def check(self, model: Any, this: Round) -> None:
        """Warn once of the weights that have not moved, after the first round that should have moved them."""
        if not self._digests or not (this.answers or this.late_answers):
            return
        entries = _entries_of(model)
        moved = {name for name, before in self._digests.items() if digest_of(entries.get(name)) != before}
        self._moved |= moved
        self._digests = {name: digest for name, digest in self._digests.items() if name not in moved}
        if moved & self._zeros:
            return  # the next round tells
        # the clients keep the weights that are not sent, as with FedBN
        unmoved = [name for name in self._digests if not isinstance(this.sent, Mapping) or name in this.sent]
        self._digests = {}
        if unmoved and not self._moved:
            self._logger.warning(
                "round %d changed none of the model's weights (%s); %s",
                this.shown,
                some_of(list(map(str, unmoved))),
                _advice_for(model),
            )
        elif names := self._unexplained_weights(unmoved):
            self._logger.warning(
                "after round %d, these trainable weights are unchanged: %s; check that the loss depends on "
                "them and that the optimiser has them, or freeze them with requires_grad_(False)",
                this.shown,
                some_of(names),
            )

    def _unexplained_weights(self, unmoved: Collection[str]) -> list[str]:
        """Return the unmoved weights that have no ordinary explanation, given that others have moved."""
        if self._is_lossy or any(spec.cls.stage in _LOSSY for spec in self._step.updates.specs):
            return []
        described = [name for name in unmoved if self._step.entries.kinds.get(name) == "trained"]
        # a bias before a normalisation has no gradient, and a scale of 1 may be too coarse for a small step
        return [str(name) for name in described if _partner_of(str(name)) not in self._moved]


def _partner_of(name: str) -> str | None:
    """Return the name of the bias that belongs to a weight, or the reverse."""
    if name.endswith("bias"):
        return name.removesuffix("bias") + "weight"
    if name.endswith("weight"):
        return name.removesuffix("weight") + "bias"
    return None


def _advice_for(model: Any) -> str:
    """Return the likely cause of a round that has changed no weight."""
    if "gradient_scaler" in getattr(model, "saved_parts", dict)():
        return "with fp16, each client may skip its first steps; if that goes on, use 'precision: bf16'"
    return (
        "check that the learning rate is not 0, and that the training steps an optimiser of the model that "
        "it gets, not of another copy"
    )


def _entries_of(model: Any) -> Mapping[str, Any]:
    """Return a model's parameters by name, without copying them if possible."""
    params = params_to_read(model)
    return named(params) or {"params": params}
