"""Detection of changes that no checkpoint holds, because the role does not define how to save them."""

from __future__ import annotations

import copy
import logging
from collections import deque
from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.declarations import declarations_of
from roleml.core.role.types import Stateful

logger = logging.getLogger("roleml.actor")

_PLAIN = (bool, int, float, str, bytes, tuple, frozenset, set)
_CONTAINERS = (dict, list, set, deque)


class Unsaved:
    """A check for roles without ``state_dict`` whose attributes change while they run.

    There is one warning for each such role. The check detects changes inside dicts,
    lists, sets and deques, but not inside other objects. It skips the attributes that a role of the library
    names in `_transient_attributes`.
    """

    def __init__(self) -> None:
        self._before: dict[str, dict[str, Any]] = {}

    @OptionalSearch("the unsaved attributes of roles")
    def watch(self, name: str, role: object) -> None:
        """Remember the attributes of a role that is about to start."""
        if not isinstance(role, Stateful) and not has_nothing_to_save(type(role)):
            self._before[name] = {
                attribute: copy.copy(value) if isinstance(value, _CONTAINERS) else value
                for attribute, value in vars(role).items()
            }

    @OptionalSearch("the unsaved attributes of roles")
    def warn(self, roles: Mapping[str, object]) -> None:
        """Log the changes that the current checkpoint does not include."""
        for name, before in list(self._before.items()):
            role = roles.get(name)
            now = {} if role is None else dict(vars(role))
            for attribute in getattr(role, "_transient_attributes", ()):
                now.pop(attribute, None)
            changed = [key for key, value in now.items() if key not in before or _differ(value, before[key])]
            if changed and self._before.pop(name, None) is not None:
                logger.warning(
                    "checkpoints do not include %s of role %s, so they start from the beginning after a "
"resume: implement state_dict and load_state_dict in %s; leave both empty if there is "
"nothing to save",
                    ", ".join(changed), name, type(role).__qualname__,
                )  # fmt: skip


@OptionalSearch("the unsaved handlers of a role")
def warn_of_unsaved_handlers(name: str, role: object, handlers: Collection[str]) -> None:
    """Warn that no checkpoint follows these handlers of a `Stateful` role.

    There is no warning if any handler has `checkpoint=True`, since the role's author has then chosen them.
    """
    if not handlers or not isinstance(role, Role) or not isinstance(role, Stateful):
        return
    cls = type(role)
    table = declarations_of(cls)
    methods = (*cls.tasks.values(), *cls.services.values())
    if any(table.of(method).checkpoint for method in methods) or _is_empty(role.state_dict):
        return
    warn_once(
        logger,
        f"role {name} is not saved after {', '.join(map(repr, handlers))}, so a resumed run may lose what "
        f"changes there. Declare each task and service that changes {cls.__qualname__} with checkpoint=True, "
        "and call save_checkpoint() in such an event handler",
    )


def has_nothing_to_save(cls: type) -> bool:
    """Return True if a role's class sets `needs_no_checkpoint`, or has an empty ``state_dict``."""
    return getattr(cls, "needs_no_checkpoint", False) or _is_empty(getattr(cls, "state_dict", None))


def _is_empty(method: object) -> bool:
    """Return True if a method reads no attribute. Calling it could wait for another handler's lock."""
    code = getattr(method, "__code__", None)
    return code is not None and not code.co_names and not code.co_freevars


def _differ(now: Any, before: Any) -> bool:
    if now is before:
        return False
    if type(now) is not type(before):
        return True
    if isinstance(now, dict):
        return now.keys() != before.keys() or any(_differ(now[key], before[key]) for key in before)
    if isinstance(now, list | deque):
        return len(now) != len(before) or any(map(_differ, list(now), before, strict=False))
    return not isinstance(now, _PLAIN) or bool(now != before)
