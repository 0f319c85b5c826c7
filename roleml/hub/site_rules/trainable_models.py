"""The models that a site with `min_count` trains for a user whose code it does not trust.

A hidden unit that learns from one row has that row in its weights. The model `mlp` prevents that. Other
models with hidden units do not, so they need the owner's `allow`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from roleml.names import SHORT_NAMES, released_name
from roleml.runs.config_reader import element_of
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import value_at

# A module may have imported a class, so only the last part of a name tells which class it is.
_WITH_HIDDEN_UNITS = re.compile(r"\w*(MLP|LeNet5|VGG|Multilayer|RBM)\w*")
#: the classes of torch without hidden units: single layers, and losses
_SINGLE_LAYERS = re.compile(r"(Lazy)?(Linear|Conv\dd)|Identity|\w+Loss")
#: the linear models that make a step for each row, whatever the size of a batch
_STEPPING_BY_ROW = re.compile(r"(Base)?(SGD|PassiveAggressive)[A-Z]\w+|Perceptron")
#: Their other arguments, such as a large `alpha`, can make them forget all rows but the last.
_HARMLESS_ARGUMENTS = frozenset({"loss", "random_state"})


def unguarded_models(role: Any) -> Iterator[str]:
    """Yield the written names of the classes in a role's model that can learn from a single row."""
    arguments = element_of(role, "model", "constructor_args", "arguments") or ()
    for written in _names_in_model(role):
        name = SHORT_NAMES.get(written, written)
        package = name.partition(".")[0]
        cls = name.rpartition(".")[2]
        if _is_mlp(name) or package not in ("roleml", "sklearn", "torch") or package == name:
            continue
        if name.startswith("torch.nn."):
            is_unguarded = not _SINGLE_LAYERS.fullmatch(cls)
        elif _STEPPING_BY_ROW.fullmatch(cls):
            is_unguarded = not _HARMLESS_ARGUMENTS.issuperset(arguments)
        else:
            is_unguarded = bool(_WITH_HIDDEN_UNITS.fullmatch(cls))
        if is_unguarded:
            yield written


def has_guarded_hidden_units(role: Any) -> bool:
    """Return True if a role's model is an `mlp` with a hidden layer."""
    hidden = value_at(element_of(role, "model", "constructor_args"), "hidden")
    return hidden != [] and any(map(_is_mlp, _names_in_model(role)))


def _names_in_model(role: Any) -> list[str]:
    """Return all strings in the configuration of a role's model, any of which may name a class."""
    values = values_in({"model": element_of(role, "model")})
    return list(dict.fromkeys(each.value for each in values if isinstance(each.value, str)))


def _is_mlp(name: str) -> bool:
    return released_name(SHORT_NAMES.get(name, name)) == released_name(SHORT_NAMES["mlp"])
