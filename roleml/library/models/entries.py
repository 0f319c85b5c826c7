"""The treatment of each entry of a model's parameters in federated learning.

An *entry* is one named value of `get_params()`, such as `fc.weight` or `norm.running_mean`.

The model tells the kind of its entries: see `ParametersDescribed`. All algorithms, mergers, server optimisers
and steps for updates follow this table:

| | `trained` | `statistics` | `other` | `tied` |
|---|---|---|---|---|
| steps for updates | clipped, noised, compressed | sent as they are | sent as they are | not sent |
| protected clients | send them with noise | keep them | keep them | |
| merger | merged | merged | floats are merged; of others, the value that most clients have | |
| algorithm, server optimiser | changed | as merged | as above | |
| late answers | their change, with `late_weight` | mean with `late_weight` | left out | |

Floats of the kind `other` are frozen weights. Usually they are equal at all clients, and so is their mean.
Without a description, the merger gets all numbers.
"""

from __future__ import annotations

import hashlib
import sys
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

import numpy as np

from roleml.library.models.arrays import as_array, is_float, is_numeric, is_tensor, leaves, named
from roleml.library.models.bases import Kind, ParametersDescribed
from roleml.shared.collections.frozen import FROZEN_DICT


class Entries:
    """A classification of a model's named parameters as "trained", "statistics", "other" or "tied".

    The entries of a list have their positions as names: see `named`. A merger gets a list as a whole.
    """

    def __init__(self, kinds: Mapping[str, Kind] | None = None, normalisation: Collection[str] = ()) -> None:
        """Store the classification of a model's parameters.

        Args:
            kinds: "trained", "statistics", "other" or "tied" for each parameter name.
            normalisation: the names of the parameters and buffers of batch normalisation layers.
        """
        self.kinds = dict(kinds or {})
        self.normalisation = frozenset(normalisation)
        """The names of the entries of batch normalisation."""

    @staticmethod
    def of(model: Any, *, tied: bool = True) -> Entries:
        """Classify each parameter of a model as "trained", "statistics", "other" or "tied".

        The model's own `param_kinds()` decides. Without that method, its torch modules are inspected.

        "tied" marks a second name of a shared weight. With `tied=False`, that name is classified like the
        first one, for callers that send all names. The same holds for a model without `param_kinds`, whose
        `set_params` may need all names.
        """
        if isinstance(model, ParametersDescribed):
            kinds = dict(model.param_kinds())
        else:
            kinds = {}
        torch_entries = {}
        if "torch" in sys.modules:
            from roleml.library.models.torch.entry_kinds import origins

            torch_entries = origins(model, kinds or named(model.get_params()))
        layers_with_statistics = {
            _layer_name(name)
            for name, kind in kinds.items()
            if kind == "statistics" and name not in torch_entries
        }
        normalisation = [
            *(name for name, origin in torch_entries.items() if origin.normalises),
            *(name for name in kinds if _layer_name(name) in layers_with_statistics),
        ]
        declared_kinds = {name: kind for name, kind in kinds.items() if tied or kind != "tied"}
        return Entries(
            {name: origin.kind for name, origin in torch_entries.items()} | declared_kinds, normalisation
        )

    def kind(self, name: str, value: Any) -> Kind:
        """Return whether the parameter `name` is "trained", "statistics", "other" or "tied".

        An unknown name is "trained" if its `value` has floating-point numbers, and "other" if not.
        """
        known_kind = self.kinds.get(name)
        if known_kind:
            return known_kind
        if any(map(is_float, leaves(value))):
            return "trained"
        return "other"

    def sent(self, params: Any) -> Any:
        """Return the parameters to send: `params` without the duplicate names of tied (shared) weights."""
        if FROZEN_DICT is not dict and type(params) is FROZEN_DICT:
            params = dict(params)  # a client that rebuilds a model from changes gets a dict
        if not isinstance(params, Mapping) or "tied" not in self.kinds.values():
            return params
        return {name: value for name, value in params.items() if self.kinds.get(name) != "tied"}

    def trained(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the subset of `params` that an optimiser trains, without buffers and frozen weights."""
        return {name: value for name, value in params.items() if self.kind(name, value) == "trained"}

    def statistics(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the subset of `params` that is measured on data, such as batch norm's running means."""
        return {name: value for name, value in params.items() if self.kind(name, value) == "statistics"}

    def untrained(self, params: Any) -> dict[str, Kind]:
        """Map the name of each untrained parameter to its category: "statistics", "other" or "tied".

        Integer and boolean parameters are left out, since their dtype already shows that they are untrained.
        """
        return {
            name: self.kinds[name]
            for name, value in named(params).items()
            if self.kinds.get(name, "trained") != "trained" and (is_float(value) or not is_numeric(value))
        }

    def without_form(self, params: Any) -> list[str]:
        """Return the names of the parameters that have no fixed shape or type to validate.

        These are the untrained values that are not numbers or arrays, such as a growing list in the extra
        state of a torch module.
        """
        if not isinstance(params, Mapping):
            return []
        return [name for name in params if self.kinds.get(name) == "other" and not is_numeric(params[name])]

    def split(self, update: Any) -> tuple[Any, dict[str, Any]]:
        """Split a client's parameters into `(values to merge, values to decide by majority vote)`.

        The second dict has what must not be averaged, such as counters, flags and strings. An update that is
        not a mapping is merged as a whole.
        """
        if not isinstance(update, Mapping):
            return update, {}
        others = {}
        for name, value in update.items():
            if type(value) is not float and is_float(value):
                continue  # floating-point arrays are always merged, even frozen ones
            if self.kinds:
                is_voted_on = self.kind(name, value) == "other"
            else:
                is_voted_on = not is_numeric(value)
            if is_voted_on:
                others[name] = value
        return {name: value for name, value in update.items() if name not in others}, others


class Votes:
    """A majority vote of the clients on each parameter that cannot be averaged, such as a counter.

    A single client can therefore not change them, and they do not depend on the order of the answers.
    """

    def __init__(self) -> None:
        """Start a majority vote on parameter values, with no votes yet."""
        self._counts: dict[str, Counter[bytes]] = {}
        self._values: dict[bytes, Any] = {}

    def add(self, others: Mapping[str, Any], count: int = 1) -> None:
        """Add `count` votes for each value in `others`, a client's non-averaged parameters by name."""
        for name, value in others.items():
            digest = digest_of(value)
            self._counts.setdefault(name, Counter())[digest] += count
            self._values[digest] = value

    def counts(self) -> list[tuple[str, Any, int]]:
        """Return `(parameter name, value, number of votes)` for each value that a client has sent."""
        return [
            (name, self._values[digest], votes)
            for name, counts in self._counts.items()
            for digest, votes in counts.items()
        ]

    def result(self) -> dict[str, Any]:
        """Return the value with the most votes for each parameter name. A checksum breaks ties."""
        return {
            name: self._values[max(counts, key=lambda digest: (counts[digest], digest))]
            for name, counts in self._counts.items()
        }


def integers_in(update: Any, before: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the integer and boolean parameters of a client's update, by name.

    If `before` is not None, only names that it also has are kept. Passing the result for the previous client
    thus finds the parameters that are integers at all clients.
    """
    if not isinstance(update, Mapping):
        return {}
    return {
        name: value
        for name, value in update.items()
        if is_numeric(value) and not is_float(value) and (before is None or name in before)
    }


def restore_integer_type(merged: Any, like: Any) -> Any:
    """Cast an averaged value back to the integer or boolean type of `like`, if that loses nothing.

    For example, 3.0 becomes 3, but 3.5 stays. If `like` has any other type, `merged` is returned as it is.
    """
    if is_float(like) or not is_numeric(like):
        return merged
    array = as_array(merged)
    dtype = as_array(like).dtype
    with np.errstate(invalid="ignore"):
        converted = array.astype(dtype)
    if not np.array_equal(converted, array):
        return merged  # such as a mean of 3 and 4
    if is_tensor(like):
        return merged.to(like.dtype).to(like.device)
    if isinstance(like, np.ndarray | np.generic):
        return converted
    return converted.item()


def _layer_name(name: Any) -> str:
    """Return the layer in a parameter's name: "block.norm" for "block.norm.weight"."""
    return str(name).rpartition(".")[0] or str(name)


def digest_of(value: Any) -> bytes:
    """Return a 16-byte hash of a value, such as an array, or nested mappings and lists of arrays."""
    digest = hashlib.blake2b(digest_size=16)
    if isinstance(value, Mapping):
        digest.update(repr(list(value)).encode())
        for item in value.values():
            digest.update(digest_of(item))
    elif isinstance(value, list | tuple):
        digest.update(repr(len(value)).encode())
        for item in value:
            digest.update(digest_of(item))
    elif is_numeric(value):
        array = as_array(value)
        digest.update(f"{array.dtype.str}{array.shape}".encode())
        digest.update(np.ascontiguousarray(array).tobytes())
    else:
        digest.update(repr(value).encode())
    return digest.digest()
