"""A client's personal model, which its algorithm keeps as `personal`, and its personal layers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from roleml.core.role.types import Stateful
from roleml.library.algorithms import Algorithm
from roleml.library.declarations import declared
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.models.entries import Entries


def require_personal_form(model: Any, personal: Any, needed_keys: Collection[Any] = ()) -> None:
    """Raise TypeError if an algorithm's `personal` is clearly not a state of this model.

    A state may lack some of the model's entries, but none of the `needed_keys`.
    """
    if personal is None:
        return
    if isinstance(model, Stateful):
        expected, advice = model.state_dict(), "local.model.state_dict()"
    else:
        expected, advice = model.get_params(), "local.params()"
    if not isinstance(expected, Mapping):
        return
    if not isinstance(personal, Mapping):
        found = f"has the type {type(personal).__name__}"
    elif personal.keys().isdisjoint(expected):
        found = f"lacks the entry {next(iter(expected), '')!r}"
    elif lacking := [key for key in expected if key in needed_keys and key not in personal]:
        found = f"lacks the entry {lacking[0]!r}"
    else:
        return
    raise TypeError(
        f"the algorithm's 'personal' {found}, so it is not a state of the client's model; "
        f"write 'self.personal = {advice}'"
    )


@contextmanager
def explaining_personal_form(model: Any, get_personal: Callable[[], Any]) -> Iterator[None]:
    """If a block fails to read a `personal` that has the wrong form, raise an error with the right one."""
    try:
        yield
    except (LookupError, TypeError, AttributeError) as error:
        require_personal_form(model, get_personal(), error.args if isinstance(error, KeyError) else ())
        raise


def personal_missing_in(state: Any, algorithm: Algorithm) -> Any:
    """Return the personal model that an algorithm declares, if its `state` lacks it. Else return None."""
    if algorithm.has_personal_model is not True:
        return None
    is_in_state = isinstance(state, Mapping) and any(each is algorithm.personal for each in state.values())
    return None if is_in_state else algorithm.personal


class KeptLayers:
    """Copies of a client's personal layers from the rounds that may become the result, by their labels."""

    def __init__(self) -> None:
        self.by_label: dict[str, dict[str, Any]] = {}

    def keep(self, model: Any, label: str, shared_names: Collection[str], others: Collection[str]) -> None:
        """Copy the entries of a model that are not shared. Of the older copies, only `others` stay."""
        shared = set(shared_names)
        if declared(model, "params_are_state_dict") and hasattr(model, "_params_in_memory"):
            params = model._params_in_memory()  # a simulation drops the shared weights of an idle torch model
        else:
            params = model.get_params()
        params = Entries.of(model).sent(params)
        layers = copy_to_disk({name: value for name, value in params.items() if name not in shared})
        self.by_label = {name: each for name, each in self.by_label.items() if name in others}
        self.by_label[label] = layers

    def state_dict(self) -> dict[str, Any]:
        """Return the entries for a trainer's checkpoint."""
        return {"kept_layers": dict(self.by_label)} if self.by_label else {}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Read a trainer's checkpoint."""
        self.by_label = dict(state_dict.get("kept_layers", {}))
