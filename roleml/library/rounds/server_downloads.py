"""The link from the compressed changes of a server's model to the pool that sends them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.sums.server_step import ServerStep
from roleml.library.rounds.transfers.change_history import ChangeHistory, Link, model_digest
from roleml.library.rounds.transfers.sent_models import KeptModels
from roleml.library.updates.downloads import Downloads, read_downloads
from roleml.library.updates.model_change import ModelChange
from roleml.shared.accounting.payloads import payload_bytes

#: The first change follows no other, and the second may begin a new run. A third such change is a fault.
_MOST_UNLINKED = 2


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
