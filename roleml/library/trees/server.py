"""The server of boosted trees."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any, Literal

import numpy as np

from roleml.core.actor.activity import begin_progress, record_progress
from roleml.core.actor.meter import Meter
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.elements import Element
from roleml.library.analytics.integers import Array, unpack
from roleml.library.analytics.server import TableServer
from roleml.library.data.common.positive_class import positive_class_note
from roleml.library.recorder.entries import untested_values
from roleml.library.rounds.metrics import mode_of, of_part
from roleml.library.rounds.results.stopping import Best, Goal, Progress
from roleml.library.scoring.partial_sums import guarded_scores
from roleml.library.trees.agreement import agree, check_columns
from roleml.library.trees.forest import Forest
from roleml.library.trees.growth import Cuts, Growth
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.scoring import length_of, possible_scores, scores_of
from roleml.library.trees.tree import Tree
from roleml.shared.accounting.scopes import measuring
from roleml.shared.errors import option_error

Scores = list[dict[str, Any]]


class TreeServer(TableServer):
    """The role that grows boosted trees with its clients, which are `TreeClient` roles.

    If a client leaves, the current round begins again without it. It takes part again when it is back.
    """

    model: Element[Forest] = Element(Forest, default_constructor=Forest)

    def __init__(
        self,
        rounds: int = 100,
        algorithm: Literal["histograms", "bagging"] = "histograms",
        trees: Mapping[str, Any] | None = None,
        metric: str = "loss",
        scores: Sequence[str] = (),
        patience: int | None = None,
        seed: int = 0,
        classes: Sequence[str] | Literal["auto"] = (),
        **options: Any,
    ) -> None:
        """
        Args:
            rounds: the number of rounds of boosting.
            algorithm: `histograms` grows the trees of one table with all rows, with a sum for each level.
                `bagging` adds the mean of the clients' own trees, with one answer in a round. With
                `deadline_s`, it also waits for clients that are offline.
            trees: see `TreeOptions`.
            metric: the metric on the validation parts that chooses the number of rounds.
            scores: further metrics, such as `auc`.
            patience: stop after this many rounds without a better `metric`.
            seed: the seed for samples of rows and columns.
            classes: the order of two classes, with the positive one last. `auto` makes a rare class positive,
                except among labels such as 0 and 1, or no and yes. By default, the classes are sorted.
            options: see `TableServer`.
        """
        super().__init__(**options)
        self.rounds, self.bagging, self.seed = rounds, algorithm == "bagging", seed
        self.options, self.metric = TreeOptions(**(trees or {})), metric.removeprefix("val_")
        self.scores = list(dict.fromkeys([self.metric, *scores]))
        if algorithm not in ("histograms", "bagging"):
            raise option_error("algorithm", f"is {algorithm!r}; for trees, write histograms or bagging")
        if self.bagging and self.secure:
            raise option_error(
                "algorithm", "is bagging, whose trees 'secure-sum' cannot hide; use histograms"
            )
        if not self.bagging and self.options.local_rounds != 1:
            raise option_error("local_rounds", "needs 'algorithm: bagging'")
        if rounds < 1:
            raise option_error("rounds", f"is {rounds}; write at least 1")
        if mode_of(self.metric) is None:
            raise option_error("metric", f"is {metric!r}; write one such as loss, accuracy, auc or mae")
        self._class_order = classes
        self.goal = Goal(self.metric, patience)
        self.waits = self.bagging and self.deadline_s is not None
        #: the `params` of the best round are its number of trees
        self._progress, self._forest = Progress(), Forest()
        self._cuts: Cuts = []
        self._resumes = False
        #: the name of this process's training, and the `changes` and the number of trees of the last message
        self._run, self._sent = "", (-1, 0)
        self._checked: set[RoleInstanceID] = set()
        #: the clients of the last round
        self._participants: list[RoleInstanceID] = []

    def state_dict(self) -> dict[str, Any]:
        """Return all trees, also those after the best round, and the bins."""
        return {
            "progress": self._progress.to_state(),
            "forest": self._forest.state_dict(),
            "cuts": self._cuts,
        }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self._progress, self._cuts = Progress.of_state(state_dict["progress"]), state_dict["cuts"]
        self._forest.load_state_dict(state_dict["forest"])
        self._resumes = bool(self._forest.trees)

    def check_scores(self, *, classes: bool) -> None:
        """Raise ValueError if a metric does not fit a classification, or else a regression."""
        possible = possible_scores(classes=classes)
        for name in (name for name in self.scores if name not in possible):
            option, verb = ("metric", "is") if name == self.metric else ("scores", "has")
            raise option_error(option, f"{verb} {name!r}; for this target, choose from {', '.join(possible)}")

    @Task(expand=True, self_contained=True)
    def run(self, _: RoleInstanceID) -> dict[str, Any]:
        """Grow the trees, and keep those up to the best `round`. Return its metrics, with the test."""
        with self.running():
            if not self._resumes:
                self.completely(self._begin)
            self._run, self._resumes, self._participants = uuid.uuid4().hex, False, []
            self.metrics.log(self._progress.rounds_done, steps=self.rounds, begins_rounds=True)
            begin_progress(self, self._progress.rounds_done, self.rounds)
            self._rounds()
            done = self._progress.rounds_done
            best = self._choose_trees()
            with measuring():
                tested = of_part("test", self.completely(partial(self._score, "test", [best.params]))[0])
            self.metrics.log(
                done, **tested, **untested_values(self._missing_clients()), chosen_step=best.round + 1
            )
            record_progress(self, done, tested)
            return {**of_part("validation", best.metrics), **tested, "round": best.round}

    def _choose_trees(self) -> Best:
        """Give the model the trees up to the best round, and return that round."""
        best = self._progress.best or Best(self._progress.rounds_done - 1, 0, {}, len(self._forest.trees))
        model = self.model()
        model.problem, model.trees = self._forest.problem, self._forest.trees[: best.params]
        return best

    def _leave_best_so_far(self) -> dict[str, Any] | None:
        """See `leave_best_so_far`."""
        if not self._forest.trees:
            return None
        best = self._choose_trees()
        return {**of_part("validation", best.metrics), "round": best.round}

    def _begin(self) -> None:
        problem = agree(self, self.options, directly=self.bagging, order=self._class_order)
        if self._class_order == "auto" and (note := positive_class_note(problem.classes)):
            self.logger.info("%s", note)
        self.check_scores(classes=bool(problem.classes))
        self._cuts = (
            [] if self.bagging else problem.cuts(partial(self.total, part="train"), self.options.max_bin)
        )
        self._progress, self._forest, self._checked = Progress(), Forest(problem), set(self.members)

    def _rounds(self) -> None:
        """Run the rounds, and let the runtime count their cost."""
        with Meter(self).running() as meter:
            self._add_trees(meter)

    def _add_trees(self, meter: Meter) -> None:
        """Validate the trees so far, and add more. With bagging, one answer of a client serves both."""
        progress, trees = self._progress, self._forest.trees
        meter.begin_round()
        while True:
            participants, complete = self._participants, progress.rounds_done >= self.rounds
            sizes = [len(trees), *([progress.best.params] if progress.best else [])]
            if self.bagging and not complete:
                with meter.traced(progress.rounds_done + 1):
                    scores, new = self.completely(partial(self._bag, sizes))
            elif trees:
                with meter.traced(progress.rounds_done):
                    scores, new = self.completely(partial(self._score, "validation", sizes)), []
            else:
                scores, new = [], []
            if trees:
                self._judge(*scores)
            if participants:  # else an earlier process has made the last round
                reading = meter.end_round(progress.rounds_done)
                progress.spend(reading.seconds, reading.nbytes)
                cost = {"seconds": reading.seconds, "bytes": reading.nbytes, **progress.totals()}
                measured = {**of_part("validation", scores[0]), "participants": list(map(str, participants))}
                self.metrics.log(progress.rounds_done, **measured, **cost)
                record_progress(self, progress.rounds_done, measured)
                meter.begin_round()
                self.save_checkpoint()
            if complete or self.goal.reached(progress):
                return
            if not new:
                with meter.traced(progress.rounds_done + 1):
                    new = self.completely(self._boost)
            trees += new
            progress.rounds_done += 1

    def _judge(self, now: dict[str, Any], best: dict[str, Any] | None = None) -> None:
        """Compare with the best round on the same rows, as other clients may have validated that round."""
        if best and self._progress.best and not np.isnan(self.goal.merit_of(best)):
            self._progress.best.value = self.goal.merit_of(best)
            self._progress.best.metrics = best
        if now:
            self.goal.record(self._progress, now, len(self._forest.trees))

    def _score(self, part: str, sizes: Sequence[int]) -> Scores:
        """Return the metrics of the first trees, for each of these numbers of trees."""
        length = len(sizes) * length_of(self._forest.problem, self.scores)
        row = self.total("scores", length, news=self._news(), tests={part: sizes}, names=self.scores)
        if not self.secure:
            return self._read(row)
        is_complete = not self._missing_clients()
        return [guarded_scores(each, part, self.members, is_complete=is_complete) for each in self._read(row)]

    def _read(self, row: Array) -> Scores:
        problem = self._forest.problem
        return [
            scores_of(problem, each, self.scores) for each in row.reshape(-1, length_of(problem, self.scores))
        ]

    def _boost(self) -> list[Tree]:
        def ask(trees: list[Tree], nodes: list[list[int]], length: int) -> Array:
            growing = [vars(tree) for tree in trees]
            return self.total("histograms", length, news=self._news(), trees=growing, nodes=nodes)

        problem, self._participants = self._forest.problem, self.members
        growth = Growth(
            self._cuts, problem.with_leaves_of(self._min_count_of_sites, self.options), problem.scale
        )
        return growth.grow(problem.outputs, [self.seed, self._progress.rounds_done], ask)

    def _bag(self, sizes: Sequence[int]) -> tuple[Scores, list[Tree]]:
        problem = self._forest.problem

        def read(answer: Any) -> tuple[int, Array, list[Tree]]:
            match answer:
                case [int(rows), row, [*own]] if (
                    rows >= 0 and len(own) == problem.outputs * self.options.local_rounds
                ):
                    trees = [Tree.checked(each, len(problem.inputs)) for each in own]
                    return rows, unpack(row, len(sizes) * length_of(problem, self.scores)), trees
            raise ValueError("the answer lacks the number of rows, the scores or the trees")

        payloads = {"news": self._news(), "tests": {"validation": sizes}, "names": self.scores}
        answers = self.each("grow", payloads, read, some=True)
        self._participants, total = list(answers), sum(rows for rows, _, _ in answers.values())
        trees = [tree.scaled(rows / max(total, 1)) for rows, _, own in answers.values() for tree in own]
        return self._read(np.sum([row for _, row, _ in answers.values()], axis=0)), trees

    def _news(self) -> dict[str, Any]:
        """Return the trees that a member may lack. Clients that are waited for may have been restarted."""
        if not self._checked.issuperset(self.members):
            check_columns(self, self._forest.problem)
            self._checked = (self._checked & self.clients.all()).union(self.members)
        trees = self._forest.trees
        since = self._sent[1] if self._sent[0] == self.changes and not self.waits else 0
        self._sent = self.changes, len(trees)
        news = {"run": self._run, "since": since, "trees": [vars(tree) for tree in trees[since:]]}
        if since:
            return news
        settings = {"options": asdict(self.options), "seed": self.seed, "cuts": self._cuts}
        return {**news, **settings, "problem": vars(self._forest.problem)}
