"""Robust mergers, which tolerate some clients that send arbitrary values.

They need all models of a round at once, so their memory grows with the number of clients. Models are dicts of
arrays, or torch state dicts. The result has the types of the first one. Pushed models are not modified.
"""

from __future__ import annotations

import logging
import math
from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.core.logs import warn_once
from roleml.library.mergers.numpy import require_dict
from roleml.library.models.arrays import as_array, as_like
from roleml.shared.collections.merger import ValueMerger
from roleml.shared.importing import as_class
from roleml.shared.shares import share_of
from roleml.shared.units import counted

logger = logging.getLogger("roleml.rounds")

Array = npt.NDArray[Any]
Model = Mapping[str, Any]


class RobustMerger(ValueMerger[Model, dict[str, Any]]):
    """The base class of mergers that keep all models until the merge."""

    def __init__(self) -> None:
        self.untrained: Collection[str] = ()
        """The names of arrays that are not trained, such as statistics. An aggregator knows them."""
        self._models: list[dict[str, Array]] = []
        self._first: Model = {}

    def push(self, value: Model) -> None:
        """Keep a copy of a model for `merge`.

        Raises:
            KeyError: an array of the first model is missing.
            ValueError: an array has another shape than in the first model.
            TypeError: `value` is not a dict.
        """
        require_dict(value)
        arrays = {name: np.array(as_array(each)) for name, each in value.items()}
        if not self._models:
            self._first = dict(value)
        for name, array in (self._models[0] if self._models else arrays).items():
            if name not in arrays:
                raise KeyError(f"cannot merge: {name!r} is missing, which the first model had")
            if arrays[name].shape != array.shape:
                raise ValueError(
                    f"cannot merge {name!r}: its shape is {arrays[name].shape}, but the first model's is "
                    f"{array.shape}"
                )
        self._models.append(arrays)

    def merge(self) -> dict[str, Any]:
        """Return the merged model, or `{}` without any."""
        if not self._models:
            return {}
        if (text := self.why_plain_mean(len(self._models))) is not None:
            warn_once(logger, text)
        return {name: as_like(array, self._first[name]) for name, array in self._merged().items()}

    def why_plain_mean(self, models: int) -> str | None:
        """Return the cause and the remedy if so few models would give their plain mean, and else None."""
        return None

    def _merged(self) -> dict[str, Array]:
        """Merge one or more models. By default, call `_along` for each array."""
        names = list(self._models[0])
        return {name: self._along(np.stack([model[name] for model in self._models])) for name in names}

    @abstractmethod
    def _along(self, stacked: Array) -> Array:
        """Merge arrays that are stacked along the first axis."""


class CoordinateMedian(RobustMerger):
    """The median of each single parameter. NaN counts as larger than all numbers.

    Yin, Chen, Ramchandran, Bartlett, "Byzantine-Robust Distributed Learning: Towards Optimal Statistical
    Rates", ICML 2018 (arXiv:1803.01498), definition 1.
    """

    merges_only_models = True

    def why_plain_mean(self, models: int) -> str | None:
        has_own_rule = type(self)._along is not CoordinateMedian._along
        if has_own_rule or models >= 3:
            return None
        return (
            f"the median of {counted(models, 'model')} is the plain mean, so it tolerates no bad one; let at "
            "least 3 clients answer in each round"
        )

    def _along(self, stacked: Array) -> Array:
        # not np.median, which returns NaN for a single NaN: any client could cause that
        ordered, n = np.sort(stacked, axis=0), len(stacked)
        return np.asarray(ordered[[(n - 1) // 2, n // 2]].mean(axis=0, dtype=np.float64))


class TrimmedMean(RobustMerger):
    """The mean of each single parameter, without the largest and the smallest values.

    NaN counts as larger than all numbers.

    Yin, Chen, Ramchandran, Bartlett, ICML 2018 (arXiv:1803.01498), definition 2.
    """

    merges_only_models = True

    def __init__(self, beta: float = 0.1) -> None:
        """
        Args:
            beta: the share of the values that is removed at each end. With 0, the result is the plain mean.

        Raises:
            ValueError: `beta` is below 0, or 0.5 or more.
        """
        super().__init__()
        if not 0 <= beta < 0.5:
            raise ValueError(f"beta must be at least 0 and below 0.5, not {beta}: it is cut off at both ends")
        self.beta = beta

    def merge(self) -> dict[str, Any]:
        """Return the merged model, or `{}` without any. Raise ValueError if `beta` would trim nothing."""
        if self._models and (reason := self.why_plain_mean(len(self._models))):
            raise ValueError(reason)
        return super().merge()

    def why_plain_mean(self, models: int) -> str | None:
        has_own_rule = type(self)._along is not TrimmedMean._along
        if has_own_rule or not self.beta or self.__number_trimmed(models):
            return None
        advice = f"let at least {_least_for_trimming(self.beta)} clients answer in each round"
        if models >= 3:
            advice += f", or raise its option 'beta' to {math.ceil(1000 / models) / 1000:g}"
        return (
            f"with beta={self.beta:g}, the trimmed mean of {counted(models, 'model')} trims nothing, so it "
            f"tolerates no bad one; {advice}. For the plain mean, write 'beta: 0'"
        )

    def __number_trimmed(self, models: int) -> int:
        """Return the number of values that are removed at each end."""
        return min(share_of(models, self.beta), (models - 1) // 2)

    def _along(self, stacked: Array) -> Array:
        cut = self.__number_trimmed(len(stacked))
        kept = np.sort(stacked, axis=0)[cut : len(stacked) - cut]
        return np.asarray(kept.mean(axis=0, dtype=np.float64))


class MultiKrum(RobustMerger):
    """The mean of the `m` models with the smallest distance to their neighbours.

    Blanchard, El Mhamdi, Guerraoui, Stainer, "Machine Learning with Adversaries: Byzantine Tolerant
    Gradient Descent", NeurIPS 2017. The score of a model is the sum of its squared distances to the n-f-2
    closest others. Only trained parameters count for the distances.
    """

    merges_only_models = True

    def __init__(self, f: int, m: int = 1) -> None:
        """``f`` is the number of clients that may send arbitrary values."""
        super().__init__()
        if f < 0 or m < 1:
            raise ValueError(f"f must be at least 0, and m at least 1; got f={f}, m={m}")
        self.f, self.m = f, m

    @property
    def least(self) -> int:
        """The number of models that are needed."""
        return max(2 * self.f + 3, self.m + self.f)

    def _merged(self) -> dict[str, Array]:
        """
        Raises:
            ValueError: there are fewer than 2f+3 models, or fewer than m.
        """
        n = len(self._models)
        if n < 2 * self.f + 3:
            raise ValueError(f"Krum needs {2 * self.f + 3} models to tolerate {self.f} bad ones, not {n}")
        if self.m > n - self.f:
            raise ValueError(f"m is {self.m}, but only {n - self.f} of {n} models are sure to be good")
        best = np.argsort(self.scores(), kind="stable")[: self.m]
        chosen: list[dict[str, Array]] = [self._models[i] for i in best]
        if self.m == 1:
            return chosen[0]
        return {name: self._along(np.stack([model[name] for model in chosen])) for name in chosen[0]}

    def scores(self) -> Array:
        """Return the score of each pushed model, in that order. Lower is better."""
        flat = np.stack(
            [
                np.concatenate(
                    [
                        np.ravel(array).astype(np.float64)
                        for name, array in model.items()
                        if name not in self.untrained
                    ]
                )
                for model in self._models
            ]
        )
        # row by row, to avoid n * n copies of a model; infinities and NaN of a client are sorted to the end
        with np.errstate(invalid="ignore", over="ignore"):
            distances = np.stack([np.square(flat - row).sum(axis=1) for row in flat])
        np.fill_diagonal(distances, np.inf)
        return np.asarray(np.sort(distances, axis=1)[:, : len(flat) - self.f - 2].sum(axis=1))

    def _along(self, stacked: Array) -> Array:
        return np.asarray(stacked.mean(axis=0, dtype=np.float64))


class Krum(MultiKrum):
    """The one model with the smallest distance to its neighbours: `MultiKrum` with m = 1."""

    merges_only_models = True

    def __init__(self, f: int = 1) -> None:
        """
        Args:
            f: the number of clients that may send arbitrary values. A merge needs `2f + 3` models.
        """
        super().__init__(f, 1)


def merger_factory(spec: Any) -> Callable[[], Any] | None:
    """Return the maker of a merger, given its name, or a mapping with `type` and `options`."""
    if isinstance(spec, Mapping):
        return partial(as_class(spec["type"]), **(spec.get("options") or {}))
    return None if spec is None else partial(as_class(spec))


def least_models(spec: Any) -> int:
    """Return the number of models from which the merger of an option tolerates a bad one; 1 for the mean."""
    if (make := merger_factory(spec)) is None:
        return 1
    return models_needed_by(make())


def models_needed_by(merger: object) -> int:
    """Return the number of models from which a robust merger tolerates a bad one."""
    if isinstance(merger, TrimmedMean) and merger.beta:
        return _least_for_trimming(merger.beta)
    return merger.least if isinstance(merger, MultiKrum) else 3


def is_strict(merger: object) -> bool:
    """Return True if a merger raises an error for fewer models than `models_needed_by` gives."""
    if isinstance(merger, TrimmedMean):
        return merger.why_plain_mean(1) is not None
    return isinstance(merger, MultiKrum)


def _least_for_trimming(beta: float) -> int:
    """Return the number of models of which the share `beta` is at least one."""
    return max(3, share_of(1, 1 / beta, up=True))
