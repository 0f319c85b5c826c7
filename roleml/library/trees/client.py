"""The client of boosted trees."""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.helpers import check_cancelled
from roleml.library.analytics.client import TableClient
from roleml.library.analytics.integers import Array, joined, pack
from roleml.library.analytics.search import Columns
from roleml.library.floors import floors
from roleml.library.trees.forest import Forest
from roleml.library.trees.growth import Cuts, Growth, Histograms
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.problem import Problem
from roleml.library.trees.scoring import score_sums
from roleml.library.trees.tree import Tree
from roleml.shared.training_time import pace_training

#: The trees of a `run` `since` some number. From 0, it also has the `problem`, `options`, `seed` and `cuts`.
News = Mapping[str, Any]


class _Rows:
    """A part of the table, with its margins for the numbers of trees that were last asked for."""

    def __init__(self, forest: Forest, columns: Columns) -> None:
        self._forest = forest
        self.x, self.y = forest.problem.x(columns), forest.problem.y(columns)
        self._margins: dict[int, Array] = {}

    def margins(self, *sizes: int) -> list[Array]:
        known, self._margins = self._margins, {}
        for size in sizes:
            start = max((each for each in known if each <= size), default=0)
            self._margins[size] = self._forest.margins(self.x, size, start, known.get(start))
        return [self._margins[size] for size in sizes]


class _Training:
    """A client's copy of the server's trees. It needs no checkpoint, since the server can send them again."""

    def __init__(self, client: TableClient, news: News) -> None:
        self.run, self.seed, self.options = news["run"], news["seed"], TreeOptions(**news["options"])
        self.problem = problem = Problem(**news["problem"])
        self.forest, table = Forest(problem), client.dataset()
        self.rows = {
            part: _Rows(self.forest, table.columns(part)) for part in ("train", "validation", "test")
        }
        self.cuts: Cuts = news["cuts"] or problem.cuts(
            partial(client.ask_self, part="train"), self.options.max_bin
        )
        self._histograms = Histograms(self.rows["train"].x, self.cuts)
        self._own_seed = zlib.crc32(str(client.id).encode())

    def margins(self) -> Array:
        return self.rows["train"].margins(len(self.forest.trees))[0]

    def histograms(
        self, margins: Array, step: int, trees: Sequence[Tree], nodes: Sequence[Sequence[int]], _: int = 0
    ) -> Array:
        check_cancelled()
        began_s, y = time.perf_counter(), self.rows["train"].y
        derivatives = self.problem.derivatives(margins, y, self.options.scale_pos_weight)
        if self.options.subsample < 1:
            random = np.random.default_rng([self.seed, self._own_seed, len(self.forest.trees), step])
            derivatives *= random.random(len(y)) < self.options.subsample
        sums = self._histograms.of(derivatives, trees, nodes)
        pace_training(len(y), time.perf_counter() - began_s)
        return sums

    def scores(self, tests: Mapping[str, Sequence[int]], names: Sequence[str]) -> Array:
        return joined(
            score_sums(self.problem, margins, self.rows[part].y, names)
            for part, sizes in tests.items()
            for margins in self.rows[part].margins(*sizes)
        )

    def own_trees(self) -> list[Tree]:
        options = self.problem.with_leaves_of(floors().min_count, self.options)
        growth, margins, trees = Growth(self.cuts, options, self.problem.scale), self.margins(), []
        for step in range(self.options.local_rounds):
            seed = [self.seed, self._own_seed, len(self.forest.trees), step]
            new = growth.grow(self.problem.outputs, seed, partial(self.histograms, margins, step))
            margins = margins + [tree.predict(self.rows["train"].x) for tree in new]
            trees += new
        return trees


class TreeClient(TableClient):
    """The role that answers a `TreeServer` with histograms or, for bagging, with trees of its own."""

    answers_in_sums = True
    honours = TableClient.honours

    def __init__(self) -> None:
        super().__init__()
        self._training: _Training | None = None

    def questions(self, columns: Columns) -> Mapping[str, Callable[..., Array]]:
        return {
            **super().questions(columns),
            "target": lambda problem: Problem(**problem).target_sums(columns),
            "histograms": self._histograms,
            "scores": lambda news, tests, names: self._follow(news).scores(tests, names),
        }

    @Task(expand=True, self_contained=True)
    def name_categories(self, _: RoleInstanceID, min_count: int) -> dict[str, Any]:
        """Describe the table, with its classes and frequent `categories`. Bagging has no time to search."""
        self.require_plain()
        with self.lock:
            table = self.dataset()
            about, categories = table.describe(), {}
            for name in about["kinds"]:
                part, least = ("all", 1) if name == table.target else ("train", min_count)
                counts = table.columns(part).categories(name)
                categories[name] = sorted(
                    category for category in counts if counts[category] >= max(least, floors().min_count)
                )
            return {**about, "categories": categories}

    @Task(expand=True, self_contained=True)
    def grow(self, _: RoleInstanceID, news: News, tests: Mapping[str, Any], names: Sequence[str]) -> Any:
        """Return the number of rows, the scores of the server's trees, and trees that improve them here."""
        self.require_plain()
        with self.lock:
            training = self._follow(news)
            trees = [vars(tree) for tree in training.own_trees()]
            return len(training.rows["train"].y), pack(training.scores(tests, names)), trees

    def _histograms(self, news: News, trees: Sequence[Any], nodes: Sequence[Sequence[int]]) -> Array:
        training = self._follow(news)
        return training.histograms(training.margins(), 0, [Tree(**tree) for tree in trees], nodes)

    def _follow(self, news: News) -> _Training:
        if self._training is None or self._training.run != news["run"]:
            self.require(not news["since"], f"{self.id} was restarted, and lacks the earlier trees")
            self._training = _Training(self, news)
        trees = self._training.forest.trees
        self.require(news["since"] <= len(trees), f"{self.id} has missed trees")
        trees += [Tree(**tree) for tree in news["trees"][len(trees) - news["since"] :]]
        return self._training
