"""Builders that make an actor from its configuration."""

from __future__ import annotations

import logging
import os
import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Self

from roleml.core.actor.actor import Actor, BaseActor, checkpoints_of
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.actor.starting import WAIT_KEY, listeners_by_actor, with_listeners
from roleml.core.builders.components import (
    Component,
    find_component,
    group_mode,
    messaging_is_disabled,
    refuse_container,
    unused_keys,
)
from roleml.core.builders.errors import ConfigError, Problems, outline, placed, require_mapping
from roleml.core.builders.keys import ACTOR, ActorBootstrapSpec, RoleDescriptor, snapshot
from roleml.core.builders.role import RoleBuilder, install_role
from roleml.core.builders.value_types import Record, without_empty
from roleml.core.context import (
    ActorProfile,
    Context,
    RoleInstanceID,
    are_instance_ids,
    as_instance,
    check_name,
)
from roleml.core.logs import LogConsoleType, configure_logging, end_failed_start, warn_once
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.transport import check_url

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks

__all__ = ["Actor", "ActorBootstrapSpec", "ActorBuilder", "BaseActorBuilder", "LogConsoleType"]


#: the keys that `_load_config` converts; each other key sets the attribute of the same name
CONVERTED_KEYS = ("name", "address", "roles", "relationships")
#: the end of a path, from the first folder whose name may differ from start to start
_OF_ONE_START = re.compile(r"[^/]*\$\{?(time|random|seed).*")


class BaseActorBuilder[ActorType: BaseActor](ABC):
    """Builder for one actor, from `load_config`, from attributes set directly, or from both in this order.

    A subclass for another kind of actor overrides `_create_actor`, and the other hooks if necessary. It adds
    its own keys to `spec`, and finds their values in attributes of the same names.
    """

    #: the keys that a configuration may have
    spec: ClassVar[Record] = ACTOR

    log_file_path: str | None = None  # a file writes '' instead

    # Types only, because type checkers cannot derive them from `spec`. The defaults come from there.
    # begin of the attributes: written by `make schema`
    broker: str
    allow_pickle: bool | None
    pickle_key_file: str | os.PathLike[str] | None
    relationship_links: dict[str, str]
    wait_for_members_s: float | None
    also_wait_for: list[str]
    element_preset: dict[Any, Mapping[str, Any]]
    collective_implementor: Any
    workdir: str | os.PathLike[str]
    src: str | os.PathLike[str] | None
    log_file_level: str | int
    log_file_limit_mb: int
    log_console_type: str
    log_console_level: str | int
    log_format: str
    log_remote: bool
    tracing: bool
    checkpoint: str | os.PathLike[str] | None
    resume: bool
    debug: bool
    seed: int
    handshakes: list[str]
    handwaves: list[str]
    contacts: dict[str, str]
    procedure_invoker: Any
    procedure_provider: Any
    messaging_component: Any
    containerize: bool | None
    temp_dir: str | None
    base_image: str | None
    mounts: list[str]
    # end of the attributes

    def __init__(self) -> None:
        self.profile: ActorProfile | None = None
        self.roles: dict[str, RoleBuilder] = {}
        self.relationships: dict[str, Sequence[RoleInstanceID | str]] = {}
        for key, field in self.spec.fields.items():
            if key not in CONVERTED_KEYS and not hasattr(self, key):  # the class may have its own default
                setattr(self, key, field.initial())
        #: see `Context.start_number`
        self.start_number = 0
        #: the parts that are already built: ctx, broker, collective, actor
        self.artifacts = SimpleNamespace()
        self._marks: Marks | None = None
        self._loaded = False

    @classmethod
    def from_file(cls, path: str | os.PathLike[str]) -> Self:
        """Create a builder with the configuration in a YAML or JSON file.

        Raises the errors of `load_file`.
        """
        builder = cls()
        builder.load_file(path)
        return builder

    def load_file(self, path: str | os.PathLike[str]) -> None:
        """Read the configuration from a YAML or JSON file. Error messages then include its line numbers.

        Raises:
            YAMLError, FileNotFoundError: see `roleml.shared.yaml_files.load_yaml`.
            TypeError: the file does not contain a mapping.
            ConfigError, RuntimeError: see `load_config`.
        """
        from roleml.shared.yaml_files import load_yaml_with_marks  # PyYAML is not needed without a file

        config, marks = load_yaml_with_marks(path)
        require_mapping(config, marks)
        self.load_config(config, marks)

    def load_config(self, config: ActorBootstrapSpec | Mapping[str, Any], marks: Marks | None = None) -> None:
        """Set the configuration. Can be called only once. Later changes of `config` have no effect.

        Raises:
            ConfigError: the form is wrong; the error lists all problems. It is also a KeyError if the name is
                missing, and a TypeError for unknown keys and values of a wrong type. `build` checks the
                classes and objects that the configuration names.
            RuntimeError: a configuration was loaded before.
        """
        if self._loaded:
            raise RuntimeError("this builder has a configuration already: use another builder")
        copy = snapshot(config)
        problems = Problems(marks)
        self.spec.check(copy, (), problems)
        problems.raise_if_any()
        self._marks = marks
        self._load_config(without_empty(copy))
        self._loaded = True

    def build(self) -> ActorType:
        """Build the actor with its roles and their elements, without starting any role.

        This also prepares the process: see `Context.build`, and `configure_logging` for the log.

        Raises:
            ValueError: there is no profile.
            ConfigError: the classes or objects that the configuration names are wrong; the error lists all
                problems.
            Exception: any error of connecting to the broker, of a handshake, of a role's constructor or of
                implementing an element. Errors are logged, and nothing of the actor remains.
        """
        if self.profile is None:
            raise ValueError("the actor to build has no profile: load a configuration, or set 'profile'")
        ctx = self.artifacts.ctx = self._build_context(self.profile)
        logger = logging.getLogger("roleml.actor")
        with placed(("log_file_path",), self._marks):
            self._configure_logging(ctx)
        logger.info("working directory is %s, source directory is %s", ctx.workdir, ctx.src)
        try:
            self._resolve(self.profile.name)
            for text in unused_keys({**vars(self), "address": self.profile.address}).values():
                warn_once(logger, text)
            self._build_messaging(ctx, logger)
            self._build_roles()
            actor = self.artifacts.actor = self._create_actor(ctx, self.handshakes)
            try:
                if self.wait_for_members_s is not None:
                    actor.wait_for_members(self.wait_for_members_s, self._others_to_wait_for(Problems()))
                self._setup(actor)
            except BaseException:
                actor.stop()
                raise
        except (CheckpointError, ConfigError, MsgConnectionError) as error:  # the text is sufficient
            logger.error("actor %s cannot be built: %s", self.profile.name, error)
            end_failed_start(self.profile.name)
            raise
        except Exception as error:
            text = outline(error) if self.debug else f"{outline(error)}\n  debug: true shows the traceback"
            logger.error("actor %s cannot be built: %s", self.profile.name, text, exc_info=self.debug)
            end_failed_start(self.profile.name)
            raise
        return actor

    def check(self) -> None:
        """Import and check everything that the configuration names, without building anything.

        Raises:
            ConfigError: the configuration is wrong; the error lists all problems.
        """
        source = os.path.abspath(self.workdir if self.src is None else self.src)
        added = source not in sys.path
        if added:
            sys.path.append(source)
        try:
            self._resolve()
        finally:
            if added:
                sys.path.remove(source)

    def broker_url(self) -> str:
        """Return the URL of the broker that the actor will use.

        It is `disabled://` if the configuration turns messaging off. Otherwise the environment variable
        ROLEML_BROKER takes precedence over the configuration.
        """
        messaging, _ = self._find_components(Problems())
        if messaging_is_disabled(messaging):
            return "disabled://"
        return os.environ.get("ROLEML_BROKER") or self.broker

    # hooks, in the order in which they are called

    def _load_config(self, config: dict[str, Any]) -> None:
        """Set the attributes from a configuration that was already checked. The builder may keep it."""
        name = config["name"]
        self.profile = ActorProfile(name, config.get("address", ""))
        problems = Problems(self._marks)
        relationships = {
            relationship: self._parse_instances(relationship, instances, problems)
            for relationship, instances in config.get("relationships", {}).items()
        }
        problems.raise_if_any()
        self.relationships.update(relationships)
        for role_name, spec in config.get("roles", {}).items():
            self.roles[role_name] = self._create_role_builder(role_name, spec)
        for key, value in config.items():
            if key not in CONVERTED_KEYS:
                setattr(self, key, value)
        self.log_console_type = self.log_console_type.lower()
        self.log_format = self.log_format.lower()

    def _create_role_builder(self, name: str, spec: RoleDescriptor) -> RoleBuilder:
        return RoleBuilder(name, spec, marks=self._marks, path=("roles", name), checked=True)

    def _parse_instance_name(self, text: str, own_name: str) -> RoleInstanceID:
        """Parse `actor/role`, or `/role` for a role of this actor. Raises ValueError for any other form."""
        actor_name, slash, instance_name = text.partition("/")
        if not slash or not instance_name or "/" in instance_name:
            raise ValueError(f"{text!r} is not a role instance: it should read 'actor/role', or '/role'")
        if actor_name:
            check_name("actor", actor_name)
        return RoleInstanceID(actor_name or own_name, check_name("role", instance_name))

    def _build_messaging(self, ctx: Context, logger: logging.Logger) -> None:
        """Choose the broker and the mode of group calls (`artifacts.broker`, `artifacts.collective`)."""
        messaging, collective = self._find_components(Problems())
        if messaging_is_disabled(messaging):
            logger.warning("network messaging is disabled: roles of other actors cannot be reached")
        self.artifacts.broker = self.broker_url()
        self.artifacts.collective = group_mode(collective)

    def _build_roles(self) -> None:
        for builder in self.roles.values():
            builder.build()

    @abstractmethod
    def _create_actor(self, ctx: Context, handshakes: Sequence[str]) -> ActorType:
        """Create the actor, connected to `artifacts.broker`, without roles."""

    def _setup(self, actor: ActorType) -> None:
        """Add the roles and implement their elements."""
        for builder in self.roles.values():
            builder.install(actor)

    # helpers of these steps

    def _find_components(self, problems: Problems) -> tuple[list[Component], Component | None]:
        """Return the messaging components, and the one for group calls."""
        keys = ["messaging_component"]
        if self.messaging_component is None:
            keys = ["procedure_invoker", "procedure_provider"]
        messaging = [find_component(getattr(self, key), key, problems) for key in keys]
        collective = find_component(self.collective_implementor, "collective_implementor", problems)
        return [component for component in messaging if component is not None], collective

    def _parse_instances(self, relationship: str, instances: Any, problems: Problems) -> list[RoleInstanceID]:
        if isinstance(instances, list) and are_instance_ids(instances):
            return instances
        path = ("relationships", relationship)
        if isinstance(instances, str | RoleInstanceID):
            parsed = [self._parse_instance(instances, path, problems)]
        else:
            parsed = [self._parse_instance(item, (*path, i), problems) for i, item in enumerate(instances)]
        return [instance for instance in parsed if instance is not None]

    def _parse_instance(
        self, item: RoleInstanceID | str, path: KeyPath, problems: Problems
    ) -> RoleInstanceID | None:
        assert self.profile is not None
        if isinstance(item, RoleInstanceID):
            return item
        try:
            return self._parse_instance_name(item, self.profile.name)
        except ValueError as error:
            problems.add(path, str(error), at_value=True)
            return None

    def _others_to_wait_for(self, problems: Problems) -> list[RoleInstanceID]:
        """Parse the key `also_wait_for`."""
        if self.also_wait_for and self.wait_for_members_s is None:
            problems.add(("also_wait_for",), "this key needs a time to wait; add 'wait_for_members_s'")
        parsed = [
            self._parse_instance(item, ("also_wait_for", position), problems)
            for position, item in enumerate(self.also_wait_for)
        ]
        return [instance for instance in parsed if instance is not None]

    def _build_context(self, profile: ActorProfile) -> Context:
        problems = Problems()
        relationships = {
            name: self._parse_instances(name, instances, problems)
            for name, instances in self.relationships.items()
        }
        problems.raise_if_any()
        with (
            placed(("workdir",), self._marks, OSError),
            placed(("relationship_links",), self._marks, ValueError),
        ):
            context = Context.build(
                profile,
                workdir=self.workdir,
                src=self.src,
                seed=self.seed,
                initial_relationships=relationships,
                initial_relationship_links=self.relationship_links,
                initial_contacts=[ActorProfile(name, address) for name, address in self.contacts.items()],
                initial_handwaves=self.handwaves,
            )
        return replace(context, start_number=self.start_number)

    def _configure_logging(self, ctx: Context) -> None:
        file = fixed_folder = None
        if self.log_file_path:
            folder = Path(ctx.workdir) / ctx.apply_general_template(self.log_file_path)
            file = folder / f"{ctx.profile.name}-{ctx.start_time_formatted}.log"
            fixed = _OF_ONE_START.sub("", self.log_file_path)
            fixed_folder = Path(ctx.workdir) / ctx.apply_general_template(fixed)
        configure_logging(
            ctx.profile.name,
            console_type=self.log_console_type,
            console_level=self.log_console_level,
            file=file,
            file_level=self.log_file_level,
            file_limit_mb=self.log_file_limit_mb,
            debug=self.debug,
            log_format=self.log_format,
            fixed_folder=fixed_folder,
        )

    def _resolve(self, actor_name: str = "") -> None:
        """Import everything that the configuration names, so that all problems are reported together.

        With the actor's name, this also checks the files that the broker's URL names.
        """
        problems = Problems(self._marks)
        for role_cls, preset in self.element_preset.items():
            RoleBuilder.add_preset(role_cls, preset, ("element_preset", role_cls), problems)
        for builder in self.roles.values():
            builder.resolve(problems)
        self._find_components(problems)
        refuse_container(self.containerize, problems)
        self._check_broker(actor_name, problems)
        self._others_to_wait_for(problems)
        problems.raise_if_any()

    def _check_broker(self, name: str, problems: Problems) -> None:
        """Check the broker's URL and, if the actor's name is given, the files that the URL names."""
        url = self.broker_url()
        try:
            check_url(url, name)
        except ValueError as error:
            configured = url == self.broker
            text = str(error) if configured else f"{error} (given by the environment variable ROLEML_BROKER)"
            problems.add(("broker",), text, at_value=True, in_file=configured, cause=error)


class ActorBuilder(BaseActorBuilder[Actor]):
    """Builder for the usual kind of actor, which other actors may manage through its native role."""

    def _create_actor(self, ctx: Context, handshakes: Sequence[str]) -> Actor:
        return Actor(
            ctx,
            broker=self.artifacts.broker,
            allow_pickle=self.allow_pickle,
            log_remote=self.log_remote,
            tracing=self.tracing,
            checkpoint=self.checkpoint,
            resume=self.resume,
            pickle_key_file=self.pickle_key_file,
            collective=self.artifacts.collective,
            handshakes=handshakes,
            install_role=install_role,
        )

    def _parse_instance_name(self, text: str, own_name: str) -> RoleInstanceID:
        """Parse a name as in the base class. A bare `actor` means its native role."""
        if text and "/" not in text:
            return RoleInstanceID(check_name("actor", text), "actor")
        return super()._parse_instance_name(text, own_name)


class RunActorBuilder(ActorBuilder):
    """Builder for an actor of a simulation or a hub's run, which has compared all settings before a resume.

    Such a run generates its roles, so their settings may differ although the user has changed nothing.
    """

    def _setup(self, actor: Actor) -> None:
        checkpoints_of(actor).compares_settings = False
        super()._setup(actor)


def with_all_listeners(configs: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the configurations of all actors, in which `wait_for_members_s` includes those who name each.

    One with errors stays as it is, and its own builder reports them.
    """
    if all(config.get(WAIT_KEY) is None for config in configs):
        return list(configs)
    names: dict[int, str] = {}
    actors = []
    for position, config in enumerate(configs):
        builder = ActorBuilder()
        try:
            builder.load_config(config)
        except ConfigError:
            continue
        names[position] = config["name"]
        relationships = {name: map(as_instance, each) for name, each in builder.relationships.items()}
        actors.append((config["name"], builder.roles.keys(), relationships))
    listeners = listeners_by_actor(actors)
    return [
        with_listeners(config, listeners.get(names.get(position, ""), ()))
        for position, config in enumerate(configs)
    ]
