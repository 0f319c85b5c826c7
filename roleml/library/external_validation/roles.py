"""The two roles of a run with `test_only`: each client tests the model, and a server adds up the results."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, ClassVar

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.actor.actor import is_simulated
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.elements import Element
from roleml.library.analytics.table import ClientTable
from roleml.library.analytics.terms import TermClient, Terms, TermServer
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.batching.batches import Batches
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series_data import SeriesShare
from roleml.library.data.splits.holdout import NO_GROUP
from roleml.library.external_validation.caveats import column_caveats, left_out_caveats
from roleml.library.floors import has_effect
from roleml.library.models.bases import Testable
from roleml.library.recorder.entries import untested_values
from roleml.library.scoring.series_terms import seasonal_terms
from roleml.library.scoring.sums import client_terms, scores_from_terms
from roleml.library.scoring.tally import Tally, check_scores, hide_scores_by_class
from roleml.shared.intervals import OF_BASELINE


class ModelTester(TermClient):
    """A client that tests `model` on `dataset`. It never trains, and takes no weights from a caller."""

    answers_in_sums = True
    honours: ClassVar[tuple[str, ...]] = ("min_count", "columns", "requires")
    """The rules of a site that this very class keeps. Exact scores cannot keep a privacy budget."""

    model: Element[Any] = Element(Testable)
    dataset: Element[Any] = Element(object)

    def __init__(self, scores: Sequence[str] = (), updates: Sequence[Any] = ()) -> None:
        """
        Args:
            scores: further metrics to count, such as `[f1, auc]`.
            updates: with `[secure-sum]`, this client answers only in secure sums.
        """
        super().__init__(updates)
        check_scores(scores)
        self._scores = list(scores)
        #: gets this client's own scores, which a site stores for its owner
        self.on_scores: Callable[[dict[str, Any]], object] = lambda _: None

    def data_caveats(self) -> list[Caveat]:
        """Return the caveats about unusable rows and columns, or none before the model has been tested."""
        if self._terms is None:
            return []
        dataset = self.dataset()
        if isinstance(dataset, ClientTable):
            data, client = dataset.origin
            trees = self.model().forest.problem
        else:
            data, client = dataset.dataset.data, dataset.dataset.client
            trees = None
        return [*column_caveats(data, client, trees), *left_out_caveats(data)]

    def common_inputs(self) -> Any:
        return ["test", self._scores, self.model().get_params()]

    def compute_terms(self) -> Terms:
        """Test the model, and return this client's terms of the scores."""
        model = self.model()
        batches_of, groups = _samples_in(self.dataset(), model)
        with_pixels = is_simulated(self) and not self._needs_secure_sum()
        with rng_state.seeded("test"):
            terms = client_terms(model, batches_of, groups, self._scores, with_pixels=with_pixels)
        share = getattr(self.dataset(), "dataset", None)
        if self._scores and isinstance(share, SeriesShare):
            terms |= seasonal_terms(share.data, share.part, share.client)
        self.on_scores(scores_from_terms(terms, self._scores))
        return terms


def _samples_in(dataset: Batches | ClientTable, model: Any) -> tuple[Callable[[Array], Any], Array]:
    """Return a function that batches the samples at some positions, and the group key of each sample."""
    if isinstance(dataset, ClientTable):
        columns = dataset.columns("all")
        x = model.forest.problem.x(columns)
        y = model.forest.problem.y(columns)
        return lambda positions: [(x[positions], y[positions])], dataset.groups("all")
    share = dataset.dataset
    groups = np.full(len(share), NO_GROUP)
    if share.data.source.groups is not None:
        groups = share.data.source.groups[share.indices]
    return lambda positions: Batches(share.subset(positions), "test", share.data.options, None, 0), groups


class ScoreCollector(TermServer):
    """The server of a test. It has no model, and uses a secure sum as soon as one client needs that."""

    def __init__(
        self,
        scores: Sequence[str] = (),
        classes: Sequence[str] = (),
        names: dict[str, str] | None = None,
        updates: Sequence[Any] = (),
        at_least: int | float = 1.0,
    ) -> None:
        """
        Args:
            scores: the further metrics that the clients count.
            classes: the names of the model's classes, for the result.
            names: the name of each client in the result, by its actor. By default, it is the actor's name.
            updates: `[secure-sum]` hides each client's scores from this role.
            at_least: the number or share of clients without which there is no result.
        """
        super().__init__(updates, at_least=at_least)
        self._scores = list(scores)
        self._classes = list(classes)
        self._names = names or {}

    @Task(expand=True, self_contained=True)
    def run(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the scores on all clients' samples, such as `test_accuracy` and `test_accuracy.ci_low`.

        `by_client` has each client's own scores. After a secure sum, it has None for each client.
        """
        with self.running():
            total, own_terms = self.completely(self.collect_terms)
        by_client: dict[str, Any] = {}
        for client in self.members:
            name = self._names.get(client.actor_name, client.actor_name)
            by_client[name] = None
            if client in own_terms:
                by_client[name] = scores_from_terms(own_terms[client], self._scores)
        if has_effect(CaveatKind.SMALL_TOTALS_HIDDEN):  # the total minus the other clients would reveal it
            by_client = {name: own and hide_scores_by_class(own) for name, own in by_client.items()}
        result = {f"test_{name}": value for name, value in scores_from_terms(total, self._scores).items()}
        numbers = {name: value for name, value in result.items() if isinstance(value, float)}
        self.metrics.log(1, **numbers, **untested_values(self._missing_clients()))
        if "rmse" in self._scores:
            baseline = Tally(self._scores).add_terms(total).baseline_rmse()
            if baseline is not None:
                result.setdefault(f"test_rmse{OF_BASELINE}", baseline)  # a forecast has its own
        return {**result, "classes": self._classes, "by_client": by_client}
