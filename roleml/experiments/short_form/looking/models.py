"""The choice of a framework for the training option `model`, and its trial before any actor starts."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from roleml.experiments.short_form.choices.schedules import base_rate
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.data import Data
from roleml.library.data.tables.table_source import TableSource, table_behind
from roleml.library.frameworks.base import Framework
from roleml.library.frameworks.own_classes import OwnClass
from roleml.library.frameworks.table import ModelChoice, all_frameworks, framework_of
from roleml.library.frameworks.trial import TRAINING_OPTIONS, Arguments, ModelOptions, Rounds, Trial
from roleml.library.models.bases import TrainableModel
from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.files import model_file
from roleml.library.models.name_advice import model_name_advice
from roleml.library.models.recognition import is_of_unsupported_framework
from roleml.library.updates.pipeline import read_steps
from roleml.library.updates.step import Stage
from roleml.names import SHORT_NAMES
from roleml.shared.errors import option_error, option_of
from roleml.shared.extras import missing_extra
from roleml.shared.importing import as_definition
from roleml.shared.named import Named


def choose_model(plan: Plan) -> ModelChoice:
    """Try the user's model on the plan's batches, once, and return its wrapper with the arguments.

    Raises:
        ValueError, TypeError: the model is unknown, or does not fit the data or the other options.
    """
    if plan.tried_model is not None:
        return plan.tried_model
    if plan.data is not None and isinstance(plan.data.source, TableSource) and not plan.data.source.inputs:
        raise ValueError(plan.data.source.inputs_error(plan.data.name))
    trial = trial_of(plan)
    is_named = isinstance(trial.definition, str)  # a pretrained model explains itself which data it needs
    if plan.is_raw and not is_named and not framework_for(trial).takes_raw_batches:
        raise option_error(
            "model",
            "needs samples that are pairs of one array and one label; for other batches, use a "
            "plain torch module, or a 'script'",
        )
    if (plan.schema.task == "none" or plan.schema.reconstructs) and not is_named:
        _check_learning_without_labels(trial)
    framework = framework_for(trial)
    with explaining_flattened_columns(plan.data):
        plan.tried_model = ModelChoice(framework.wrapper, framework.wrap(trial))
    return plan.tried_model


def _check_learning_without_labels(trial: Trial) -> None:
    """Raise ValueError unless the data are a table to reconstruct, and the model could learn that."""
    model = trial.definition
    if is_instance_by_name(model, "sklearn.pipeline", "Pipeline"):
        model = model[-1]
    cls = model if isinstance(model, type) else type(model)
    if cls.__module__.startswith("sklearn.") and cls.__name__ != "MLPRegressor":
        is_supervised = any(base.__name__ in ("RegressorMixin", "ClassifierMixin") for base in cls.__mro__)
        if not is_supervised:
            raise option_error(
                "model",
                f"is {cls.__name__}, which RoleML cannot train: k-means, PCA, isolation forests and the like "
                "are not supported. To find anomalies in a table, use an autoencoder, such as 'mlp' with "
                "'target: false'",
            )
        if trial.schema.reconstructs:
            raise option_error(
                "model", f"is {cls.__name__}, which is not an autoencoder; use 'mlp', or name a 'target'"
            )
    if not trial.schema.reconstructs:
        advice = "name their column as 'target', or pass (x, y), or (x, x)"
        if trial.schema.inputs:
            advice = "name their column as 'target', or read the table with 'reconstruct: true'"
        raise option_error("data", f"have no labels; {advice}")


def rehearsed_model(plan: Plan) -> ModelChoice:
    """Return `choose_model`, completed by a short training. Call it once the batches have their format."""
    model = choose_model(plan)
    trial = trial_of(plan)
    with explaining_flattened_columns(plan.data):
        further = framework_for(trial).rehearse(trial, model.arguments)
    return ModelChoice(model.wrapper, model.arguments | further)


@contextmanager
def explaining_flattened_columns(data: Data | None) -> Iterator[None]:
    """Add to a model's error in this block that it has got a table's column of matrices as a vector."""
    try:
        yield
    except (ValueError, RuntimeError) as error:
        table = None if data is None else table_behind(data.source)
        if table is None or option_of(error) not in ("", "model"):
            raise
        for name in table.inputs:
            shape = table.table.columns[name].shape
            if len(shape) > 1:
                raise ValueError(
                    f"{error}. The column {name!r} has matrices of the shape {shape}, which a table flattens "
                    f"to {math.prod(shape):,} numbers; reshape them in the model, or pass arrays (x, y), "
                    "with further arrays as 'by' and 'group'"
                ) from error
        raise


def build_once(plan: Plan, element: Mapping[str, Any]) -> Any:
    """Return the model for the checks, the summary and the result of a run, given its configuration."""
    framework = framework_of(element.get("class"))
    return plan.specimens.finish(element, framework.model_key, framework.takes_instance)


def framework_for(trial: Trial) -> Framework:
    """Return the framework that trains the user's model. Raises TypeError for an unsupported model."""
    model = trial.definition
    if isinstance(model, type) and issubclass(model, TrainableModel):
        named = framework_of(trial.options.model)
        # a wrapper that the user names herself, such as "torch-module", gets its model from `model_args`
        return named if isinstance(named, OwnClass) else OwnClass(named.wrapper)
    is_known = any(framework.is_model(model) for framework in all_frameworks())
    if is_of_unsupported_framework(model) and not is_known:
        raise _unsupported_model_error(model)
    for framework in all_frameworks():
        if framework.recognises(trial):
            return framework
    raise _unsupported_model_error(trial.specimen.example)


def trial_of(plan: Plan) -> Trial:
    """Collect what a framework needs to know about a run. This builds no model."""
    options = plan.options
    definition = _find_model(plan)
    start_file = options.start_from and model_file(plan.located(options.start_from))
    return Trial(
        options=ModelOptions(*(getattr(options, name) for name in ModelOptions._fields)),
        given=plan.given,
        training_arguments=_training_arguments(plan),
        seed=max(options.seed, 0),
        rounds=_rounds_of(plan),
        definition=definition,
        is_factory=callable(definition) and not any(each.is_model(definition) for each in all_frameworks()),
        specimens=plan.specimens,
        schema=plan.schema,
        data=plan.data,
        reading=plan.reading,
        is_raw=plan.is_raw,
        stored=plan.stored.model_arguments,
        may_examine_model=plan.stored.may_examine_model,
        sample_arguments=None if plan.sample_format is None else plan.sample_format.module_arguments,
        earlier=None if plan.earlier is None else plan.earlier.inherited,
        starts_from_safetensors=str(start_file).endswith(".safetensors"),
        is_resumed=plan.stored.data is not None,
    )


def _find_model(plan: Plan) -> Any:
    """Return the object, class or function that the option `model` names, or a pretrained model's name."""
    name = plan.options.model
    if name is None:
        raise option_error("model", "is missing; name a class such as my_app.CNN, or try 'mlp'")
    if not isinstance(name, str):
        raise option_error(
            "model", f"is {name!r}; name a class, and write its arguments as 'model_args'", TypeError
        )
    if not isinstance(name, Named) and name not in SHORT_NAMES:
        if name.endswith(".py"):
            raise option_error("model", f"is the file {name}; name a class in it, or pass it as 'script'")
        # older models for texts at Hugging Face, such as gpt2, have no owner
        if plan.names_pretrained or ("." not in name and not plan.schema.shape and not plan.is_raw):
            return plan.located(name)
        if "." not in name or ":" in name:
            raise _unknown_model_error(plan)
    try:
        return as_definition(name)
    except (AttributeError, ModuleNotFoundError) as error:
        if name.startswith(("sklearn.", "torchvision.")) and not missing_extra(error):
            raise _unknown_model_error(plan) from error
        raise


def _rounds_of(plan: Plan) -> Rounds:
    choices = plan.require_choices()
    algorithm = choices.algorithm
    architecture = choices.architecture
    limits = plan.given.keys() & {"per_round", "enough", "deadline_s", "patience", "max_seconds"}
    steps = read_steps(choices.steps)
    return Rounds(
        total_epochs=plan.total_epochs,
        has_lr_schedule=bool(plan.rates),
        algorithm_with_hooks=str(algorithm.spec["type"]) if algorithm.needs_hooks else None,
        fit_takes_optimizer=choices.fit_takes_optimizer,
        features=choices.features,
        trains_alone=architecture.round_shape() in ("alone", "pooled"),
        takes_one_mean=architecture.takes_one_mean(),
        may_miss_epochs=bool(limits) or architecture.round_shape() == "turns",
        has_rounded_updates=any(step.cls.stage is Stage.ROUND for step in steps),
    )


def _training_arguments(plan: Plan) -> Arguments:
    """Return the user's options that go to the model's constructor, such as `loss`, `optimizer` and `lr`."""
    arguments = {name: plan.given[name] for name in TRAINING_OPTIONS if name in plan.given}
    if plan.rates:
        arguments["lr"] = base_rate(plan.rates)
    spec = plan.options.optimizer
    if isinstance(spec, Mapping):
        if spec.keys() != {"type", "options"}:
            raise option_error("optimizer", "has other keys than in {type: sgd, options: {momentum: 0.9}}")
        arguments |= {"optimizer": spec["type"], "optimizer_args": spec["options"]}
    return arguments


def _unknown_model_error(plan: Plan) -> Exception:
    """Build the error for an unknown name in the option `model`, with a suggestion of what to write."""
    name = plan.options.model
    return option_error("model", f"is {name!r}, which is unknown; {model_name_advice(name, plan.folder)}")


def _unsupported_model_error(model: Any) -> Exception:
    """Build the error for a class or an object that RoleML cannot train, such as a Flax module."""
    cls = model if isinstance(model, type) else type(model)
    return option_error(
        "model",
        f"is a {cls.__qualname__}; use a torch module, a Keras model, an estimator, or a class with train, "
        "test, get_params and set_params. The example examples/flax_model.py has such a class for Flax",
        TypeError,
    )
