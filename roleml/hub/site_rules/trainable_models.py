"""The models that a site with `min_count` trains for a user whose code it does not trust.

A unit that learns from one row has that row in its weights. The model `mlp` prevents that. Other models
whose units can do so need the owner's `allow`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import Any

from roleml.hub.site_rules.rules import MIN_COUNT_WITH_KEYS
from roleml.names import SHORT_NAMES, current_name
from roleml.runs.config_reader import element_of
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import mapping_at

#: The classes with hidden units, and the linear models that make a step for each single row. A module may
#: have imported a class, so only the last part of a name tells which one it is.
_UNGUARDED = re.compile(r"\w*(MLP|LeNet5|VGG|Perceptron|RBM|PassiveAggressive|SGD[A-Z])\w*")
_SINGLE_LAYER = re.compile(r"(Lazy)?(Linear|Conv\dd)")
#: With more outputs, one whose class the site lacks can learn from the single row that it fits best.
_MOST_OUTPUTS = 2
#: With batches of hardly more rows than a unit needs, most units would never learn.
_BATCH_FACTOR = 1.5


def unguarded_models(role: Any) -> Iterator[str]:
    """Yield the written names of the classes in a role's model that can learn from a single row."""
    arguments = mapping_at(element_of(role, "model"), "constructor_args", "arguments")
    outputs = arguments.get("out_features", arguments.get("out_channels"))
    has_few_outputs = isinstance(outputs, int) and outputs <= _MOST_OUTPUTS
    for written in _names_in_model(role):
        name = SHORT_NAMES.get(written, written)
        package = name.partition(".")[0]
        cls = name.rpartition(".")[2]
        if _is_mlp(name) or package not in ("roleml", "sklearn", "torch") or package == name:
            continue
        if _SINGLE_LAYER.fullmatch(cls):
            is_unguarded = not has_few_outputs
        elif name.startswith("torch.nn."):
            is_unguarded = not cls.endswith("Loss")
        else:
            is_unguarded = bool(_UNGUARDED.fullmatch(cls))
        if is_unguarded:
            yield written


def smallest_batch_to_learn(role: Any, least_rows: int) -> int:
    """Return the batch size from which a role's `mlp` learns although its hidden units need `least_rows`.

    The result is 1 for other models. `benchmarks/hub/hidden_units.py` measures these limits.
    """
    hidden = element_of(role, "model", "constructor_args", "hidden")
    layers = len(hidden) if isinstance(hidden, list) else 1
    if not layers or not any(map(_is_mlp, _names_in_model(role))):
        return 1
    if layers == 1 and least_rows <= MIN_COUNT_WITH_KEYS:
        return 1
    return math.ceil(_BATCH_FACTOR * max(least_rows, MIN_COUNT_WITH_KEYS))


def _names_in_model(role: Any) -> list[str]:
    """Return all strings in the configuration of a role's model, any of which may name a class."""
    values = values_in({"model": element_of(role, "model")})
    return list(dict.fromkeys(each.value for each in values if isinstance(each.value, str)))


def _is_mlp(name: str) -> bool:
    return current_name(SHORT_NAMES.get(name, name)) == current_name(SHORT_NAMES["mlp"])
