"""Base roles for one sum over all clients, which becomes a secure sum as soon as one client needs that.

A client's *terms* are its share of the sum: arrays by name.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.library.analytics.server import TableServer
from roleml.library.data.common.reader_tools import Array
from roleml.library.floors import floors
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.secure.role import Summand
from roleml.library.updates.pipeline import Pipeline

Terms = dict[str, Array]


class TermClient(Summand):
    """A client that computes its terms once. With `[secure-sum]` as `updates`, they only leave in one."""

    def __init__(self, updates: Sequence[Any] = ()) -> None:
        super().__init__()
        self._secure_sum = Pipeline(updates).secure
        self._lock = threading.Lock()
        self._terms: Terms | None = None

    def state_dict(self) -> None:
        """Save nothing: after a restart, the terms are computed again."""

    def load_state_dict(self, state_dict: None) -> None: ...

    def compute_terms(self) -> Terms:
        """Return this client's terms."""
        raise NotImplementedError

    def common_inputs(self) -> Any:
        """Return the settings on which the terms depend. Clients with signing keys compare them."""
        raise NotImplementedError

    @Task(expand=True, self_contained=True)
    def prepare(self, _: RoleInstanceID) -> bool:
        """Compute and keep the terms. Return True if they may only leave in a secure sum."""
        self._cached_terms()
        return self._needs_secure_sum()

    @Task(expand=True, self_contained=True)
    def answer(self, caller: RoleInstanceID, secure: bool) -> Any:
        """Return this client's terms. With `secure`, return a receipt for a secure sum."""
        if not secure:
            text = f"{self.id} protects its data, and reveals values only in secure sums"
            self.require(not self._needs_secure_sum(), text)
            return self._cached_terms()
        threshold = 2
        if self._secure_sum is not None:
            threshold = self._secure_sum.threshold
        return self.hold(caller, self._cached_terms(), request=self.common_inputs(), threshold=threshold)

    def _needs_secure_sum(self) -> bool:
        """Return True if the run, the machine's signing keys, or the site's rules demand secure sums."""
        return self._secure_sum is not None or self.has_keys or floors().sites > 0

    def _cached_terms(self) -> Terms:
        """Return this client's terms. Only the first call computes them."""
        with self._lock:
            if self._terms is None:
                self._terms = self.compute_terms()
            return self._terms


class TermServer(TableServer):
    """The server that adds up the terms of `TermClient` roles."""

    def state_dict(self) -> None:
        """Save nothing: after a restart, the clients are asked again."""

    def load_state_dict(self, state_dict: None) -> None: ...

    def collect_terms(self) -> tuple[Terms, dict[RoleInstanceID, Terms]]:
        """Return the sum of the members' terms, and each member's own terms unless the sum is secure.

        Call this within `completely`.
        """
        needs_secure_sum = any(self.each("prepare", {}).values())
        if not (needs_secure_sum or self.secure):
            own_terms = self.each("answer", {"secure": False})
            return add_terms(own_terms.values()), own_terms
        if len(self.members) < 2:
            raise RuntimeError(
                f"{self.members[0].actor_name} answers only in secure sums, which need at least two sites; "
                "add a site"
            )
        sums = self.secure or SecureSums(self, pool=self.clients)
        return self.secure_total(sums, self.each("answer", {"secure": True})), {}


def add_terms(clients: Collection[Mapping[str, Any]]) -> Terms:
    """Add up the terms that all clients have. Raise ValueError if their shapes differ."""
    first, *_ = clients
    common = [name for name in first if all(name in terms for terms in clients)]
    return {name: np.stack([terms[name] for terms in clients]).sum(axis=0) for name in common}
