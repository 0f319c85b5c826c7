"""The loop of rounds in a training script.

Each rank of the script connects to the actor: see `rendezvous.py`. The actor sends the options of the data,
and the first rank replies with its weights. Then the actor sends `(weights, last, the run's round)` for each
round, and each rank replies with a `RankAnswer` unless `last` is true.
"""

from __future__ import annotations

import itertools
import json
import os
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

from roleml.library.data.batching.batches import FirstBatch
from roleml.library.data.common.options import DIVISION
from roleml.library.data.data import Data, read
from roleml.library.rounds.metrics import as_number
from roleml.library.script_clients.ranks import BatchDivider, RankAnswer
from roleml.library.script_clients.rendezvous import FOLDER, Place, Rendezvous, place_without_actor
from roleml.library.script_clients.weights import ArrayWeights, weights_in
from roleml.library.trainers.current_client import CLIENT, ROUND, client
from roleml.shared.errors import option_error

#: the environment variable with which a site owner's trial limits `Round.batches` to one batch
ONE_BATCH = "ROLEML_ONE_BATCH"


class _Share:
    """This client's share of the data, which are read at their first use.

    The options of the run replace the script's `own`. Those that divide the data hold only for the script's
    own data in a simulation.
    """

    def __init__(
        self,
        own: Mapping[str, Any],
        of_run: Mapping[str, Any],
        weights: ArrayWeights,
        place: Callable[[], Place],
    ) -> None:
        unused: Sequence[str] = ()
        if client().total == 1:
            unused = DIVISION[1:]
        elif "source" in of_run:
            unused = DIVISION
        self._options = {**{name: each for name, each in own.items() if name not in unused}, **of_run}
        self._weights = weights
        self._batches: dict[str, Any] = {}
        self._place = place
        self.divider: BatchDivider | None = None
        self.client = None
        if client().total > 1:
            self.client = client().number
            self._options["clients"] = client().total

    @cached_property
    def data(self) -> Data:
        if self._options["source"] is None:
            raise ValueError("the rounds have no data; write federated.rounds(model, data=...)")
        return read(**self._options)

    def batches(self, part: str) -> Any:
        if part not in self._batches:  # new batches would repeat the order of the first pass
            batches: Any = self.data.batches(part, self.client)
            if part == "train":
                self.divider = BatchDivider(self._place_in_batch, batches.batch_size, len(batches.dataset))
                batches.divider = self.divider
            if ONE_BATCH in os.environ:
                batches = FirstBatch(batches)
            self._batches[part] = self._weights.batches(batches)
        return self._batches[part]

    def _place_in_batch(self) -> Place:
        """Return the place among the ranks that share each batch. A rank that trains alone gets all of it."""
        if self._weights.may_share_gradients():
            return self._place()
        return Place(0, 1)


class Round:
    """One pass of the loop. The model has the server's weights when it begins."""

    def __init__(self, number: int, share: _Share) -> None:
        self.number = number
        """The count of this client's rounds, from 1. A pass that only shapes an estimator has 0."""
        self._share = share
        self._answer: tuple[int, dict[str, float]] | None = None

    def batches(self, part: str = "train") -> Any:
        """Return this client's batches of `train`, `validation` or `test`: tensors for a torch module.

        If the script has several ranks, each gets its part of every training batch.
        """
        return self._share.batches(part)

    def arrays(self, part: str = "train") -> tuple[Any, Any]:
        """Return this client's samples and labels of `train`, `validation` or `test`."""
        return self._share.data.arrays(part, self._share.client)

    def answer(self, samples: int, **metrics: Any) -> None:
        """Report the number of training samples, which weights this client, and metrics such as `loss`.

        The model is sent at the end of the pass. With several ranks, `samples` is the number for the whole
        client, and each metric is averaged over the ranks that report it.
        """
        count: object = as_number(samples)
        if not isinstance(count, int) or count < 0:
            raise option_error(
                "samples", f"is {samples!r}; write the number of samples that the model has seen"
            )
        numbers = {name: as_number(value) for name, value in metrics.items()}
        for name, value in numbers.items():
            if not isinstance(value, int | float):
                raise TypeError(f"the metric {name!r} is a {type(value).__qualname__}; report one number")
        if self._share.divider is not None:
            count = self._share.divider.count_for_client(count)
        self._answer = count, numbers

    def _result(self, rank: int) -> tuple[int | None, dict[str, float]]:
        """Return the samples and metrics of `answer`, which only the first rank has to call."""
        if self._answer is None and rank:
            return None, {}
        if self._answer is None:
            raise RuntimeError("a round has no answer; call round.answer(samples=...) at the end of the loop")
        return self._answer


def rounds(model: Any, data: Any = None, **options: Any) -> Iterator[Round]:
    """Wait for the server's weights, load them into `model`, and yield a round, until the run ends.

    After the loop, the model has the result of the run. In a script that is not a client, the loop runs once.
    Under `torchrun` or Lightning's DDP, every rank runs the loop, and the client answers once.

    Args:
        model: a torch module, a scikit-learn estimator, or a dict of arrays.
        data: the source of `Round.batches` and `Round.arrays`, with `options` such as `target`. The data of
            the run or of the site replace it.
    """
    weights = weights_in(model)
    own = {"source": data, **options}
    if CLIENT not in os.environ:
        this = Round(1, _Share(own, {}, weights, place_without_actor))
        with weights.training():
            yield this
        this._result(place_without_actor().rank)
        return
    rendezvous = Rendezvous(os.environ[FOLDER])
    try:
        with rendezvous.join() as actor:
            share = _Share(own, actor.recv(), weights, rendezvous.place)
            if not weights.exist():
                with weights.training():
                    yield Round(0, share)
                weights.forget()
            actor.send(None if rendezvous.place().rank else (weights.read(), weights.kinds()))
            for number in itertools.count(1):
                arrays, last, round_of_run = actor.recv()
                weights.load(arrays)
                if last:
                    return
                os.environ[ROUND] = json.dumps(round_of_run)
                this = Round(number, share)
                with weights.training():
                    yield this
                actor.send(_answer_of_rank(this, weights, rendezvous.place()))
    except EOFError, ConnectionError:
        raise SystemExit("the actor of this script ended before the last round") from None


def _answer_of_rank(this: Round, weights: ArrayWeights, place: Place) -> RankAnswer:
    """Return this process's reply to a round that it has trained."""
    samples, metrics = this._result(place.rank)
    arrays = weights.read()
    checksum = 0
    if place.size > 1:
        kinds = weights.kinds()
        for name in sorted(arrays):
            if kinds.get(name, "trained") == "trained":  # each rank has its own batch statistics
                checksum = zlib.crc32(arrays[name].tobytes(), checksum)
    return RankAnswer(None if place.rank else arrays, samples, metrics, checksum)
