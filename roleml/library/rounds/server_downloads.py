"""A server's option `downloads`: it compresses each change of the model, and tells the pool that sends it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.library.frameworks.scikit_learn.options import NOT_FOR_WHOLE_FITS
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.models.parameters import params_to_read
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.results.solver import is_estimator
from roleml.library.rounds.results.stopping import Progress
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.server_step import ServerStep
from roleml.library.rounds.transfers.change_history import ChangeHistory, Link, model_digest
from roleml.library.rounds.transfers.sent_models import KeptModels
from roleml.library.rounds.unmoved import UnmovedWeights
from roleml.library.updates.downloads import Downloads, Lost, read_downloads
from roleml.library.updates.model_change import ModelChange
from roleml.shared.accounting.payloads import payload_bytes

#: The first change follows no other, and the second may begin a new run. A third such change is a fault.
_MOST_UNLINKED = 2


class CompressingCoordinator(BaseCoordinator):
    """The base class of the coordinators that have the option `downloads`."""

    #: the result of `downloads_for`, which a subclass sets
    _compressed_downloads: Downloads | None = None
    __lost: Lost = {}

    def state_dict(self) -> dict[str, Any]:
        """Return the progress, the weights, and the states of the algorithm and of all steps."""
        state = super().state_dict()
        if self._compressed_downloads:
            steps = self._compressed_downloads.pipeline.state_dict()
            state["compressed_downloads"] = {"lost": self.__lost, "steps": steps}
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        if self._compressed_downloads and "compressed_downloads" in state_dict:
            self.__lost = state_dict["compressed_downloads"]["lost"]
            self._compressed_downloads.pipeline.load_state_dict(state_dict["compressed_downloads"]["steps"])
        super().load_state_dict(state_dict)

    def _run_rounds(self, rounds: int, train: Callable[[Progress], Round | str]) -> dict[str, Any] | None:
        if self._compressed_downloads and is_estimator(self.model()):
            self.require(hasattr(self.model().estimator, "partial_fit"), f"'downloads' {NOT_FOR_WHOLE_FITS}")
        if self._interrupted is None:
            self.__lost = {}
        return super()._run_rounds(rounds, train)

    def _watch_first_round(self, *, is_lossy: bool = False) -> UnmovedWeights:
        return super()._watch_first_round(is_lossy=is_lossy or bool(self._compressed_downloads))

    def _train_with_meter(self, train: Callable[[], Round], *, seamless: bool = False) -> Round:
        if self._compressed_downloads:
            train = partial(self.__train_and_compress, train, self._compressed_downloads)
        return super()._train_with_meter(train, seamless=seamless)

    def __train_and_compress(self, train: Callable[[], Round], downloads: Downloads) -> Round:
        """Train a round, and replace its result by the model that the clients will have.

        The proposal is read back from the model, so it has the types in which the next round sends it. It has
        the server's noise already, so the compression costs no privacy.
        """
        server = self._merging
        before = copy_to_disk(params_to_read(self.model()))
        this = train()
        proposed = server.entries.sent(params_to_read(self.model()))
        after, self.__lost = downloads.next_model(
            server.sent(before), server.sent(proposed), self.__lost, server.entries, this.shown
        )
        if isinstance(proposed, Mapping):  # an algorithm may send only a part
            after = {**proposed, **after}
        self.model().set_params(after)
        return this


class ChangeRecorder:
    """The writer of a server's own changes to its history. It warns if no client can use them."""

    def __init__(self, role: Role, history: ChangeHistory) -> None:
        self._role = role
        self._history = history
        self._last_digest: str | None = None
        #: the number of changes in a row that did not begin where the one before had ended
        self._unlinked = 0

    def add(self, before: Any, change: ModelChange, after: Any) -> None:
        """Record the change between two models, each as it is sent to the clients."""
        old, new = model_digest(before), model_digest(after)
        if old is None or new is None:
            self._warn("its parameters need a pickle; let 'get_params' return only arrays and plain values")
            return
        self._history.add(Link(old, change, new), payload_bytes(after))
        self._unlinked = 0 if old == self._last_digest else self._unlinked + 1
        self._last_digest = new
        if self._unlinked > _MOST_UNLINKED:
            self._warn(
                "its model changes between the rounds; let 'get_params' return exactly the values that "
                "'set_params' has got, also after a test"
            )

    def _warn(self, reason: str) -> None:
        text = f"{self._role.id} sends whole models in spite of 'downloads', since {reason}"
        warn_once(self._role.logger, text)


def downloads_for(steps: Sequence[Any], server: ServerStep, pool: ClientPool) -> Downloads | None:
    """Return the `Downloads` of a server that sends its models to this pool, or None without steps.

    Raises:
        ValueError, TypeError, ModuleNotFoundError, AttributeError: see `read_downloads`.
    """
    specs = read_downloads(steps, server.updates.specs)
    if not specs:
        return None
    pool._kept_models.sends_changes = True
    return Downloads(server.role, specs, ChangeRecorder(server.role, pool._kept_models.history).add)


def share_changes(aggregators: ClientPool, testers: ClientPool, *, train_same_models: bool) -> None:
    """Let a server send the changes for its aggregators also to the clients below them, for their tests."""
    kept = aggregators._kept_models
    if not train_same_models:
        kept = KeptModels(sends_changes=True, history=kept.history, is_only_tested=True)
    testers._kept_models = kept
