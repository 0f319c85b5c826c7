"""Classes that have RoleML's methods of a model themselves: the user's, and the built-in ones."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.library.frameworks.base import Framework
from roleml.library.frameworks.stored_code import MissingCodeError, completed, without_objects
from roleml.library.frameworks.target_scaling import scale_argument
from roleml.library.frameworks.trial import TRAINING_OPTIONS, Arguments, Trial
from roleml.names import SHORT_NAMES
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import UNSAVED
from roleml.shared.signatures import signature_of

#: the most units in the middle layer of the autoencoder that `mlp` is by default
_WIDEST_BOTTLENECK = 16
_OF_TRAINING = ("fit", "evaluate", "device", "num_threads")
#: Python also imports folders and files with names such as `run-1`
_IMPORTABLE = re.compile(r"[^/]+\.[^\W\d]\w*(#\w+)?")


class OwnClass(Framework):
    """A class with `train`, `test`, `get_params` and `set_params`. It is its own wrapper."""

    model_key = ""
    nests_arguments = False
    protects_records = True
    has_probabilities = False

    @property
    def saves_safetensors(self) -> bool:
        """True if the class has the method `build_model`, as the subclasses of `SimpleTorchModel` have."""
        return hasattr(as_definition(self.wrapper), "build_model")

    def recognises(self, trial: Trial) -> bool:
        return False  # its name chooses it

    def wrap(self, trial: Trial) -> Arguments:
        cls = trial.definition
        name = trial.options.model
        parameters = signature_of(cls).parameters
        takes_task = getattr(cls, "takes_task", False) is True and {"task", "scale"} <= parameters.keys()
        unused = TRAINING_OPTIONS - parameters.keys()
        if not takes_task:
            unused.add("scale_target")
        trial.refuse(unused, f"on {name}, which has no such argument")
        if name in SHORT_NAMES:
            trial.refuse_texts()
            if trial.schema.task != "classification" and not takes_task:
                raise option_error(
                    "model",
                    f"is {name}, which predicts one class, and the task is {trial.schema.task}; try 'mlp'",
                )
        arguments = trial.factory_arguments(cls) | trial.training_arguments
        if takes_task:
            if trial.data is not None and trial.data.targets.y.ndim > 2 and not trial.schema.target_shape:
                raise option_error(
                    "model", f"is {name}, which cannot predict masks or images; use a torch module"
                )
            task = {}
            if trial.schema.task != "classification":
                task = {"task": trial.schema.task}
            arguments = task | scale_argument(trial, is_torch_module=False) | arguments
        return arguments

    def store(self, arguments: Arguments) -> dict[str, Any]:
        return {"arguments": without_objects(arguments)}

    def needed_code(self, saved: Mapping[str, Any]) -> str | None:
        return str(self.wrapper)

    def restore(self, saved: Mapping[str, Any], model: Any, model_args: Mapping[str, Any]) -> Arguments:
        own = {key: each for key, each in saved["arguments"].items() if key not in _OF_TRAINING}
        for name in own.keys() - model_args.keys():  # the class might import it
            for text in filter(_IMPORTABLE.fullmatch, _texts(own[name])):
                raise MissingCodeError(
                    "model_args", UNSAVED + name if UNSAVED in text else f"{{{name}: {text}}}"
                )
        return completed(own, model_args)


class _BuiltIn(OwnClass):
    """A model of the library that imports nothing by name."""

    has_probabilities = True

    def needed_code(self, saved: Mapping[str, Any]) -> str | None:
        return None


class Perceptron(_BuiltIn):
    protects_records = False
    has_certain_task = True

    def wrap(self, trial: Trial) -> Arguments:
        schema = trial.schema
        defaults: Arguments = {}
        if schema.reconstructs:
            narrowest = min(max(schema.outputs // 3, 1), _WIDEST_BOTTLENECK)
            defaults = {"hidden": [64, narrowest, 64], "bottleneck": True, "momentum": 0.9}
        if schema.horizon:
            from roleml.library.frameworks.input_scaling import standardised_columns  # needs NumPy

            trial.refuse({"scale_target"}, "on mlp, which forecasts in the scale of each window")
            standardised = standardised_columns(trial)
            targets = schema.inputs[-len(schema.target) :]
            means = [column.mean if column in standardised else 0.0 for column in targets]
            deviations = [(column.std or 1.0) if column in standardised else 1.0 for column in targets]
            defaults = {"relative": {"steps": schema.window, "scale": [means, deviations]}}
        return defaults | super().wrap(trial)


class LeNet(_BuiltIn):
    def wrap(self, trial: Trial) -> Arguments:
        if len(trial.schema.shape) == 1:
            raise option_error(
                "model", "is lenet5, which needs images, such as 'mnist'; for these data, try 'mlp'"
            )
        return super().wrap(trial)


class Trees(_BuiltIn):
    has_certain_task = True
    is_built_for_checks = False


def _texts(value: Any) -> Iterator[str]:
    """Yield the strings in a value, also those that are keys."""
    if isinstance(value, Mapping | list):
        for each in (*value, *value.values()) if isinstance(value, Mapping) else value:
            yield from _texts(each)
    elif isinstance(value, str):
        yield value
