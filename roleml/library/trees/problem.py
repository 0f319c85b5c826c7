"""The agreement of a server with its clients: the inputs, the target, and the loss."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import numpy as np

from roleml.library.analytics.integers import MOMENTS, Array, Ask, Moments, moments
from roleml.library.analytics.search import Columns
from roleml.library.data.common.positive_class import with_positive_last
from roleml.library.trees.growth import Cuts, find_cuts
from roleml.library.trees.options import TreeOptions


@dataclass(frozen=True)
class Problem:
    """A classification with the logistic loss or, without `classes`, a regression with squared errors.

    A *margin* is `base` plus the values of all trees. Margins have the shape (outputs, rows).
    """

    #: the kind of each input: number, date or category
    inputs: dict[str, str]
    categories: dict[str, list[str]]
    target: str
    classes: list[str]
    #: for each output, the margin without trees
    base: list[float] = field(default_factory=list)
    #: the deviation of a regression's target
    scale: float = 1.0

    @property
    def outputs(self) -> int:
        """The number of trees in a round of boosting."""
        return len(self.classes) if len(self.classes) > 2 else 1

    def x(self, columns: Columns) -> Array:
        """Return the inputs of the trees."""
        x = np.empty((columns.rows, len(self.inputs)), np.float32)
        for place, name in enumerate(self.inputs):
            named = name in self.categories
            x[:, place] = columns.codes(name, self.categories[name]) if named else columns.numbers(name)
        return x

    def y(self, columns: Columns) -> Array:
        """Return the target, or the numbers of its classes. Raises ValueError if a row has none."""
        y = columns.codes(self.target, self.classes) if self.classes else columns.numbers(self.target)
        if np.isnan(y).any():
            expected = f"one of the classes {', '.join(self.classes)}" if self.classes else "a finite number"
            raise ValueError(f"a value of the target {self.target!r} is not {expected}")
        return y.astype(np.int64) if self.classes else y

    def cuts(self, ask: Ask, max_bin: int) -> Cuts:
        """Find the bins of the inputs."""
        found = find_cuts(ask, [name for name in self.inputs if name not in self.categories], max_bin)
        return [found[name] if name in found else len(self.categories[name]) for name in self.inputs]

    def target_sums(self, columns: Columns) -> Array:
        """Return a client's part of `with_base`."""
        y = self.y(columns)
        return np.bincount(y, minlength=len(self.classes)) if self.classes else moments(y)

    def with_base(self, ask: Ask, positive_weight: float, *, orders_classes: bool = False) -> Problem:
        """Return this problem with the constant prediction from which boosting starts.

        With `orders_classes`, the counts of the classes also decide which of two is positive.
        """
        row = ask("target", len(self.classes) or MOMENTS, problem=vars(self))
        if not self.classes:
            _, mean, variance = Moments.of(row)
            return replace(self, base=[mean], scale=variance**0.5 or 1.0)
        classes = with_positive_last(self.classes, row.tolist()) if orders_classes else self.classes
        if classes != self.classes:
            row = row[::-1]
        logs = np.log(np.maximum(row, 0.5))
        base = logs - logs.mean() if self.outputs > 1 else np.diff(logs)
        if positive_weight != 1:  # one step of Newton's method from 0
            base = 2 * np.tanh((base + np.log(positive_weight)) / 2)
        return replace(self, classes=classes, base=base.tolist())

    def with_leaves_of(self, rows: int, options: TreeOptions) -> TreeOptions:
        """Return options with which each leaf has so many rows: fewer cannot reach `min_child_weight`."""
        of_row = 0.5 if self.outputs > 1 else 0.25 * max(options.scale_pos_weight, 1) if self.classes else 1
        least = (rows - 0.5) * of_row if rows > 1 else 0
        return replace(options, min_child_weight=max(options.min_child_weight, least))

    def scores(self, margins: Array) -> Array:
        """Return the predicted numbers, or probabilities with the shape (rows, classes)."""
        if not self.classes:
            return np.asarray(margins[0])
        logits = margins if self.outputs > 1 else np.vstack([np.zeros_like(margins), margins])
        powers = np.exp(logits - logits.max(axis=0))
        return np.asarray((powers / powers.sum(axis=0)).T)

    def derivatives(self, margins: Array, y: Array, positive_weight: float) -> Array:
        """Return the first and second derivatives of the loss, with the shape (outputs, 2, rows)."""
        if not self.classes:
            return np.stack([(margins - y) / self.scale, np.ones_like(margins)], axis=1)
        p = self.scores(margins).T
        first, second = p - (np.arange(len(p))[:, None] == y), p * (1 - p)
        if self.outputs > 1:
            return np.stack([first, 2 * second], axis=1)  # a bound for the full Hessian
        return np.asarray(np.stack([first, second], axis=1)[1:] * np.where(y == 1, positive_weight, 1))
