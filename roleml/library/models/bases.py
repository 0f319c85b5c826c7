"""The interface of models, as small protocols that can be combined.

A role declares its element with the narrowest protocol that it needs. A model class does not have to inherit
from any of them. The protocols are runtime-checkable, which compares method names only, not signatures.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from typing import Any, Literal, Protocol, runtime_checkable

from roleml.core.role.types import Stateful

Kind = Literal["trained", "statistics", "other", "tied"]
"""The kind of an entry of a model's parameters: see `ParametersDescribed`."""


@runtime_checkable
class ParametersDescribed(Protocol):
    """A model that declares which of its parameters are trained, and which are statistics or counters.

    In a model without this protocol, all floating-point values count as trained, and no others.

    The kinds are:

    - `trained`: weights, which an optimiser changes
    - `statistics`: measured on the data, such as the running variance of batch normalisation
    - `other`: counters, flags, frozen weights, and values that are not numbers
    - `tied`: another name of an earlier entry, with which it shares its memory

    The module `entries` beside this one says what federated learning does with each kind.
    """

    def param_kinds(self) -> Mapping[str, Kind]:
        """Map each name in `get_params()` to "trained", "statistics", "other" or "tied"."""
        ...


@runtime_checkable
class ParametersReadable(Protocol):
    """A model whose parameters can be read."""

    def get_params(self) -> Any:
        """Return the parameters, in a format that `set_params` of a model of the same kind accepts.

        The receiver must not modify them: a model may return its live arrays.
        """
        ...


@runtime_checkable
class ParametersWriteable(Protocol):
    """A model whose parameters can be replaced."""

    def set_params(self, params: Any, /) -> Any:
        """Replace all parameters. The model copies what it keeps."""
        ...


@runtime_checkable
class PartsWriteable(Protocol):
    """A model in which a subset of the parameters can be replaced."""

    def update_params(self, params: Any, /) -> Any:
        """Replace some parameters, given by name. The others keep their values."""
        ...


@runtime_checkable
class ParametersAccessible(ParametersReadable, ParametersWriteable, Protocol):
    """A model whose parameters can be read and replaced."""


@runtime_checkable
class Trainable(Protocol):
    """A model that can train for one epoch."""

    def train(self, data: Any, /, **options: Any) -> dict[str, Any]:
        """Train for one epoch, which is one pass over `data`. Return metrics such as `{'loss': 0.31}`.

        `options` are the hyperparameters of this epoch. Unknown ones are ignored.
        """
        ...


@runtime_checkable
class Testable(Protocol):
    """A model that can be evaluated on data."""

    def test(self, data: Any, /) -> dict[str, Any]:
        """Evaluate on `data` without changing the model. Return metrics such as `{'accuracy': 0.9}`."""
        ...


@runtime_checkable
class Predictable(Protocol):
    """A model that predicts labels or values for new samples."""

    def predict(self, x: Any, /) -> Any:
        """Return the predicted label or value for each sample of the batch `x`."""
        ...


@runtime_checkable
class Scoring(Protocol):
    """A model that returns class probabilities, or the predicted values of a regression.

    If its labels are vectors, it should declare `one_hot_axis`: 1 if each vector stands for one class, and
    None if a sample may have several labels. Otherwise, probabilities that add up to 1 mean one class.
    """

    def scores(self, x: Any, /) -> Any:
        """Return the probability of each class or label for a batch, or the numbers of a regression."""
        ...


@runtime_checkable
class GradientsComputable(Protocol):
    """A model that computes gradients without applying them."""

    def compute_gradients(self, data: Any, /, **options: Any) -> tuple[dict[str, Any], Any]:
        """Return metrics and gradients of one batch. The parameters are not changed."""
        ...


@runtime_checkable
class GradientsApplicable(Protocol):
    """A model that applies gradients with its own learning rate."""

    def apply_gradients(self, gradients: Any, /) -> Any:
        """Make one optimiser step with gradients that may come from another model of the same kind."""
        ...


@runtime_checkable
class GradientLRApplicable(Protocol):
    """A model that applies gradients with the caller's learning rate."""

    def apply_gradients(self, gradients: Any, lr: float, /) -> Any:
        """Make one optimiser step with a learning rate given by the caller."""
        ...


@runtime_checkable
class TrainableModel(Trainable, ParametersAccessible, Protocol):
    """A model that can be trained, and whose parameters can be read and replaced."""


@runtime_checkable
class TestableModel(Testable, ParametersAccessible, Protocol):
    """A model that can be evaluated, and whose parameters can be read and replaced."""


@runtime_checkable
class GradientsOperableModel(GradientsComputable, GradientsApplicable, ParametersAccessible, Protocol):
    """A model that computes and applies gradients, and whose parameters can be read and replaced."""


@runtime_checkable
class HookedModel(TrainableModel, Protocol):
    """A model whose training steps can be modified from outside, as required by federated algorithms.

    It is also `Stateful`: `state_dict` and `load_state_dict` include the parameters and the optimiser.
    """

    optimizer: Any
    """A torch optimiser."""

    def hooked(
        self,
        *,
        loss_term: Callable[[Mapping[str, Any]], Any] | None = None,
        correct: Callable[[Mapping[str, Any]], Any] | None = None,
    ) -> AbstractContextManager[Any]:
        """Call functions before each step of the optimiser, as long as the context is active.

        Args:
            loss_term: gets the parameters by name, and returns a term that is added to the loss.
            correct: gets the gradients by name, including those of `loss_term`, and may modify them in place.
        """
        ...

    def state_dict(self) -> Any:
        """Return the parameters and the optimiser's state, for a checkpoint."""
        ...

    def load_state_dict(self, state_dict: Any, /) -> Any:
        """Restore the parameters and the optimiser's state from a result of `state_dict`."""
        ...


@runtime_checkable
class Freeable(Protocol):
    """A model that can free its memory while it is not used, as `SimpleTorchModel` can."""

    def nbytes(self) -> int:
        """Return the number of bytes of memory that the method `free` would release."""
        ...

    def free(self, *, replaced: Collection[str] = ()) -> tuple[Any, Callable[[Any], None]]:
        """Take the tensors out of an idle model. Return their values, and a function that puts them back.

        The parameters named in `replaced` are discarded instead of returned. The model then needs new values
        for them before its next use.
        """
        ...


def can_be_put_away(cls: type) -> bool:
    """Tell whether a simulation can move idle models of a class out of memory, and restore them later.

    The class must be `Freeable`, or have methods to read and replace both its state and its parameters.
    """
    return issubclass(cls, Freeable) or (issubclass(cls, Stateful) and issubclass(cls, ParametersAccessible))
