"""Hiding small groups, so that subtracting the visible counts from their total does not reveal them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

__all__ = ["hide_across", "hide_small"]


def hide_small(counts: Sequence[int | None], total: int, least: int) -> list[int | None]:
    """Replace counts from 1 to `least - 1` with None. If the rest of the total is as small, hide one more."""
    shown = [None if count and count < least else count for count in counts]
    visible = [count for count in shown if count]
    if visible and 0 < total - sum(visible) < least:
        shown[shown.index(min(visible))] = None
    return shown


def hide_across(total: Mapping[str, Any], clients: Sequence[dict[str, Any]], least: int) -> None:
    """Remove figures of clients whose difference from the figures of all would describe a small group."""
    sizes = hide_small([each.get("count") for each in clients], total.get("count", 0), least)
    for each, size in zip(clients, sizes, strict=True):
        if size is None:
            each.clear()
    clients = [each for each in clients if "counts" in each]
    before = None
    while before != (now := [list(each["counts"]) for each in clients]):
        before = now
        for place, whole in enumerate(total.get("counts", ())):
            cells = [None if whole is None else each["counts"][place] for each in clients]
            for each, cell in zip(clients, hide_small(cells, whole or 0, least), strict=True):
                each["counts"][place] = cell
        for each in clients:
            each["counts"] = hide_small(each["counts"], each["count"], least)
