"""Models that simulated clients can use in turn, because a check tells whether a task has left a trace."""

from __future__ import annotations

import sys
from collections.abc import Collection
from typing import Any, Protocol

__all__ = ["Shared", "shared_form"]


class Shared(Protocol):
    """A new model, with a fingerprint of all that it holds except for the weights that tasks replace."""

    @property
    def model(self) -> Any: ...

    @property
    def fingerprint(self) -> bytes | None: ...

    def is_known_outside(self) -> bool:
        """Tell whether code may recognise this new model, or a part of it. Only its element may hold it."""

    def enter(self, modes: bytes | None) -> None:
        """Give the layers the modes of a client, or those of a new model."""

    def leave(self) -> tuple[bytes, bool]:
        """Return the modes of the layers, and whether the task has left any other trace than new weights."""

    def is_part_of(self, value: Any) -> bool:
        """Tell whether a value may refer to a part of this model."""

    def rest(self) -> None:
        """Prepare for a time without a task."""


def shared_form(model: Any, names: Collection[str]) -> Shared | None:
    """Return a new model with its check, for tasks that replace these weights. None if there is no check."""
    mlp = getattr(sys.modules.get("roleml.library.models.sklearn"), "MLPClassifierModel", None)
    if type(model) is mlp:
        return _SharedMLP(model) if model.get_params().keys() == set(names) else None
    if "torch" not in sys.modules:
        return None
    from roleml.library.models.torch.sharing import SharedModel

    return SharedModel.of(model, names)


class _SharedMLP:
    """The model `mlp`. New weights reset all of its own state, and it hands out only copies."""

    def __init__(self, model: Any) -> None:
        self.model = model
        self.fingerprint = self._attributes()

    def is_known_outside(self) -> bool:
        return False  # it runs only the library's code

    def enter(self, modes: bytes | None) -> None:
        pass

    def leave(self) -> tuple[bytes, bool]:
        return b"", self._attributes() != self.fingerprint

    def is_part_of(self, value: Any) -> bool:
        return True  # an own algorithm may keep the estimator, or change it

    def rest(self) -> None:
        pass

    def _attributes(self) -> bytes:
        """Return the names of the attributes, with the values of those that are numbers or texts."""
        own = vars(self.model).items()
        return repr([(name, isinstance(each, int | float | str) and each) for name, each in own]).encode()
