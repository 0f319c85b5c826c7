"""Construction of a model from its configuration (a role's element `model`), outside an actor."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from roleml.core.actor import rng_state
from roleml.library.models.turns import offloading_idle_models
from roleml.shared.collections.nested import value_at
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

RESTORING = "roleml.library.models.files.restoring"


def build_model(element: Mapping[str, Any]) -> Any:
    """Construct a model from its configuration, and leave the global random generators as they were.

    `element` has the key `class` or `constructor`, and optionally `constructor_args`.
    A torch model waits on the CPU while it does not compute: see `keep_on_device`.
    """
    constructor = as_definition(element.get("class") or element["constructor"])
    arguments = element.get("constructor_args") or {}
    with rng_state.seeded("model"), offloading_idle_models():
        if _constructor_options(element).get("objects"):
            arguments = with_objects(arguments)
        return constructor(**arguments)


def with_restoring(element: dict[str, Any], **options: Any) -> dict[str, Any]:
    """Return a copy of a model's configuration whose constructor is `files.restoring`, with `options`.

    For example, `with_restoring(element, file="model.npz")` configures a model that starts from the weights
    in that file. Options from an earlier call are kept.
    """
    options = {"model": element["class"], **_constructor_options(element), **options}
    return {**element, "constructor": {"type": RESTORING, "options": options}}


def _constructor_options(element: Mapping[str, Any]) -> dict[str, Any]:
    """Return `element["constructor"]["options"]` of a model's configuration, or `{}` if it has none."""
    return dict(value_at(element, "constructor", "options") or {})


def is_instance_by_name(value: Any, module: str, cls: str) -> bool:
    """Tell whether `value` is an instance of the class `cls` of `module`, without importing that module.

    An example is `is_instance_by_name(value, "torch.nn", "Module")`.
    """
    return module in sys.modules and isinstance(value, getattr(sys.modules[module], cls))
