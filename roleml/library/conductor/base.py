"""The Conductor: an experimenter uses it to deploy a run to many actors, and to give them commands."""

from __future__ import annotations

import argparse
import hashlib
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from roleml.core.actor import rng_state
from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.builders.errors import ConfigError, Problems
from roleml.core.context import ActorProfile, RoleInstanceID
from roleml.core.role.base import MAX_KEY_BYTES, Role
from roleml.core.role.channels import MemberChange, MemberHandler
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError, HandlerError, RoleInteractionError
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, Message, Payloads, TaskInvocation
from roleml.library.conductor.changes import CHANGING_CHANNELS
from roleml.library.conductor.deployment import AbsentError, Deployment, DeploymentError, seed_of
from roleml.library.conductor.expansion import (
    expand,
    needs_expansion,
    reject_member_patterns,
    reject_roles_in_profiles,
    reject_unknown_actors,
)
from roleml.library.conductor.helpers import is_random
from roleml.library.conductor.leftovers import Leftovers
from roleml.library.conductor.types import RunSpec, validate_run_spec, validate_run_spec_template
from roleml.shared.cli import CommandLineError, RuntimeCLI, in_notebook
from roleml.shared.interfaces import Runnable
from roleml.shared.paths import exists
from roleml.shared.printable import encodable, printable
from roleml.shared.signals import signal_own_process

if TYPE_CHECKING:
    from roleml.core.actor.actor import BaseActor
    from roleml.shared.yaml_files import Marks

#: The relationship that lists the native roles of all actors that the Conductor has deployed to.
DEPLOYED = "deployed"
#: The longest wait until new actors are followed. If none answers, the deployment names them.
FOLLOWED_S = 5.0


class Conductor(Role, Runnable):
    """A role that reads commands from the standard input. At the end of the input, the whole actor stops.

    If the input is not a terminal, the first command that fails ends it, and the exit code is 1. In a
    notebook, it reads no input.

    The command ``configure`` deploys roles to the other actors. These must be running already, and have this
    role (usually ``conductor/conductor``) in their relationship ``manager``. Subclasses add commands::

        class MyConductor(Conductor):
            def __init__(self):
                super().__init__("FL")
                self.cli.add_command("start", self.start, expand_arguments=True)

            def start(self, num_rounds: int = 100):
                return self.call_task("coordinator", "run", args={"num_rounds": num_rounds}).result()

    If the process of an actor ends and is started again, the Conductor deploys its roles and relationships
    again, with the changes that it has made since. If the Conductor itself was restarted, the command
    ``attach`` takes over the running deployment.

    Args:
        name: the text of the prompt.
        commands: commands to execute as soon as the role starts, instead of reading the standard input. The
            first one that fails ends them. The actor keeps running after the last one.
    """

    deploys_as_configured = True
    """True if `deploy` does not change the configuration, so that a run knows its roles in advance."""
    only_runs_commands = True
    """True if `run` has no work of its own."""
    measured_bytes = 0
    """The bytes that this role has fetched only to measure them. A run's `bytes_sent` leaves them out."""
    await_restart: Callable[[str], bool] | None = None
    """In a simulation, waits for a crashed actor. Returns False if it will not continue from a checkpoint."""
    checks_actors = True
    """True if `deploy` seeds the actors, and checks their code and checkpoints. False in a simulation."""

    def __init__(self, name: str = "RoleML", *, commands: Sequence[str] = ()) -> None:
        super().__init__()
        self.__commands = tuple(commands)
        self.cli = RuntimeCLI(name)
        #: the deployment that restarted actors get again
        self.__deployment: Deployment | None = None
        self.__deployed_file: str | None = None
        #: the options of the running command, which must pass a subclass's `deploy(spec)`
        self.__leftovers = Leftovers()
        self.__is_attaching = False
        #: whether the last `configure` may have left an actor without its roles
        self.__may_lack_roles = False
        #: the actors of the last deployment, even if it failed
        self._used: set[str] = set()
        #: held during a deployment
        self._deploying = threading.Lock()
        self._actors_followed = threading.Event()
        #: whether commands continue after a restart, like those of an experiment: see `key_of`
        self.resumes = False
        self._keys = Counter[str]()
        #: whether `run` reads commands from the standard input; otherwise, use `cli.execute`
        self.takes_input = not commands
        self.cli.on_eof = self._leave
        self.cli.add_command(
            "configure",
            self.configure,
            expand_arguments=True,
            essential=self.__is_blocking,
            negatable=["reload"],
        )
        self.cli.add_command("attach", self.__attach, expand_arguments=True, replaceable=True)
        call = self.cli.add_command("call", self._call_task, replaceable=True)
        call.add_argument("target", help="a relationship, or actor/role")
        call.add_argument("channel", help="the name of the task or service")
        call.add_argument("arguments", nargs="*", metavar="NAME=VALUE")

    def run(self) -> None:
        self.take_charge()
        self.__execute_commands()
        if self.takes_input and (self.cli.lines is not None or not in_notebook()):
            self.cli.ends_at_failure = self.cli.lines is None and not sys.stdin.isatty()
            self.cli.run()

    def __execute_commands(self) -> None:
        """Execute the option `commands` in order, until one raises an error or the role is stopped."""
        for command in self.__commands:
            if self.cli.is_stopped:
                return
            try:
                self.cli.execute(command)
            except RoleInteractionError:
                if not self.cli.is_stopped:  # otherwise, the stop itself has cancelled the command's task
                    raise

    def stop(self) -> None:
        self.cli.stop()

    def take_charge(self) -> None:
        """Make this role a manager of its own actor."""
        self.ctx.relationships.add_to_relationship("manager", self.id)

    def configure(
        self, config_file: str, path: str | None = None, *, reload: bool = True, fresh: bool = False
    ) -> RunSpec:
        """Deploy the configuration in a file.

        A relative path starts at the actor's working directory. A template is expanded first, and the outcome
        is written to ``run-<time>.yaml`` in the folder ``path``, by default beside the template: deploying
        that file again does the same. What was deployed is returned.

        With ``reload``, the actors import edited modules again. The roles of a restarted actor continue from
        their checkpoints, and its stored tasks run only if this same file has saved those. With ``fresh``,
        both are deleted.

        Raises:
            FileNotFoundError, YAMLError: see `roleml.shared.yaml_files.load_yaml`.
            ConfigError: all that is wrong with the configuration, and where, also a checkpoint with other
                settings; nothing was changed. A ValueError.
            AbsentError: not all actors are there; nothing was changed.
            DeploymentError: the actors' code differs, or a step failed; the error says what was done before.
        """
        self.__may_lack_roles = False
        config, marks = self.__load(config_file)
        spec = self.__expand(config, marks)
        if spec is not config:
            workdir = Path(self.ctx.workdir)
            self._write(spec, (workdir / config_file).parent if path is None else workdir / path)
        return self.__deploy_with(spec, Leftovers(config_file, reload, fresh), is_attaching=False)

    def __attach(self, config_file: str) -> None:
        """Take over a running deployment: deploy only what its actors lack, and end nothing."""
        config, marks = self.__load(config_file)
        spec = self.__expand(config, marks)
        if spec is not config and is_random(config.get("roles")):
            problems = Problems(marks)
            text = "random templates would get new values; attach the run-<time>.yaml that 'configure' saved"
            problems.add(("roles",), text)
            problems.raise_if_any()
        self.__deploy_with(spec, Leftovers(config_file), is_attaching=True)

    def __load(self, config_file: str) -> tuple[Any, Marks]:
        from roleml.shared.yaml_files import load_yaml_with_marks  # PyYAML is only needed here

        return load_yaml_with_marks(Path(self.ctx.workdir) / config_file)

    def __expand(self, config: Any, marks: Marks | None = None) -> RunSpec:
        """Validate a configuration. Return it if it is fixed, and else its expansion."""
        if not (isinstance(config, Mapping) and config.get("fixed") is True):
            validate_run_spec_template(config, marks)
            self.__reject_lost_parts(config)  # the expansion would drop them
            config = self.__expand_with_seed(config)
        validate_run_spec(config, marks, conductor=self.profile.name)
        return cast("RunSpec", config)

    def __reject_lost_parts(self, config: Mapping[str, Any]) -> None:
        """Raise ConfigError for the parts of a configuration that no actor would get."""
        if self.checks_actors:
            reject_roles_in_profiles(config)
            reject_unknown_actors(config, self.profile.name)

    def __expand_with_seed(self, template: Mapping[str, Any]) -> RunSpec:
        """Expand a template. With a seed, it gets the same random values as in a simulation."""
        seed = seed_of(template) if self.checks_actors else None
        if seed is None:
            return expand(template, self.profile.name)
        with rng_state.seeded(""):  # this restores the generators
            random.seed(seed)
            return expand(template, self.profile.name)

    def __deploy_with(self, spec: RunSpec, leftovers: Leftovers, *, is_attaching: bool) -> RunSpec:
        self.__leftovers, self.__is_attaching = leftovers, is_attaching
        try:
            return self.deploy(spec)
        finally:
            self.__leftovers, self.__is_attaching = Leftovers(), False

    def __is_blocking(self, error: BaseException) -> bool:
        """Return True if actors may lack roles after a failed `configure`. If not, name the deployed file."""
        if self.__may_lack_roles and not isinstance(error, CommandLineError):
            return True
        deployed = self.__deployed_file or "any earlier configuration"
        self.cli.reminder = f"the last 'configure' failed, so {deployed} is still deployed"
        return False

    def _call_task(self, words: argparse.Namespace, unknown: list[str]) -> Any:
        """Call a task or a service and wait for its result, as in: call coordinator run num_rounds=20"""
        from roleml.shared.yaml_files import named_values

        if unknown:
            raise CommandLineError(f"call: unrecognized arguments: {' '.join(unknown)}; write NAME=VALUE")
        target = RoleInstanceID.of(words.target) if "/" in words.target else words.target
        key = self.key_of(" ".join([words.target, words.channel, *words.arguments]))
        args = named_values(words.arguments)
        try:
            result = self._result_of(target, words.channel, args, key)
        except CallerError as error:
            if self.__may_need_attach(target):
                hint = "This Conductor has no deployment: use 'configure FILE', or 'attach FILE' if one runs"
                raise CallerError(f"{error}\n{hint}") from None
            raise
        except ChannelNotFoundError as no_task:
            try:
                result = self.call(target, words.channel, args)
            except ChannelNotFoundError as no_service:
                raise ChannelNotFoundError(f"{no_task}\n{no_service}") from None
        if (self.takes_input or self.cli.reads_input) and result is not None:
            answer = encodable(printable(str(result), indent=""), sys.stdout)
            print(answer)  # noqa: T201  # the answer to the command
        return result

    def __may_need_attach(self, target: str | RoleInstanceID) -> bool:
        """Return True if nothing is deployed, and the target is a relationship without members."""
        if self.__deployment is not None or not isinstance(target, str):
            return False
        return self.checks_actors and not self.ctx.relationships.optional_members(target)

    def _result_of(
        self, target: str | RoleInstanceID, channel: str, args: Mapping[str, Any], key: str
    ) -> Any:
        """Call a task, and again after a simulated crash: unlike RabbitMQ, the embedded broker loses it."""
        await_restart = self.await_restart
        while True:
            try:
                return self.call_task(target, channel, args, key=key).result()
            except HandlerError as error:
                if not (key and await_restart and error.lost):
                    raise
                actor = (min(self.ctx.members(target)) if isinstance(target, str) else target).actor_name
                if not await_restart(actor):
                    raise
            self.on_actor_back(RoleInstanceID(actor, NATIVE_ROLE_NAME), "back")  # it may lack its roles

    def key_of(self, command: str) -> str:
        """Return the key for the task of a command.

        A command that somebody types has none, so it always runs. One of an experiment continues after a
        restart, or gets its earlier result.
        """
        if not self.resumes:
            return ""
        self._keys[command] += 1
        number = self._keys[command]
        key = command if number == 1 else f"{command} ({number})"
        return key if len(key.encode()) <= MAX_KEY_BYTES else hashlib.sha256(key.encode()).hexdigest()

    def call(
        self,
        target: str | RoleInstanceID,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> Any:
        """Do the same as `Role.call`.

        A change through a native role is repeated after its actor's restart.
        """
        value = super().call(target, channel_name, args, payloads, message=message)
        self.__record(self.__deployment, target, channel_name, message or Message(args or {}, payloads or {}))
        return value

    def call_task(
        self,
        target: str | RoleInstanceID,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
        **options: Any,
    ) -> TaskInvocation:
        """Do the same as `Role.call_task`. If the actor is stopped during the command, cancel the task.

        A change through a native role is repeated after its actor's restart.
        """
        task = super().call_task(target, channel_name, args, payloads, message=message, **options)
        self._cancel_if_stopped(task)
        self.__record_when_done(task, target, channel_name, message or Message(args or {}, payloads or {}))
        return task

    def call_group(
        self,
        group: Iterable[RoleInstanceID],
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        **options: Any,
    ) -> list[tuple[RoleInstanceID, Any]]:
        """Do the same as `Role.call_group`, and repeat changes like `call`."""
        if to_standardized_name(channel_name) not in CHANGING_CHANNELS:
            return super().call_group(group, channel_name, args, payloads, **options)
        members = list(group)
        messages = _messages_by_member(members, Message(args or {}, payloads or {}), options)
        on_result = options.pop("on_result", None)

        def record(member: RoleInstanceID, value: Any) -> None:
            if not isinstance(value, Exception):
                self.__record(self.__deployment, member, channel_name, messages[member])
            if on_result is not None:
                on_result(member, value)

        return super().call_group(members, channel_name, args, payloads, on_result=record, **options)

    def call_task_group(
        self,
        group: Iterable[RoleInstanceID],
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        **options: Any,
    ) -> dict[RoleInstanceID, TaskInvocation]:
        """Do the same as `Role.call_task_group`. Cancel the tasks and repeat changes like `call_task`."""
        messages = {}
        if to_standardized_name(channel_name) in CHANGING_CHANNELS:
            group = list(group)
            messages = _messages_by_member(group, Message(args or {}, payloads or {}), options)
        tasks = super().call_task_group(group, channel_name, args, payloads, **options)
        for member, task in tasks.items():
            self._cancel_if_stopped(task)
            if messages:
                self.__record_when_done(task, member, channel_name, messages[member])
        return tasks

    def __record_when_done(
        self, task: TaskInvocation, target: str | RoleInstanceID, channel: str, message: Message
    ) -> None:
        deployment = self.__deployment

        def record(done: TaskInvocation) -> None:
            if done.exception() is None:
                self.__record(deployment, target, channel, message)

        if deployment is not None and to_standardized_name(channel) in CHANGING_CHANNELS:
            task.add_done_callback(record)

    def __record(
        self, deployment: Deployment | None, target: str | RoleInstanceID, channel: str, message: Message
    ) -> None:
        """Record a successful call with a deployment, if it has changed an actor through its native role."""
        channel = to_standardized_name(channel)
        if deployment is None or channel not in CHANGING_CHANNELS:
            return
        actor, role = cast("BaseActor", self.base).convert_relationship_to_instance(target)
        if role == NATIVE_ROLE_NAME:
            deployment.changes[actor].record_call(channel, {**message.args, **message.payloads})

    def _cancel_if_stopped(self, task: TaskInvocation) -> None:
        remove = self.cli.when_stopped(task.cancel)
        task.add_done_callback(lambda _: remove())  # its result may be a whole model

    def deploy(self, spec: RunSpec) -> RunSpec:
        """Deploy a configuration instead of the last one, and return it with its patterns expanded.

        The commands ``configure`` and ``attach`` call this. It raises the same errors as `configure`.
        """
        if isinstance(cast("object", spec), str | Path):
            raise TypeError(f"deploy takes a mapping; for a file, call configure({str(spec)!r})")
        if self.id not in self.ctx.relationships.optional_members("manager"):  # `run` may not have begun
            self.take_charge()
        leftovers = self.__leftovers if self.checks_actors else None
        if leftovers is not None:
            reject_member_patterns(spec)
        if needs_expansion(spec, self.profile.name):
            spec = self.__expand(spec)
        else:
            self.__reject_lost_parts(spec)
        for profile in spec.get("profiles") or ():
            self.ctx.contacts.add_contact(ActorProfile(profile["name"], profile.get("address") or ""))
        others = [RoleInstanceID(each["name"], NATIVE_ROLE_NAME) for each in spec.get("profiles") or ()]
        with self._deploying:
            deployment = Deployment(self, spec, leftovers)
            self._follow_actors(others)  # first, so that a restart during the deployment is noticed
            names = {each.actor_name for each in others}
            if self.__is_attaching:
                self.__take_over(deployment, names)
            else:
                self.__replace(deployment, names)
        return spec

    def __replace(self, deployment: Deployment, actors: set[str]) -> None:
        self.__may_lack_roles = True
        try:
            deployment.run(self._used)
        except AbsentError:
            self.__may_lack_roles = False
            raise
        except ConfigError:  # without a deployment, a call would wait forever for the refused role
            self.__may_lack_roles = self.__deployment is None
            raise
        except DeploymentError:  # the last deployment has ended, so a restarted actor must not get it
            self.__adopt(None, actors)
            raise
        self.__adopt(deployment, actors)

    def __take_over(self, deployment: Deployment, actors: set[str]) -> None:
        if self.__deployment is not None:
            deployment.changes = self.__deployment.changes
        try:
            deployment.attach()
        except DeploymentError:  # the run goes on, and its actors may still be restarted
            self.__adopt(deployment, self._used | actors)
            raise
        self.__adopt(deployment, self._used | actors)

    def __adopt(self, deployment: Deployment | None, actors: set[str]) -> None:
        self.__deployment = deployment
        self.__deployed_file = self.__leftovers.file
        self._used = actors
        self.cli.reminder = None

    def _follow_actors(self, others: list[RoleInstanceID]) -> None:
        """Follow the presence of actors. This begins in the background, for all of them at once."""
        if not set(others) <= set(self.ctx.relationships.optional_members(DEPLOYED)):
            self._actors_followed.clear()
            self.ctx.relationships.add_to_relationship(DEPLOYED, *others)
            self._actors_followed.wait(FOLLOWED_S)

    @MemberHandler(DEPLOYED, "back")
    def on_actor_back(self, member: RoleInstanceID, _: MemberChange) -> None:
        """Deploy again to an actor that was restarted."""
        actor = member.actor_name
        try:
            with self._deploying:
                if self.__deployment is None:
                    return
                is_late = actor in self.__deployment.pending
                has_deployed = self.__deployment.repeat(actor)
        except (AbsentError, ConfigError, DeploymentError, RoleInteractionError) as error:  # it may return
            self.logger.warning("cannot deploy the roles of %s: %s", actor, error)
            return
        if has_deployed and is_late:
            self.logger.info("deployed the roles of %s, which completes its attach", actor)
        elif has_deployed:
            self.logger.info("deployed the roles of %s again, because it restarted", actor)

    @MemberHandler(DEPLOYED, "joined")
    def on_actor_followed(self, member: RoleInstanceID, _: MemberChange) -> None:
        """Let the deployment begin."""
        self._actors_followed.set()
        if self.__is_attaching:
            with self._deploying:  # the attach finds out who is absent
                pass
        # An actor that boots before its first query is answered is never "back".
        if self.__deployment is not None and member.actor_name in self.__deployment.absent:
            self.on_actor_back(member, "back")

    def _write(self, spec: RunSpec, folder: Path) -> None:
        from roleml.shared.yaml_files import save_yaml

        folder.mkdir(parents=True, exist_ok=True)
        name = f"run-{time.strftime('%Y-%m-%d-%H-%M-%S')}"
        file = folder / f"{name}.yaml"
        number = 1
        while exists(file):
            number += 1
            file = folder / f"{name}-{number}.yaml"
        save_yaml(file, spec)
        self.logger.info("saved the deployed configuration to %s", file)

    def _leave(self) -> None:
        print("[info] the actor will now terminate, please wait")  # noqa: T201  # the end of a dialogue
        if self._base is not None:
            failed = self.cli.ends_at_failure and self.cli.failure is not None
            self._base.exit_code = 1 if failed else 0
        signal_own_process(signal.SIGINT)


def _messages_by_member(
    group: Sequence[RoleInstanceID], shared: Message, options: dict[str, Any]
) -> dict[RoleInstanceID, Message]:
    """Return the message of each member in a group call. An iterator among its `options` becomes a list."""
    if options.get("messages") is not None:
        options["messages"] = list(islice(options["messages"], len(group)))
    in_order = iter(options.get("messages") or ())
    mapped = options.get("message_map") or {}
    return {
        member: mapped[member] if member in mapped else next(in_order, options.get("message") or shared)
        for member in group
    }
