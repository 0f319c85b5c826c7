"""The columns of a table that a language model learns from: prompts, answers and lists of messages."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import islice

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import key_of
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.table import Table
from roleml.library.models.conversations import conversation_of, looks_like_messages

_LETTER = re.compile(r"[^\W\d_]")


def has_messages(table: Table, name: str) -> bool:
    """Return True if most of the first cells of a column are lists of messages."""
    if table.columns[name].kind not in ("text", "category"):
        return False
    cells = list(filter(None, table.values(name, slice(20))))
    return 2 * sum(map(looks_like_messages, cells)) > len(cells)


def are_answers(table: Table, target: Sequence[str]) -> bool:
    """Guess whether a target has free texts: neither its values repeat as classes do, nor their entries."""
    if len(target) != 1 or table.columns[target[0]].kind != "text":
        return False
    cells = list(filter(None, table.values(target[0])))
    entries = [entry.strip(" []") for cell in cells for entry in re.split("[|;,]", cell) if entry]
    are_distinct = all(2 * len(set(each)) > len(each) for each in (cells, entries))
    return are_distinct or has_messages(table, target[0])


def conversations_in(table: Table, prompts: Sequence[str], answers: Sequence[str], rows: Array) -> Array:
    """Return a `Conversation` for each of these rows. `answers` has one column, or none."""
    prompt_cells = zip(*(table.values(name, rows) for name in prompts), strict=True)
    answer_cells = table.values(answers[0], rows) if answers else [None] * len(rows)
    return np.array(list(map(conversation_of, prompt_cells, answer_cells, strict=True)), object)


@advisory("the unused columns")
def unused_text_notes(grids: Sequence[Grid], used: Sequence[str]) -> list[str]:
    """Return a note that names each other column with words in its first rows, if there are such columns."""
    known = set(map(key_of, used))
    unused = []
    for grid in grids:
        others = {at: name for at, name in enumerate(grid.names) if key_of(name) not in known}
        for _, columns in islice(grid.chunks(), 1 if others else 0):
            for at, name in others.items():
                if any(isinstance(cell, str) and _LETTER.search(as_cell(cell)) for cell in columns[at]):
                    unused.append(name)
                    known.add(key_of(name))
    if not unused:
        return []
    advice = "to use them, list a prompt's columns in 'text', and name its answer as 'target'"
    return [f"the text in {', '.join(map(repr, unused))} is ignored; {advice}"]
