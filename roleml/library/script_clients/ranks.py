"""The division of a client's batches among the ranks of its script, and the merging of their answers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.script_clients.rendezvous import Place
from roleml.library.trainers.current_client import client

logger = logging.getLogger("roleml.scripts")


class BatchDivider:
    """The choice of one rank's samples in each training batch.

    All ranks make the same number of steps. If their number divides the batch size, the mean of their
    gradients is that of the whole batch. For this, each rank gets all of an uneven last batch.
    """

    def __init__(self, place: Callable[[], Place], batch_size: int, samples: int) -> None:
        """`place` is asked at the start of each pass. `samples` is the size of the client's training data."""
        self._place = place
        self._batch_size = batch_size
        self._samples = samples
        self._passes = 0
        #: the numbers of samples in the last divided pass: of this rank, and of the client
        self._own_count = 0
        self._client_count = 0

    @property
    def has_several_ranks(self) -> bool:
        """False if this rank gets each whole batch."""
        return self._place().size > 1

    def __call__(self, draw_batches: Callable[[], Iterator[list[int]]]) -> Iterator[list[int]]:
        """Return this rank's part of each batch of one pass. A batch is a list of sample positions."""
        rank, size = self._place()
        if size == 1:
            return draw_batches()
        if self._batch_size < size:
            raise ValueError(f"{size} ranks cannot share batches of {self._batch_size}; raise 'batch_size'")
        self._passes += 1
        # a user's sampler draws from the global generators, which differ between ranks
        with rng_state.seeded(f"{client().seed}/{client().number}/{self._passes}"):
            batches = list(draw_batches())
        own = []
        for batch in batches:
            is_even = len(batch) % size == 0 and len(batch) > size  # batch normalisation needs two samples
            is_remainder = batch is batches[-1] and len(batch) != self._batch_size
            if len(batch) < size or (is_remainder and not is_even):
                own.append(batch)
            else:
                own.append(batch[rank::size])
        self._own_count = sum(map(len, own))
        self._client_count = sum(map(len, batches))
        return iter(own)

    def count_for_client(self, reported: int) -> int:
        """Convert a count of the samples in this rank's batches to one for all ranks. Other counts stay."""
        if not self._own_count or reported % self._samples == 0 or reported % self._own_count:
            return reported
        return reported // self._own_count * self._client_count


class RankAnswer(NamedTuple):
    """The result of one rank's pass of the loop."""

    #: None except for the first rank
    weights: dict[str, Any] | None
    #: None if the rank has left `Round.answer` to the first one
    samples: int | None
    metrics: dict[str, float]
    #: of the trained weights, if there are several ranks
    checksum: int = 0


def merge_answers(answers: Sequence[RankAnswer]) -> tuple[dict[str, Any], int, dict[str, float]]:
    """Return the first rank's weights, the client's sample count, and the mean metrics of the ranks."""
    (weights,) = (answer.weights for answer in answers if answer.weights is not None)
    if len({answer.checksum for answer in answers}) > 1:
        warn_once(
            logger,
            "the ranks of a script ended a round with different weights, and only rank 0's weights are "
            "used; train through DistributedDataParallel",
        )
    counts = [answer.samples for answer in answers if answer.samples is not None]
    samples = counts[0]
    if len(set(counts)) > 1:
        samples = sum(counts)
        warn_once(
            logger,
            "the ranks of a script report different 'samples', so these are added up, while equal ones would "
            "count once; let each rank report the client's total, such as len(loader.dataset)",
        )
    metrics = {}
    for name in dict.fromkeys(name for answer in answers for name in answer.metrics):
        values = sorted(answer.metrics[name] for answer in answers if name in answer.metrics)
        metrics[name] = values[0] if len(values) == 1 else sum(values) / len(values)
    return weights, samples, metrics
