"""The assignment of samples to the training, validation and test splits, and to clients."""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping, Sequence, Sized
from typing import Any

import numpy as np

from roleml.library.data.common.decisions import indices_as_text, indices_from_text
from roleml.library.data.common.empty_clients import EmptyFolder
from roleml.library.data.common.folder_layout import in_natural_order
from roleml.library.data.common.options import PARTS, DataOptions, check_part
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.splits.divisions import Division, Equal, division_of
from roleml.library.data.splits.holdout import hold_out
from roleml.library.data.splits.partition import (
    SPLIT_ALONE,
    generator_of,
    split_alike,
    split_evenly,
    split_for_test,
)
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean


class Parts:
    """The sample indices of each split (a *part*: "train", "validation" or "test") and of each client.

    The splits do not depend on the seed or on the division among clients. A *natural* client is one that
    the data name, in a column or a folder. It splits its own samples, as it would on its own machine. With
    groups or times, a client may have no samples left for training. It is then held out: it is not among
    the `clients`, and another client evaluates the model on its samples.

    Raises:
        ValueError: the options do not fit the samples.
    """

    #: the names of the clients that the user has passed, and that have no usable samples
    empty: Sequence[str] = ()
    #: with `empty` files or list entries, the place of each of the `clients` among these and them, from 1
    numbers: Sequence[int] = ()

    def __init__(
        self,
        strata: Array,
        options: DataOptions,
        *,
        classes: bool,
        given: Array | None = None,
        owners: Array | None = None,
        order: Sequence[str] = (),
        groups: Array | None = None,
        times: Array | None = None,
        held_out_error: str = "",
        expected: Collection[str | None] = (),
        is_split: bool = False,
    ) -> None:
        """Assign each sample to the training, validation or test split, and to a client.

        Args:
            strata: an integer per sample, such as its class, by which samples are divided among clients.
            classes: True if `strata` are classes, which then have the same proportions in all splits.
            given: each sample's split in the data: 0 (training), 1 (validation), 2 (test) or -1 (unusable).
            owners: the name of each sample's client, or None.
            order: the names of the first clients. The others are sorted.
            groups: a number for each sample; samples with the same one stay in one part.
            times: the time of each sample; the latest samples are for testing.
            held_out_error: the advice for too many `clients`, if some owners may be test data.
            expected: the names of further clients, which may have no usable samples.
            is_split: True if `given` has the final splits, so that even an empty one gets no samples.
                Held-out samples without a client are then dealt in contiguous stretches.
        """
        self._strata = strata
        self._options = options
        self._classes = classes
        if given is None:
            parts = np.zeros(len(strata), np.int8)
        else:
            parts = given.copy()
        client_count = options.clients or 0
        if not client_count and isinstance(options.sizes, Sized):
            client_count = len(options.sizes)
        if owners is None or options.by is False:
            names = []
        else:
            names = in_natural_order(set(owners[parts >= 0]) - {None})
        empty = set(filter(None, expected)).difference(names) if names else set()
        places = {name: at for at, name in enumerate(order)}
        passed = in_natural_order({*names, *empty}) if empty else names
        passed.sort(key=lambda name: places.get(name, len(places)))
        names = [name for name in passed if name not in empty]
        #: True if the data assign each sample to a client, as a column or a folder for each site does
        self.natural = bool(names) and options.ways in ([], ["by"])
        if options.ways and not self.natural and not client_count:
            raise option_error(options.ways[0], "divides the samples among clients; add 'clients'")
        if self.natural and empty and client_count == len(passed):
            client_count = len(names)
        numbers = {name: at for at, name in enumerate(names)}
        owner = np.full(len(parts), -1, np.int32)
        if self.natural and owners is not None:
            owner[:] = [numbers.get(name, -1) for name in owners]
        #: the names of the natural clients that have no samples for training
        self.held_out: list[str] = []
        if groups is None and times is None and not is_split:
            self._hold_out(parts, owner, len(names))
        else:
            if not is_split:
                labels = strata if classes else np.zeros_like(strata)
                hold_out(parts, owner, labels, options, groups, times)
            if self.natural:
                if client_count == len(names):
                    client_count = 0
                names, owner = self._drop_clients_without_training(names, owner, parts)
        self._indices: dict[str, Array] = {part: np.flatnonzero(parts == at) for at, part in enumerate(PARTS)}
        #: the names of the clients
        if self.natural and client_count in (0, len(names)):
            self.clients = names
        else:
            self.clients = list(map(str, range(client_count)))
        if self.natural and len(self.clients) != len(names):
            owner = self._merge_clients(owner, len(names), held_out_error)
        if empty:
            folders = {name for name in expected if isinstance(name, EmptyFolder)}
            self._record_empty_clients(passed, empty, folders, are_kept=self.clients is names)
        self._shares: dict[str, list[Array]] = {}
        for part, indices in self._indices.items():
            if not self.natural:
                shares = self._divide_among_clients(part, division_of(options))
            elif part == "train" or (owner[indices] >= 0).any():
                shares = _indices_by_group(owner[indices], len(self.clients))
            elif is_split:
                shares = np.array_split(np.arange(len(indices)), len(self.clients))
            else:
                shares = self._divide_among_clients(part, None)
            self._shares[part] = [indices[share] for share in shares]

    @property
    def has_names(self) -> bool:
        """True if the data name the clients, as folders or a column do, and False if they count from 0."""
        return bool(self.natural) and any(name != str(index) for index, name in enumerate(self.clients))

    @property
    def names(self) -> list[str]:
        """The names of the `clients` for a user: those of the data, or else client1, client2 and so on."""
        numbers = self.numbers or range(1, len(self.clients) + 1)
        if self.natural and self.clients != [str(number - 1) for number in numbers]:
            return self.clients
        return [f"client{number}" for number in numbers]

    def indices(self, part: str, client: int | str | None = None) -> Array:
        """Return the sample indices of the split "train", "validation" or "test", or of "all" three.

        `client` selects one client's samples, by number or name. Raise ValueError if it is unknown.
        """
        if part == "all":
            return np.sort(np.concatenate([self.indices(split, client) for split in PARTS]))
        check_part(part)
        if client is None:
            return self._indices[part]
        if not self.clients:
            raise option_error(
                "client", f"is {client!r}, but the data have no clients; add 'clients' or 'by'"
            )
        if isinstance(client, str):
            if client not in self.clients:
                raise ValueError(f"there is no client {client!r}{did_you_mean(client, self.clients)}")
            client = self.clients.index(client)
        if not 0 <= client < len(self.clients):
            raise ValueError(
                f"there is no client {client}: the {len(self.clients)} clients are numbered from 0"
            )
        return self._shares[part][client]

    def to_dict(self) -> dict[str, Any]:
        """Serialise the client names and the sample indices of each split and client to JSON types."""
        samples = {
            part: {
                "all": indices_as_text(self._indices[part]),
                "by_client": indices_as_text(np.concatenate(shares) if shares else []),
                "sizes": indices_as_text(list(map(len, shares))),
            }
            for part, shares in self._shares.items()
        }
        gaps = {"empty": self.empty, "numbers": self.numbers} if self.empty else {}
        return {
            "clients": self.clients,
            "natural": self.natural,
            "held_out": self.held_out,
            **gaps,
            **samples,
        }

    @staticmethod
    def of(stored: Mapping[str, Any], usable: Array) -> Parts:
        """Restore the assignment of samples to splits and clients from a result of `to_dict`.

        `usable` is a mask over all samples of the data as they are now.

        Raises:
            ValueError: a stored sample does not exist, or is not `usable`.
        """
        parts = Parts.__new__(Parts)
        parts.clients = list(stored["clients"])
        parts.natural = stored["natural"]
        parts.held_out = list(stored["held_out"])
        parts.empty = list(stored.get("empty", ()))
        parts.numbers = list(stored.get("numbers", ()))
        parts._indices = {part: indices_from_text(stored[part]["all"], len(usable)) for part in PARTS}
        if not np.isin(np.concatenate(list(parts._indices.values())), np.flatnonzero(usable)).all():
            raise ValueError("the data lack samples with which it began")
        parts._shares = {}
        for part in PARTS:
            ends = np.cumsum(indices_from_text(stored[part]["sizes"], len(usable)))
            by_client = indices_from_text(stored[part]["by_client"], len(usable))
            parts._shares[part] = np.split(by_client, ends)[:-1]
        return parts

    def renumbered(self, numbers: Array) -> Parts:
        """Return a copy of this assignment in which each sample index `i` is replaced by `numbers[i]`."""
        parts = copy.copy(self)
        parts._indices = {part: numbers[indices] for part, indices in self._indices.items()}
        parts._shares = {part: [numbers[share] for share in shares] for part, shares in self._shares.items()}
        return parts

    def _record_empty_clients(
        self, passed: list[str], empty: set[str], folders: Collection[str], *, are_kept: bool
    ) -> None:
        """Set `empty`. If the other `passed` clients `are_kept` as the run's clients, also set `numbers`.

        `folders` are the empty ones that take no number.
        """
        numbered = [name for name in passed if name not in folders]
        number_of = {name: number for number, name in enumerate(numbered, 1)}
        are_unnamed = all(name == str(number - 1) for name, number in number_of.items())
        shown = {name: f"client{number}" for name, number in number_of.items()} if are_unnamed else {}
        self.empty = [shown.get(name, str(name)) for name in passed if name in empty]
        if are_kept and not empty.isdisjoint(numbered):
            self.numbers = [number_of[name] for name in self.clients]

    def _hold_out(self, parts: Array, owner: Array, client_count: int) -> None:
        """Move random training samples to the test and validation splits, unless the data already define
        them.

        `parts` has each sample's split number, and is changed in place. `owner` has its client's number,
        or -1. Each client is split on its own, but those with fewer than 10 samples are pooled.
        """
        lacking = [part for part in ("test", "validation") if PARTS.index(part) not in parts]
        train = np.flatnonzero(parts == 0)
        group = owner[train] + 1
        group[np.bincount(group)[group] < SPLIT_ALONE] = 0
        for members in _indices_by_group(group, client_count + 1):
            rest = train[members]
            remaining_fraction = 1.0
            for part in lacking:
                share = self._options.share(part)
                if share and len(rest) > 1:
                    if self._classes:
                        labels = self._strata[rest]
                    else:
                        labels = np.empty((len(rest), 0))
                    kept, held_out = split_for_test(labels, share / remaining_fraction)
                    parts[rest[held_out]] = PARTS.index(part)
                    rest = rest[kept]
                    remaining_fraction = remaining_fraction - share

    def _drop_clients_without_training(
        self, names: list[str], owner: Array, parts: Array
    ) -> tuple[list[str], Array]:
        """Remove the clients without training samples, and deal their samples to the remaining clients.

        `owner` and `parts` have each sample's client number and split number. Return the remaining names
        and the new `owner`. The removed names go to `self.held_out`.
        """
        trains = np.isin(np.arange(len(names)), owner[parts == 0])
        self.held_out = [name for name, has_samples in zip(names, trains, strict=True) if not has_samples]
        remaining = max(int(trains.sum()), 1)
        numbers = np.where(trains, np.cumsum(trains) - 1, (np.cumsum(~trains) - 1) % remaining)
        return [name for name, has_samples in zip(names, trains, strict=True) if has_samples], np.append(
            numbers, -1
        )[owner]

    def _merge_clients(self, owner: Array, owner_count: int, held_out_error: str) -> Array:
        """Merge the `owner_count` clients that the data name at random into the fewer clients of the run.

        `owner` has each sample's original client number, or -1. Return each sample's new client number.
        """
        if len(self.clients) > owner_count and self.held_out:
            raise option_error(
                "clients",
                f"is {len(self.clients)}, but only {owner_count} of the data's clients train, since the "
                "others are held out; lower 'clients', or remove it",
            )
        if len(self.clients) > owner_count:
            advice = held_out_error or ("remove 'clients', or write 'by: false' to redistribute all samples")
            raise option_error(
                "clients",
                f"is {len(self.clients)}, but the data have {owner_count} clients of their own; {advice}",
            )
        client = np.full(owner_count + 1, -1)
        for number, members in enumerate(
            split_evenly(owner_count, len(self.clients), seed=self._options.seed)
        ):
            client[members] = number
        return np.asarray(client[owner])

    def _divide_among_clients(self, part: str, division: Division | None) -> list[Array]:
        """Divide the split `part` among the clients, and return each client's positions within that split.

        The strategy `division` divides the training split. Validation and test samples follow the label
        distribution of each client's training samples.
        """
        labels = self._strata[self._indices[part]]
        count = len(self.clients)
        seed = self._options.seed
        if not count:
            return []
        if part == "train" and division is not None:
            if count > len(labels):
                raise ValueError(
                    f"cannot divide {len(labels)} samples among {count} clients; lower 'clients'"
                )
            shares = [np.asarray(share, np.int64) for share in division.split(labels, count, seed)]
            if len(shares) != count or not np.array_equal(
                np.sort(np.concatenate(shares)), np.arange(len(labels))
            ):
                raise option_error("division", f"must give each sample to exactly one of {count} clients")
            return shares
        labels_by_client = [self._strata[share] for share in self._shares["train"]]
        if len(labels) >= count:
            if isinstance(division, Equal) and not self._classes:
                return division.split(labels, count, seed)
            return split_alike(labels, labels_by_client, seed=seed)
        # not all clients get a sample: each goes to the owner of a random one with its label
        train_labels = np.concatenate(labels_by_client)
        owners = np.arange(count).repeat(list(map(len, labels_by_client)))
        generator = generator_of(seed)
        chosen = np.zeros(len(labels), int)
        for label in np.unique(labels):
            candidates = owners[train_labels == label] if label in train_labels else owners
            chosen[labels == label] = generator.choice(candidates, np.count_nonzero(labels == label))
        return _indices_by_group(chosen, count)


def _indices_by_group(groups: Array, count: int) -> list[Array]:
    """Return, for each group number below `count`, the indices at which it occurs in `groups`.

    For example, `[1, 0, 1]` gives `[[1], [0, 2]]`. Negative numbers are skipped.
    """
    order = np.argsort(groups, kind="stable")
    return np.split(order, np.searchsorted(groups[order], np.arange(count)))[1:]
