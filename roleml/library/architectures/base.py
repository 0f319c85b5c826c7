"""The base class of architectures."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, ClassVar, Literal

from roleml.core.builders.option_values import check_option
from roleml.library.architectures.setup import Setup
from roleml.shared.errors import option_error
from roleml.shared.options import declared_options

FEATURES = {
    "client-algorithm": "algorithms that act at the clients: `fedprox`, `ditto`",
    "server-algorithm": "algorithms that also act at the server: `scaffold`, `fednova`, `fedbn`",
    "optimizer": "server optimisers, such as `fedadam`",
    "merger": "Byzantine-robust aggregation: `median`, `trimmed-mean`, `krum`",
    "rounding": "quantisation and lossless compression: `int8`, `int4`, `half`, `zstd`",
    "selection": "sparse or low-rank updates: `small`, `tiny`, `top-k`, `random-k`, `low-rank`",
    "downloads": "`downloads`",
    "clip": "`clip`",
    "noise": "client-level DP: `epsilon`",
    "records": "record-level DP (DP-SGD): `epsilon` with `of: records`",
    "secure-sum": "`secure-sum`",
    "per-round": "`per_round`",
    "quorum": "`enough`, `at_least`",
    "deadline": "`deadline_s`",
    "wait-for-lost": "`wait_for_lost`",
    "script": "`script`",
}
"""The options that not every architecture can serve, by their names in `Architecture.supports`."""

PARTICIPATION_FEATURES = {
    "per_round": "per-round",
    "enough": "quorum",
    "at_least": "quorum",
    "deadline_s": "deadline",
    "wait_for_lost": "wait-for-lost",
}
"""The options that each `Coordinator` applies by itself, with their features."""

RoundShape = Literal["own", "star", "groups", "neighbours", "turns", "alone", "pooled"]
"""The ways in which a round reaches the clients: see `Architecture.round_shape`."""


class Architecture(ABC):
    """A way to train together. The arguments of its constructor are its options.

    To have the options checked, make the subclass a dataclass, and annotate its fields with `Option`::

        @dataclass
        class Clustered(Architecture):
            clusters: Annotated[int, Option("the number of models", minimum=1)] = 2
    """

    supports: ClassVar[frozenset[str] | set[str]] = frozenset(
        {"client-algorithm", "merger", "rounding", "selection", "clip", "records"}
    )
    """The `FEATURES` that its roles honour. A run with another one is refused before it starts.

    The default is right for a `Coordinator` that trains with `train_groups`. Such a coordinator also applies
    `per_round`, the quorum, the deadline and `wait_for_lost`, so these work unless `reasons` has them. List
    "per-round" only if your own roles select the clients, from `Setup.per_round`.
    """

    reasons: ClassVar[Mapping[str, str]] = {}
    """For some of the other features, the reason why they do not work."""

    sends_changes: ClassVar[bool] = True
    """False if a receiver does not know the model from which a sender has trained. `delta` is left out."""

    def __post_init__(self) -> None:
        """Raise ValueError if a field with an `Option` has the wrong type, or is out of its range.

        The constructor of a dataclass calls this method. Extend it to check options against each other.
        """
        mixin_post_init = getattr(super(), "__post_init__", None)
        if mixin_post_init is not None:
            mixin_post_init()
        cls: type = type(self)
        for declared in declared_options(cls):
            check_option(declared, getattr(self, declared.name))

    @abstractmethod
    def build(self, setup: Setup) -> dict[str, Any]:
        """Return the `profiles`, `roles` and `relationship_rules` of a configuration, or `relationships`.

        The clients' profile is added. One actor has the role `coordinator`, whose task `run` is the training.

        Raises:
            ValueError: an option does not fit the setup.
        """

    def describe(self, setup: Setup) -> str:
        """Return a line for the summary that precedes a run."""
        return ""

    def round_shape(self) -> RoundShape:
        """Return how a round reaches the clients, for the summary and for the checks of options.

        - "own": a `Coordinator` asks one cohort of all clients, in any way.
        - "star": an `FLCoordinator` does so, as in plain federated learning.
        - "groups", "neighbours": each group or neighbourhood has its own cohort and quorum.
        - "turns": each client trains at its own pace, and a round counts the first answers.
        - "alone": each client trains its own model, and shares nothing.
        - "pooled": one trainer has the data of all clients.

        Unless it is "own", `build` checks that a robust merger gets enough models.
        """
        return "own"

    def takes_one_mean(self) -> bool:
        """Return True if a round trains each client once, and merges all answers into one model.

        The clients of a linear model then correct their drift, and so approach the fit on all rows.
        """
        return self.round_shape() == "star"


def is_supported(architecture: Architecture | type[Architecture], feature: str) -> bool:
    """Return True if runs of an architecture may use one of the `FEATURES`."""
    if feature in architecture.supports:
        return True
    return feature in PARTICIPATION_FEATURES.values() and feature not in architecture.reasons


def require_count(option: str, value: Any, least: int = 1) -> None:
    """Raise ValueError unless an option is a whole number of at least `least`."""
    if not isinstance(value, int) or isinstance(value, bool) or value < least:
        raise option_error(option, f"is {value!r}; write a whole number of at least {least}")
