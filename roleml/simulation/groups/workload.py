"""The name, the model and the data of one simulated client."""

from __future__ import annotations

import logging
from typing import Any

from roleml.core.actor.elements import ElementInstance
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.exceptions import CallerError
from roleml.core.role.naming import to_standardized_name
from roleml.simulation.groups.blueprint import Blueprint


class _LazyElement:
    """An attribute of a `Workload` that sets up the element of its name when it is first read."""

    def __set_name__(self, owner: type, attribute: str) -> None:
        self._attribute = attribute
        self._element_name = to_standardized_name(attribute)

    def __get__(self, workload: Workload, owner: type) -> Any:
        # as in a role, an element without an implementation remains its declaration, which refuses calls
        element = workload.element(self._element_name) or workload.blueprint.declaration(self._element_name)
        setattr(workload, self._attribute, element)
        return element


class Workload:
    """A client's identity and elements, which its `LocalTrainer` reads where it would read those of a role.

    The elements have the seeds and the checkpoint states that they would have in an actor.

    Args:
        ctx: the context that the client's actor would have.
        name: the name that its trainer role would have.
        spec: the configuration of that role.
    """

    model = _LazyElement()
    dataset = _LazyElement()
    dataset_test = _LazyElement()
    dataset_validation = _LazyElement()
    planner = _LazyElement()
    round_memory = _LazyElement()

    def __init__(self, ctx: Context, name: str, blueprint: Blueprint, spec: Any) -> None:
        self.ctx = ctx
        self.profile = ctx.profile
        self.name = name
        self.id = RoleInstanceID(ctx.profile.name, name)
        self.logger = logging.getLogger(f"roleml.roles.{name}")
        self.blueprint = blueprint
        self.implementations = blueprint.implementations_for(spec)
        #: the elements that have been set up, by name
        self.used_elements: dict[str, ElementInstance[Any]] = {}

    def element(self, name: str) -> ElementInstance[Any] | None:
        """Return the element with a name such as `dataset-test`, or None if it is not implemented."""
        if name in self.used_elements:
            return self.used_elements[name]
        implementation = self.implementations.get(name)
        if implementation is None or not implementation.provides_object:
            return None
        element = ElementInstance(
            self.name,
            name,
            self.blueprint.declaration(name),
            implementation,
            workdir=self.ctx.workdir,
            seed=f"{self.ctx.seed}/{self.profile.name}" if self.ctx.seeded else None,
            seeded_like=self.blueprint.role_class._seeded_like.get(name),
        )
        return self.used_elements.setdefault(name, element)

    def all_elements(self) -> dict[str, ElementInstance[Any]]:
        """Return all implemented elements by name. This does not construct their objects."""
        for name in self.implementations:
            self.element(name)
        return dict(self.used_elements)

    def require(self, condition: Any, message: str = "handler assertion failed") -> None:
        """Raise CallerError with the message unless the condition holds, like `Role.require`."""
        if not condition:
            raise CallerError(message)
