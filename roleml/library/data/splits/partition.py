"""Functions that split a labelled dataset into parts for several clients.

Each function returns a sorted array of indices for each part. The parts are disjoint, cover the dataset and
are not empty. Labels are classes: whole numbers or strings, with the shape `(n,)`. The same arguments give
the same parts on every machine and with every NumPy version: the generator is MT19937 as frozen in
`numpy.random.RandomState`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any, SupportsIndex

import numpy as np
import numpy.typing as npt

Indices = npt.NDArray[np.int64]

#: smaller clients are split together, or else a client with three samples would train with one
SPLIT_ALONE = 10


def split_evenly(size: int, parts: int, *, seed: int = 0) -> list[Indices]:
    """Split the indices `0..size-1` at random into `parts` arrays, whose sizes differ by at most 1.

    This is the IID setting of McMahan et al., "Communication-Efficient Learning of Deep Networks from
    Decentralized Data", AISTATS 2017 (arXiv:1602.05629).
    """
    _check_parts(size, parts)
    return [np.sort(part) for part in np.array_split(generator_of(seed).permutation(size), parts)]


def split_by_shards(labels: Any, parts: int, *, shards_per_part: int = 2, seed: int = 0) -> list[Indices]:
    """Sort the samples by label, cut them into shards, and deal `shards_per_part` to each of `parts` clients.

    Return the sample indices of each client.

    Most parts then have few labels. This is the pathological non-IID setting of McMahan et al., AISTATS 2017
    (arXiv:1602.05629), in which each client gets 2 shards with one label each.
    """
    labels = _require_class_labels(labels)
    shard_count = parts * shards_per_part
    _check_parts(len(labels), parts)
    if shards_per_part < 1 or len(labels) < shard_count:
        raise ValueError(
            f"cannot divide {len(labels)} samples into {parts} parts of {shards_per_part} shards each: "
            "every shard needs at least one sample"
        )
    # shuffle first; otherwise, the samples of a label would be cut in file order
    generator = generator_of(seed)
    shuffled = generator.permutation(len(labels))
    by_label = shuffled[np.argsort(labels[shuffled], kind="stable")]
    shards = np.array_split(by_label, shard_count)
    dealt = generator.permutation(shard_count).reshape(parts, shards_per_part)
    return [np.sort(np.concatenate([shards[i] for i in numbers])) for numbers in dealt]


def split_dirichlet(labels: Any, parts: int, *, alpha: float, seed: int = 0) -> list[Indices]:
    """Divide each label's samples among `parts` clients, in proportions drawn from Dirichlet(`alpha`).

    Return the sample indices of each client.

    A small `alpha` gives parts with few labels and uneven sizes. A large one gives nearly identical parts. If
    a part is empty after the draw, it gets one sample of the largest part.

    Yurochkin et al., "Bayesian Nonparametric Federated Learning of Neural Networks", ICML 2019
    (arXiv:1905.12022); compare Hsu, Qi and Brown, arXiv:1909.06335, who draw per client instead of per label.
    """
    labels = _require_class_labels(labels)
    _check_parts(len(labels), parts)
    if not 0 < alpha < np.inf:
        raise ValueError(f"alpha must be positive and finite, not {alpha}: for even parts use split_evenly")
    generator = generator_of(seed)

    def draw_proportions(_: Any) -> npt.NDArray[np.float64]:
        """Draw the fraction of one label's samples that each client gets, from the Dirichlet distribution."""
        shares = generator.dirichlet(np.full(parts, alpha))
        # with a very small alpha, the shares underflow to NaN; one part then gets everything
        if np.isfinite(shares).all():
            return shares
        return np.eye(1, parts, generator.randint(parts)).ravel()

    return _split_labels(labels, parts, draw_proportions, generator)


def split_alike(labels: Any, others: Sequence[Any], *, seed: int = 0) -> list[Indices]:
    """Divide a dataset among clients with the label proportions of another, such as their training set.

    `others` has each client's labels in that other dataset. The client with most samples of a label there
    also gets most of them here. Return each client's indices into `labels`.
    """
    labels = _require_class_labels(labels)
    others = [_require_class_labels(other) for other in others]
    _check_parts(len(labels), len(others))
    owners = np.repeat(np.arange(len(others)), list(map(len, others)))
    reference = np.concatenate([other for other in others if len(other)] or [labels[:0]])

    def proportions_of(label: Any) -> npt.NDArray[np.float64]:
        """Return each client's fraction of a label in the reference dataset, or equal fractions if it is
        absent.
        """
        counts = np.bincount(owners[reference == label], minlength=len(others))
        if counts.any():
            return np.asarray(counts / counts.sum())
        return np.full(len(counts), 1 / len(counts))

    return _split_labels(labels, len(others), proportions_of, generator_of(seed))


def split_for_test(labels: Any, fraction: float) -> tuple[Indices, Indices]:
    """Split into a training set and a test set, with about this fraction of each label in the test set.

    The split is random if the labels are not classes, or if most classes have too few samples for both sets.
    Here, labels may have any shape and type.
    """
    if not 0 < fraction < 1:
        raise ValueError(f"the fraction for testing must be between 0 and 1, not {fraction}")
    labels = np.asarray(labels)
    shares = np.array([1 - fraction, fraction])
    if has_classes(labels, max(2, 0.6 / shares.min())):  # with 0.5 samples, rounding leaves a set empty
        train, test = _split_labels(labels, 2, lambda _: shares, generator_of(0))
        return train, test
    size = len(labels)
    test_size = min(max(1, round(fraction * size)), max(0, size - 1))
    shuffled = generator_of(0).permutation(size)
    return np.sort(shuffled[test_size:]), np.sort(shuffled[:test_size])


def split_for_clients(
    labels: Any, clients: int, *, alpha: float | None = None, seed: int = 0, training: Any = None
) -> list[Indices]:
    """Return the sample indices of each client: IID, or with Dirichlet label skew if `alpha` is given.

    For a test set, `training` are the labels of its training set. Clients then test with the labels that they
    train with.
    """
    if training is not None:
        owned = split_for_clients(training, clients, alpha=alpha, seed=seed)
        return split_alike(labels, [np.asarray(training)[part] for part in owned], seed=seed)
    if alpha is None:
        return split_evenly(len(labels), clients, seed=seed)
    return split_dirichlet(labels, clients, alpha=alpha, seed=seed)


def _split_labels(
    labels: npt.NDArray[Any],
    parts: int,
    proportions_of: Callable[[Any], npt.NDArray[np.float64]],
    generator: np.random.RandomState,
) -> list[Indices]:
    """Divide each label's samples at random among `parts` clients, and return each client's sorted indices.

    `proportions_of(label)` gives the clients' fractions. An empty client gets one sample of the largest.
    """
    members_by_label = []
    owners_by_label = []
    for label in np.unique(labels):
        members = generator.permutation(np.flatnonzero(labels == label))
        cuts = np.round(np.cumsum(proportions_of(label))[:-1] * len(members)).astype(np.int64)
        members_by_label.append(members)
        owners_by_label.append(np.searchsorted(cuts, np.arange(len(members)), side="right"))
    owners = np.concatenate(owners_by_label)
    by_owner = np.concatenate(members_by_label)[np.argsort(owners, kind="stable")]
    sizes = np.bincount(owners, minlength=parts)
    bounds = [0, *np.cumsum(sizes).tolist()]
    split = [by_owner[begin:end] for begin, end in pairwise(bounds)]
    for number, part in enumerate(split):
        if not len(part):
            largest = int(sizes.argmax())
            split[number], split[largest] = split[largest][-1:], split[largest][:-1]
            sizes[[number, largest]] = len(split[number]), len(split[largest])
    return [np.sort(part) for part in split]


def check_share(client: Any, clients: Any, alpha: float | None) -> None:
    """Validate the dataset arguments that select one client's samples.

    Raise ValueError or TypeError unless `client` and `clients` are integers with `0 <= client < clients`,
    or all three arguments are None.
    """
    if (client is None) != (clients is None):
        raise ValueError(f"give both client and clients, or neither; got client={client}, clients={clients}")
    if clients is None:
        if alpha is not None:
            raise ValueError(f"alpha={alpha} skews the shares of clients: give client and clients, too")
        return
    for name, value in (("client", client), ("clients", clients)):
        if not isinstance(value, SupportsIndex):
            raise TypeError(f"{name} must be a whole number, not {value!r}")
    if not 0 <= client < clients:
        raise ValueError(f"there is no client {client}: the {clients} clients are numbered from 0")


def has_classes(labels: Any, samples: float = 2) -> bool:
    """Guess whether labels are classes: one integer or string per sample, with values that repeat.

    Each distinct value must occur at least `samples` times on average.

    Prices are not classes, even if they are whole numbers: few of them occur more than once.
    """
    labels = np.asarray(labels)
    return _are_discrete(labels) and 0 < len(np.unique(labels)) * samples <= len(labels)


def count_labels(labels: Any) -> dict[Any, int]:
    """Return the number of samples for each label, sorted by label."""
    values, counts = np.unique(_require_class_labels(labels), return_counts=True)
    return dict(zip(values.tolist(), counts.tolist(), strict=True))


def describe_labels(labels: Any) -> str:
    """Return a readable summary, such as `287 samples: 0 x28, 1 x30, 7 x229`. Only classes are listed."""
    if not _are_discrete(np.asarray(labels)):
        return f"{len(labels)} samples"
    counts = count_labels(labels)
    listed = ", ".join(f"{label} x{count}" for label, count in counts.items())
    if counts:
        return f"{sum(counts.values())} samples: {listed}"
    return "no samples"


def generator_of(seed: int) -> np.random.RandomState:
    """Return a random generator whose numbers are the same in every version of NumPy."""
    if seed < 0:
        raise ValueError(
            f"the 'seed' of the data is {seed}; write 0 or more, since all clients need the same division. "
            "For a random one, remove it, and write 'seed: -1' in the section 'experiment'"
        )
    # RandomState alone accepts only 32 bits, but the seed of an actor has up to 63
    return np.random.RandomState(np.random.MT19937(np.random.SeedSequence(seed)))


def _require_class_labels(labels: Any) -> npt.NDArray[Any]:
    """Return labels as an array. Raise ValueError unless it is one-dimensional and has no fractions."""
    array = np.asarray(labels)
    if array.ndim != 1:
        raise ValueError(f"labels must have the shape (n,), one for each sample, not {array.shape}")
    if not _are_discrete(array):
        raise ValueError("labels must be classes, and some of these are not whole numbers")
    return array


def _are_discrete(labels: npt.NDArray[Any]) -> bool:
    """Return True if the labels are one-dimensional, and none is a fraction such as 0.7."""
    return labels.ndim == 1 and (labels.dtype.kind != "f" or np.array_equal(labels, np.floor(labels)))


def _check_parts(size: int, parts: int) -> None:
    """Raise ValueError unless `size` samples can be divided into `parts` non-empty subsets."""
    if not 1 <= parts <= size:
        raise ValueError(f"cannot divide {size} samples into {parts} parts: some would be empty")
