"""One model object that many simulated clients use in turn, to save memory and time.

That is only right while a client's task changes nothing but the weights, so each task is checked.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from typing import Any, Protocol


class Shared(Protocol):
    """A model that simulated clients use in turn, with checks that no state passes between them."""

    @property
    def model(self) -> Any:
        """The model object that the simulated clients use in turn."""
        ...

    @property
    def fingerprint(self) -> bytes | None:
        """A snapshot of the unused model's state apart from its weights, or None if none can be taken."""
        ...

    def is_known_outside(self) -> bool:
        """Tell whether other code refers to this model or its layers, which makes sharing it unsafe.

        Call this before the model's first use. The one reference from its role's element does not count.
        """

    def enter(self, modes: bytes | None) -> None:
        """Prepare the shared model for a client's task: restore each layer's `training` flag.

        `modes` has a byte for each layer, as `leave` returned for this client. None means the initial flags.
        """

    def leave(self) -> tuple[bytes, bool]:
        """End a client's task. Return the layers' `training` flags, and whether other state has changed.

        New weights do not count. After any other change, the next client must not use this model.
        """

    def prepare_restoring(self) -> bool:
        """Make `restore` possible after the next task, or return False. Only the first call takes time."""

    def restore(self) -> None:
        """Undo a task as far as the model's `load_state_dict` does. The weights are those of any client."""

    def is_part_of(self, value: Any) -> bool:
        """Tell whether `value` may hold a reference to this model's layers or weights."""

    def release_weights(self) -> None:
        """Free the memory of large weights while no client uses the model. The next task replaces them."""


def wrap_for_sharing(model: Any, names: Collection[str]) -> Shared | None:
    """Wrap an unused model so that simulated clients can take turns with it.

    `names` are the parameters that each client's task overwrites. Return None if there is no way to check
    that this model carries no other state from one client to the next.
    """
    mlp_class = getattr(sys.modules.get("roleml.library.models.sklearn"), "MLPClassifierModel", None)
    if type(model) is mlp_class:
        if model.get_params().keys() != set(names):
            return None
        return _SharedMLP(model)
    if "torch" not in sys.modules:
        return None
    from roleml.library.models.torch.sharing import SharedModel

    return SharedModel.of(model, names)


class _SharedMLP:
    """The `Shared` wrapper of the model `mlp`. New weights reset all its state, and it returns copies."""

    def __init__(self, model: Any) -> None:
        """Wrap an unused `MLPClassifierModel`, and take a snapshot of its attributes."""
        self.model = model
        self.fingerprint = self._snapshot_attributes()

    def is_known_outside(self) -> bool:
        """Return False: no user code can refer to a new `mlp` model, which runs only the library's code."""
        return False

    def enter(self, modes: bytes | None) -> None:
        """Do nothing before a client's task, since this model has no training or evaluation mode."""

    def leave(self) -> tuple[bytes, bool]:
        """End a client's task. Return `b""` (no layer modes), and whether an attribute has changed."""
        return b"", self._snapshot_attributes() != self.fingerprint

    def prepare_restoring(self) -> bool:
        """Return False: a test saves and restores these few weights itself."""
        return False

    def restore(self) -> None:
        """Do nothing, since `prepare_restoring` returns False."""

    def is_part_of(self, value: Any) -> bool:
        """Return True: any value of a user's algorithm is assumed to hold a reference to this model."""
        return True

    def release_weights(self) -> None:
        """Do nothing: this model keeps its weights in memory between the tasks of clients."""

    def _snapshot_attributes(self) -> bytes:
        """Encode the model's attribute names, with the values of numbers and strings, to detect changes."""
        attributes = vars(self.model).items()
        return repr(
            [(name, isinstance(value, int | float | str) and value) for name, value in attributes]
        ).encode()
