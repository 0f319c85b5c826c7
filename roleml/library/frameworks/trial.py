"""The facts of a run that a framework gets in order to try and wrap the user's model."""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.library.frameworks.specimens import Specimen, Specimens
from roleml.library.models.device_facts import device_of_module
from roleml.library.models.optimizers import STEP_OPTIONS
from roleml.shared.errors import option_error
from roleml.shared.signatures import signature_of

if TYPE_CHECKING:
    from roleml.library.data.common.schema import Schema
    from roleml.library.data.data import Data

#: the keyword arguments of a model's constructor
Arguments = dict[str, Any]

#: options that are passed to a model under their own names
TRAINING_OPTIONS = ("loss", "optimizer", "lr", "fit", "evaluate", "device", *STEP_OPTIONS)
#: the usual names of parameters that get the sizes of the data
_OUTPUT_PARAMETERS = "classes num_classes n_classes outputs out_features output_dim output_size".split()
_INPUT_PARAMETERS = "inputs in_features n_features num_features input_dim".split()


class ModelOptions(NamedTuple):
    """Those options of `federated.train` on which the wrapper of a model depends."""

    model: Any
    model_args: Mapping[str, Any] | None
    data: Any
    task: str | None
    loss: Any
    optimizer: Any
    fit: Any
    evaluate: Any
    script: str | None
    scores: Sequence[str] | None
    scale_target: bool | None
    epsilon: float | None
    of: str
    stack: int


class Rounds(NamedTuple):
    """The way in which a run's rounds treat the model."""

    total_epochs: int
    has_lr_schedule: bool
    #: the name of the algorithm, if it changes the optimiser's steps
    algorithm_with_hooks: str | None
    fit_takes_optimizer: bool
    #: the `FEATURES` of architectures that the run uses
    features: frozenset[str]
    trains_alone: bool
    takes_one_mean: bool
    #: True if a client may train for fewer than `total_epochs`
    may_miss_epochs: bool
    #: True if a step such as `int8` rounds the updates
    has_rounded_updates: bool = False


class Inherited(NamedTuple):
    """The model of `start_from`."""

    has_own_loop: bool
    task: str
    scale: list[list[float]] | None


class ModelTask(NamedTuple):
    """The task that a model is built for: "regression" of one number, or "classification"."""

    task: str
    #: the number of outputs of a classifier; None if the model adapts to the data
    classes: int | None = None

    @staticmethod
    def of_outputs(count: int, *, are_probabilities: bool) -> ModelTask | None:
        """Return the task for so many outputs per sample, or None for a single probability."""
        if count > 1:
            return ModelTask("classification", count)
        return None if are_probabilities else ModelTask("regression")


@dataclass(frozen=True, kw_only=True)
class Trial:
    """The user's model, with the options, the data and the earlier decisions of its run."""

    options: ModelOptions
    #: all options that the user has written
    given: Mapping[str, Any]
    #: those `TRAINING_OPTIONS` that are set, as the model's constructor takes them
    training_arguments: Arguments
    seed: int
    rounds: Rounds

    #: the user's object, class or function; for a pretrained model, its name or folder
    definition: Any
    is_factory: bool
    specimens: Specimens

    schema: Schema
    #: None if only real sites have data
    data: Data | None
    #: the options with which the clients read their data
    reading: Mapping[str, Any]
    #: True if batches reach the model without preprocessing
    is_raw: bool

    #: the guessed arguments with which a resumed run has begun
    stored: Mapping[str, Any]
    #: False for a resumed run, which keeps its choice whether a regression's target is standardised
    may_examine_model: bool
    #: for real sites, the arguments that a trial on a sample of their data has given
    sample_arguments: Mapping[str, Any] | None
    earlier: Inherited | None
    starts_from_safetensors: bool
    #: True if the run continues from checkpoints
    is_resumed: bool = False

    @cached_property
    def specimen(self) -> Specimen:
        """The instances of the user's model, which all trials of a run share."""
        if not self.is_factory:
            self.refuse({"model_args"}, "on a model that is already made")
        arguments = self.factory_arguments(self.definition) if self.is_factory else {}
        return self.specimens.of(self.definition, arguments, is_factory=self.is_factory)

    @property
    def has_texts(self) -> bool:
        """True if the inputs of the training data are strings, and not numeric arrays."""
        return not self.schema.shape and not self.is_raw

    @property
    def task_arguments(self) -> Arguments:
        """The arguments `task`, such as "regression", and `outputs`, the number of outputs."""
        return {"task": self.schema.task, "outputs": self.schema.outputs}

    def source_arguments(self, model_key: str) -> Arguments:
        """Return the option `model` under the name `model_key`, and the `arguments` that build it, if any."""
        if self.specimen.arguments:
            return {model_key: self.options.model, "arguments": dict(self.specimen.arguments)}
        return {model_key: self.options.model}

    def dtype_argument(self) -> Arguments:
        """Return `{"dtype": "int64"}` if the inputs are whole numbers, or else `{}`."""
        if self.data is not None and not self.is_raw and self.data.sample(1)[0].dtype.kind in "iu":
            return {"dtype": "int64"}
        return {}

    def device_argument(self, module: Any) -> Arguments:
        """Return the `device` of a simulated module that is on a GPU, or `{}`. Sites choose their own."""
        device = device_of_module(module)
        if device is None or self.data is None or "device" in self.given or self.options.script:
            return {}
        return {"device": device}

    def allows_rule(self, argument: str) -> bool:
        """Return True for a new run, and for a resumed one whose model has begun with this argument."""
        return not self.stored or argument in self.stored

    def refuse(self, names: Iterable[str], reason: str) -> None:
        """Raise ValueError if one of these options is set. `reason` continues "... has no effect"."""
        for name in sorted(self.given.keys() & names):
            raise option_error(name, f"has no effect {reason}; remove it")

    def refuse_texts(self) -> None:
        """Raise ValueError if the inputs of the training data are strings, for a model that needs numbers."""
        if self.has_texts:
            raise option_error(
                "model", "needs numbers, and the data are texts; use a pretrained Hugging Face model"
            )

    def factory_arguments(self, factory: Any) -> Arguments:
        """Return the keyword arguments for the class or function that builds the user's model.

        Parameters with common names, such as `num_classes` and `in_features`, get the sizes of the data.
        The option `model_args` wins. Raises TypeError if the result does not fit the signature.
        """
        shape = self.schema.shape
        sizes = dict.fromkeys(_OUTPUT_PARAMETERS, self.schema.outputs)
        if len(shape) == 3:
            sizes |= dict.fromkeys(("channels", "in_channels", "num_channels"), shape[0])
        sizes |= dict.fromkeys(_INPUT_PARAMETERS, math.prod(shape))
        if self.schema.window:
            sizes |= {"window": self.schema.window, "columns": shape[-1], "input_size": shape[-1]}
        if self.schema.horizon:
            sizes["horizon"] = self.schema.horizon
        if self.is_raw:  # a sequence need not have all tags, or the same length as others
            knows_outputs = self.data is not None and self.data.targets.y.ndim == 1 and self.schema.outputs
            if not knows_outputs:
                sizes = {name: size for name, size in sizes.items() if name not in _OUTPUT_PARAMETERS}
            if not shape:
                sizes = {name: size for name, size in sizes.items() if name in _OUTPUT_PARAMETERS}
            sizes |= {name: self.schema.outputs for name in _OUTPUT_PARAMETERS if _is_required(factory, name)}
        signature = signature_of(factory)
        arguments = {
            name: size
            for name, size in sizes.items()
            if name in signature.parameters and (size or not self.is_raw)
        }
        if (
            getattr(factory, "__module__", "").startswith("torchvision.models")
            and inspect.isfunction(factory)
            and (self.schema.outputs or not self.is_raw)
        ):
            # these functions pass it on as one of their **kwargs
            arguments["num_classes"] = self.schema.outputs
        from_sample = self.sample_arguments
        if from_sample is not None and self.is_raw:
            arguments |= from_sample.get("arguments", {})
        arguments |= self.options.model_args or {}
        try:
            signature.bind(**arguments)
        except TypeError as error:
            raise option_error("model_args", f"do not fit the model: {error}", TypeError) from None
        return arguments


def _is_required(factory: Any, name: str) -> bool:
    """Return True if a class or function has a parameter `name` without a default."""
    parameter = signature_of(factory).parameters.get(name)
    return parameter is not None and parameter.default is parameter.empty
