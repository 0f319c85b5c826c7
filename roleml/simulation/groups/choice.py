"""The choice of the clients that group trainers stand for, in place of actors.

That is only possible if nobody can tell: all other roles ask their clients through a `ClientPool`, and wait
for all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice, repeat
from typing import Any

from roleml.core.actor.reports import Report
from roleml.core.builders.errors import ConfigError, Problems
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import Relationships, RoleInstanceID, check_name
from roleml.core.role.base import Role
from roleml.core.role.elements import ConstructStrategy, ElementImplementation
from roleml.experiments.configs import CONDUCTOR, DeployedConfigs
from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import DEFAULT_CONDUCTOR
from roleml.library.compat import declared
from roleml.library.rounds.groups import Placement
from roleml.names import with_released_names
from roleml.shared.interfaces import Runnable
from roleml.simulation.groups.division import divide
from roleml.simulation.groups.trainer import CLIENTS, GROUPS, ROLE

#: Keys of an actor that mean nothing to a client without one.
_OF_ACTORS = ("log_file_path", "tracing", "handshakes", "handwaves")

Configs = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True)
class Grouping:
    """The group trainers of a run."""

    #: the names of the clients, by the name of the group's actor
    members: dict[str, list[str]] = field(default_factory=dict)
    #: the group trainer, by the name of the client
    trainers: Placement = field(default_factory=Placement)
    #: why the clients are separate actors, if they could have had groups
    objection: str = ""

    def configs(self, every: Configs, without: Collection[str]) -> Iterator[Mapping[str, Any]]:
        """Yield the configurations of the actors in order, with each group in its first client's place."""
        if not self.members:
            yield from (every[name] for name in every if name not in without)
            return
        assert isinstance(every, DeployedConfigs)
        first = {names[0]: group for group, names in self.members.items()}
        for name in every:
            if name in first:
                shared = every[name].items()
                config = {key: each for key, each in shared if key not in ("checkpoint", "resume")}
                clients = _Some(every, self.members[first[name]])
                yield config | {"name": first[name], "roles": {}, "contacts": {}, CLIENTS: clients}
            elif name not in self.trainers:
                yield {**every.of(name, unknown=self.trainers), GROUPS: self.trainers}

    def without_groups(self, reports: dict[str, Report]) -> dict[str, Report]:
        """Return reports in which the calls of clients replace those of their group trainers."""
        for report in reports.values() if self.members else ():
            report["calls"] = [
                each for each in report["calls"] if each["target"].split("/")[0] not in self.members
            ]
            report["links"] = {
                name: each for name, each in report["links"].items() if name not in self.members
            }
        for name, report in reports.items():
            for call in report.pop("received", ()):
                (actor, role), target = call["caller"], f"{name}/{call['role']}"
                if (caller := reports.get(actor)) is not None:
                    told = {
                        "role": role,
                        "target": target,
                        "channel": call["channel"],
                        "number": call["number"],
                    }
                    caller["calls"].append(told)
                    caller["links"][name] = caller["links"].get(name, 0) + call["nbytes"]
        return reports


class _Some(Mapping[str, Mapping[str, Any]]):
    """Some configurations of a mapping that makes them when they are read. A pickle has all of them."""

    def __init__(self, every: Configs, names: Sequence[str]) -> None:
        self._every, self._names = every, names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)

    def __getitem__(self, name: str) -> Mapping[str, Any]:
        return self._every[name]

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def choose_groups(experiment: Experiment, every: Configs, broker: str) -> Grouping:
    """Return a group for each worker. If the trainers need separate actors, return no group, and why."""
    if not isinstance(every, DeployedConfigs) or experiment.separate_actors:
        return Grouping()
    kinds = [
        (names, _roles_in(every.roles_of(names[0]))) for names in every.alike() or ([each] for each in every)
    ]
    kinds = [(names, roles) for names, roles in kinds if names != [CONDUCTOR]]
    by_roles: dict[frozenset[str], list[str]] = {}
    for names, roles in kinds:
        if roles and all(declared(each.role_class or object, "trains_in_groups") for each in roles):
            by_roles.setdefault(frozenset(each.name for each in roles), []).extend(names)
    clients = max(by_roles.values(), key=len, default=[])
    if len(clients) < 2:
        return Grouping(objection=next(_objections_of_trainers(kinds), ""))
    number = min(len(clients), experiment.workers + experiment.remote_workers)
    unused = (name for i in count(1) if (name := f"group{i}") not in every)
    samples = experiment.description.samples if number > 1 else {}
    members = dict(zip(islice(unused, number), divide(clients, number, samples), strict=True))
    trainers = Placement()
    for group, names in members.items():
        trainers.update(zip(map(partial(check_name, "actor"), names), repeat(RoleInstanceID(group, ROLE))))
    reasons = (
        *_objections_of_run(experiment, broker),
        *_objections_of_commands(experiment.commands, every, trainers),
        *(text for names, roles in kinds for text in _objections_of_roles(names[0], roles, trainers)),
    )
    if reasons:
        return Grouping(objection=reasons[0])
    return Grouping(members, trainers)


def _roles_in(specs: Mapping[str, Any]) -> list[RoleBuilder]:
    """Return the roles of an actor, without the class if they have errors. Building it reports those."""
    try:
        roles = [RoleBuilder(name, spec) for name, spec in specs.items()]
    except ConfigError:
        return []
    for role in roles:
        role.resolve(Problems())
    return roles


def _objections_of_trainers(kinds: Sequence[tuple[list[str], list[RoleBuilder]]]) -> Iterator[str]:
    """Yield why no group can stand for clients that have a trainer of the library, or a subclass."""
    clients = [
        each for each in kinds if any(hasattr(role.role_class, "trains_in_groups") for role in each[1])
    ]
    for names, roles in clients if sum(len(names) for names, _ in clients) > 1 else ():
        for role in roles:
            if role.role_class is not None and not declared(role.role_class, "trains_in_groups"):
                yield f"{names[0]}/{role.name} ({role.role_class.__qualname__}) may call other roles"


def _objections_of_run(experiment: Experiment, broker: str) -> Iterator[str]:
    if experiment.devices:
        yield "the run simulates devices"
    if not broker.startswith("embedded:") and not experiment.remote_workers:
        yield "other programs may use the clients through the broker"
    if with_released_names(experiment.conductor) != DEFAULT_CONDUCTOR:
        yield "a Conductor of your own may call single clients"
    for key in filter(experiment.actor.get, (*_OF_ACTORS, "element_preset")):
        yield f"the actors have the key {key!r}"


def _objections_of_commands(
    commands: Sequence[str] | None, every: DeployedConfigs, clients: Collection[str]
) -> Iterator[str]:
    if commands is None:
        yield "commands from the console may call single clients"
    relationships, links = every.relationships_of(CONDUCTOR)
    known = Relationships(relationships, links)
    for command in commands or ():
        verb, target, *_ = *command.replace("'", "").replace('"', "").split(), "", ""
        called = [each.actor_name for each in known.get_relationship(target)] or [target.partition("/")[0]]
        if verb != "call" or any(each in clients for each in called):
            yield f"the command {command!r} may use single clients"


def _objections_of_roles(actor: str, roles: Sequence[RoleBuilder], clients: Collection[str]) -> Iterator[str]:
    for role in roles:
        cls, name = role.role_class, f"{actor}/{role.name}"
        if cls is None:
            yield f"{name} has errors"
        elif actor in clients:
            if not is_passive_role(role) or any(map(_is_used_at_end, _implementations(role))):
                yield f"{name} has an element that is made at the start, or saved or destructed at the end"
        elif not declared(cls, "asks_only_pools") and not declared(cls, "trains_in_groups"):
            yield f"{name} ({cls.__qualname__}) may call single clients, or listen to their events"
        elif reason := getattr(cls, "why_single_clients", lambda *_: "")(role.config.options, role.impls):
            yield f"{name} {reason}"


def _implementations(builder: RoleBuilder) -> Iterator[ElementImplementation]:
    """Yield the implementation of each element of a resolved role, with the defaults of its declaration."""
    cls = builder.role_class
    assert cls is not None
    for name, attribute in cls.elements.items():
        yield builder.impls.get(name, ElementImplementation()).with_defaults(getattr(cls, attribute))


def _is_used_at_end(impl: ElementImplementation) -> bool:
    return impl.destructor is not None or bool(impl.serializer_destination)


def is_passive_role(builder: RoleBuilder) -> bool:
    """Tell whether a resolved role only acts when it is called."""
    cls = builder.role_class
    assert cls is not None
    if issubclass(cls, Runnable) or cls.event_handlers or cls.member_handlers:
        return False
    for impl in _implementations(builder):
        at_start = impl.reads_source or impl.construct_strategy is ConstructStrategy.ONCE_EAGER
        if at_start or (impl.impl is not None and _is_used_at_end(impl)):
            return False
    plugins = [type(getattr(cls, name)) for names in cls.plugin_attributes.values() for name in names]
    return all(vars(each).get("made_on_demand") for each in plugins) and all(
        base in Role.__mro__
        or vars(base).get("made_on_demand", vars(base).keys().isdisjoint(("__new__", "__init__", "attach")))
        for base in cls.__mro__
    )
