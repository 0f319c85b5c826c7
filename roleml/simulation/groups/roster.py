"""The clients of one group trainer. A client takes no memory here until it is first asked."""

from __future__ import annotations

import os
import threading
from collections import ChainMap, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.elements import ElementInstance
from roleml.core.actor.handler_stats import HandlerStats
from roleml.core.context import ActorProfile, Context, Relationships, RoleInstanceID
from roleml.simulation.groups.blueprint import Blueprint
from roleml.simulation.groups.lending import Borrower, Lender
from roleml.simulation.groups.workload import LogMetrics, Workload

#: the configuration of each actor or client, by name
Configs = Mapping[str, Mapping[str, Any]]


@dataclass(slots=True)
class Traffic:
    """The calls of one task by one caller, and their payload bytes."""

    calls: int = 0
    request_bytes: int = 0
    answer_bytes: int = 0


@dataclass(slots=True)
class ClientRecord:
    """Everything that a group keeps of one client between rounds."""

    #: the context that the client's actor would have
    ctx: Context
    stats: HandlerStats
    #: by the name of the configured role; the option `baselines` gives a client a second role
    workloads: dict[str, Workload] = field(default_factory=dict)
    #: for the roles that may borrow a model
    borrowers: dict[str, Borrower] = field(default_factory=dict)
    #: by caller, name of the role, and task
    traffic: defaultdict[tuple[RoleInstanceID, str, str], Traffic] = field(
        default_factory=lambda: defaultdict(Traffic)
    )
    checkpoints: Checkpoints | None = None


class Roster:
    """The clients of a group. Any thread may use it.

    Args:
        get_context: returns the context of the group's actor, whose folders and seed the clients have.
    """

    def __init__(self, configs: Configs, get_context: Callable[[], Context], log_metrics: LogMetrics) -> None:
        self.configs = configs
        #: the clients that have been created, by name
        self.created: dict[str, ClientRecord] = {}
        self._get_context = get_context
        self._log_metrics = log_metrics
        self._creating = threading.Lock()
        #: by the name of the role: the blueprint of the last client, and the shared models
        self._blueprints: dict[str, Blueprint] = {}
        self._lenders: dict[str, Lender] = {}

    def add_configs(self, configs: Configs) -> None:
        """Accept further clients, without creating them."""
        self.configs = ChainMap(dict(configs), self.configs)  # type: ignore[arg-type]  # it is only read

    def get_or_create(self, name: str) -> ClientRecord:
        """Return a client. A new one continues from its checkpoint, if it has one.

        Raises:
            ConfigError, CheckpointError: as for an actor with the client's configuration.
        """
        if name not in self.created:
            with self._creating:
                if name not in self.created:
                    self.created[name] = self._create(self.configs[name])
        return self.created[name]

    def _create(self, config: Mapping[str, Any]) -> ClientRecord:
        relationships = Relationships(config["relationships"], config.get("relationship_links"))
        ctx = replace(self._get_context(), profile=ActorProfile(config["name"]), relationships=relationships)
        client = ClientRecord(ctx, HandlerStats(ctx))
        with ctx.activate():
            for role_name, spec in config["roles"].items():
                client.workloads[role_name] = self._create_workload(ctx, role_name, spec)
            if config.get("checkpoint") or config.get("resume"):
                client.checkpoints = _open_checkpoints(client, config)  # they hold the client's own model
            else:
                self._add_borrowers(client)
        return client

    def _create_workload(self, ctx: Context, role_name: str, spec: Any) -> Workload:
        blueprint = self._blueprints.get(role_name)
        if blueprint is None or not blueprint.fits(spec):
            blueprint = Blueprint(role_name, spec)
            self._blueprints[role_name] = blueprint
        return Workload(ctx, role_name, blueprint, spec, self._log_metrics)

    def _add_borrowers(self, client: ClientRecord) -> None:
        """Let each role of a client borrow models, if its model is configured like the first client's."""
        for role_name, workload in client.workloads.items():
            implementation = workload.implementations["model"]
            if role_name not in self._lenders:
                self._lenders[role_name] = Lender(implementation)
            lender = self._lenders[role_name]
            if "model" in workload.elements and lender.has_models_like(implementation):
                client.borrowers[role_name] = Borrower(lender, workload)


def _open_checkpoints(client: ClientRecord, config: Mapping[str, Any]) -> Checkpoints:
    """Open the checkpoint file that the client's actor would have, and restore its roles from it."""
    folder = None
    if config.get("checkpoint"):
        folder = os.path.join(client.ctx.workdir, config["checkpoint"])
    elements = _CheckpointedElements(client.workloads)
    roles = {name: workload.role for name, workload in client.workloads.items()}
    checkpoints = Checkpoints(folder, config["name"], roles, elements, resume=bool(config.get("resume")))
    for role_name in client.workloads:
        checkpoints.restore(role_name)
    return checkpoints


@dataclass(frozen=True)
class _CheckpointedElements:
    """The elements of a client's roles, in the form of `SavedElements`."""

    workloads: Mapping[str, Workload]

    def find(self, name: str, element_name: str) -> ElementInstance[Any] | None:
        return self.workloads[name].elements.get(element_name)

    def states(self, name: str) -> dict[str, dict[str, Any]]:
        elements = self.workloads[name].elements
        states = {element_name: element.state_dict() for element_name, element in elements.items()}
        return {element_name: state for element_name, state in states.items() if state}
