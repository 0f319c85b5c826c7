"""Models that are built from the configuration of their element, outside an actor."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from roleml.core.actor import rng_state
from roleml.shared.collections.nested import value_at
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

__all__ = ["build_model", "is_a", "with_restoring"]

_RESTORING = "roleml.library.models.files.restoring"


def build_model(element: Mapping[str, Any]) -> Any:
    """Make the object of an element, without a change to the random generators."""
    make = as_definition(element.get("class") or element["constructor"])
    arguments = element.get("constructor_args") or {}
    with rng_state.seeded("model"):
        return make(**(with_objects(arguments) if _options_of(element).get("objects") else arguments))


def with_restoring(element: dict[str, Any], **options: Any) -> dict[str, Any]:
    """Return a model's element with further options of `restoring` as its constructor."""
    options = {"model": element["class"], **_options_of(element), **options}
    return {**element, "constructor": {"type": _RESTORING, "options": options}}


def _options_of(element: Mapping[str, Any]) -> dict[str, Any]:
    return dict(value_at(element, "constructor", "options") or {})


def is_a(value: Any, module: str, cls: str) -> bool:
    """Tell whether a value has a class of an optional package, without importing that package."""
    return module in sys.modules and isinstance(value, getattr(sys.modules[module], cls))
