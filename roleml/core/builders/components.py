"""Component classes of RoleML 0.3 in a configuration. They are accepted, but the broker has replaced them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, cast

from roleml.core.builders.errors import Problems, WrongTypeError
from roleml.core.builders.resolve import MISSING, resolve

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


GroupMode = Literal["parallel", "sequential", "disabled"]

logger = logging.getLogger("roleml.actor")

# configuration key -> the kinds of components that are allowed for it
_KINDS = {
    "procedure_invoker": ("invoker", "messaging"),
    "procedure_provider": ("provider", "messaging"),
    "messaging_component": ("messaging",),
    "collective_implementor": ("collective",),
}

COMPONENT_KEYS = tuple(_KINDS)

# other keys of that version -> the reason why they have no effect
_UNUSED = {
    **dict.fromkeys(("address", "contacts"), "actors find each other through the broker"),
    **dict.fromkeys(("temp_dir", "base_image", "mounts"), "RoleML starts no containers"),
}

# the remaining effect of a component for group calls, by its mode
_GROUP_EFFECTS = {
    "sequential": "the members of a group are called one after the other",
    "disabled": "group calls are refused",
}

_lock = threading.Lock()
_announced: set[str] = set()


class Component(NamedTuple):
    """The remains of a component: its name, and the mode that it still selects (such as `'disabled'`)."""

    name: str
    mode: str | None


def find_component(value: Any, key: str, problems: Problems, *, within: KeyPath = ()) -> Component | None:
    """Return the component that the configuration at `within` has under `key`.

    Returns None if there is none, or if it is wrong, which is added to `problems`.
    """
    if value is None:
        return None
    path: KeyPath = (*within, key, "type") if isinstance(value, Mapping) else (*within, key)
    target = value["type"] if isinstance(value, Mapping) else value
    cls = resolve(target, path, problems)
    if cls is MISSING:
        return None
    # Checked by its attributes, because the package has the table of these classes, which is not imported
    # here.
    name, kind = getattr(cls, "legacy_name", None), getattr(cls, "kind", None)
    if not isinstance(cls, type) or not isinstance(name, str):
        instead = (
            "remove it" if key == "collective_implementor" else "choose the broker with the key 'broker'"
        )
        text = f"{target!r} is not one of the component classes that are accepted here; {instead} instead"
    elif kind not in _KINDS[key]:
        text = (
            f"{name} belongs to another key: it is of the kind {kind!r}, expected {' or '.join(_KINDS[key])}"
        )
    else:
        component = Component(name, getattr(cls, "mode", None))
        _announce(component, key)
        return component
    problems.add(path, text, WrongTypeError, at_value=True)
    return None


def unused_keys(config: Mapping[str, Any]) -> dict[str, str]:
    """Return a warning for each key of RoleML 0.3 in an actor's configuration that has no effect."""
    contacts = config.get("contacts")
    has_addresses = isinstance(contacts, Mapping) and any(contacts.values())  # a Conductor only lists names
    return {
        key: f"{key!r} has no effect, since {reason}; remove it"
        for key, reason in _UNUSED.items()
        if (has_addresses if key == "contacts" else config.get(key))
    }


def refuse_container(value: Any, problems: Problems, *, within: KeyPath = ()) -> None:
    """Add a problem if the key `containerize` asks for a container, which the actor would not get."""
    if value is True:
        text = "'containerize' is not available; remove it, and run the actor in an image of your own"
        problems.add((*within, "containerize"), text)


def messaging_is_disabled(components: list[Component]) -> bool:
    """Return True if messaging components are configured, and all of them are disabled."""
    return bool(components) and all(component.mode == "disabled" for component in components)


def group_mode(component: Component | None) -> GroupMode:
    """Return the mode of group calls. Without a component, they are parallel."""
    return "parallel" if component is None or component.mode is None else cast("GroupMode", component.mode)


def _announce(component: Component, key: str) -> None:
    name, mode = component
    with _lock:
        if name in _announced:
            return
        _announced.add(name)
    effect = _GROUP_EFFECTS.get(mode or "") if key == "collective_implementor" else None
    if effect is not None:
        logger.warning("%s is accepted: %s. Without %r, all are called at once", name, effect, key)
        return
    logger.warning("%s is accepted, but the broker does this work now: remove %r", name, key)
