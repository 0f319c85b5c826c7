"""The trainer role of one simulated client, with its model and its data, but without an actor."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from roleml.core.actor.elements import ElementInstance
from roleml.core.builders.errors import placed
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.base import Role, RoleHost
from roleml.core.role.metrics import METRICS
from roleml.core.role.types import Message
from roleml.simulation.groups.blueprint import Blueprint

if TYPE_CHECKING:
    from roleml.library.trainers.epoch import EpochTrainer

#: records the metrics of a client, given its id, the step and the values
LogMetrics = Callable[[RoleInstanceID, int, Mapping[str, Any]], object]


class Workload:
    """A client's trainer role, and as much of a `RoleHost` as a role with `trains_in_groups` uses.

    The elements have the seeds and the checkpoint states that they would have in an actor.

    Args:
        ctx: the context that the client's actor would have.
        name: the name of the role.
        spec: the configuration of the role.
    """

    def __init__(
        self, ctx: Context, name: str, blueprint: Blueprint, spec: Any, log_metrics: LogMetrics
    ) -> None:
        self.ctx = ctx
        self.profile = ctx.profile
        self.id = RoleInstanceID(ctx.profile.name, name)
        self.blueprint = blueprint
        self.implementations = blueprint.implementations_for(spec)
        self.role = cast("EpochTrainer", _make_role(blueprint.role_class, name, spec))
        self.role.attach(name, cast("RoleHost", self))
        #: the implemented elements, by name; each constructs its object when it is first called
        self.elements: dict[str, ElementInstance[Any]] = {}
        #: how often the role has emitted each event, for the client's report
        self.event_counts = dict.fromkeys(blueprint.role_class.events, 0)
        self._log_metrics = log_metrics
        self._implement_elements()

    def _implement_elements(self) -> None:
        role = self.role
        seed = f"{self.ctx.seed}/{self.profile.name}" if self.ctx.seeded else None
        for name, implementation in self.implementations.items():
            if implementation.provides_object:
                attribute = type(role).elements[name]
                self.elements[name] = ElementInstance(
                    self.id.instance_name,
                    name,
                    getattr(role, attribute),
                    implementation,
                    workdir=self.ctx.workdir,
                    seed=seed,
                    seeded_like=role._seeded_like.get(name),
                    has_defaults=True,
                )
                setattr(role, attribute, self.elements[name])

    def emit(self, name: str, channel_name: str, message: Message) -> None:
        """Count an event of the role, and record it if it has metrics. Nobody subscribes to the others."""
        self.event_counts[channel_name] += 1
        if channel_name == METRICS:
            self._log_metrics(self.id, message.args["step"], message.args["values"])


def _make_role(role_class: type[Role], name: str, spec: Any) -> Role:
    if not isinstance(spec, Mapping) or not spec.get("options"):
        return role_class()
    with placed(("roles", name, "options"), None):
        return role_class(**spec["options"])
