"""The instances of a user's model before a run: one for trials, and one that becomes the run's result.

A trial that changes its instance for good, as with lazy layers, makes the next trial build another one. The
check for record-level DP needs further copies. So do Lightning's steps on a GPU, with manual optimisation, or
with hooks such as `on_fit_start`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from roleml.core.actor import rng_state
from roleml.library.models.elements import build_model
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects


@dataclass(frozen=True)
class Instance:
    """A model that is built already. A wrapper can call it in place of the user's class or function."""

    model: Any
    #: the states of the random generators after its construction, from which lazy layers go on drawing
    generators: Mapping[str, Any] = field(default_factory=dict)
    #: the seed of torch's generator with which it was built, as in a wrapper with the argument `seed`
    seed: int | None = None

    def __call__(self, **_: Any) -> Any:
        rng_state.restore(self.generators)
        return self.model


class Specimen:
    """The user's model, or the results of calling her class or function with the same `arguments`."""

    def __init__(self, definition: Any, arguments: Mapping[str, Any], *, is_factory: bool) -> None:
        self.definition = definition
        self.arguments = arguments
        self.is_factory = is_factory
        #: the result of a second call. It shows whether calls share layers, and no trial changes it.
        self.second: Instance | None = None
        #: the instance that trials may change, and its state before they did
        self.scratch: Instance | None = None
        self.scratch_state: object = None

    @cached_property
    def first(self) -> Instance:
        """The user's own object, or the result of the first call."""
        return self.build() if self.is_factory else Instance(self.definition)

    @property
    def example(self) -> Any:
        """A model that no trial has changed. It is only for inspection."""
        return (self.second or self.first).model

    def build(self, seed: int | None = None) -> Instance:
        """Call the class or function with the random numbers that it would get within `build_model`."""
        with rng_state.seeded("model"):
            if seed is not None:
                sys.modules["torch"].default_generator.manual_seed(seed)
            model = self.definition(**with_objects(self.arguments))
            return Instance(model, rng_state.capture(), seed)


class Specimens:
    """The models that the preparation of one run has built."""

    def __init__(self) -> None:
        self._specimens: list[Specimen] = []
        self._finished: tuple[object, Any] | None = None

    def of(self, definition: Any, arguments: Mapping[str, Any], *, is_factory: bool) -> Specimen:
        """Return the specimen for these arguments. They may depend on the format of the batches."""
        for specimen in self._specimens:
            if specimen.definition is definition and specimen.arguments == arguments:
                return specimen
        self._specimens.append(Specimen(definition, arguments, is_factory=is_factory))
        return self._specimens[-1]

    def finish(self, element: Mapping[str, Any], model_key: str, takes_instance: Callable[..., bool]) -> Any:
        """Return the model of a configuration, which is built once, and free the instances of the trials.

        The wrapper gets an unused instance, if there is one. `Framework` describes the last two arguments.
        """
        arguments = element.get("constructor_args") or {}
        key = element.get("class"), arguments
        if self._finished is None or self._finished[0] != key:
            unused = self._unused_instance(arguments, model_key)
            self._specimens.clear()
            if unused is not None and takes_instance(arguments, unused.model):
                element = {**element, "constructor_args": {**arguments, model_key: unused}}
            self._finished = key, build_model(element)
        return self._finished[1]

    def _unused_instance(self, arguments: Mapping[str, Any], model_key: str) -> Instance | None:
        """Return an instance that equals the one which a wrapper with these arguments would build."""
        for specimen in self._specimens:
            second = specimen.second
            if second is None or specimen.definition is not as_definition(arguments.get(model_key)):
                continue
            if specimen.arguments == arguments.get("arguments", {}) and second.seed == arguments.get("seed"):
                return second
        return None
