"""A decision tree, with the rules of XGBoost for the way of a row."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from roleml.library.analytics.integers import Array


@dataclass
class Node:
    """A node of a growing tree. It is a leaf until it has a `left` child, which the right one follows."""

    value: float = 0.0
    #: the sum of the second derivatives of its rows
    cover: float = 0.0
    gain: float = 0.0
    left: int = -1
    column: int = 0
    #: smaller numbers go left
    threshold: float = 0.0
    missing_left: bool = False
    #: in a column of categories, the codes that go right
    categories: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Tree:
    """A tree as two arrays, in which form it travels. The root is the first node."""

    #: a column for each node, and a row for each number in `Node`
    nodes: Array
    #: a row for each node, which is true for the categories that go right
    categories: Array

    @staticmethod
    def of(nodes: Sequence[Node]) -> Tree:
        """Return the tree with these nodes."""
        width = max((code + 1 for node in nodes for code in node.categories), default=0)
        categories = np.zeros((len(nodes), width), bool)
        for row, node in zip(categories, nodes, strict=True):
            row[node.categories] = True
        return Tree(
            np.array([[*vars(node).values()][:-1] for node in nodes], np.float32).T.copy(), categories
        )

    @staticmethod
    def checked(sent: object, columns: int) -> Tree:
        """Return a client's tree. Raises ValueError unless each row reaches a leaf with a finite value."""
        match sent:
            case {
                "nodes": np.ndarray(shape=(7, size), dtype=np.float32) as nodes,
                "categories": np.ndarray(ndim=2, dtype=np.bool_) as categories,
            } if 0 < size == len(categories):
                left, column = nodes[3:5]
                ends = (left == -1) | ((left >= np.arange(size) + 1) & (left < size - 1))
                if np.isfinite(nodes).all() and (ends & (column >= 0) & (column < columns)).all():
                    return Tree(nodes, categories)
        raise ValueError(f"the answer is not a tree for {columns} columns")

    def scaled(self, factor: float) -> Tree:
        """Return the tree whose predictions are multiplied by a factor."""
        nodes = self.nodes.copy()
        nodes[0] *= factor
        return Tree(nodes, self.categories)

    def leaves(self, x: Array) -> Array:
        """Return the node at which each row ends. `x` has 32-bit numbers, codes of categories, and NaN."""
        left, column = self.nodes[3:5].astype(np.intp)
        threshold, missing_right = self.nodes[5], self.nodes[6] == 0
        categorical, width = np.asarray(self.categories.any(axis=1)), self.categories.shape[1]
        places, rows = np.zeros(len(x), np.intp), np.arange(len(x))
        while len(rows := rows[left[places[rows]] >= 0]):
            at = places[rows]
            values = x[rows, column[at]]
            right = values >= threshold[at]
            if width:
                right &= ~categorical[at]
                listed = categorical[at] & (values < width)
                right[listed] = self.categories[at[listed], values[listed].astype(np.intp)]
            places[rows] = left[at] + np.where(np.isnan(values), missing_right[at], right)
        return places

    def predict(self, x: Array) -> Array:
        """Return the value of each row's leaf."""
        return np.asarray(self.nodes[0, self.leaves(x)])
