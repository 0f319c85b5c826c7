"""The compressed change from one model of a server to its next, and the only function that applies it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from roleml.core.role.base import Role
from roleml.library.declarations import declared
from roleml.library.models.bases import Kind
from roleml.library.models.entries import Entries
from roleml.library.models.parameters import size_of, validate_update
from roleml.library.updates.layout import Layout
from roleml.library.updates.pipeline import STEPS, Pipeline, StepSpec
from roleml.library.updates.rows import elementwise, lazy_if_long
from roleml.library.updates.selection import LowRank
from roleml.library.updates.step import Stage, Transfer
from roleml.messaging.codec import register_dataclass

_ONLY_FOR_UPDATES = {
    Stage.CHANGE: "the server computes the change of its model by itself",
    Stage.CLIP: "it limits the influence of a client",
    Stage.NOISE: "it hides the data of a client",
    Stage.SUM: "it hides a client's update among others, and all clients get the same model",
}


@register_dataclass
@dataclass(frozen=True)
class ModelChange:
    """All that the holder of a server's model needs to compute the next one."""

    steps: list[dict[str, Any]]
    """The `name`, the `options` and the `version` of each step that has encoded the change, in order."""
    untrained: dict[str, Kind]
    """The kinds of the floats that are not compressed: see `Layout`."""
    values: Any
    """The change of the trained numbers, after all steps."""
    extras: list[Any]
    """The value that each step needs for decoding, such as positions."""
    others: list[Any]
    """The values that travel whole, such as statistics and counters. Unchanged floats are None."""

    @property
    def nbytes(self) -> int:
        """The size of all arrays, in bytes."""
        return size_of([self.values, self.extras, self.others])


def why_not_for_downloads(spec: StepSpec) -> str:
    """Return why a step cannot encode the change of a server's model, or an empty string if it can."""
    cls = spec.cls
    if cls.stage in _ONLY_FOR_UPDATES:
        return _ONLY_FOR_UPDATES[cls.stage]
    if cls.private:
        return _ONLY_FOR_UPDATES[Stage.NOISE]
    if issubclass(cls, LowRank):
        return "its decoding multiplies matrices, which each machine rounds in its own way"
    if declared(cls, "call_of_merged") == "needed" or declared(cls, "_tells_senders"):
        return "it needs a receiver that merges the updates of a round"
    if not spec.options.get("feedback", True):
        return "the server always adds the lost part to its next change"
    return ""


def changed_model(model: Any, change: ModelChange, role: Role, permitted: Sequence[StepSpec] = ()) -> Any:
    """Return the parameters `model` after a change. The server and its clients get the same bits.

    Neither argument is modified. The result shares the values that travel whole with one of them.

    Args:
        change: it may come from a hostile server.
        role: the role at this end, for the steps.
        permitted: the user's own steps that may decode besides `STEPS`, as in `Sender.required`.

    Raises:
        ValueError: the change is invalid, does not fit the model, or has a step that is not available here.
    """
    try:
        pipeline = Pipeline([_permitted_step(step, permitted) for step in change.steps], of_changes=True)
        layout = Layout(model, change.untrained)
        if not isinstance(change.values, np.ndarray) or change.values.ndim != 1:
            raise TypeError("its values are not a row of numbers")
        if len(change.extras) != len(pipeline.steps):
            raise ValueError(f"it has {len(change.extras)} extras for {len(pipeline.steps)} steps")
        transfer = Transfer(role, layout, list(change.extras))
        with np.errstate(all="ignore"):  # numbers that are not finite are rejected below
            row = pipeline._decoded(change.values, transfer, 0, len(pipeline.steps))
            if row.shape != (layout.size,):
                raise ValueError(f"it has {row.size} numbers, and the model {layout.size}")
            params = layout.join(elementwise(np.add, lazy_if_long(row), layout.known), change.others)
        params = validate_update(params, model, unchecked=Entries(change.untrained).without_form(model))
        return _with_scalars(params, model)
    except (ValueError, TypeError, LookupError, ArithmeticError, AttributeError, ImportError) as error:
        raise ValueError(f"the change of the model cannot be applied: {error}") from error


def _with_scalars(value: Any, like: Any) -> Any:
    """Return parameters with a number wherever the model `like` has one, since an array has another hash."""
    if type(value) is dict and isinstance(like, Mapping):
        return {name: _with_scalars(item, like.get(name)) for name, item in value.items()}
    if type(value) is list and isinstance(like, list | tuple) and len(value) == len(like):
        return list(map(_with_scalars, value, like, strict=False))
    if isinstance(value, np.ndarray) and not value.ndim and isinstance(like, float | np.floating):
        return type(like)(value)
    return value


def _permitted_step(step: Mapping[str, Any], permitted: Sequence[StepSpec]) -> StepSpec:
    """Return the step that a message names, without an import. Raises ValueError if it may not decode."""
    name = step["name"]
    own = {spec.name: spec for spec in permitted if spec.name not in STEPS}
    if name not in STEPS and name not in own:
        raise ValueError(f"the step {name!r} is not permitted here")
    spec = StepSpec(name, own[name].cls if name in own else STEPS[name], step["options"])
    if name in own and spec.arguments != own[name].arguments:
        raise ValueError(f"the step {name!r} is permitted only as {own[name]}")
    if step["version"] != spec.cls.version:
        raise ValueError(f"it needs version {step['version']} of the step {name!r}, not {spec.cls.version}")
    if reason := why_not_for_downloads(spec):
        raise ValueError(f"the step {name!r} is not for downloads, since {reason}")
    return spec
