"""The interface for traces that follow a call from actor to actor."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from roleml.messaging.envelope import Address, Kind
from roleml.shared.accounting.scopes import Call


class Tracing(Protocol):
    """Context managers around calls and handlers. Both are entered in the thread that does the work."""

    def asking(
        self, kind: Kind, source: Address, targets: Sequence[Address], channel: str
    ) -> AbstractContextManager[str]:
        """Surround a call. Yields the ``traceparent`` (W3C Trace Context) to send with it, or ''."""

    def follow(self, trace: str, calls: Sequence[Call]) -> None:
        """Within `asking`, take the account's entries for the targets on other actors."""

    def round(self, source: Address, number: int, trace: str) -> AbstractContextManager[str]:
        """Surround work on a round. It begins a trace, or continues ``trace``. Yields its ``traceparent``."""

    def serving(
        self, kind: Kind, source: Address, target: Address, channel: str, trace: str
    ) -> AbstractContextManager[object]:
        """Surround a handler. ``trace`` came with the request; its sender could choose any text."""
