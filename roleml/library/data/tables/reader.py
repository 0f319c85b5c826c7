"""The reader of tables, which finds the purpose of each column: input, target, client or split."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.folder_layout import PART_NAMES
from roleml.library.data.common.options import PARTS, ReadOptions, listed
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Piece
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.tables.group_columns import (
    groups_in,
    only_date_column,
    repeating_identifiers,
    times_in,
)
from roleml.library.data.tables.permitted_columns import permitted_grid
from roleml.library.data.tables.renaming import rename, rename_hints
from roleml.library.data.tables.site_identifiers import withheld_identifiers
from roleml.library.data.tables.table import Table, unify_column_names
from roleml.library.data.tables.table_source import TableSource
from roleml.library.data.tables.text_columns import (
    are_answers,
    conversations_in,
    has_messages,
    unused_text_notes,
)
from roleml.library.data.tables.word_lists import check_sentences_as_clients, check_word_tags, list_warnings
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

IMAGE_SUFFIXES = tuple(".jpg .jpeg .jfif .png .tif .tiff .bmp .gif .webp .pgm .ppm .jp2 .avif".split())
#: the usual names of a target
TARGETS = ("target", "label", "labels", "class")
_IDENTIFIER = re.compile(r"(?i:(.*[ _])?id|index|unnamed:? \d+)|.*[a-z]I[dD]")
#: the names that an index of pandas gets in Arrow, in a CSV file, and when pandas reads that file
_INDEX = re.compile(r"(__index_level_\d+__)|unnamed 1|Unnamed: 0(\.\d+)?")
_BOOLEAN_VALUES = {"true": 1, "yes": 1, "false": 0, "no": 0, None: np.nan}


def read_tables(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Read table files or data frames as one table, and choose its input, target, client and split columns.

    The samples are its rows, or the images if a column lists image files.

    Raises:
        ValueError: a table cannot be read, or lacks a column that an option names.
    """
    grids = [permitted_grid(piece, options) for piece in pieces]
    written_names = [name for grid in grids for name in grid.names]
    rename_notes = rename(grids, options.rename or {})
    schema = options.schema or {}
    schema_kinds = {each["name"]: each["kind"] for each in schema.get("inputs", ())}
    names = unify_column_names(grids, [*schema_kinds, *schema.get("target", ())])
    if not names:
        raise ValueError(f"{grids[0].name} is empty")
    spelling = {key_of(name): name for name in names} | {name: name for name in names}

    def resolve_columns(option: str, value: Any) -> list[str]:
        """Return the table's own spelling of each column that an option's `value` names.

        Raise ValueError, naming the `option`, if the table has no such column.
        """
        matches = {str(name): spelling.get(name) or spelling.get(key_of(name)) for name in listed(value)}
        for name in (name for name in matches if not matches[name]):
            if option == "schema":
                who = "the model needs"
            else:
                who = f"{option!r} names"
            hint = did_you_mean(name, names) or f"; it has {some(names)}"
            several = [each.strip() for each in name.split(",")]
            if option in ("text", "target") and all(key_of(each) in spelling for each in several):
                hint = f"; for several columns, write the list '[{', '.join(several)}]'"
            raise ValueError(f"{grids[0].name} has no column {name!r}, which {who}{hint}")
        return list(filter(None, matches.values()))

    # 1. Find the columns that the options name.
    if options.by in ("file", "folder") and pieces[0].client:
        by = []
    else:
        by = resolve_columns("by", options.by)
    if options.target is None:
        target = resolve_columns("schema", schema.get("target"))
    else:
        target = resolve_columns("target", options.target)
    groups_are_files = options.group in ("file", "folder") and options.group == options.by and not by
    group = resolve_columns("group", None if groups_are_files else options.group)
    time = resolve_columns("time_column", options.time_column)
    series_are_files = options.series == "file" and "file" not in spelling
    series = resolve_columns("series", None if series_are_files else options.series)
    marks = resolve_columns("anomalies", options.anomalies)
    for option, columns in (("group", group), ("time_column", time), ("series", series)):
        if set(columns) & set(target):
            raise option_error(option, "names the target; choose another column")
    text = resolve_columns("text", options.text)
    is_language_task = (schema.get("task") or options.task) == "text"
    answers = target if is_language_task and (not schema or schema.get("conversations")) else []
    if len(answers) > 1 or set(answers) & set(text):
        raise option_error("target", "needs one column with the answers, which is not a part of 'text'")
    files = resolve_columns("files", options.files)
    chosen_inputs = (
        resolve_columns("schema", list(schema_kinds))
        or text
        or files
        or resolve_columns("columns", options.columns)
    )

    # 2. Fix the column types that need no guess. Later entries override earlier ones.
    kinds = {name: "category" for grid in grids for name in grid.categories}
    kinds |= {name: "category" for name in group + series if name not in chosen_inputs + time}
    for name, kind in (options.types or {}).items():
        if isinstance(kind, str) and kind not in ("number", "date", "category", "text"):
            raise option_error("types", f"has {kind!r} for {name!r}; write number, date, category or a list")
        kinds[resolve_columns("types", name)[0]] = kind if isinstance(kind, str) else "category"
    kinds |= {name: kind for name, kind in schema_kinds.items() if kind != "vector"}
    kinds |= dict.fromkeys(text + files + answers, "text")
    if names == ["text"]:
        kinds["text"] = "text"
    kinds |= dict.fromkeys(by, "category")
    # New samples may lack a column, such as the target. `input_warnings` compares the names with a schema.
    ranged = [name for name in options.valid or () if not schema or key_of(name) in map(key_of, names)]
    for name in resolve_columns("valid", ranged):
        if kinds.setdefault(name, "number") != "number" or name in group + time + series + marks:
            raise option_error(
                "valid", f"has {name!r}, which is not an input or target of numbers; remove it"
            )

    # 3. Read the columns that are needed.
    splits = [name for name in names if key_of(name) in ("split", "part", "set", "subset")]
    withheld = {key_of(name) for grid in grids for name in grid.withheld} - set(map(key_of, names))
    to_ignore = [name for name in listed(options.ignore) if key_of(name) not in withheld]
    ignored = [] if schema_kinds else resolve_columns("ignore", to_ignore)
    may_be_time: list[str] = []
    if chosen_inputs and (target or options.target is False):
        if options.window and not time:  # only their cells tell which column has the dates
            ignored_keys = set(map(key_of, to_ignore))  # with a schema, `ignored` is empty
            unnamed = _without(names, [*chosen_inputs, *target, *splits])
            may_be_time = [name for name in unnamed if key_of(name) not in ignored_keys]
        ignored += _without(names, chosen_inputs + splits + may_be_time)
    unread = set(ignored) - {*by, *target, *group, *time, *series, *marks}
    # The search for leaks needs identifiers that repeat, even if the model does not get them.
    if options.target is False:
        identifiers = []
    else:
        identifiers = repeating_identifiers(grids[0], unread)
    kinds |= dict.fromkeys(identifiers, "category")
    unused = [
        *identifiers,
        *(name for name in group + time if name in ignored or name not in chosen_inputs + time),
    ]
    unread -= set(identifiers)
    for name in sorted(unread.intersection(chosen_inputs)):
        raise option_error("ignore", f"has {name!r}, which another option names as an input; remove one")
    table = Table(grids, [name for name in names if name not in unread], kinds, options)

    source = TableSource(
        "rows", table.rows.__getitem__, None, *Source.places(pieces, table.sizes), table=table
    )
    source.notes = [*rename_notes, *(note for grid in grids for note in grid.notes), *table.notes]
    _assign_clients_and_splits(
        source, by, [name for name in splits if name in table.columns and name not in target]
    )
    source.groups = groups_in(table, group)
    source.times = times_in(table, time)
    if options.window and not time:
        time = listed(only_date_column(table, target))
    unused += _without(series + may_be_time + (time if options.window else []), chosen_inputs) + marks
    if options.reconstructs:  # each later date would be an anomaly
        unused += _without(
            [name for name, each in table.columns.items() if each.kind == "date"], chosen_inputs
        )
    source.structure += unused
    required = {*chosen_inputs, *target, *by, *time, *marks}
    readable = table.columns.keys() - (set(source.structure) - required) - set(files)
    renamed = zip((name for grid in grids for name in grid.names), written_names, strict=True)
    headings = {name: written for name, written in renamed if name in readable}
    source.structure += withheld_identifiers(table, pieces, headings, required)
    if options.valid:  # only now, so that no range can disguise an identifier
        table.drop_invalid_values(options.valid)
        source.take = table.rows.__getitem__

    # 4. Guess the image files, the target and the inputs, unless the options name them.
    candidates = [
        name for name, each in table.columns.items() if each.filled and name not in source.structure
    ]
    if not files and not chosen_inputs:
        files = [name for name in candidates if _lists_image_files(table, name)][:1]
    if not (files or chosen_inputs or schema):
        text_column = _guess_text_column(table, _without(candidates, target), target, is_language_task)
        if text_column is not None:
            return read_tables(pieces, replace(options, text=text_column))
    if not target and options.target is None and "text" not in (options.task, schema.get("task")):
        target = _guess_target(source, _without(candidates, chosen_inputs + files + time), bool(text))
    months = [name for name in target if table.columns[name].has_months and name not in kinds]
    if months and "regression" not in (options.task, schema.get("task")):  # classes keep their names
        types = {**(options.types or {}), **dict.fromkeys(months, "category")}
        return read_tables(pieces, replace(options, types=types))
    source.target = target
    source.labels = _target_values(table, target)
    if len(target) == 1:
        source.classes = grids[0].categories.get(target[0])
    else:
        source.classes = None
    if files:
        return _images_from_column(source, files[0], pieces, options)
    source.inputs = _without(chosen_inputs, target) or _guess_inputs(source, candidates)
    if options.horizon:  # the past of the targets is an input too, and comes last
        source.inputs += target
    source.notes[:0] = rename_hints(table, [*target, *source.inputs])
    if not schema and options.task not in ("multilabel", "text"):
        source.warnings += check_word_tags(table, source.inputs, target)
        source.warnings += check_sentences_as_clients(table, pieces, text, target)
    texts = [name for name in source.inputs if table.columns[name].kind == "text"]
    if not texts:
        return source
    may_be_answers = texts == source.inputs and not (schema or options.task or options.classes)
    if may_be_answers and options.target and are_answers(table, target):
        return read_tables(pieces, replace(options, task="text"))
    if schema:
        source.has_conversations = bool(schema.get("conversations"))
    else:
        source.has_conversations = bool(answers) or has_messages(table, texts[0])
    _use_texts(source, texts, answers)
    if source.labels is None and not schema:
        used = [*source.inputs, *target, *source.structure, *to_ignore]
        source.notes += unused_text_notes(grids, used)
    return source


def _guess_text_column(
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


def _use_texts(source: TableSource, texts: list[str], answers: list[str]) -> None:
    """Make the samples of `source` the texts of a column, or conversations with the column of `answers`."""
    table = source.table
    if len(source.inputs) > 1 and not (source.has_conversations and texts == source.inputs):
        raise ValueError(
            f"the column {texts[0]!r} of {table.grids[0].name} contains text, which cannot be combined with "
            f"other inputs; write 'text: {texts[0]}' or 'types: {{{texts[0]}: category}}'. For a language "
            "model's answers, also name their column as 'target', and write 'task: text'"
        )
    source.noun = "texts"
    if source.has_conversations:
        source.take = partial(conversations_in, table, texts, answers)
    else:
        source.take = lambda rows: np.array([each or "" for each in table.values(texts[0], rows)], object)
    source.warnings += list_warnings(table, texts, answers)
    if answers and source.labels is not None:
        is_empty = ~source.labels.astype(bool)
        source.labels = None
        if is_empty.any():
            source.parts[is_empty] = LEFT_OUT
            source.warnings.append(f"rows with no {answers[0]!r} were dropped ({is_empty.sum():,} in total)")


def _without(names: Sequence[str], others: Sequence[str]) -> list[str]:
    """Return the names that are not among the others. A table may have 100,000 of each."""
    known = set(others)
    return [name for name in names if name not in known]


def _assign_clients_and_splits(
    source: TableSource, client_columns: list[str], split_columns: list[str]
) -> None:
    """Set each row's client and split in `source`, from the columns that name them.

    One of `split_columns` is used only if all its values are names such as "train" and "test". Training
    rows without a client are left out, with a warning.
    """
    table = source.table
    for name in split_columns:
        column = table.columns[name]
        parts = {word: PART_NAMES.get(word.lower()) for word in column.categories}
        if "train" in parts.values() and all(parts.values()) and not source.parts.any():
            source.parts[:] = [PARTS.index(parts.get(word, "train")) for word in table.values(name)]
            source.structure.append(name)
            source.notes.append(f"the column {name!r} assigns each row to a split")
    if len(client_columns) > 1:
        raise option_error("by", f"has {len(client_columns)} columns; write one")
    for name in client_columns:
        source.structure.append(name)
        source.owners = table.values(name)
        lacks_client = ~source.owners.astype(bool) & (source.parts == 0)
        if lacks_client.any() and np.array_equal(lacks_client, source.parts == 0):
            raise option_error(
                "by", f"is {name!r}, which is empty in all rows for training; choose another column"
            )
        if lacks_client.any():
            source.parts[lacks_client] = LEFT_OUT
            source.warnings.append(f"rows with no {name!r} were dropped ({lacks_client.sum():,} in total)")


def _guess_target(source: TableSource, candidates: list[str], optional: bool) -> list[str]:
    """Guess the column to predict, and return it in a list, which is empty if there is none.

    Prefer a name such as "label", then the only column that the test file lacks, and then the last column.
    The last column is not taken if a target is `optional`, or if all candidates are texts.
    """
    candidates = [name for name in candidates if not is_pandas_index(source.table, name)]
    usual_targets = [name for key in TARGETS for name in candidates if key_of(name) == key]
    rest = [name for name in candidates if not _is_identifier(source.table, name)]
    grids = zip(source.table.grids, np.cumsum([0, *source.table.sizes]), source.table.sizes, strict=False)
    tests = [grid for grid, begin, size in grids if size and source.parts[begin] == PARTS.index("test")]
    if tests:
        absent_from_tests = _without(rest, [name for grid in tests for name in grid.names])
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
    lacking = [
        name for grid in source.table.grids if grid not in tests for name in _without(rest, grid.names)
    ]
    rest = _without(rest, lacking) or rest
    source.notes.append(f"the target is the last column, {rest[-1]!r}. To choose another, set 'target'")
    return rest[-1:]


def _guess_inputs(source: TableSource, candidates: list[str]) -> list[str]:
    """Choose the model's input columns: the candidates except the target, identifiers and free text.

    Text is used if nothing else is left, or if a column "text" has only categories beside it. Notes on
    unused columns are added to `source`.
    """
    table = source.table
    names = _without(candidates, source.target)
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
    unused = _without(names, inputs)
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


def _lists_image_files(table: Table, name: str) -> bool:
    """Return True if most of the first 20 values of the column `name` are names of local image files."""
    if table.columns[name].kind not in ("text", "category"):
        return False
    values = table.values(name, slice(20))
    file_names = [
        value for value in values if value and value.lower().endswith(IMAGE_SUFFIXES) and "://" not in value
    ]
    return 2 * len(file_names) > len(values)


def _target_values(table: Table, target: list[str]) -> Array | None:
    """Return the values of the `target` columns, or None if there are none.

    Several columns are stacked into a numeric matrix, with yes and no as 1 and 0.
    """
    columns = [table.values(name) for name in target]
    if len(columns) < 2:
        if columns:
            return columns[0]
        return None
    for at, values in enumerate(columns):
        if values.dtype == object:
            try:
                columns[at] = np.array([_BOOLEAN_VALUES[cell and cell.lower()] for cell in values], float)
            except KeyError as error:
                raise ValueError(
                    f"the column {target[at]!r} has {error}; several columns in 'target' need numbers, or "
                    "yes and no"
                ) from None
    return np.column_stack(columns)


def _images_from_column(
    source: TableSource, column: str, pieces: Sequence[Piece], options: ReadOptions
) -> Source:
    """Return the images whose file names are in a table's `column`, with the labels and clients of their
    rows.

    `pieces` has the table files, in whose folders the images are searched.
    """
    from roleml.library.data.image_files.image_folders import read_listed_images  # needs Pillow

    tables = [piece.content if isinstance(piece.content, Path) else Path.cwd() / "table" for piece in pieces]
    table_of_each_row = np.array(tables, object).repeat(source.table.sizes).tolist()
    source.notes.append(
        f"the column {column!r} is read as image file names. If that is wrong, list it in 'ignore'"
    )
    return read_listed_images(source, source.table.values(column).tolist(), table_of_each_row, options)
