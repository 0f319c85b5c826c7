"""The samples of each part and of each client."""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence, Sized
from typing import Any

import numpy as np

from roleml.library.data.decisions import indices_as_text, indices_from_text
from roleml.library.data.divisions import Division, Equal, division_of
from roleml.library.data.folder_layout import in_natural_order
from roleml.library.data.holdout import hold_out
from roleml.library.data.options import PARTS, DataOptions, check_part
from roleml.library.data.partition import SPLIT_ALONE, generator_of, split_alike, split_evenly, split_for_test
from roleml.library.data.sources import Array
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

__all__ = ["Parts"]


class Parts:
    """Samples, split into parts and divided among clients.

    The parts do not depend on the seed or the division. A natural client splits its own samples, as it
    would on its own machine. With groups or times, a client may have no samples left for training. It is
    then held out: it is not among the `clients`, and one of these measures the model with its samples.

    Raises:
        ValueError: the options do not fit the samples.
    """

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
    ) -> None:
        """
        Args:
            strata: the labels by which samples are divided: see `Division.split`.
            classes: True if these are classes, which then have the same proportions in all parts.
            given: the parts that the data define, as in `Source.parts`.
            owners: the name of each sample's client, or None.
            order: the names of the first clients. The others are sorted.
            groups: a number for each sample; samples with the same one stay in one part.
            times: the time of each sample; the latest samples are for testing.
        """
        self._strata = strata
        self._options = options
        self._classes = classes
        if given is None:
            parts = np.zeros(len(strata), np.int8)
        else:
            parts = given.copy()
        count = options.clients or 0
        if not count and isinstance(options.sizes, Sized):
            count = len(options.sizes)
        if owners is None or options.by is False:
            names = []
        else:
            names = in_natural_order(set(owners[parts >= 0]) - {None})
        places = {name: at for at, name in enumerate(order)}
        names.sort(key=lambda name: places.get(name, len(places)))
        #: True if the data assign each sample to a client, as a column or a folder for each site does
        self.natural = bool(names) and options.ways in ([], ["by"])
        if options.ways and not self.natural and not count:
            raise option_error(options.ways[0], "divides the samples among clients; add 'clients'")
        numbers = {name: at for at, name in enumerate(names)}
        owner = np.full(len(parts), -1, np.int32)
        if self.natural and owners is not None:
            owner[:] = [numbers.get(name, -1) for name in owners]
        #: the names of the natural clients that have no samples for training
        self.held_out: list[str] = []
        if groups is None and times is None:
            self._hold_out(parts, owner, len(names))
        else:
            labels = strata if classes else np.zeros_like(strata)
            hold_out(parts, owner, labels, options, groups, times)
            if self.natural:
                if count == len(names):
                    count = 0
                names, owner = self._training_clients(names, owner, parts)
        self._indices: dict[str, Array] = {part: np.flatnonzero(parts == at) for at, part in enumerate(PARTS)}
        #: the names of the clients
        if self.natural and count in (0, len(names)):
            self.clients = names
        else:
            self.clients = list(map(str, range(count)))
        if self.natural and len(self.clients) != len(names):
            owner = self._grouped(owner, len(names))
        self._shares: dict[str, list[Array]] = {}
        for part, indices in self._indices.items():
            if not self.natural:
                shares = self._divide(part, division_of(options))
            elif part == "train" or (owner[indices] >= 0).any():
                shares = _members(owner[indices], len(self.clients))
            else:
                shares = self._divide(part, None)
            self._shares[part] = [indices[share] for share in shares]

    def indices(self, part: str, client: int | str | None = None) -> Array:
        """Return the samples of a part, or of `all` parts: of one client, by number or name, or of all."""
        if part == "all":
            return np.sort(np.concatenate([self.indices(each, client) for each in PARTS]))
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
        """Return the samples of each part and of each client, in the types of JSON."""
        samples = {
            part: {
                "all": indices_as_text(self._indices[part]),
                "by_client": indices_as_text(np.concatenate(shares) if shares else []),
                "sizes": indices_as_text(list(map(len, shares))),
            }
            for part, shares in self._shares.items()
        }
        return {"clients": self.clients, "natural": self.natural, "held_out": self.held_out, **samples}

    @staticmethod
    def of(stored: Mapping[str, Any], usable: Array) -> Parts:
        """Return the parts that `to_dict` has described, without dividing anything.

        Raises:
            ValueError: a stored sample does not exist, or is not `usable`.
        """
        parts = Parts.__new__(Parts)
        parts.clients = list(stored["clients"])
        parts.natural = stored["natural"]
        parts.held_out = list(stored["held_out"])
        parts._indices = {part: indices_from_text(stored[part]["all"]) for part in PARTS}
        if not np.isin(np.concatenate(list(parts._indices.values())), np.flatnonzero(usable)).all():
            raise ValueError("the data lack samples with which it began")
        parts._shares = {}
        for part in PARTS:
            ends = np.cumsum(indices_from_text(stored[part]["sizes"]))
            parts._shares[part] = np.split(indices_from_text(stored[part]["by_client"]), ends)[:-1]
        return parts

    def renumbered(self, numbers: Array) -> Parts:
        """Return these parts for a source in which sample `i` has the position `numbers[i]`."""
        parts = copy.copy(self)
        parts._indices = {part: numbers[indices] for part, indices in self._indices.items()}
        parts._shares = {part: [numbers[share] for share in shares] for part, shares in self._shares.items()}
        return parts

    def _hold_out(self, parts: Array, owner: Array, clients: int) -> None:
        """Take the parts that the data lack from the samples for training."""
        lacking = [part for part in ("test", "validation") if PARTS.index(part) not in parts]
        train = np.flatnonzero(parts == 0)
        group = owner[train] + 1
        group[np.bincount(group)[group] < SPLIT_ALONE] = 0
        for members in _members(group, clients + 1):
            rest = train[members]
            left = 1.0
            for part in lacking:
                share = self._options.share(part)
                if share and len(rest) > 1:
                    if self._classes:
                        labels = self._strata[rest]
                    else:
                        labels = np.empty((len(rest), 0))
                    kept, held = split_for_test(labels, share / left)
                    parts[rest[held]] = PARTS.index(part)
                    rest = rest[kept]
                    left = left - share

    def _training_clients(self, names: list[str], owner: Array, parts: Array) -> tuple[list[str], Array]:
        """Return the clients that have samples for training. They get those of the others in turn."""
        trains = np.isin(np.arange(len(names)), owner[parts == 0])
        self.held_out = [name for name, each in zip(names, trains, strict=True) if not each]
        numbers = np.where(trains, np.cumsum(trains) - 1, (np.cumsum(~trains) - 1) % max(trains.sum(), 1))
        return [name for name, each in zip(names, trains, strict=True) if each], np.append(numbers, -1)[owner]

    def _grouped(self, owner: Array, owners: int) -> Array:
        """Give several natural clients to each client."""
        if len(self.clients) > owners and self.held_out:
            raise option_error(
                "clients",
                f"is {len(self.clients)}, but only {owners} of the data's clients train, since the "
                "others are held out; lower 'clients', or remove it",
            )
        if len(self.clients) > owners:
            raise option_error(
                "clients",
                f"is {len(self.clients)}, but the data have {owners} clients of their own; remove "
                "'clients', or write 'by: false' to divide all samples anew",
            )
        client = np.full(owners + 1, -1)
        for number, members in enumerate(split_evenly(owners, len(self.clients), seed=self._options.seed)):
            client[members] = number
        return np.asarray(client[owner])

    def _divide(self, part: str, division: Division | None) -> list[Array]:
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
        trained = [self._strata[share] for share in self._shares["train"]]
        if len(labels) >= count:
            if isinstance(division, Equal) and not self._classes:
                return division.split(labels, count, seed)
            return split_alike(labels, trained, seed=seed)
        # not all clients get a sample: each goes to the owner of a random one with its label
        known = np.concatenate(trained)
        owners = np.arange(count).repeat(list(map(len, trained)))
        generator = generator_of(seed)
        chosen = np.zeros(len(labels), int)
        for label in np.unique(labels):
            alike = owners[known == label] if label in known else owners
            chosen[labels == label] = generator.choice(alike, np.count_nonzero(labels == label))
        return _members(chosen, count)


def _members(groups: Array, count: int) -> list[Array]:
    """Return the positions of 0, 1 and so on in an array."""
    order = np.argsort(groups, kind="stable")
    return np.split(order, np.searchsorted(groups[order], np.arange(count)))[1:]
