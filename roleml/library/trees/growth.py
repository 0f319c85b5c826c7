"""Growing trees level by level, from histograms of gradients.

The gain of a split and the value of a leaf are those of XGBoost (Chen and Guestrin, KDD 2016). The histograms
are integers, so the trees do not depend on how the rows are divided among clients.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from roleml.library.analytics.integers import Array, Ask, joined
from roleml.library.analytics.search import Bins, find_values
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.tree import Node, Tree

#: For each column, the thresholds between its bins, or the number of its categories.
Cuts = Sequence[Array | int]
#: the integer that stands for a derivative of 1
UNIT = 2.0**24
#: With fewer categories, a split separates one from the others. With more, it sorts them by their values.
SORTED_FROM = 4
#: A smaller gain is a rounding error.
LEAST_GAIN = 1e-6


def find_cuts(ask: Ask, columns: Sequence[str], max_bin: int) -> dict[str, Array]:
    """Return thresholds that divide columns of numbers into bins with about equally many rows."""

    def crowded(_: str, bins: Bins) -> Array:
        few = len(bins.counts) < max_bin
        return np.asarray(bins.counts > (1 if few else max(bins.counts.sum() / (2 * max_bin), 1)))

    cuts = {}
    for name, bins in find_values(ask, columns, crowded).items():
        low = bins.low
        if len(low) > max_bin:
            low = low[bins.holding(np.arange(max_bin) * bins.counts.sum() / max_bin)]
        cuts[name] = np.unique(low.astype(np.float32))[1:]
    return cuts


def _starts(cuts: Cuts) -> Array:
    """Return where the bins of each column begin, and the end. The last bin of a column is for NaN."""
    return np.cumsum([0, *(each + 1 if isinstance(each, int) else len(each) + 2 for each in cuts)])


class Histograms:
    """A client's side: its rows in bins."""

    def __init__(self, x: Array, cuts: Cuts) -> None:
        starts = _starts(cuts)
        self._x, self._width = x, int(starts[-1])
        self._bins = np.empty(x.shape, np.int32)
        for place, (values, each) in enumerate(zip(x.T, cuts, strict=True)):
            bins = values if isinstance(each, int) else np.searchsorted(each, values, side="right")
            self._bins[:, place] = np.where(np.isnan(values), starts[place + 1] - 1, starts[place] + bins)

    def of(self, derivatives: Array, trees: Sequence[Tree], nodes: Sequence[Sequence[int]]) -> Array:
        """Sum the derivatives in each bin, for some leaves of each tree. Their shape is (trees, 2, rows)."""
        sums = []
        for both, tree, wanted in zip(derivatives, trees, nodes, strict=True):
            if not wanted:
                continue
            slots = np.full(len(tree.categories), -1)
            slots[list(wanted)] = np.arange(len(wanted))
            slot = slots[tree.leaves(self._x)]
            rows = np.flatnonzero(slot >= 0)
            bins = (self._bins[rows] + self._width * slot[rows, None]).ravel()
            for each in np.rint(both[:, rows] * UNIT):
                weights = np.repeat(each, self._x.shape[1])
                sums.append(np.bincount(bins, weights, len(wanted) * self._width))
        return joined(sums)


class Growth:
    """The server's side. The first derivatives arrive divided by `scale`, so that they are near 1."""

    def __init__(self, cuts: Cuts, options: TreeOptions, scale: float) -> None:
        self._cuts, self._options, self._scale = cuts, options, scale
        self._starts = _starts(cuts)

    def grow(
        self, outputs: int, seed: Sequence[int], ask: Callable[[list[Tree], list[list[int]], int], Array]
    ) -> list[Tree]:
        """Return a tree for each output. `ask` returns the sum of `Histograms.of`, of the given length.

        Only one child of a node is asked for, since the other one has the rest of its parent's histogram.
        """
        size, width = len(self._cuts), int(self._starts[-1])
        order = np.random.default_rng(seed).permutation(size)
        columns = sorted(order[: max(int(size * self._options.colsample_bytree), 1)].tolist())
        trees, asked = [[Node()] for _ in range(outputs)], [[0] for _ in range(outputs)]
        parents: dict[tuple[int, int], Array] = {}
        for _ in range(self._options.max_depth):
            if not any(asked):
                break
            row = ask([Tree.of(nodes) for nodes in trees], asked, 2 * width * sum(map(len, asked)))
            level: dict[tuple[int, int], Array] = {}
            for output, places in enumerate(asked):
                own, row = np.split(row, [2 * width * len(places)])
                for place, sums in zip(
                    places, own.reshape(2, len(places), width).swapaxes(0, 1), strict=True
                ):
                    level[output, place] = sums
                    if place:
                        level[output, place + 1 if place % 2 else place - 1] = parents[output, place] - sums
            keys, asked, parents = sorted(level), [[] for _ in trees], {}
            found = self._splits(np.stack([level[key] for key in keys], axis=1), columns)
            for (output, place), (node, *children) in zip(keys, found, strict=True):
                trees[output][place] = node
                if children:
                    node.left = len(trees[output])
                    trees[output] += children
                    smaller = node.left + (children[1].cover < children[0].cover)
                    asked[output].append(smaller)
                    parents[output, smaller] = level[output, place]
        return [Tree.of(nodes) for nodes in trees]

    def _splits(self, integers: Array, columns: Sequence[int]) -> list[list[Node]]:
        """Return each node with its best children, if any. The shape of the sums is (2, nodes, bins)."""
        sums = integers / UNIT
        total = sums[..., : self._starts[1]].sum(axis=2, keepdims=True)
        unsplit, every = self._score(total)[:, 0], np.arange(sums.shape[1])
        gains = np.full(len(every), max(LEAST_GAIN, self._options.gamma / self._scale**2))
        best: dict[int, tuple[int, int, Array, Array | None]] = {}
        for column in columns:
            own = sums[..., self._starts[column] : self._starts[column + 1]]
            if own.shape[2] == 1:
                continue
            left, order = self._candidates(own, isinstance(self._cuts[column], int))
            right = total - left
            allowed = np.minimum(left[1], right[1]) >= max(self._options.min_child_weight, 1 / UNIT)
            scores = np.where(allowed, self._score(left) + self._score(right), -np.inf)
            choices = scores.argmax(axis=1)
            gain = scores[every, choices] - unsplit
            for at in np.flatnonzero(gain > gains).tolist():
                best[at] = column, int(choices[at]), left[:, at, choices[at]], order
            gains = np.maximum(gains, gain)
        found = [[self._leaf(each)] for each in total[..., 0].T]
        for at, (column, choice, left, order) in best.items():
            node, cuts = found[at][0], self._cuts[column]
            node.column, node.gain = column, float(gains[at]) * self._scale**2
            with_missing, last = divmod(choice, cuts if isinstance(cuts, int) else len(cuts) + 1)
            children = [self._leaf(left), self._leaf(total[:, at, 0] - left)]
            if isinstance(cuts, int):  # the listed categories go right
                node.categories = [last] if order is None else order[at, : last + 1].tolist()
                node.missing_left = not with_missing
                children.reverse()
            else:
                node.threshold = float(cuts[last] if last < len(cuts) else np.finfo(np.float32).max)
                node.missing_left = bool(with_missing)
            found[at] += children
        return found

    def _candidates(self, sums: Array, categorical: bool) -> tuple[Array, Array | None]:
        """Return the sums on one side of each split of a column, and the order of sorted categories.

        The splits without the missing values on this side come first.
        """
        side, missing, order = sums[..., :-1], sums[..., -1:], None
        if not categorical:
            side = side.cumsum(axis=2)
        elif side.shape[2] >= SORTED_FROM:
            order = np.argsort(self._weight(side), axis=1, kind="stable")
            side = np.take_along_axis(side, order[None], axis=2).cumsum(axis=2)
        return np.concatenate([side, side + missing], axis=2) if missing.any() else side, order

    def _weight(self, sums: Array) -> Array:
        first, alpha = sums[0], self._options.reg_alpha / self._scale
        if alpha:
            first = first - np.clip(first, -alpha, alpha)
        return np.asarray(-first / (sums[1] + max(self._options.reg_lambda, 1 / UNIT)))

    def _score(self, sums: Array) -> Array:
        return np.asarray(self._weight(sums) ** 2 * (sums[1] + self._options.reg_lambda))

    def _leaf(self, sums: Array) -> Node:
        weight = float(self._weight(sums))
        return Node(weight * self._scale * self._options.learning_rate, float(sums[1]))
