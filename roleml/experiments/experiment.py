"""An experiment: a configuration of several actors, and the settings to run it.

The configuration has one of three forms. A *run configuration* lists roles, which a Conductor deploys and
controls by commands. The *short form* has a section `federated` or `statistics`, from which those roles are
generated. A *list of actors* has no Conductor, as for `roleml batch`.
"""

from __future__ import annotations

import contextlib
import copy
import logging
import os
import random
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast

from roleml.core.actor import rng_state
from roleml.core.actor.checkpoints import SUFFIX
from roleml.core.actor.starting import WAIT_KEY
from roleml.core.builders.actor import ActorBuilder, with_all_listeners
from roleml.core.builders.errors import ConfigError
from roleml.core.builders.value_types import without_empty
from roleml.core.context import RoleInstanceID
from roleml.experiments.configs import CONDUCTOR, MANAGER, DeployedConfigs
from roleml.experiments.device_profiles import absolute_traces, check_devices, with_absolute_traces
from roleml.experiments.keys import (
    DEFAULT_CONDUCTOR,
    SECTION,
    ExperimentOptions,
    check_list,
    check_section,
    configures_actors,
    shared_keys,
    without_replaced_stack,
)
from roleml.experiments.short_form.choices.devices import with_clients_as_actors
from roleml.experiments.short_form.choices.options import (
    FEDERATED,
    check_options,
    form_of,
    is_short,
    refuse_misplaced,
    run_section,
)
from roleml.experiments.short_form.choices.setting_names import separate_options
from roleml.experiments.short_form.compiling.changes import changed
from roleml.experiments.short_form.compiling.description import Description
from roleml.experiments.short_form.earlier.resumed_run import ResumedRun
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.library.conductor.expansion import expand, outline
from roleml.library.conductor.helpers import addresses_in, escaped
from roleml.library.conductor.types import RunSpec, validate_run_spec, validate_run_spec_template
from roleml.library.data.common.options import STORED_DECISIONS
from roleml.library.declarations import declared
from roleml.library.models.footprint import Footprint
from roleml.runs.folder import IN_RUN
from roleml.runs.notes import Line, RunNotes
from roleml.runs.settings import SettingError, replaced, with_settings
from roleml.runs.settings import settings as settings_in
from roleml.shared.collections.nested import value_at
from roleml.shared.default_arguments import with_run_seed, with_shared_seeds
from roleml.shared.importing import importing_from

if TYPE_CHECKING:
    from roleml.experiments.short_form.prepare import Prepared
    from roleml.shared.yaml_files import Marks

__all__ = ["CONDUCTOR", "SECTION", "Experiment", "shift_all_seeds"]

logger = logging.getLogger("roleml.simulation")


@dataclass(frozen=True, init=False, repr=False)
class Experiment:
    """A configuration of several actors, and the settings to run it.

    The settings are in the section `experiment` of the configuration. Arguments of the constructor replace
    them, the properties below read them, and :meth:`changed` returns an experiment with other settings.

    Constructing an experiment reads no data. A short form is expanded when `config` is first needed.

    Raises:
        ConfigError: lists all errors in the form of the configuration, with their positions.
    """

    path: Path
    """The configuration file. Classes are imported from its folder."""
    config: Mapping[str, Any] = cast(Any, cached_property(lambda self: self._expand()))
    """The complete configuration. For a short form, this reads the data, and may raise ConfigError."""
    marks: Marks | None = field(default=None, repr=False, compare=False)
    """The positions of the configuration in its files."""
    short: Mapping[str, Any] | None = field(default=None, repr=False, compare=False)
    """The configuration with a section `federated`, if `config` is its complete form."""

    if TYPE_CHECKING:  # at run time, these are not fields
        #: the section `experiment`, until `config` is made
        _short_section: Mapping[str, Any] = field(init=False)
    _pending = False  # a subclass with its own constructor does not set it, and older pickles lack it
    #: the argument of `with_decisions`
    _decisions = cast("StoredDecisions | None", None)
    #: the files of the run that this one resumes, once `with_resumed_run` has read them
    _resumed = cast("ResumedRun | None", None)
    #: the guesses from which the roles were generated
    _to_store = cast("StoredDecisions | None", None)
    #: the compiler's description of the generated roles, and the notes that were added since
    _description = cast("Description | None", None)
    _note_lines = cast("Sequence[Line]", ())

    def __init__(
        self,
        path: Path,
        config: Any,  # checked here
        marks: Marks | None = None,
        conductor: Any = None,
        commands: Sequence[str] | None = None,
        seed: int | None = None,
        devices: Mapping[str, Any] | None = None,
        actor: Mapping[str, Any] | None = None,
        short: Mapping[str, Any] | None = None,
    ) -> None:
        """Check the structure of `config`, and keep it. No data are read.

        `conductor`, `commands`, `seed`, `devices` and `actor` replace those keys of its section `experiment`.
        The other arguments are described at the attributes of the same names.
        """
        refuse_misplaced(config, marks)
        config = with_absolute_traces(config, path.parent, marks)
        settings = {
            "conductor": conductor,
            "commands": commands,
            "seed": seed,
            "devices": absolute_traces(devices, path.parent),
            "actor": actor,
        }
        pending = is_short(config)
        if pending:
            check_options(config, marks)
            config = _copy_containers(config)  # the caller may change it before it is expanded
            short = config
            defaults = run_section(config[form_of(config).name], path.parent)
            defaults = without_replaced_stack(defaults, config.get("experiment"))
            merged = changed({"experiment": defaults}, {"experiment": config.get("experiment")})
            section = merged["experiment"]
            section = _with_values(section, settings)
        else:
            if isinstance(config, Mapping) and without_empty(settings):
                config = {**config, "experiment": _with_values(config.get("experiment") or {}, settings)}
            _check_structure(config, marks)
            vars(self)["config"] = config
            section = config.get("experiment") or {}
        check_section(section, marks)
        vars(self).update(path=path, marks=marks, short=short, _short_section=section, _pending=pending)

    def __repr__(self) -> str:
        """Show the path and the configuration, without reading any data."""
        return f"Experiment(path={self.path!r}, config={vars(self).get('config', self.short)!r})"

    @staticmethod
    def load(path: str | os.PathLike[str]) -> Experiment:
        """Read an experiment from a YAML file with a run configuration or a list of actors.

        Raises:
            FileNotFoundError, YAMLError: see `roleml.shared.yaml_files.load_yaml`.
            ConfigError: lists all errors in the form of the file, with their positions.
        """
        from roleml.shared.yaml_files import load_yaml_with_marks

        config, marks = load_yaml_with_marks(path)
        return Experiment(Path(path).absolute(), config, marks)

    def _expand(self) -> Mapping[str, Any]:
        """Generate the full configuration from the `federated` or `statistics` section, reading the data."""
        from roleml.experiments.short_form.prepare import prepare  # needs NumPy

        assert self.short is not None
        prepared = prepare(self.short, self.path.parent, self.marks, stored=self.decisions())
        expanded = self.expanded_to(prepared)
        _check_structure(expanded.config, self.marks)
        vars(self).update(_description=prepared.description, _to_store=prepared.to_store)
        return expanded.config

    @property
    def description(self) -> Description:
        """The run's model, data options and options of the rounds. Like `config`, this may read the data."""
        config = self.config
        return self._description or Description.of_handwritten(config)

    def training_option(self, name: str) -> Any:
        """Return an option of the section `federated` as the user has written it, or None if it is absent."""
        return value_at(self.short, FEDERATED, name)

    @property
    def overridden_roles(self) -> Mapping[str, Any]:
        """The user's changes to the generated roles, by patterns of actor names."""
        return value_at(self.short, "roles") or {}

    def decisions(self, run_folder: Path | None = None) -> StoredDecisions | None:
        """Return the stored guesses about data and model of the run being resumed, or None for a new run.

        `run_folder` is needed if the checkpoints are inside it.
        """
        if self._decisions is not None:
            return self._decisions
        resumed = self.resumed_run(run_folder)
        return None if resumed is None else resumed.decisions

    def resumed_run(self, run_folder: Path | None) -> ResumedRun | None:
        """Return the stored settings and decisions of the run being resumed, or None for a new run.

        A result of `with_resumed_run` reads them again only if a run has replaced them since.
        """
        folder = self.checkpoint_folder(run_folder)
        if self._resumed is not None and (folder is None or self._resumed.describes(folder)):
            return self._resumed
        if folder is None or not self.saving_actor.get("resume") or not any(folder.glob(f"*{SUFFIX}")):
            return None
        return ResumedRun.read(folder)

    def with_resumed_run(self, run_folder: Path | None) -> Experiment:
        """Return a copy that carries its `resumed_run`, for all steps from the validation to the start."""
        return self._with(_resumed=self.resumed_run(run_folder))

    @property
    def decisions_to_store(self) -> StoredDecisions:
        """The guesses behind generated roles, or those in the arguments of a handwritten model."""
        model = self.description.model
        return self._to_store or StoredDecisions.of(self.short, model.choice if model else None)

    def with_decisions(self, decisions: StoredDecisions) -> Experiment:
        """Return a copy that reuses an earlier run's guesses about data and model when it generates roles."""
        return self._with(_decisions=decisions)

    def with_stored_decisions(self, decisions: str) -> Experiment:
        """Return a copy in which all datasets of the run's data use a stored schema and train/test split.

        `decisions` is their serialised form, from `decisions_as_text`.
        """
        description = self.description
        assert description.data is not None
        config = self.config
        for setting in settings_in(self.config):
            if setting.path[-1] == "constructor_args" and description.reads_with(setting.value):
                config = replaced(config, (*setting.path, STORED_DECISIONS), decisions)
        described = replace(description, data={**description.data, STORED_DECISIONS: decisions})
        return self._with(config=config, _description=described)

    @property
    def saving_actor(self) -> Mapping[str, Any]:
        """The configuration of the first actor that has the key `checkpoint`, or an empty mapping."""
        if self.conducted:
            profiles: Sequence[Mapping[str, Any]] = [{}]
        else:
            profiles = self.config["profiles"]
        for profile in profiles:
            actor = {**self.actor, **profile}
            if actor.get("checkpoint") is not None:
                return actor
        return {}

    def checkpoint_folder(self, run_folder: Path | None) -> Path | None:
        """Return the absolute path of the folder of checkpoints, or None if the experiment saves none.

        It is also None if the path begins with `$run/`, and `run_folder` is None.
        """
        actor = self.saving_actor
        if not actor:
            return None
        path = actor["checkpoint"]
        if isinstance(path, str) and path.startswith(IN_RUN):
            return run_folder and Path(os.path.abspath(run_folder / path.removeprefix(IN_RUN)))
        return Path(os.path.abspath(Path(actor.get("workdir") or "", path)))

    def _with(self, **attributes: Any) -> Experiment:
        """Return a copy with other attributes. Unlike `replace`, this neither expands nor checks it."""
        other = copy.copy(self)
        vars(other).update(attributes)
        return other

    def _with_section(self, section: Mapping[str, Any]) -> Experiment:
        """Check `section`, and return a copy that has it as its configuration's section `experiment`."""
        check_section(section, self.marks)
        if not self.is_expanded:
            return self._with(_short_section=section)
        return self.with_config(
            with_clients_as_actors({**self.config, "experiment": section}, self.notes.clients)
        )

    @property
    def notes(self) -> RunNotes:
        """The notes with which this experiment's run begins, and the names of its classes and clients."""
        notes = self._description.notes if self._description else RunNotes()
        return notes.with_lines(self._note_lines)

    @property
    def footprint(self) -> Footprint:
        """The sizes of the model. They are 0 unless a section `federated` has been validated."""
        return self._description.footprint if self._description else Footprint()

    def with_notes(self, lines: Iterable[Line]) -> Experiment:
        """Return a copy whose run also stores the notes and warnings among these lines of a summary."""
        return self._with(_note_lines=self.notes.with_lines(lines).lines)

    def with_config(self, config: Mapping[str, Any]) -> Experiment:
        """Return a copy with another full configuration, which is not checked."""
        return self._with(config=config)

    def expanded_to(self, compiled: Prepared) -> Experiment:
        """Return a copy with the roles that were generated from its `federated` or `statistics` section.

        The copy keeps this experiment's settings, such as its seed.
        """
        config = {**compiled.config, "experiment": self._section}
        config = with_clients_as_actors(config, compiled.description.notes.clients)
        return self._with(config=config, _description=compiled.description, _to_store=compiled.to_store)

    def verbatim(self, key: Sequence[Any], folder: Path) -> Path:
        """Escape `folder` so that it is not expanded as a template at the configuration's key path `key`."""
        if key[-1] == "log_file_path":
            return Path(str(folder).replace("$", "$$"))
        has_templates = key[0] == "roles" and self.config.get("fixed") is not True
        if has_templates:
            return Path(escaped(str(folder)))
        return folder

    def with_run_seed(self) -> Experiment:
        """Return a copy whose models and datasets get the run's seed, unless they have their own."""
        if not self.seed:
            return self
        config = with_run_seed(self.config, self.seed)
        description = self._description
        return self.with_config(config)._with(_description=description and description.with_seed(self.seed))

    def as_validated(self, description: Description | None = None) -> Experiment:
        """Return a copy that is marked as validated. A `description` replaces the current one."""
        return self._with(_pending=False, _description=description or self._description)

    @property
    def is_expanded(self) -> bool:
        """True if `config` exists. For a `federated` or `statistics` section, it is made on first use."""
        return "config" in vars(self)

    @property
    def needs_validation(self) -> bool:
        """True if the roles are generated from options that were not validated after their last change."""
        return self._pending

    @property
    def _section(self) -> Mapping[str, Any]:
        """The section `experiment` of the configuration. Reading it does not generate any roles."""
        if self.is_expanded:
            return self.config.get("experiment") or {}
        return self._short_section

    @property
    def _options(self) -> ExperimentOptions:
        """The section `experiment` of the configuration as a typed object, with its defaults."""
        return ExperimentOptions(**without_empty(self._section))

    @property
    def conductor(self) -> Any:
        """The role that deploys: a class, the name of a class, or the configuration of the role."""
        return self._options.conductor

    @property
    def commands(self) -> Sequence[str] | None:
        """The commands for the Conductor, or `None` to read them from the standard input."""
        return () if self._options.result else self._options.commands

    @property
    def result_role(self) -> RoleInstanceID | None:
        """The role whose `run()` returns the result of a run without commands, if the run names one."""
        name = self._options.result
        return None if name is None else RoleInstanceID.of(name)

    @property
    def seed(self) -> int:
        """The seed for everything random in the run. With -1, one is drawn when the run begins."""
        return self._options.seed

    @property
    def track(self) -> list[str]:
        """The names of the experiment trackers to which the run is logged, such as "mlflow"."""
        names = self._options.track
        if isinstance(names, str):
            return [names]
        return list(dict.fromkeys(names))

    @property
    def name(self) -> str:
        """The name of the configuration file, or of its folder if the file is called `config`."""
        if self.path.stem == "config":
            return self.path.parent.name
        return self.path.stem

    @property
    def workers(self) -> int:
        """The number of processes that share the work. For "auto", it is 1 until the run has chosen."""
        workers = self._options.workers
        if isinstance(workers, int):
            return workers
        return 1

    @property
    def has_auto_workers(self) -> bool:
        """True if the simulation chooses the number of workers."""
        return isinstance(self._options.workers, str)

    @property
    def remote_workers(self) -> int:
        """The number of additional worker processes on other machines, which join through the broker."""
        return self._options.remote_workers

    @property
    def stack(self) -> int:
        """The number of clients' models that each process may train as one computation."""
        return self._options.stack

    @property
    def batch(self) -> int:
        """The old name of `stack`: the number of clients' models that are trained as one computation."""
        return self._options.stack

    @property
    def separate_actors(self) -> bool:
        """True if each simulated client must be its own actor, instead of sharing a faster group trainer."""
        return self._options.separate_actors

    @property
    def devices(self) -> Mapping[str, Any]:
        """The simulated devices (speed, network, availability), by patterns of actor names."""
        return self._options.devices

    @property
    def clock(self) -> str:
        """The clock of the simulation: "real", or "virtual" if waiting takes no real time."""
        return self._options.clock.lower()

    @property
    def seeded_noise(self) -> bool:
        """True if the noise for differential privacy follows the seed: repeatable, but not private."""
        return self._options.seeded_noise

    @property
    def max_busy_s(self) -> float:
        """With the virtual clock: the real seconds after which computing or blocking ends the run."""
        return self._options.max_busy_s

    @property
    def start_within_s(self) -> float | None:
        """The seconds within which the actors start at random times, or None if they start in order."""
        return self._options.start_within_s

    @property
    def stored_tasks(self) -> bool:
        """True if the embedded broker keeps the tasks of a crashed actor, as RabbitMQ does."""
        return self._options.stored_tasks

    @property
    def idle_models_mb(self) -> float:
        """The memory that the models of idle simulated clients may use, in MB."""
        return self._options.idle_models_mb

    @property
    def sources(self) -> list[str]:
        """The folders from which the user's code is imported: each `src`, and that of the configuration."""
        if self.conducted:
            profiles = ()
        else:
            profiles = self.config["profiles"]
        folders = [actor.get("src") for actor in (*profiles, self.actor)]
        absolute = [os.path.abspath(folder) for folder in folders if folder is not None]
        return [*absolute, str(self.path.parent)]

    @property
    def actor(self) -> Mapping[str, Any]:
        """Keys that are added to the configuration of every actor."""
        return self._options.actor

    def changed(
        self,
        *,
        commands: Sequence[str] | None = None,
        seed: int | None = None,
        workers: int | Literal["auto"] | None = None,
        remote_workers: int | None = None,
        batch: int | None = None,
        devices: Mapping[str, Any] | None = None,
        device_marks: Marks | None = None,
        actor: Mapping[str, Any] | None = None,
        settings: Mapping[str, Any] | None = None,
        track: str | Sequence[str] | None = None,
        separate_actors: bool | None = None,
        clock: str | None = None,
        stack: int | None = None,
        start_within_s: float | None = None,
    ) -> Experiment:
        """Return an experiment with other settings. `None` leaves a setting unchanged.

        Args:
            batch: the old name of `stack`.
            device_marks: the positions of the devices in their file.
            actor: keys for the configuration of every actor, which override those of the experiment.
            settings: values of options, arguments and other keys by a short name, such as `trainer.lr`.

        Raises:
            ConfigError: there are errors in the devices or settings, or commands without a Conductor.
            SettingError: the name of a setting fits no place in the configuration, or several.
        """
        if devices is not None:
            devices = absolute_traces(devices, self.path.parent, device_marks)
            check_devices(devices, device_marks)
        settings = dict(settings or {})
        for name in list(filter(self._means_run_seed, settings)):
            seed = settings.pop(name)
        for name in list(filter(self._is_other_name_of_stack, settings)):
            size = settings.pop(name)
            if batch is None:
                batch = size
        result = self
        if actor and self.short:  # a setting may expand the short form, which needs the checkpoints for that
            result = self._with_section({**self._section, "actor": {**self.actor, **actor}})
        result = result._with_settings(settings)
        if actor and not self.conducted:
            profiles = [{**profile, **actor} for profile in result.config["profiles"]]
            result = result.with_config({**result.config, "profiles": profiles})
        values = without_empty(
            {
                "commands": commands,
                "seed": seed,
                "workers": workers,
                "remote_workers": remote_workers,
                "stack": batch if stack is None else stack,
                "separate_actors": separate_actors,
                "clock": clock,
                "start_within_s": start_within_s,
                "track": track,
                "devices": devices,
                "actor": {**self.actor, **actor} if actor else None,
            }
        )
        if values:
            result = result._with_section(_with_values(result._section, values))
            if not result.conducted:
                check_list(result.config, self.marks)
        return result._with(_pending=self._pending or self.short is not None, _resumed=None)

    def _is_other_name_of_stack(self, name: str) -> bool:
        """Return True if a `--set` name says `batch` where the experiment has `stack`, or the reverse.

        In a handwritten configuration, only the full name counts: a role may have an argument `batch`.
        """
        if name == "experiment.batch" or (name == "batch" and self.short):
            return "stack" in self._section
        return name == "experiment.stack" and "batch" in self._section

    def _means_run_seed(self, name: str) -> bool:
        """Return True if a `--set` name means the run's seed, and the configuration has no such key yet."""
        if self.short or name not in ("seed", "experiment.seed"):
            return False
        try:
            with_settings(self, {name: 0})
        except SettingError:
            return name != "seed" or not self.written_seeds()
        return False

    def _with_settings(self, settings: Mapping[str, Any]) -> Experiment:
        """Return a copy with `--set` overrides, such as `{"trainer.lr": 0.1}`.

        Options of a `federated` or `statistics` section are changed first. Any other name changes the
        generated roles. The copy then forgets that section, which no longer describes them.
        """
        result = self
        remaining = dict(settings)
        if self.short:
            options, remaining = separate_options(self.short, settings, [str(self.path.parent)])
            if options:
                name = form_of(self.short).name
                section = {key: value for key, value in self._section.items() if key not in options}
                section = without_replaced_stack(section, options)
                config = {**self.short, name: {**self.short[name], **options}, "experiment": section}
                result = replace(self, config=config)._with(_decisions=self._decisions)
        if remaining:
            option_names = form_of(self.short).fields if self.short else ()
            result = replace(result, config=with_settings(result, remaining, option_names), short=None)
        return result

    def reseeded(self, number: int) -> Experiment:
        """Return an experiment in which each `seed` is higher by this number. A random one, -1, stays.

        All random choices are then new: initial weights, shares of the data, the order of batches, and who
        is selected.
        """
        result = self
        if number and self.written_seeds():  # otherwise, the modules of the application are not needed
            with importing_from(self.sources):
                result = replace(self, config=shift_all_seeds(with_shared_seeds(self.config), number))
        return result.changed(seed=_shift_seed(self.seed, number))

    def written_seeds(self) -> list[str]:
        """Return the dotted names of the fixed seeds in the configuration, other than the run's own."""
        seeds = (
            setting
            for setting in settings_in(self.config)
            if setting.path[-1] == "seed" and setting.value != -1
        )
        names = (".".join(setting.plain) for setting in seeds if setting.path != ("experiment", "seed"))
        return list(dict.fromkeys(names))

    def quieter(self) -> Experiment:
        """Return an experiment whose console shows only warnings, unless the experiment sets this itself."""
        return self.with_defaults(log_console_level="WARNING")

    def portable(self) -> Experiment:
        """Return an experiment whose configuration can be saved in another folder, and run there."""
        return self.with_defaults(src=str(self.path.parent))

    def without_actors(self) -> Experiment:
        """Return a copy with only the section `experiment`, which can be sent to a worker process."""
        of_main_process = ("conductor", "commands", "result")
        section = {key: value for key, value in self._section.items() if key not in of_main_process}
        return replace(self, config={"experiment": section}, marks=None, short=None)

    def with_defaults(self, **keys: Any) -> Experiment:
        """Return an experiment with these keys for every actor, unless it sets them itself."""
        return self._with_section({**self._section, "actor": {**keys, **self.actor}})

    @property
    def conducted(self) -> bool:
        """True if there is a Conductor. Otherwise, the actors configure themselves."""
        return not (self.is_expanded and configures_actors(self.config))

    @property
    def actor_names(self) -> list[str]:
        """The names of all actors except the Conductor's, in the order of the profiles."""
        if not self.conducted:
            return [profile["name"] for profile in self.config["profiles"]]
        keys = ("profiles", "profiles_separate", "profiles_individual")
        return [name for key in keys for name, _ in addresses_in(self.config.get(key)) if name != CONDUCTOR]

    def run_spec(self, warn: Callable[[str], object] = logger.warning) -> RunSpec:
        """Return the configuration to deploy: the expanded template, with the random values for the seed."""
        if self.config.get("fixed") is True:
            return cast(RunSpec, self.config)
        random.seed(self.seed)
        return expand(self.config, CONDUCTOR, warn=warn)

    def complete_configs(
        self, *, warn: Callable[[str], object] = lambda _: None
    ) -> dict[str, dict[str, Any]]:
        """Return the configuration of each actor by name, in the order in which the actors start.

        With a Conductor, the configurations have the roles and relationships that it would deploy. So the
        actors are the same as if each had been deployed to. `warn` gets the text of each warning.
        """
        return dict(self.configs(warn))

    def actor_configs(self) -> dict[str, dict[str, Any]]:
        """Return the configuration of each actor by name, without changing the global random generators."""
        with rng_state.seeded(""):
            return self.complete_configs()

    def configs(self, warn: Callable[[str], object]) -> Mapping[str, dict[str, Any]]:
        """Return the configuration of each actor by name, built lazily if a Conductor deploys them.

        `warn` gets the warnings from expanding the template, such as a pattern that matches no actor.
        """
        if not self.conducted:
            profiles = [{**self._shared_actor_keys, **profile} for profile in self.config["profiles"]]
            return {profile["name"]: dict(profile) for profile in with_all_listeners(profiles)}
        spec = self.config
        if spec.get("fixed") is not True:
            random.seed(self.seed)
            spec = outline(spec, CONDUCTOR, warn)
        return DeployedConfigs(spec, self._shared_actor_keys, self.conductor)

    def actor_config(self, name: str) -> dict[str, Any]:
        """Return the configuration with which an actor starts, before the Conductor deploys its roles."""
        if not self.conducted:
            return self.complete_configs()[name]
        config = {**self._shared_actor_keys, "name": name, "relationships": {"manager": [MANAGER]}}
        if name == CONDUCTOR:
            return {**config, "roles": {CONDUCTOR: self.conductor}}
        return config

    def conductor_deploys(self) -> bool:
        """Return True if the class of the Conductor overrides `deploy`, so only it knows what to deploy."""
        if not self.conducted or self.conductor == DEFAULT_CONDUCTOR:
            return False
        builder = ActorBuilder()
        builder.load_config(self.actor_config(CONDUCTOR))
        with contextlib.suppress(ConfigError):  # raised again when the actor is built
            builder.check()
        cls = builder.roles[CONDUCTOR].role_class
        return cls is not None and not declared(cls, "deploys_as_configured")

    @property
    def _shared_actor_keys(self) -> dict[str, Any]:
        """The configuration keys that every actor gets, such as `src` and `seed`."""
        wait = without_empty({WAIT_KEY: self.config.get(WAIT_KEY)}) if self.is_expanded else {}
        return {"src": str(self.path.parent), **wait, **shared_keys(self._section)}


def _check_structure(config: Any, marks: Marks | None) -> None:
    """Raise ConfigError if a run configuration or list of actors has unknown keys or wrong types."""
    if configures_actors(config):
        check_list(config, marks)
    elif isinstance(config, Mapping) and config.get("fixed") is True:
        validate_run_spec(config, marks, conductor=CONDUCTOR)
    else:
        validate_run_spec_template(config, marks)


def _copy_containers(config: Any) -> Any:
    """Copy the dicts and lists of a configuration, but not its objects, such as data."""
    if type(config) is dict:
        return {key: _copy_containers(value) for key, value in config.items()}
    if type(config) is list:
        return [_copy_containers(item) for item in config]
    return config


def _with_values(section: Any, values: Mapping[str, Any]) -> Any:
    """Return a section `experiment` updated with those `values` that are not None."""
    changes = dict(without_empty(values))
    if "commands" in changes:
        changes["commands"] = list(changes["commands"])
    if changes:
        return {**without_replaced_stack(section, changes), **changes}
    return section


def shift_all_seeds(config: Any, offset: int) -> Any:
    """Return a configuration in which `offset` is added to the value of each key `seed`, at any depth."""
    if isinstance(config, Mapping):
        return {
            key: _shift_seed(value, offset) if key == "seed" else shift_all_seeds(value, offset)
            for key, value in config.items()
        }
    if isinstance(config, list):
        return [shift_all_seeds(item, offset) for item in config]
    return config


def _shift_seed(seed: Any, offset: int) -> Any:
    """Add `offset` to a seed, or to the seeds in a template such as `$c[100-109]`. The seed -1 stays."""
    if isinstance(seed, str):
        bounds = 2 if seed.startswith(("$r[", "^[")) else 0  # its other numbers are a step and a count
        return re.sub(r"\d+", lambda digits: str(int(digits[0]) + offset), seed, count=bounds)
    if isinstance(seed, int) and seed != -1:
        return seed + offset
    return seed
