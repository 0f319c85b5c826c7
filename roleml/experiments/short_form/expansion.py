"""The compiler of the short form. It returns a complete configuration and its description."""

from __future__ import annotations

import copy
import os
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
    refuse_other_trainers,
    used_features,
    with_baselines,
)
from roleml.experiments.short_form.changes import changed
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.description import (
    WRITE_NPZ,
    Description,
    MethodDescription,
    ModelDescription,
    coordinating_actor,
)
from roleml.experiments.short_form.fitting import fitted
from roleml.experiments.short_form.methods import (
    Method,
    merging_of,
    method_of,
    record_options,
    steps_of,
    takes_optimizer,
)
from roleml.experiments.short_form.models import model_of, trial_in
from roleml.experiments.short_form.options import STUDY, check_options, form_of, is_short, run_section
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.trees_and_statistics import compile_tables, uses_columns
from roleml.library.algorithms import make_algorithm
from roleml.library.architectures import ClientNames, Setup
from roleml.library.conductor.helpers import Template, escaped
from roleml.library.data.data import not_warning
from roleml.library.data.options import listed
from roleml.library.data.sources import some
from roleml.library.models.elements import with_restoring
from roleml.library.models.files import model_file
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.library.rounds.scores import OF_NUMBERS, SCORES
from roleml.library.rounds.stopping import Goal
from roleml.library.updates.pipeline import STEPS, Pipeline, read_steps
from roleml.runs.folder import IN_RUN
from roleml.runs.settings import replaced, settings
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error, option_of
from roleml.shared.extras import missing_extra
from roleml.shared.importing import as_definition, importing_from
from roleml.shared.system_errors import is_disk_full

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks

__all__ = ["Compiled", "compile_plan", "complete", "planning"]

Config = dict[str, Any]

#: the released name, which stored runs have and earlier hubs know
_WEIGHTS = "roleml.library.scripts.roles.Weights"


@dataclass(frozen=True)
class Compiled:
    """A configuration in the short form, after its compilation."""

    #: the complete configuration, a template for the Conductor
    config: Config
    description: Description


def compile_plan(plan: Plan, config: Mapping[str, Any]) -> Compiled:
    """Compile a short form within its `planning`. Its other keys change single parts of the result."""
    if plan.data is not None:
        plan.data.require_division()
    with not_warning(plan.data.warnings if plan.data else ()):  # the run has them
        layout, description = _compile_tables(plan) if uses_columns(config) else _compile_training(plan)
        actor = coordinating_actor(layout["roles"])
        template = {
            **layout,
            "profiles": [{"name": "client", "count": plan.clients}, *layout.get("profiles", ())],
            "roles": _verbatim(layout["roles"]),
            "relationship_rules": {
                **layout.get("relationship_rules", {}),
                "conductor": {"coordinator": actor},
            },
            "experiment": run_section(plan.given, plan.folder),
        }
        changes = {key: each for key, each in config.items() if key != form_of(config).name}
        refuse_other_trainers(layout, changes.get("roles"))
        result = changed(template, changes)
        if (least := value_at(layout, "fleet", "at_least")) is not None:
            wished = value_at(result, "fleet", "at_least") or 1
            result["fleet"] = {**result["fleet"], "at_least": max(least, wished)}
        if "roles" in changes:
            kept: Config = {"architecture": description.architecture, "samples": description.samples}
            description = replace(Description.of_handwritten(result), **kept)
        metric = description.method.metric
        if value_at(changes, "roles", actor, "coordinator", "options", "mode") is None:
            Goal(metric if isinstance(metric, str) else None)  # refuses to guess
        return Compiled(result, replace(description, assumed=plan.assumed))


def _verbatim(roles: Config) -> Config:
    """Escape all that looks like a template, and the names in the data that look like paths in the run."""
    roles, has_scripts = escaped(roles), value_at(roles, ClientNames.ALL, "trainer", "class") == "script"
    for each in list(settings(roles)):
        if isinstance(each.value, str) and each.value.startswith(IN_RUN):
            inner = each.names[3:]  # after the actor, the role and `impl`
            is_of_script = has_scripts and inner[2:3] == ("data",)
            if inner[0].startswith("dataset") or is_of_script:
                roles = replaced(roles, each.path, f"$t[$]{each.value[1:]}")
    return roles


def complete(config: Any, folder: Path, marks: Marks | None = None, *, schema: Config | None = None) -> Any:
    """Return the template that a configuration with `federated` stands for, or any other as it is.

    `folder` and `schema` are those of `Plan`.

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
    """Provide the plan of a short form. Its errors become a ConfigError, at the option that they name.

    With `tries`, the data are read, and the model is tried on them: see `fitted`. With the `decisions` of a
    run that is continued, the plan uses those instead.
    """
    check_options(config, marks)
    problems, form = Problems(marks), form_of(config)
    try:
        with importing_from([folder]):
            plan = Plan(config[form.name], folder, schema, is_study=form is STUDY)
            yield _decided(plan, decisions or Decisions(), tries=tries and not uses_columns(config))
    except ConfigError:
        raise
    except (ValueError, TypeError, OSError, ImportError, AttributeError, NameError, SyntaxError) as error:
        if is_disk_full(error):  # no option is wrong
            raise
        option, text = option_of(error), str(error)
        own = [place for place, _ in places_in_code(error) if "site-packages" not in place]
        if isinstance(error, ModuleNotFoundError) and error.name in ("peft", "transformers"):
            text = "a pretrained model needs peft and transformers; install RoleML with the extra 'lora'"
        elif extra := missing_extra(error):
            text = text if "install" in text else extra  # another package may have better advice
        elif isinstance(error, ModuleNotFoundError) and not own and (error.name or "").isidentifier():
            text += f" (RoleML looks for {error.name}.py in {folder}, and for an installed package)"
        path = (form.name, option) if option in config[form.name] else (form.name,)
        problems.add(path, f"{text} (at {own[-1]})" if own else text, cause=error)
        problems.raise_if_any()


def _decided(plan: Plan, decisions: Decisions, *, tries: bool) -> Plan:
    """Return a plan with the decisions of its run. The options of the data are guessed if those lack them."""
    if decisions.assumed is not None:
        continued = plan.continuing(decisions)
        if continued is not plan:
            return continued
    guessed = fitted(plan) if tries else plan
    return guessed.continuing(decisions) if decisions.assumed is None else guessed


def _compile_tables(plan: Plan) -> tuple[Config, Description]:
    roles, description = compile_tables(plan)
    rules = {"server": {"client": f"{ClientNames.ALL}/trainer"}}
    return {"profiles": [{"name": "server"}], "roles": roles, "relationship_rules": rules}, description


def _compile_training(plan: Plan) -> tuple[Config, Description]:
    """Return the actors that train a model or scripts, as their architecture lays them out."""
    options, method, architecture = plan.options, method_of(plan), architecture_of(plan)
    if options.script:
        plan.refuse({"epochs", "lr", "optimizer", "fit"}, "with 'script', which trains in its own way")
    else:
        plan.refuse({"script_args"}, "without 'script'")
    if options.fit and not takes_optimizer(plan):
        plan.refuse({"lr", "optimizer"}, "unless 'fit' has the parameter 'optimizer'")
    model = None if options.script and options.model is None else model_of(plan)
    trainer = _script(plan) if options.script else _trainer(plan, copy.deepcopy(model))
    if options.of == "records":
        trainer |= {"class": "record-trainer", "options": record_options(plan, method, model)}
    if method.own:
        trainer["options"] = {**trainer.get("options", {}), "algorithms": [method.own]}
    steps = steps_of(plan, of_changes=architecture.sends_changes)
    own_steps = [step for step, spec in zip(steps, read_steps(steps), strict=True) if spec.name not in STEPS]
    if own_steps and architecture.sends_changes:  # a server cannot make a trainer import a class
        trainer["options"] = {**trainer.get("options", {}), "updates": own_steps}
    rounds = _rounds(plan, method, model, steps)
    saved, clients = _server_model(plan, model or {"class": _WEIGHTS}), clients_of(plan)
    whole = _datasets(plan, of_clients=False) if model is not None and plan.data is not None else {}
    tests = {"dataset_validation": whole.get("dataset_validation"), "dataset": whole.get("dataset_test")}
    own = {"clients": None, "epochs": options.epochs, "baselines": _baselines(plan, clients)}
    setup = Setup(
        clients=clients,
        seed=max(options.seed, 0),
        uses=frozenset(feature for feature, _ in used_features(plan)),
        options=without_empty({**rounds.options(), **merging_of(plan), **own}),
        per_round=options.per_round,
        elements={"model": saved.element, **without_empty(tests)},
        client_role=trainer,
        pooled_role={**trainer, "impl": {"model": copy.deepcopy(model), **whole}} if whole else None,
    )
    layout = layout_of(architecture, setup)
    data, line = None if model is None else plan.reading, architecture.describe(setup)
    description = Description(saved, data, rounds, architecture=line, samples=_samples(plan, clients))
    return with_baselines(layout, setup) if options.baselines else layout, description


def _samples(plan: Plan, clients: ClientNames) -> dict[str, int]:
    """Return the number of training samples of each client's actor, if they are known."""
    if plan.data is None or len(plan.data.parts.clients) != len(actors := clients.actors or ()):
        return {}
    return {actor: len(plan.data.parts.indices("train", at)) for at, actor in enumerate(actors)}


def _trainer(plan: Plan, model: Config | None) -> Config:
    return {"class": "epoch", "callers": [], "impl": {"model": model, **_datasets(plan, of_clients=True)}}


def _datasets(plan: Plan, *, of_clients: bool) -> Config:
    """Return the elements of a trainer that have its data."""
    parts = {
        "dataset": "train",
        **{f"dataset_{part}": part for part in ("validation", "test") if plan.has(part)},
    }
    return {name: plan.dataset(part, of_clients=of_clients) for name, part in parts.items()}


def _baselines(plan: Plan, clients: ClientNames) -> Config | None:
    """Return the coordinator's option `baselines`. Raises ValueError if the run cannot have any."""
    if not plan.options.baselines:
        return None
    if hiding := {"noise", "records", "secure-sum"} & dict(used_features(plan)).keys():
        what = "secure sums hide" if hiding == {"secure-sum"} else "noise hides"
        raise option_error(
            "baselines", f"would reveal each client's scores, which the {what}; remove one of them"
        )
    if plan.options.script or not plan.has("test"):
        raise option_error("baselines", "needs a 'model' without 'script', and a test part at the clients")
    names = dict(zip(clients.actors or (), clients.names or (), strict=True))
    return without_empty(
        {"epochs": plan.options.epochs, "names": None if [*names] == [*names.values()] else names}
    )


def _script(plan: Plan) -> Config:
    options = plan.options
    arguments = {"script": plan.located(options.script), "arguments": options.script_args}
    if options.script_args:  # a template gives each client another argument
        arguments["arguments"] = [
            Template(each) if type(each) is str else each for each in options.script_args
        ]
    if plan.share:  # real devices have their own file
        if not os.path.isfile(arguments["script"]):
            raise option_error("script", f"is {options.script}, and there is no such file", FileNotFoundError)
        arguments |= {**plan.share, "clients": plan.clients}
    if options.data is not None:
        arguments["data"] = plan.reading
    return {
        "class": "script",
        "callers": [],
        "impl": {"model": {"constructor_args": without_empty(arguments)}},
    }


def _rounds(plan: Plan, method: Method, model: Config | None, steps: list[Any]) -> MethodDescription:
    options = plan.options
    if (options.per_round or 1) > (1 if isinstance(options.per_round, float) else plan.clients):
        raise option_error(
            "per_round",
            f"is {options.per_round}; write a number up to the {plan.clients} clients, or a "
            "share such as 0.1",
        )
    own = {"rounds": options.rounds, "clients": options.per_round or 1.0, "algorithm": method.algorithm}
    if model is None:
        plan.refuse({"scores", "loss", "evaluate", "model_args", "device", "scale_target"}, "without 'model'")
        plan.refuse({"metric", "patience"}, "without 'model' and 'data', with which the server tests")
    else:
        own |= _choice(plan, method, Pipeline(steps), model)
    return MethodDescription(**own, updates=steps or None)


def _choice(plan: Plan, method: Method, updates: Pipeline, model: Config) -> Config:
    """Return the coordinator's options that say who tests the model, and which round is the best."""
    options, algorithm = plan.options, make_algorithm(method.algorithm)
    may_ask = not (updates.private or options.epsilon or options.script) and (
        plan.has("validation") or plan.has("test")
    )
    # only the clients have a personal model
    at_clients = plan.data is None or algorithm.partial is True or algorithm.spec["type"] == "ditto"
    if at_clients and plan.data is not None and plan.data.parts.held_out:
        raise option_error(
            "algorithm",
            "tests the personal model of each client, and the clients that are held out have "
            f"none ({some(plan.data.parts.held_out, 5)}); use fedavg, or change 'group' or 'time_column'",
        )
    trial = trial_in(model)
    has_accuracy = plan.schema.task == "classification" and (options.evaluate or trial.get("accuracy", True))
    metric: str | None = options.metric or ("accuracy" if has_accuracy else "loss")
    if "failure" in trial and not options.evaluate and (plan.has("validation") or plan.has("test")):
        raise ValueError(
            f"RoleML cannot test the model with these batches ({trial['failure']}); add 'evaluate', or train "
            "on all samples with 'test: 0' and 'validation: 0', or test in a 'script'"
        )
    if not plan.has("validation") or (plan.data is None and not may_ask):
        plan.refuse({"metric", "patience"}, "without a validation part to choose the model")
        metric = None
    elif at_clients and may_ask:
        metric = f"{CLIENTS}{str(metric).removeprefix(CLIENTS)}"
    may_add = (
        hasattr(as_definition(model["class"]), "scores") and not options.evaluate
    )  # a score would replace its result
    if trial.get("match", "each") is None:
        for name in ("scores", "metric"):
            if set(map(plain_name, listed(getattr(options, name)))) & set(SCORES) and (
                may_add or name == "scores"
            ):
                raise option_error(
                    name,
                    "needs one output for each label or class, and the model has other outputs; "
                    "compute your scores in 'evaluate'",
                )
        may_add = False
    usual = {"regression": ["mae", "rmse", "r2"], "multilabel": ["f1"]} if may_add else {}
    scores = list(usual.get(plan.schema.task, []) if options.scores is None else options.scores)
    if metric and plain_name(metric) in set(SCORES) - set(scores) and may_add:
        scores.append(plain_name(metric))
    _refuse_unfit_scores(plan, model, scores)
    return {
        "metric": metric,
        "patience": options.patience,
        "scores": scores or None,
        "evaluate_every": 1 if str(metric).startswith(CLIENTS) else None,
        "test_at_clients": (may_ask and plan.has("test")) or None,
    }


def _refuse_unfit_scores(plan: Plan, model: Config, scores: list[str]) -> None:
    """Raise ValueError for a score of another task. One output of a user's model may serve both tasks."""
    task = plan.schema.task
    is_clear = model["class"] in ("mlp", "estimator", "pretrained") or len(plan.schema.classes) > 2
    if task not in ("classification", "regression") or not is_clear:
        return
    possible = [name for name in SCORES if (name in OF_NUMBERS) == (task == "regression")]
    for name in scores:
        if name in SCORES and name not in possible:
            option, verb = ("scores", "has") if name in listed(plan.options.scores) else ("metric", "is")
            raise option_error(option, f"{verb} {name!r}; for a {task}, choose from {', '.join(possible)}")


def _server_model(plan: Plan, model: Config) -> ModelDescription:
    """Return the server's model, which is saved in the folder of the run."""
    is_torch = hasattr(as_definition(model["class"]), "build_model")
    writer, suffix = ("safetensors", "safetensors") if is_torch else (WRITE_NPZ, "npz")
    if plan.options.start_from is not None:
        model = with_restoring(model, file=str(model_file(plan.located(plan.options.start_from))))
    file = f"$run/model.{suffix}"
    return ModelDescription({**model, "serializer": writer, "serializer_destination": file}, file)
