"""A relationship as an attribute of a role."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import (
    Args,
    ErrorHandlingStrategy,
    Message,
    Payloads,
    PluginAttribute,
    TaskInvocation,
)


class Partner(PluginAttribute):
    """An attribute of a role that represents the members of one of its relationships.

    ::

        class Aggregator(Role):
            trainer = Partner()          # the relationship has the name of the attribute ...
            reviewers = Partner('peer')  # ... unless another name is given

            def collect(self):
                return self.trainer.service_all('get-model')

    Each method calls the corresponding method of ``Role``, and raises the same errors.
    """

    #: see `Role.made_on_demand`
    made_on_demand = True

    def __init__(self, relationship_name: str = "") -> None:
        self.relationship_name = relationship_name
        self._role: Role | None = None

    def bind(self, role: Role, attribute_name: str) -> Partner:
        bound = type(self)(self.relationship_name or attribute_name)
        bound._role = role
        return bound

    @property
    def role(self) -> Role:
        if self._role is None:
            raise RuntimeError("a Partner belongs to a role instance that was added to an actor")
        return self._role

    @property
    def instances(self) -> Collection[RoleInstanceID]:
        """A snapshot of the members of the relationship."""
        return self.role.ctx.members(self.relationship_name)

    def service(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> Any:
        """Call ``Role.call`` for the relationship."""
        return self.role.call(self.relationship_name, channel_name, args, payloads, message=message)

    def service_all(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
        on_result: Callable[[RoleInstanceID, Any], Any] | None = None,
        on_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
    ) -> list[tuple[RoleInstanceID, Any]]:
        """Call ``Role.call_group`` for all members."""
        return self.role.call_group(
            self.instances,
            channel_name,
            args,
            payloads,
            message=message,
            on_result=on_result,
            on_error=on_error,
        )

    def task(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> TaskInvocation:
        """Call ``Role.call_task`` for the relationship."""
        return self.role.call_task(self.relationship_name, channel_name, args, payloads, message=message)

    def task_all(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
        on_result: Callable[[RoleInstanceID, TaskInvocation], Any] | None = None,
        on_call_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
    ) -> None:
        """Call ``Role.call_task_group`` for all members."""
        self.role.call_task_group(
            self.instances,
            channel_name,
            args,
            payloads,
            message=message,
            on_result=on_result,
            on_call_error=on_call_error,
        )
