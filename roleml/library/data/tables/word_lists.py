"""Lists in the cells of a text column, such as the words of a sentence with a tag for each word."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Piece, blocks
from roleml.library.data.tables.table import Table
from roleml.library.models.conversations import looks_like_messages

_QUOTED = r"""'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*\""""
_ENTRY = re.compile(rf"{_QUOTED}|-?\d+")
#: a list as pandas writes it into a CSV file; that of a NumPy array has no commas
_WRITTEN_LIST = re.compile(rf"\[\s*(?:(?:{_QUOTED}|-?\d+\b),?\s*)+\]")
_CHECKED_ROWS = 1000
#: The share of rows that must have a tag for each word. A word may contain '|', and a row may be wrong.
_LEAST_SHARE = 0.9
#: Dicts of lists count as sentences, not clients, from this number of dicts and up to this median length.
_LEAST_SENTENCES = 10
_USUAL_MOST_WORDS = 50
_NAMES_OF_WORDS = ("tokens", "words")
_RECIPE = (
    "for token classification, such as named entities, pass your own dataset as in the section 'Tag each "
    "word' of docs/train/fine-tuning.md"
)


@advisory("the lists in the columns")
def list_warnings(table: Table, prompts: Sequence[str], answers: Sequence[str]) -> list[str]:
    """Return a warning for each of these columns that has lists. An answer may spell a list, as in JSON."""
    warnings = []
    for name in (*prompts, *answers):
        cells = (cell for rows in blocks(np.arange(len(table.rows))) for cell in table.values(name, rows))
        lists = (cell for cell in cells if cell and cell[-1] in "|]" and _entries(cell))
        first = next((cell for cell in lists if cell.endswith("|") or name in prompts), None)
        if first is not None:
            effect = "'|' after each entry" if first.endswith("|") else "their brackets and quotes"
            warnings.append(
                f"the column {name!r} has lists, so the model gets {effect}; give each row one text"
            )
    return warnings


def refuse_word_tags(table: Table, inputs: Sequence[str], target: Sequence[str]) -> None:
    """Raise ValueError if a target column has a tag for each word of an input column."""
    texts = [name for name in inputs if table.columns[name].kind in ("text", "category")]
    for tags in target if texts else ():
        tag_lists = _tag_lists(table, tags)
        for words in texts if any(tag_lists) else ():
            if _has_tag_for_each_word(table.values(words, slice(_CHECKED_ROWS)), tag_lists):
                raise ValueError(
                    f"the column {tags!r} has a tag for each word of {words!r}, and a table can only give a "
                    f"text its labels as a whole; {_RECIPE}. To learn only which tags occur in a text, write "
                    "'task: multilabel'"
                )


def refuse_sentences_as_clients(
    table: Table, pieces: Sequence[Piece], text: Sequence[str], target: Sequence[str]
) -> None:
    """Raise ValueError for rows that have only lists of words and tags, and so look like clients' tables."""
    if len(pieces) < _LEAST_SENTENCES or not all(isinstance(piece.content, Mapping) for piece in pieces):
        return
    if not target or np.median(table.sizes) > _USUAL_MOST_WORDS:
        return
    for name in text or [name for name in _NAMES_OF_WORDS if name in table.columns]:
        cells = table.values(name, slice(_CHECKED_ROWS))
        if all(cell is None or (isinstance(cell, str) and len(cell.split()) == 1) for cell in cells):
            raise ValueError(
                f"the column {target[0]!r} has a tag for each word of {name!r}, so each sentence would be a "
                f"client; {_RECIPE}. If these are clients, pass a DataFrame for each"
            )


def _tag_lists(table: Table, name: str) -> list[list[str]]:
    """Return the entries of the first cells of a column, with an empty list for any other value."""
    kind = table.columns[name].kind
    if kind == "vector":
        return [list(map(str, row)) for row in table.values(name, slice(_CHECKED_ROWS))]
    if kind in ("text", "category"):
        return [_entries(cell or "") for cell in table.values(name, slice(_CHECKED_ROWS))]
    return []


def _has_tag_for_each_word(texts: Iterable[str | None], tag_lists: Sequence[Sequence[str]]) -> bool:
    """Return True if nearly all texts have as many words as tags. A text is a list, or a sentence."""
    rows = [(text, tags) for text, tags in zip(texts, tag_lists, strict=True) if text and tags]
    counts = [(len(_entries(text) or text.split()), len(tags)) for text, tags in rows]
    longer = [(words, tags) for words, tags in counts if max(words, tags) > 1]
    if not longer or sum(words == tags for words, tags in longer) < _LEAST_SHARE * len(longer):
        return False
    # sentences of one length may have as many labels by chance, such as a column for each class
    return any(_entries(text) for text, _ in rows) or len({words for words, _ in longer}) > 1


def _entries(cell: str) -> list[str]:
    """Return the entries of a list as `as_cell` or pandas has written it, and none for any other cell."""
    if looks_like_messages(cell):
        return []
    if _WRITTEN_LIST.fullmatch(cell):
        return _ENTRY.findall(cell)
    is_row_of_markdown = cell.startswith("|") or cell.endswith(" |")
    if cell.endswith("|") and not is_row_of_markdown:
        return cell.split("|")[:-1]
    return []
