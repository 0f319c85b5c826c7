"""The memory that a model needs in a run, as far as it follows from the size of its weights."""

from __future__ import annotations

from typing import Any, NamedTuple

from roleml.library.models.elements import is_instance_by_name

#: The copies of a model at a server: the model, its sum in double precision, the sent model and the new one.
SERVER_COPIES = 5
#: The measured copies besides the training clients, if a run also has older models, aggregators or peers.
COPIES_BY_ROUND_SHAPE = {"turns": 9, "groups": 9, "neighbours": 9}


class Footprint(NamedTuple):
    """The sizes of a model. They leave out activations, and frozen weights that are not sent."""

    #: the parameters that travel in a round
    params_bytes: int = 0
    #: the state of a client's optimiser, or 0 if it is unknown
    optimizer_bytes: int = 0
    #: the copies of the parameters that a run needs to merge them
    server_copies: int = SERVER_COPIES

    @staticmethod
    def of(model: Any, round_shape: str = "star") -> Footprint:
        """Measure a model, which need not have been trained, for an architecture with this `RoundShape`."""
        from roleml.library.models.parameters import params_to_read, size_of  # needs NumPy

        params_bytes = size_of(params_to_read(model))
        optimizer_bytes = 0
        if is_instance_by_name(model, "roleml.library.models.torch.base", "SimpleTorchModel"):
            for group in getattr(getattr(model, "optimizer", None), "param_groups", ()):
                moments = 2 if "betas" in group else bool(group.get("momentum"))
                optimizer_bytes += moments * size_of(group["params"])
        return Footprint(params_bytes, optimizer_bytes, COPIES_BY_ROUND_SHAPE.get(round_shape, SERVER_COPIES))

    @property
    def server_bytes(self) -> int:
        """The peak memory of the roles that merge models."""
        return self.server_copies * self.params_bytes

    @property
    def client_bytes(self) -> int:
        """The weights, the gradients and the optimiser's state of a client while it trains."""
        return 2 * self.params_bytes + self.optimizer_bytes
