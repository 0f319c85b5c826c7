"""The compiler that expands a `federated` or `statistics` section into actors, roles and relationships."""

from __future__ import annotations

import copy
import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError, Problems, places_in_code
from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.architecture import (
    architecture_of,
    clients_of,
    layout_of,
    refuse_unequal_baselines,
    used_features,
    with_baselines,
)
from roleml.experiments.short_form.batch_format import adapt_data_to_model
from roleml.experiments.short_form.changes import changed
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.description import (
    WRITE_NPZ,
    Description,
    MethodDescription,
    ModelDescription,
    coordinating_actor,
)
from roleml.experiments.short_form.evaluation import evaluation_options
from roleml.experiments.short_form.methods import (
    Method,
    merging_of,
    method_of,
    participation_options,
    record_options,
    steps_of,
    takes_optimizer,
)
from roleml.experiments.short_form.models import model_of
from roleml.experiments.short_form.options import STUDY, check_options, form_of, is_short, run_section
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.schedules import MOST_LISTED_ROUNDS, rate_schedules, schedule_config
from roleml.experiments.short_form.testing import compile_test, with_stored_preprocessing
from roleml.experiments.short_form.trees_and_statistics import compile_tables, uses_columns
from roleml.library.architectures import ClientNames, Setup
from roleml.library.conductor.helpers import Template, escaped
from roleml.library.data.data import not_warning
from roleml.library.models.elements import with_restoring
from roleml.library.models.files import model_file
from roleml.library.models.optimizers import LOCAL_STEPS, STEP_OPTIONS
from roleml.library.rounds.schedules import is_on_demand, needs_function
from roleml.library.rounds.stopping import require_known_direction
from roleml.library.updates.pipeline import STEPS, Pipeline, read_steps
from roleml.runs.folder import IN_RUN
from roleml.runs.notes import RunNotes
from roleml.runs.settings import replaced, settings
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error, option_of
from roleml.shared.extras import missing_extra
from roleml.shared.forks import avoid_inherited_threads
from roleml.shared.importing import as_definition, importing_from
from roleml.shared.launchers import launcher_command
from roleml.shared.system_errors import is_disk_full

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


Config = dict[str, Any]

#: the released name, which stored runs have and earlier hubs know
_WEIGHTS = "roleml.library.scripts.roles.Weights"


@dataclass(frozen=True)
class Compiled:
    """The result of compiling a `federated` or `statistics` section."""

    #: the complete configuration, a template for the Conductor
    config: Config
    description: Description


def compile_plan(plan: Plan, config: Mapping[str, Any]) -> Compiled:
    """Generate the full run configuration, with all roles, for a `federated` or `statistics` section.

    Call this inside `with planning(config, ...) as plan`, which turns errors into a ConfigError.

    Args:
        plan: the section's options and data.
        config: the user's whole configuration. Its other keys, such as `roles`, override the result.
    """
    if plan.data is not None:
        plan.data.require_division()
    with not_warning(plan.data.warnings if plan.data else ()):  # the run has them
        if plan.options.test_only:
            layout, description = compile_test(plan)
        elif uses_columns(config):
            layout, description = _compile_trees_or_statistics(plan)
        else:
            layout, description = _compile_training(plan)
        actor = coordinating_actor(layout["roles"])
        template = {
            **layout,
            "profiles": [{"name": "client", "count": plan.clients}, *layout.get("profiles", ())],
            "roles": _escape_placeholders(layout["roles"]),
            "relationship_rules": {
                **layout.get("relationship_rules", {}),
                "conductor": {"coordinator": actor},
            },
            "experiment": run_section(plan.given, plan.folder),
        }
        changes = {key: value for key, value in config.items() if key != form_of(config).name}
        refuse_unequal_baselines(layout, changes.get("roles"))
        result = changed(template, changes)
        required = value_at(layout, "fleet", "at_least")
        if required is not None:
            requested = value_at(result, "fleet", "at_least") or 1
            result["fleet"] = {**result["fleet"], "at_least": max(required, requested)}
        if "roles" in changes:
            description = replace(
                Description.of_handwritten(result),
                architecture=description.architecture,
                samples=description.samples,
            )
        metric = description.method.metric
        if isinstance(metric, str) and description.method.mode is None:
            require_known_direction(metric, "metric_mode")
        return Compiled(result, replace(description, assumed=plan.assumed, notes=_client_names_in(plan)))


def _client_names_in(plan: Plan) -> RunNotes:
    """Return the notes of a run with the names that its data give the clients, if they have any."""
    if plan.data is None or not plan.data.parts.has_names:
        return RunNotes()
    actors = clients_of(plan).actors or ()  # standing devices have none yet
    return RunNotes(clients=dict(zip(actors, plan.data.clients, strict=False)))


def _escape_placeholders(roles: Config) -> Config:
    """Return the generated `roles` with the user's strings escaped, so that deployment leaves them unchanged.

    Otherwise, a column named "$c[0-9]" would be expanded as a template, and one named "$run/x" as a path.
    """
    has_scripts = value_at(roles, ClientNames.ALL, "trainer", "class") == "script"
    roles = escaped(roles)
    for setting in list(settings(roles)):
        if isinstance(setting.value, str) and setting.value.startswith(IN_RUN):
            inner = setting.names[3:]  # after the actor, the role and `impl`
            is_of_script = has_scripts and inner[2:3] == ("data",)
            if inner[0].startswith("dataset") or is_of_script:
                roles = replaced(roles, setting.path, f"$t[$]{setting.value[1:]}")
    return roles


def complete(config: Any, folder: Path, marks: Marks | None = None, *, schema: Config | None = None) -> Any:
    """Expand a configuration's `federated` or `statistics` section into actors, roles and relationships.

    A configuration without such a section is returned unchanged.

    Args:
        folder: the folder at which relative paths and imports start.
        marks: the positions of the keys in the YAML file, for error messages.
        schema: the schema of the data, if they are on real devices and cannot be read here.

    Raises:
        ConfigError: an option is invalid, or does not fit the data or the model.
    """
    if not is_short(config):
        return config
    with planning(config, folder, marks, schema=schema) as plan:
        return compile_plan(plan, config).config


@contextmanager
def planning(
    config: Mapping[str, Any],
    folder: Path,
    marks: Marks | None = None,
    *,
    schema: Config | None = None,
    tries: bool = True,
    decisions: Decisions | None = None,
) -> Iterator[Plan]:
    """Validate a configuration's `federated` or `statistics` section, and yield its options as a `Plan`.

    Inside the block, the user's modules in `folder` can be imported, and errors become a ConfigError that
    points at the option which caused them.

    Args:
        marks: the positions of the keys in the YAML file, for error messages.
        schema: the schema of the data, if they are on real devices and cannot be read here.
        tries: if True, run the model on a few samples to choose the format of the batches.
        decisions: the stored guesses of a run that is resumed. They replace new guesses.
    """
    avoid_inherited_threads()
    check_options(config, marks)
    problems = Problems(marks)
    form = form_of(config)
    try:
        with importing_from([folder]):
            plan = Plan(config[form.name], folder, schema, is_study=form is STUDY)
            yield _restore_or_guess_data_options(
                plan, decisions or Decisions(), tries=tries and not uses_columns(config)
            )
    except ConfigError:
        raise
    except (ValueError, TypeError, OSError, ImportError, AttributeError, NameError, SyntaxError) as error:
        if is_disk_full(error):  # no option is wrong
            raise
        option = option_of(error)
        path: tuple[Any, ...] = (form.name,)
        if option in config[form.name]:
            path = (form.name, option)
        problems.add(path, _explain_error(error, folder), cause=error)
        problems.raise_if_any()


def _explain_error(error: Exception, folder: Path) -> str:
    """Return an error's message, with advice on missing modules and the line of the user's code, if any.

    `folder` is where RoleML has looked for the user's modules.
    """
    text = str(error)
    user_lines = [place for place, _ in places_in_code(error) if "site-packages" not in place]
    install_advice = missing_extra(error)
    if isinstance(error, ModuleNotFoundError) and error.name in ("peft", "transformers"):
        text = "a pretrained model needs peft and transformers; install RoleML with the extra 'lora'"
    elif install_advice:
        if "install" not in text:  # another package may have better advice
            text = install_advice
    elif isinstance(error, ModuleNotFoundError) and not user_lines and (error.name or "").isidentifier():
        text += f" (RoleML looks for {error.name}.py in {folder}, and for an installed package)"
    if user_lines:
        text += f" (at {user_lines[-1]})"
    return text


def _restore_or_guess_data_options(plan: Plan, decisions: Decisions, *, tries: bool) -> Plan:
    """Return `plan` with the data options that depend on the model, such as the format of the batches.

    They come from `decisions`, the stored guesses of a resumed run, if those have them and still apply.
    Otherwise, if `tries` is True, they are guessed by running the model on a few samples.
    """
    if plan.options.test_only:
        return with_stored_preprocessing(plan)
    if decisions.assumed is not None:
        continued = plan.continuing(decisions)
        if continued is not plan:
            return continued
    try:
        guessed = adapt_data_to_model(plan) if tries else plan
    except ValueError:  # today's rules may refuse the data with which a resumed run began
        continued = plan.continuing(decisions)
        if continued is plan:
            raise
        return adapt_data_to_model(continued)
    if decisions.assumed is None:
        return guessed.continuing(decisions)
    return guessed


def _compile_trees_or_statistics(plan: Plan) -> tuple[Config, Description]:
    """Return the actors, roles and relationships for trees or statistics, and the run's main facts."""
    roles, description = compile_tables(plan)
    rules = {"server": {"client": f"{ClientNames.ALL}/trainer"}}
    return {"profiles": [{"name": "server"}], "roles": roles, "relationship_rules": rules}, description


def _compile_training(plan: Plan) -> tuple[Config, Description]:
    """Return the actors, roles and relationships that train a model, and the run's main facts.

    Raises:
        ValueError, TypeError: the options do not fit each other, the data or the model.
    """
    options = plan.options
    method = method_of(plan)
    architecture = architecture_of(plan)
    _refuse_unused_training_options(plan)

    # the clients
    model = None
    if not options.script or options.model is not None:
        model = model_of(plan)
    trainer = _trainer_role(plan, method, model)
    steps = steps_of(plan, of_changes=architecture.sends_changes)
    user_steps = [step for step, spec in zip(steps, read_steps(steps), strict=True) if spec.name not in STEPS]
    if user_steps and architecture.sends_changes:  # a server cannot make a trainer import a class
        trainer["options"] = {**trainer.get("options", {}), "updates": user_steps}

    # the coordinator
    rounds = _round_options(plan, method, model, steps)
    server_model = _server_model(plan, model or {"class": _WEIGHTS})
    clients = clients_of(plan)
    pooled_data = {}
    pooled_role = None
    if model is not None and plan.data is not None:
        pooled_data = _dataset_configs(plan, of_clients=False)
        pooled_role = {**trainer, "impl": {"model": copy.deepcopy(model), **pooled_data}}
    server_data = {
        "dataset_validation": pooled_data.get("dataset_validation"),
        "dataset": pooled_data.get("dataset_test"),
    }
    schedules = None
    if plan.rates and model is not None:
        schedules = rate_schedules(plan.rates, model)
        schedules["lr"] = schedule_config("lr", options.lr, plan.rates, options.rounds)
    if options.local_steps is not None:
        schedules = {**(schedules or {}), LOCAL_STEPS: options.local_steps}
    epochs = schedule_config("epochs", options.epochs, plan.epochs, options.rounds)
    other_options: Config = {
        "clients": None,
        "epochs": epochs,
        "schedules": schedules,
        "baselines": _baseline_options(plan, clients, epochs, schedules),
    }
    other_options |= participation_options(plan, architecture, steps)

    # the architecture places them on actors
    setup = Setup(
        clients=clients,
        seed=max(options.seed, 0),
        uses=frozenset(feature for feature, _ in used_features(plan)),
        options=without_empty({**rounds.options(), **merging_of(plan), **other_options}),
        per_round=options.per_round,
        elements={"model": server_model.element, **without_empty(server_data)},
        client_role=trainer,
        pooled_role=pooled_role,
    )
    layout = layout_of(architecture, setup)
    read_options = None
    if model is not None:
        read_options = plan.reading
    description = Description(
        server_model,
        read_options,
        rounds,
        architecture=architecture.describe(setup),
        samples=_sample_counts(plan, clients),
    )
    if options.baselines:
        layout = with_baselines(layout, setup)
    return layout, description


def _refuse_unused_training_options(plan: Plan) -> None:
    """Raise ValueError for an option that the training loop would ignore, such as `lr` with a `script`."""
    if plan.options.script:
        plan.refuse(
            {"epochs", "local_steps", "lr", "optimizer", "fit", *STEP_OPTIONS},
            "with 'script', which trains in its own way",
        )
    else:
        plan.refuse({"script_args", "launcher"}, "without 'script'")
    if plan.options.local_steps is not None:
        plan.refuse({"epochs"}, "with 'local_steps', which sets the length of a round")
    if plan.options.fit:
        plan.refuse(STEP_OPTIONS, "with 'fit', which makes its own steps")
    if plan.options.stack > 1:
        plan.refuse(STEP_OPTIONS, "with 'stack', which makes plain steps")
    if plan.options.fit and not takes_optimizer(plan):
        plan.refuse({"lr", "optimizer"}, "unless 'fit' has the parameter 'optimizer'")


def _sample_counts(plan: Plan, clients: ClientNames) -> dict[str, int]:
    """Return the number of training samples of each client, by actor name.

    It is empty if they are unknown.
    """
    actors = clients.actors or ()
    if plan.data is None or len(plan.data.parts.clients) != len(actors):
        return {}
    return {actor: len(plan.data.parts.indices("train", index)) for index, actor in enumerate(actors)}


def _trainer_role(plan: Plan, method: Method, model: Config | None) -> Config:
    """Return the configuration of the clients' role `trainer`, which trains `model` or runs a script."""
    if plan.options.script:
        trainer = _script_role(plan)
    else:
        elements = {"model": copy.deepcopy(model), **_dataset_configs(plan, of_clients=True)}
        trainer = {"class": "epoch", "callers": [], "impl": elements}
    if plan.options.of == "records":
        trainer |= {"class": "record-trainer", "options": record_options(plan, method, model)}
    if method.own:
        trainer["options"] = {**trainer.get("options", {}), "algorithms": [method.own]}
    return trainer


def _dataset_configs(plan: Plan, *, of_clients: bool) -> Config:
    """Return the configurations of a trainer's `dataset`, and of its validation and test datasets, if any.

    With `of_clients`, each client gets its own samples. Otherwise, the datasets have those of all clients.
    """
    datasets = {"dataset": plan.dataset("train", of_clients=of_clients)}
    for split in ("validation", "test"):
        if plan.has(split):
            datasets[f"dataset_{split}"] = plan.dataset(split, of_clients=of_clients)
    return datasets


def _baseline_options(
    plan: Plan, clients: ClientNames, epochs: Any, schedules: Config | None
) -> Config | None:
    """Return the coordinator's options for the local-only and pooled baselines, or None if they are off.

    Raises:
        ValueError: the run uses noise, secure aggregation or a script, or has no test split.
    """
    if not plan.options.baselines:
        return None
    protections = {"noise", "records", "secure-sum"} & dict(used_features(plan)).keys()
    if protections:
        if protections == {"secure-sum"}:
            what = "secure sums hide"
        else:
            what = "noise hides"
        raise option_error(
            "baselines", f"would reveal each client's scores, which the {what}; remove one of them"
        )
    if plan.options.script or not plan.has("test"):
        raise option_error("baselines", "needs a 'model' without 'script', and a test part at the clients")
    if any(is_on_demand(each) and needs_function(each) for each in (epochs, value_at(schedules, "lr"))):
        raise option_error(
            "baselines",
            f"can follow a function as a schedule for at most {MOST_LISTED_ROUNDS:,} rounds; lower 'rounds', "
            "or write a schedule such as {0: 0.1, 20: 0.01}",
        )
    names = dict(zip(clients.actors or (), clients.names or (), strict=True))
    baselines: Config = {"epochs": epochs, "schedules": schedules}
    if any(actor != name for actor, name in names.items()):
        baselines["names"] = names
    return without_empty(baselines)


def _script_role(plan: Plan) -> Config:
    """Return the configuration of the client role that runs the user's training script.

    Raises:
        FileNotFoundError: the run is simulated, and the script does not exist.
    """
    options = plan.options
    arguments = {"script": plan.located(options.script), "arguments": options.script_args}
    if options.script_args:  # a template gives each client another argument
        arguments["arguments"] = [
            Template(argument) if type(argument) is str else argument for argument in options.script_args
        ]
    if plan.share:  # real devices have their own file
        if not os.path.isfile(arguments["script"]):
            raise option_error("script", f"is {options.script}, and there is no such file", FileNotFoundError)
        arguments |= {**plan.share, "clients": plan.clients}
        if options.launcher is not None:
            command = launcher_command(options.launcher, folder=plan.folder)
            is_path = os.sep in shlex.split(options.launcher)[0]  # actors may work in another folder
            arguments["launcher"] = shlex.join(command) if is_path else options.launcher
    if options.data is not None:
        arguments["data"] = plan.reading
    return {
        "class": "script",
        "callers": [],
        "impl": {"model": {"constructor_args": without_empty(arguments)}},
    }


def _round_options(plan: Plan, method: Method, model: Config | None, steps: list[Any]) -> MethodDescription:
    """Return the coordinator's options for its rounds: their number, cohort size, algorithm and evaluation.

    Args:
        model: the configuration of the model, or None if only the clients' scripts have one.
        steps: the steps that process each update, such as clipping and compression.
    """
    options = plan.options
    is_fraction = isinstance(options.per_round, float)
    maximum = 1 if is_fraction else plan.clients
    if (options.per_round or 1) > maximum:
        raise option_error(
            "per_round",
            f"is {options.per_round}; write a number up to the {plan.clients} clients, or a "
            "share such as 0.1",
        )
    round_options = {
        "rounds": options.rounds,
        "clients": options.per_round or 1.0,
        "algorithm": method.algorithm,
    }
    if model is None:
        plan.refuse({"scores", "loss", "evaluate", "model_args", "device", "scale_target"}, "without 'model'")
        plan.refuse(
            {"metric", "metric_mode", "patience", "validate_every"},
            "without 'model' and 'data', with which the server tests",
        )
    else:
        round_options |= evaluation_options(plan, method, Pipeline(steps), model)
    return MethodDescription(**round_options, updates=steps or None)


def _server_model(plan: Plan, model: Config) -> ModelDescription:
    """Return the configuration of the server's global model, and the file to which the run saves it.

    It is the clients' `model` with a serializer, and with the initial weights of `start_from`, if set.
    """
    is_torch = hasattr(as_definition(model["class"]), "build_model")
    if is_torch:
        writer = "safetensors"
        suffix = "safetensors"
    else:
        writer = WRITE_NPZ
        suffix = "npz"
    if plan.options.start_from is not None:
        model = with_restoring(model, file=str(model_file(plan.located(plan.options.start_from))))
    file = f"$run/model.{suffix}"
    return ModelDescription({**model, "serializer": writer, "serializer_destination": file}, file)
