"""The configuration of a client's trainer, parsed once for all clients that have the same one."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from roleml.core.actor.callers import Callers
from roleml.core.builders.errors import Problems
from roleml.core.builders.role import RoleBuilder
from roleml.core.logs import warn_once
from roleml.core.role.elements import ElementImplementation
from roleml.core.role.naming import to_standardized_name
from roleml.library.data.shared_reading import with_shared_reading
from roleml.shared.collections.nested import are_equal_plain_values

logger = logging.getLogger("roleml.simulation")

_ARGUMENTS = "constructor_args"


class Blueprint:
    """The checked configuration of a trainer, for clients that differ only in their elements' arguments.

    Raises:
        ConfigError: as for an actor with this role.
    """

    def __init__(self, role_name: str, spec: Any) -> None:
        builder = RoleBuilder(role_name, spec, path=("roles", role_name), checked=True)
        problems = Problems()
        builder.resolve(problems)
        problems.raise_if_any()
        for warning in builder.warnings:
            warn_once(logger, str(warning))
        assert builder.role_class is not None
        self.role_class = builder.role_class
        self.callers: Callers | None = None
        if builder.callers is not None:
            self.callers = Callers(builder.callers)
        #: the names of the elements that do not simply have the defaults of the role class
        self.configured_elements = frozenset(builder.impls)
        self._implementations = {
            name: with_shared_reading(implementation)
            for name, implementation in complete_implementations(builder).items()
        }
        self._outline = _without_argument_values(spec)
        # Parsing copies the objects of a preset, and makes a constructor that is given by its type.
        has_preset = RoleBuilder.find_element_preset(self.role_class) is not None
        constructors = (element.get("constructor") for element in _element_specs(spec).values())
        self._is_reusable = not has_preset and not any(isinstance(each, Mapping) for each in constructors)

    def fits(self, spec: Any) -> bool:
        """Return True if this blueprint also holds for another client, given its trainer's configuration."""
        return self._is_reusable and are_equal_plain_values(_without_argument_values(spec), self._outline)

    def implementations_for(self, spec: Any) -> dict[str, ElementImplementation]:
        """Return the implementation of each element, with the arguments in one client's configuration."""
        implementations = dict(self._implementations)
        if self._is_reusable:
            for key, element in _element_specs(spec).items():
                if element.get(_ARGUMENTS):
                    name = to_standardized_name(key)
                    implementations[name] = implementations[name].with_arguments(element[_ARGUMENTS])
        return implementations


def complete_implementations(builder: RoleBuilder) -> dict[str, ElementImplementation]:
    """Return the implementation of each element of a resolved role, with the defaults of its declaration."""
    role_class = builder.role_class
    assert role_class is not None
    implementations = {}
    for name, attribute in role_class.elements.items():
        configured = builder.impls.get(name, ElementImplementation())
        implementations[name] = configured.with_defaults(getattr(role_class, attribute))
    return implementations


def _element_specs(spec: Any) -> dict[str, Mapping[str, Any]]:
    """Return those elements in a role's configuration that are written as mappings, by their keys."""
    if not isinstance(spec, Mapping):
        return {}
    elements = spec.get("impl") or {}
    return {key: element for key, element in elements.items() if isinstance(element, Mapping)}


def _without_argument_values(spec: Any) -> Any:
    """Return a role's configuration in which the `constructor_args` of elements are only lists of names."""
    outlines = {
        key: {**element, _ARGUMENTS: list(element.get(_ARGUMENTS) or ())}
        for key, element in _element_specs(spec).items()
    }
    if not outlines:
        return spec
    return {**spec, "impl": {**spec["impl"], **outlines}}
