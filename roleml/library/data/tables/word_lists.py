"""Lists in the cells of a text column, such as the words of a sentence with a tag for each word."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Piece, blocks
from roleml.library.data.common.strings import key_of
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
#: In fewer rows of an unusual length, words and tags may match by chance.
_LEAST_UNUSUAL_ROWS = 3
_NAMES_OF_WORDS = ("tokens", "words")
_NAME_OF_TAGS = re.compile(r"\b(tags?|labels|ner|u?pos)\b")
_RECIPE = (
    "for token classification, such as named entities, pass your own dataset as in the section 'Tag each "
    "word' of examples/lora/README.md"
)

#: the number of rows for each pair of a number of words and a number of tags
_Counts = Counter[tuple[int, int]]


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


def check_word_tags(table: Table, inputs: Sequence[str], target: Sequence[str]) -> list[str]:
    """Return a warning for each target column that may have a tag for each word of an input column.

    Raises:
        ValueError: that is certain, since the number of tags follows the number of words.
    """
    texts = [name for name in inputs if table.columns[name].kind in ("text", "category")]
    warnings = []
    for tags in target if texts else ():
        tag_lists = _tag_lists(table, tags)
        for words in texts if any(tag_lists) else ():
            cells = table.values(words, slice(_CHECKED_ROWS))
            counts = _count_words_and_tags(cells, tag_lists)
            if not _mostly_equal(counts):
                continue
            problem = (
                f"a tag for each word of {words!r}, and a table can only give a text its labels as a whole"
            )
            if _vary_together(counts):
                raise ValueError(
                    f"the column {tags!r} has {problem}; {_RECIPE}. To learn only which tags occur in a "
                    "text, write 'task: multilabel'"
                )
            # sentences of one length may have as many labels by chance, such as a column for each class
            if len(counts) > 1 or any(_entries(cell or "") for cell in cells):
                warnings.append(f"the column {tags!r} may have {problem}; {_RECIPE}")
    return warnings


def check_sentences_as_clients(
    table: Table, pieces: Sequence[Piece], text: Sequence[str], target: Sequence[str]
) -> list[str]:
    """Return a warning if the clients' tables may be rows that have only lists of words and tags.

    Raises:
        ValueError: the names of both columns confirm that, as `tokens` and `ner_tags` do.
    """
    if len(pieces) < _LEAST_SENTENCES or not all(isinstance(piece.content, Mapping) for piece in pieces):
        return []
    if not target or np.median(table.sizes) > _USUAL_MOST_WORDS:
        return []
    for name in text or [name for name in _NAMES_OF_WORDS if name in table.columns]:
        cells = table.values(name, slice(_CHECKED_ROWS))
        if all(cell is None or (isinstance(cell, str) and len(cell.split()) == 1) for cell in cells):
            problem = (
                f"a tag for each word of {name!r}, so each sentence would be a client; {_RECIPE}. If these "
                "are clients, pass a DataFrame for each"
            )
            if name.lower() in _NAMES_OF_WORDS and _NAME_OF_TAGS.search(key_of(target[0])):
                raise ValueError(f"the column {target[0]!r} has {problem}")
            return [f"the column {target[0]!r} may have {problem}"]
    return []


def _tag_lists(table: Table, name: str) -> list[list[str]]:
    """Return the entries of the first cells of a column, with an empty list for any other value."""
    kind = table.columns[name].kind
    if kind == "vector":
        rows = table.values(name, slice(_CHECKED_ROWS))
        are_measurements = (np.nan_to_num(rows) % 1).any()
        return [] if are_measurements else [list(map(str, row)) for row in rows]
    if kind in ("text", "category"):
        return [_entries(cell or "") for cell in table.values(name, slice(_CHECKED_ROWS))]
    return []


def _count_words_and_tags(texts: Iterable[str | None], tag_lists: Sequence[Sequence[str]]) -> _Counts:
    """Count the rows with several words or tags. A text is a list, or a sentence."""
    rows = ((text, tags) for text, tags in zip(texts, tag_lists, strict=True) if text and tags)
    lengths = ((len(_entries(text) or text.split()), len(tags)) for text, tags in rows)
    return Counter(pair for pair in lengths if max(pair) > 1)


def _mostly_equal(counts: _Counts) -> bool:
    """Return True if nearly all of these rows have as many words as tags."""
    equal = sum(rows for (words, tags), rows in counts.items() if words == tags)
    return equal > 0 and equal >= _LEAST_SHARE * counts.total()


def _vary_together(counts: _Counts) -> bool:
    """Return True if words and tags also match in the rows that do not have the most frequent length."""
    unusual = Counter(dict(counts.most_common()[1:]))
    return unusual.total() >= _LEAST_UNUSUAL_ROWS and _mostly_equal(unusual)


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
