"""Frozen weights in the round in which a client first changes them.

The server has not sent these weights, so the client's answer has them beside its `update`, under the key
`CHANGED_FROZEN`. All other clients still have the first values, which the server's model knows. After that
round, the weights are part of the server's parameters, and travel like all others.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from roleml.library.mergers.numpy import ArrayDictSum, total_weight

CHANGED_FROZEN = "changed_frozen"


def mean_of_changed(answers: Sequence[Mapping[str, Any]], first_values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the weighted mean of each frozen weight that any of the answers has changed."""
    reported = {name for answer in answers for name in answer.get(CHANGED_FROZEN, ())}
    names = [name for name in first_values if name in reported]
    if not names:
        return {}
    total = ArrayDictSum()
    for answer in answers:
        changed = answer.get(CHANGED_FROZEN, {})
        total.add({name: changed.get(name, first_values[name]) for name in names}, answer["weight"])
    return dict(total.value(total_weight([answer["weight"] for answer in answers])))
