"""The role that keeps a table, and answers questions about it with rows of integers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.elements import Element
from roleml.library.analytics.integers import Array, pack
from roleml.library.analytics.search import Columns
from roleml.library.analytics.table import ClientTable
from roleml.library.floors import floors
from roleml.library.secure.role import Summand


class TableClient(Summand):
    """The base class of the clients of a `TableServer`. One with signing keys answers only in secure sums."""

    answers_in_sums = True
    honours = ("min_count", "columns", "requires")

    dataset: Element[ClientTable] = Element(ClientTable)

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.RLock()

    def questions(self, columns: Columns) -> Mapping[str, Callable[..., Array]]:
        """Return the function that answers each question about these rows. Subclasses add their own."""
        return {"counts": columns.counts, "names": columns.names}

    def ask_self(self, question: str, _: int, /, part: str = "all", **details: Any) -> Array:
        """Answer as the only client, so that a calculation of the server also works for this table alone."""
        questions = self.questions(self.dataset().columns(part))
        self.require(question in questions, f"{self.id} cannot answer the question {question!r}")
        return questions[question](**details)

    @Task(expand=True, self_contained=True)
    def describe(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the name of the table, the kinds of its columns, and its target."""
        with self.lock:
            return self.dataset().describe()

    @Task(expand=True, self_contained=True)
    def answer(self, caller: RoleInstanceID, question: str, secure: bool, details: Mapping[str, Any]) -> Any:
        """Return this client's part of a sum. With `secure`, hold it, and return the receipt."""
        if not secure:
            self.require_plain()
        with self.lock:
            row = self.ask_self(question, 0, **details)
            return self.hold(caller, {"row": row}, request=[question, details]) if secure else pack(row)

    def require_plain(self) -> None:
        """Raise CallerError if this client answers only in secure sums."""
        self.require(
            not self.has_keys,
            f"{self.id} has keys or 'verify_keys: false', and answers only in secure sums; "
            "add 'updates: secure-sum'",
        )
        self.require(
            not floors().sites, "its rule 'requires' allows only secure sums; add 'updates: secure-sum'"
        )
