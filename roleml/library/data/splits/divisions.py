"""The ways to divide samples among clients. A seed gives the same shares on every machine."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.splits.partition import generator_of, split_dirichlet, split_evenly
from roleml.library.data.splits.targets import Targets
from roleml.shared.errors import option_error
from roleml.shared.importing import load


class Division(ABC):
    """A way to divide the samples for training. Validation and test samples follow them."""

    @abstractmethod
    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        """Return the indices of each client's samples.

        Each sample belongs to exactly one client. `labels` has an integer for each sample: its class, the
        rarest of its several labels, or the decile of its regression target.
        """


@dataclass(frozen=True)
class Equal(Division):
    """Random shares of the same size."""

    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        """Return the sample indices of each client, drawn at random, with sizes that differ by at most 1."""
        return split_evenly(len(labels), clients, seed=seed)


@dataclass(frozen=True)
class Dirichlet(Division):
    """Shares whose classes differ: see `split_dirichlet`."""

    alpha: float

    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        """Return the sample indices of each client, with each class spread in
        Dirichlet(`alpha`) proportions.
        """
        return split_dirichlet(labels, clients, alpha=self.alpha, seed=seed)


@dataclass(frozen=True)
class ClassesPerClient(Division):
    """Shares with exactly `count` classes each. All classes have about equally many clients."""

    count: int

    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        """Return the sample indices of each client, so that each client has exactly `self.count` classes."""
        classes = np.unique(labels)
        generator = generator_of(seed)
        if not self.count <= len(classes) <= self.count * clients:
            raise option_error(
                "classes_per_client",
                f"is {self.count}; for {len(classes)} classes and {clients} clients, "
                f"write a number from {-(-len(classes) // clients)} to {len(classes)}",
            )
        owners: list[list[int]] = [[] for _ in classes]
        for client in range(clients):
            shuffled = generator.permutation(len(classes))
            least_used_first = sorted(shuffled, key=lambda class_index: len(owners[class_index]))
            for class_index in least_used_first[: self.count]:
                owners[class_index].append(client)
        shares: list[list[Array]] = [[] for _ in range(clients)]
        for label, class_owners in zip(classes, owners, strict=True):
            members = generator.permutation(np.flatnonzero(labels == label))
            if len(members) < len(class_owners):
                raise ValueError(
                    f"a class has {len(members)} samples for {len(class_owners)} clients; lower 'clients' or "
                    "'classes_per_client'"
                )
            for client, piece in zip(class_owners, np.array_split(members, len(class_owners)), strict=True):
                shares[client].append(piece)
        return [np.sort(np.concatenate(share)) for share in shares]


@dataclass(frozen=True)
class Sizes(Division):
    """Random shares of unequal sizes: a weight for each client, or the sigma of log-normal weights."""

    sizes: Sequence[float] | float

    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        """Return the sample indices of each client, drawn at random, in the proportions set by `self.sizes`.

        Each client gets at least one sample.
        """
        generator = generator_of(seed)
        weights = np.array(self.sizes, float)
        if weights.ndim == 0 and weights >= 0:
            weights = generator.lognormal(0, weights, clients)
        if weights.shape != (clients,) or not (np.isfinite(weights) & (weights > 0)).all():
            raise option_error(
                "sizes", f"is {self.sizes}; write {clients} positive weights, or a spread such as 1.0"
            )
        sizes = np.diff(np.round(np.cumsum(weights) / weights.sum() * len(labels)).astype(int), prepend=0)
        for client in np.flatnonzero(sizes == 0):
            sizes[sizes.argmax()] -= 1
            sizes[client] = 1
        return [
            np.sort(share) for share in np.split(generator.permutation(len(labels)), np.cumsum(sizes)[:-1])
        ]


def division_of(options: DataOptions) -> Division:
    """Return the strategy for dividing samples among clients that the options select: by default `Equal`."""
    if options.division is not None:
        custom: Division = load(options.division, Division)
        return custom
    if options.alpha is not None:
        return Dirichlet(options.alpha)
    if options.classes_per_client is not None:
        return ClassesPerClient(options.classes_per_client)
    if options.sizes is None:
        return Equal()
    return Sizes(options.sizes)


def error_of_division(targets: Targets, options: DataOptions) -> tuple[str, str] | None:
    """Check that the labels allow the non-IID option `alpha` or `classes_per_client`.

    Return `(option name, error message)` if they do not, and None otherwise.
    """
    if options.alpha is None and options.classes_per_client is None:
        return None
    if options.clients is None:  # `Parts` asks for their number
        return None
    (option,) = options.ways
    if targets.task in ("none", "text", "custom"):
        return option, (
            "divides the samples by their classes, and RoleML sees no labels that are classes or numbers; "
            "name them as 'target', make the items pairs (sample, label), or use 'sizes' or a list of the "
            "clients' data"
        )
    if targets.y.ndim > 1 and len(np.unique(targets.strata[targets.usable])) == 1:
        return option, (
            "cannot tell these samples apart: it goes by one of each sample's labels, which is the same for "
            "all; use 'sizes' or a list of the clients' data"
        )
    return None


@advisory("the division among the clients")
def warnings_of_division(targets: Targets, options: DataOptions) -> list[str]:
    """Return a warning if `classes_per_client` is set for a regression, or for samples with
    several classes.
    """
    if options.classes_per_client is None:
        return []
    if targets.task == "regression":
        return [
            "a regression has no classes, so 'classes_per_client' counts ten ranges of the target; if the "
            "labels are classes, write 'task: classification'"
        ]
    if _has_several_classes(targets):
        return [
            "samples have several classes, and 'classes_per_client' counts only one of each sample, so a "
            "client may see more classes; to choose them exactly, pass a list of the clients' data"
        ]
    return []


def _has_several_classes(targets: Targets) -> bool:
    """Return True if any sample has several classes.

    In a mask or sequence, the background 0 does not count.
    """
    if targets.y.ndim == 1:
        return False
    y = targets.y[targets.usable]
    if targets.task == "multilabel":
        if y.ndim > 2:  # masks, with a channel for each class
            return len(targets.classes) > 1
        return bool((y.sum(axis=1) > 1).any())
    y = y.reshape(len(y), -1)
    is_class = (y > 0) & (y != targets.ignored)
    largest = np.where(is_class, y, 0).max(axis=1, keepdims=True)
    return bool((is_class & (y != largest)).any())
