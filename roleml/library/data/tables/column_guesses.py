"""The guesses about a table's columns that no option names: its target, inputs, texts and image files."""

from __future__ import annotations

import re

import numpy as np

from roleml.library.data.common.options import PARTS
from roleml.library.data.common.strings import key_of, some, without
from roleml.library.data.tables.table import Table
from roleml.library.data.tables.table_source import TableSource
from roleml.library.data.tables.text_columns import has_messages
from roleml.shared.errors import option_error

IMAGE_SUFFIXES = tuple(".jpg .jpeg .jfif .png .tif .tiff .bmp .gif .webp .pgm .ppm .jp2 .avif".split())
#: the usual names of a target
TARGETS = ("target", "label", "labels", "class")
_IDENTIFIER = re.compile(r"(?i:(.*[ _])?id|index|unnamed:? \d+)|.*[a-z]I[dD]")
#: the names that an index of pandas gets in Arrow, in a CSV file, and when pandas reads that file
_INDEX = re.compile(r"(__index_level_\d+__)|unnamed 1|Unnamed: 0(\.\d+)?")


def guess_text_column(
    table: Table, names: list[str], target: list[str], is_language_task: bool
) -> str | None:
    """Return the only column of messages in a table without labels, or the column of prompts for answers.

    Raises:
        ValueError: the target has answers, and it is not clear which columns are their prompts.
    """
    if target and is_language_task:
        prompts = [name for name in names if table.columns[name].kind in ("text", "category")]
        prompts = [name for name in prompts if not _is_identifier(table, name)]
        if len(prompts) != 1:
            raise option_error(
                "text", f"is missing; name the column of the prompts, or a list of them, from {some(names)}"
            )
        return prompts[0]
    if target or any(key_of(name) in (*TARGETS, "text") for name in names):
        return None
    with_messages = [name for name in names if has_messages(table, name)]
    return with_messages[0] if len(with_messages) == 1 else None


def guess_target(source: TableSource, candidates: list[str], optional: bool) -> list[str]:
    """Guess the column to predict. Return a list with its name, or an empty list if no column fits.

    Prefer a name such as "label", then the only column that the test file lacks, and then the last column.
    The last column is not taken if a target is `optional`, or if all candidates are texts.
    """
    candidates = [name for name in candidates if not is_pandas_index(source.table, name)]
    usual_targets = [name for key in TARGETS for name in candidates if key_of(name) == key]
    rest = [name for name in candidates if not _is_identifier(source.table, name)]
    grids = zip(source.table.grids, np.cumsum([0, *source.table.sizes]), source.table.sizes, strict=False)
    tests = [grid for grid, begin, size in grids if size and source.parts[begin] == PARTS.index("test")]
    if tests:
        absent_from_tests = without(rest, [name for grid in tests for name in grid.names])
    else:
        absent_from_tests = []
    if len(absent_from_tests) == 1 and not usual_targets:
        source.notes.append(
            f"the target is {absent_from_tests[0]!r}, which {tests[0].name} lacks. To choose another, set "
            "'target'"
        )
        return absent_from_tests
    only_texts = all(source.table.columns[name].kind == "text" for name in rest)
    if usual_targets or optional or only_texts:
        return usual_targets[:1]
    lacking = [name for grid in source.table.grids if grid not in tests for name in without(rest, grid.names)]
    rest = without(rest, lacking) or rest
    source.notes.append(f"the target is the last column, {rest[-1]!r}. To choose another, set 'target'")
    return rest[-1:]


def guess_inputs(source: TableSource, candidates: list[str]) -> list[str]:
    """Choose the model's input columns: the candidates except the target, identifiers and free text.

    Text is used if nothing else is left, or if a column "text" has only categories beside it. Notes on
    unused columns are added to `source`.
    """
    table = source.table
    names = without(candidates, source.target)
    non_identifiers = [name for name in names if not _is_identifier(table, name)]
    inputs = [name for name in non_identifiers if table.columns[name].kind != "text"] or non_identifiers
    texts = [
        name for name in non_identifiers if key_of(name) == "text" and table.columns[name].kind == "text"
    ]
    if texts and source.target and all(table.columns[name].kind == "category" for name in inputs):
        source.notes.append(f"the only input is the column {texts[0]!r}. To choose others, set 'columns'")
        return texts
    empty = [
        name for name, column in table.columns.items() if not column.filled and name not in source.structure
    ]
    if empty:
        source.notes.append(f"ignored as empty or binary data: {some(empty)}")
    unused = without(names, inputs)
    if unused:
        source.notes.append(
            f"ignored as text or IDs: {some(unused)}. To use them, list them in 'columns' or 'text'"
        )
    return inputs


def is_pandas_index(table: Table, name: str) -> bool:
    """Return True if the column `name` came from a DataFrame's index, such as `Unnamed: 0`.

    Its values may repeat.
    """
    if any(grid.names[at] == name for grid in table.grids for at in grid.index):
        return True
    match = _INDEX.fullmatch(name)
    if not match or match[1]:
        return bool(match)
    return table.columns[name].kind == "number" and not (table.values(name) % 1).any()


def _is_identifier(table: Table, name: str) -> bool:
    """Return True if a column only identifies rows: a pandas index, or unique values under a
    name like `id`.
    """
    if is_pandas_index(table, name):
        return True
    if not _IDENTIFIER.fullmatch(name) or table.columns[name].kind == "vector":
        return False
    values = table.values(name, slice(min(1000, table.sizes[0] or 1000))).tolist()
    return len(set(values)) == len(values) and all(
        not isinstance(value, float) or value % 1 == 0 for value in values
    )


def lists_image_files(table: Table, name: str) -> bool:
    """Return True if most of the first 20 values of the column `name` are names of local image files."""
    if table.columns[name].kind not in ("text", "category"):
        return False
    values = table.values(name, slice(20))
    file_names = [
        value for value in values if value and value.lower().endswith(IMAGE_SUFFIXES) and "://" not in value
    ]
    return 2 * len(file_names) > len(values)
