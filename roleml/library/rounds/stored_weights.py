"""The weights of a coordinator's model in its checkpoints, and the check that a continued run has them."""

from __future__ import annotations

import copy
import logging
import zlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, cast

import numpy as np

from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.actor.elements import ElementInstance
from roleml.core.role.elements import Element
from roleml.core.role.types import Stateful
from roleml.library.models.arrays import as_array, is_numeric, leaves
from roleml.library.models.files import load_params
from roleml.library.models.parameters import params_to_read, views_of
from roleml.shared.paths import is_file

logger = logging.getLogger("roleml.actor")

#: the key in a coordinator's state, which the checkpoints of earlier releases lack
_KEY = "weights_of_round"


class StoredWeights:
    """The guard that keeps a run from continuing with other weights than those of its last round.

    A checkpoint has the model's parameters, since a user's `state_dict` may be absent, or have only the
    optimiser. Of a model that `allows_views`, which saves them itself and may be large, it has a checksum.
    """

    def __init__(self, element: Callable[[], Element[Any]]) -> None:
        """`element` returns the role's element `model`, which is implemented after the role is built."""
        self._get_element = element
        #: the checksum of the wrong weights that the model has had after loading; None if they were right
        self._wrong: int | None = None
        #: the entry of the checkpoint that could not be restored
        self._unrestored: Mapping[str, Any] | None = None

    @property
    def _element(self) -> ElementInstance[Any]:
        return cast("ElementInstance[Any]", self._get_element())

    def state_dict(self) -> dict[str, Any]:
        """Return the entry for the coordinator's state."""
        if self._are_lost() or not self._element.implemented:
            return {_KEY: self._unrestored}
        model = self._element()
        views = views_of(model)
        if views is not None and isinstance(model, Stateful):
            return {_KEY: {"checksum": _checksum(views)}}
        return {_KEY: {"params": copy.deepcopy(model.get_params())}}

    def restore(self, state: Mapping[str, Any], recover: Callable[[], Any], *, is_finished: bool) -> None:
        """Give the model the weights of a coordinator's `state`, after the model has loaded its own state.

        Args:
            recover: returns the parameters if another part of the state has them, and otherwise None.
            is_finished: True if the run has ended, so that the saved model has the same weights.
        """
        stored = state.get(_KEY)
        has_trained = is_finished or bool(state["progress"] and state["progress"].get("rounds_done"))
        if stored is None and not (has_trained and self._element.implemented):
            return
        was_built = self._element.resident is not None
        if stored is None:
            if self._recover_unsaved(recover, is_finished=is_finished):
                return
            if was_built:  # the program may have loaded them itself
                logger.warning(
                    "the checkpoint has no weights, so the run continues with those that your program has "
                    "given the model; unless they are of the last round, the earlier training is lost"
                )
                return
        elif self._restore_entry(stored, recover):
            return
        self._unrestored = stored
        self._wrong = self._current_checksum()
        if not was_built:
            self._element.swap(None)  # else the role's end would replace the saved model by this one

    def require_restored(self) -> None:
        """Raise CheckpointError if the model lacks the weights with which the checkpoint was saved."""
        if not self._are_lost():
            self._wrong = None
            return
        self._element.swap(None)
        if self._unrestored is None:
            reason = "an earlier version of RoleML saved no weights for a model without 'state_dict'"
        else:
            reason = (
                "the model has other weights than when its checkpoint was saved; check that its "
                "'set_params' and 'load_state_dict' restore all of them"
            )
        file = self._saved_model()
        if file is None:
            advice = "Begin a new run"
        else:
            advice = f"To train its saved model further, begin a new run with {file} as 'start_from'"
        raise CheckpointError(
            f"the run cannot be continued: {reason}. {advice}, "
            "and in a simulation choose another folder for checkpoints"
        )

    def _are_lost(self) -> bool:
        """Return True if neither `restore` nor a subclass of the coordinator has restored the weights."""
        if self._wrong is None:
            return False
        return self._element.resident is None or self._current_checksum() == self._wrong

    def _restore_entry(self, stored: Mapping[str, Any], recover: Callable[[], Any]) -> bool:
        """Restore the weights from a result of `state_dict`. Return False if the model still has others."""
        if "params" in stored:
            self._load(stored["params"])
            return _are_close(stored["params"], self._element().get_params())
        if self._current_checksum() == stored["checksum"]:
            return True
        self._load(recover())
        return bool(self._current_checksum() == stored["checksum"])

    def _recover_unsaved(self, recover: Callable[[], Any], *, is_finished: bool) -> bool:
        """Restore the weights for a checkpoint that has no entry for them. Return False if they are lost."""
        element = self._element
        is_saved = isinstance(element.resident, Stateful) or (element.serializable and element.deserializable)
        if is_saved and views_of(element()) is not None:
            return True
        params = recover()
        if params is not None:
            self._load(params)
            return True
        if is_saved:
            return True
        file = self._saved_model()
        if file is None or not is_finished:  # an interruption may have come in the middle of a round
            return False
        load_params(element(), file, complete=True)
        return True

    def _load(self, params: Any) -> None:
        """Give the model a copy of these parameters, unless they are None."""
        if params is None:
            return
        model = self._element()
        has_them = isinstance(model, Stateful) and self._current_checksum() == _checksum(params)
        if not has_them:  # `set_params` may reset the optimiser that the model has just restored
            model.set_params(copy.deepcopy(params))

    def _current_checksum(self) -> int:
        """Return the checksum of the weights that the model has now."""
        model = self._element()
        return _checksum(params_to_read(model))

    def _saved_model(self) -> Path | None:
        """Return the file of weights that the role has written when it last ended, if there is one."""
        file = self._element.destination
        if file is not None and file.suffix in (".npz", ".safetensors") and is_file(file):
            return file
        return None


def _checksum(params: Any) -> int:
    """Return a checksum of the numbers in a model's parameters. The order of the entries does not count."""
    arrays = (as_array(value) for value in leaves(params) if is_numeric(value))
    return sum(zlib.crc32(array.tobytes()) for array in arrays)


def _are_close(first: Any, second: Any) -> bool:
    """Return True if two models' parameters differ only by rounding, as after a conversion to float32."""
    if isinstance(first, Mapping) and isinstance(second, Mapping):
        return all(name in second and _are_close(value, second[name]) for name, value in first.items())
    if isinstance(first, list | tuple) and isinstance(second, list | tuple):
        return len(first) == len(second) and all(map(_are_close, first, second, strict=True))
    if not is_numeric(first) or as_array(first).dtype.kind != "f":
        return True
    if not is_numeric(second) or as_array(first).shape != as_array(second).shape:
        return False
    return np.allclose(as_array(first), as_array(second), atol=1e-6, equal_nan=True)
