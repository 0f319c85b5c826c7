"""What federated learning does with each entry of a model's parameters.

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

__all__ = ["Entries", "Votes", "digest_of", "in_form", "integers_in"]


class Entries:
    """The kinds of the entries of a model.

    The entries of a list have their positions as names: see `named`. A merger gets a list as a whole.
    """

    def __init__(self, kinds: Mapping[str, Kind] | None = None, normalisation: Collection[str] = ()) -> None:
        self.kinds = dict(kinds or {})
        self.normalisation = frozenset(normalisation)
        """The names of the entries of batch normalisation."""

    @staticmethod
    def of(model: Any, *, tied: bool = True) -> Entries:
        """Return the entries that a model describes, or those of the torch modules that it consists of.

        Without `tied`, a second name has the kind of the first one, for callers that send all names. So it
        has in a model without a description, whose `set_params` may need all names.
        """
        kinds = dict(model.param_kinds()) if isinstance(model, ParametersDescribed) else {}
        found = {}
        if "torch" in sys.modules:
            from roleml.library.models.torch.kinds import origins

            found = origins(model, kinds or named(model.get_params()))
        layers = {_layer(name) for name, kind in kinds.items() if kind == "statistics" and name not in found}
        normalisation = [
            *(name for name, origin in found.items() if origin.normalises),
            *(name for name in kinds if _layer(name) in layers),
        ]
        described = {name: kind for name, kind in kinds.items() if tied or kind != "tied"}
        return Entries({name: origin.kind for name, origin in found.items()} | described, normalisation)

    def kind(self, name: str, value: Any) -> Kind:
        """Return the kind of an entry. Without a description, floats are trained, and all else is not."""
        return self.kinds.get(name) or ("trained" if any(map(is_float, leaves(value))) else "other")

    def sent(self, params: Any) -> Any:
        """Return the parameters without second names, since tied weights travel once."""
        if not isinstance(params, Mapping) or "tied" not in self.kinds.values():
            return params
        return {name: value for name, value in params.items() if self.kinds.get(name) != "tied"}

    def trained(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the entries that are trained."""
        return {name: value for name, value in params.items() if self.kind(name, value) == "trained"}

    def statistics(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the entries that are statistics."""
        return {name: value for name, value in params.items() if self.kind(name, value) == "statistics"}

    def untrained(self, params: Any) -> dict[str, Kind]:
        """Return the kinds of the entries that may have floats, but are not trained."""
        return {
            name: self.kinds[name]
            for name, value in named(params).items()
            if self.kinds.get(name, "trained") != "trained" and (is_float(value) or not is_numeric(value))
        }

    def without_form(self, params: Any) -> list[str]:
        """Return the names of the entries that may become any value, such as a history in extra state."""
        if not isinstance(params, Mapping):
            return []
        return [name for name in params if self.kinds.get(name) == "other" and not is_numeric(params[name])]

    def split(self, update: Any) -> tuple[Any, dict[str, Any]]:
        """Return the entries that a merger gets, and the others."""
        if not isinstance(update, Mapping):
            return update, {}
        others = {
            name: value
            for name, value in update.items()
            if (type(value) is float or not is_float(value))
            and (self.kind(name, value) == "other" if self.kinds else not is_numeric(value))
        }
        return {name: value for name, value in update.items() if name not in others}, others


class Votes:
    """The values of entries that are not merged, such as counters. Each client has one vote for each entry.

    A single client can therefore not change them, and they do not depend on the order of the answers.
    """

    def __init__(self) -> None:
        self._counts: dict[str, Counter[bytes]] = {}
        self._values: dict[bytes, Any] = {}

    def add(self, others: Mapping[str, Any], count: int = 1) -> None:
        """Count the values of a client, or of `count` clients."""
        for name, value in others.items():
            digest = digest_of(value)
            self._counts.setdefault(name, Counter())[digest] += count
            self._values[digest] = value

    def counts(self) -> list[tuple[str, Any, int]]:
        """Return each name and value with its number of votes."""
        return [
            (name, self._values[key], n) for name, counts in self._counts.items() for key, n in counts.items()
        ]

    def result(self) -> dict[str, Any]:
        """Return the most frequent value of each entry."""
        return {
            name: self._values[max(counts, key=lambda digest: (counts[digest], digest))]
            for name, counts in self._counts.items()
        }


def integers_in(update: Any, before: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the integers and booleans of an update that are also in `before`, if it is not None."""
    if not isinstance(update, Mapping):
        return {}
    return {
        name: value
        for name, value in update.items()
        if is_numeric(value) and not is_float(value) and (before is None or name in before)
    }


def in_form(merged: Any, like: Any) -> Any:
    """Return merged integers or booleans in the type that they had, if they are still such numbers."""
    if is_float(like) or not is_numeric(like):
        return merged
    array, kind = as_array(merged), as_array(like).dtype
    with np.errstate(invalid="ignore"):
        whole = array.astype(kind)
    if not np.array_equal(whole, array):
        return merged  # such as a mean of 3 and 4
    if is_tensor(like):
        return merged.to(like.dtype).to(like.device)
    return whole if isinstance(like, np.ndarray | np.generic) else whole.item()


def _layer(name: Any) -> str:
    return str(name).rpartition(".")[0] or str(name)


def digest_of(value: Any) -> bytes:
    """Return a checksum of parameters."""
    digest = hashlib.blake2b(digest_size=16)
    if isinstance(value, Mapping | list | tuple):
        digest.update(repr(list(value) if isinstance(value, Mapping) else len(value)).encode())
        for each in value.values() if isinstance(value, Mapping) else value:
            digest.update(digest_of(each))
    elif is_numeric(value):
        array = as_array(value)
        digest.update(f"{array.dtype.str}{array.shape}".encode())
        digest.update(np.ascontiguousarray(array).tobytes())
    else:
        digest.update(repr(value).encode())
    return digest.digest()
