"""The reader of tables, which finds the purpose of each column: input, target, client or split."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from roleml.library.data.common.folder_layout import PART_NAMES
from roleml.library.data.common.guesses import GROUP, Guessed
from roleml.library.data.common.options import PARTS, ReadOptions, listed
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Piece
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of, some, without
from roleml.library.data.tables.column_guesses import (
    guess_inputs,
    guess_target,
    guess_text_column,
    lists_image_files,
)
from roleml.library.data.tables.group_columns import groups_in, only_date_column, times_in
from roleml.library.data.tables.guessed_group import guess_group
from roleml.library.data.tables.logs import cells_at_start, open_grids
from roleml.library.data.tables.named_columns import (
    Header,
    NamedColumns,
    NeededColumns,
    find_named_columns,
    find_needed_columns,
    fixed_kinds,
    is_language_task,
)
from roleml.library.data.tables.renaming import rename_hints
from roleml.library.data.tables.row_order import ordering_columns
from roleml.library.data.tables.site_identifiers import suspects_in_earlier_rows, withheld_identifiers
from roleml.library.data.tables.table import Table
from roleml.library.data.tables.table_source import TableSource
from roleml.library.data.tables.text_columns import (
    are_answers,
    conversations_in,
    has_messages,
    unused_text_notes,
)
from roleml.library.data.tables.word_lists import check_sentences_as_clients, check_word_tags, list_warnings
from roleml.shared.errors import option_error

_BOOLEAN_VALUES = {"true": 1, "yes": 1, "false": 0, "no": 0, None: np.nan}


class _ReadAgainError(Exception):
    """A guess has changed the types of some columns, so their cells must be read with these `options`."""

    def __init__(self, options: ReadOptions) -> None:
        self.options = options


def read_tables(pieces: Sequence[Piece], options: ReadOptions, guesses: Collection[str] = ()) -> Source:
    """Read table files or data frames as one table, and choose its input, target, client and split columns.

    The samples are its rows, or the images if a column lists image files. For `guesses`, see `guesses.py`.

    Raises:
        ValueError: a table cannot be read, or lacks a column that an option names.
    """
    while True:
        try:
            return _read_in_stages(pieces, options, guesses)
        except _ReadAgainError as guess:
            options = guess.options


def _read_in_stages(pieces: Sequence[Piece], options: ReadOptions, guesses: Collection[str]) -> Source:
    """Read the tables once. Raise `_ReadAgainError` if a guess adds to the options."""
    # 1. Open the files, and match their columns with the options.
    header = Header(open_grids(pieces, options), options)
    named = find_named_columns(header, pieces, options)
    kinds = fixed_kinds(header, named, options)
    needed = find_needed_columns(header, named, options)
    kinds |= dict.fromkeys(needed.identifiers, "category")

    # 2. Read the cells.
    table = Table(header.grids, needed.names, kinds, options)
    source = TableSource(
        "rows", table.rows.__getitem__, None, *Source.places(pieces, table.sizes), table=table
    )
    source.notes = [*header.notes, *(note for grid in header.grids for note in grid.notes), *table.notes]

    # 3. Set the columns aside that arrange the rows, or that a site withholds.
    named = _arrange_rows(source, named, needed, options)
    source.structure += _withheld_columns(source, pieces, header, named, options)
    if options.valid:  # only now, so that no range can disguise an identifier
        table.drop_invalid_values(options.valid)
        source.take = table.rows.__getitem__

    # 4. Guess the image files, the target, the group and the inputs, unless the options name them.
    candidates = without((name for name, each in table.columns.items() if each.filled), source.structure)
    named = _guess_files_or_text(table, candidates, named, options)
    _choose_target(source, candidates, named, kinds, options)
    if GROUP in guesses:
        used = [*named.inputs, *named.by, *named.files, *source.target, *_typed(candidates, options)]
        guess_group(source, used, pieces, options)
    if named.files:
        return _images_from_column(source, named.files[0], pieces, options)
    _choose_inputs(source, without(candidates, source.structure), named, pieces, options, guesses)
    _choose_texts(source, named, needed, options)
    return source


def _typed(names: list[str], options: ReadOptions) -> list[str]:
    """Return the `names` that are in the option `types`. They are never guessed to be a group or an order."""
    keys = set(map(key_of, options.types or ()))
    return [name for name in names if key_of(name) in keys]


def _arrange_rows(
    source: TableSource, named: NamedColumns, needed: NeededColumns, options: ReadOptions
) -> NamedColumns:
    """Give each row its client, split, group and time, and add these columns to `source.structure`.

    Return `named` with the time column of a series, which may be a guess.
    """
    table = source.table
    splits = [name for name in without(needed.splits, named.target) if name in table.columns]
    _assign_clients_and_splits(source, named.by, splits)
    source.groups = groups_in(table, named.group)
    source.times = times_in(table, named.time)
    unless_listed = named.series + needed.may_be_time
    if options.window:
        named = replace(named, time=named.time or listed(only_date_column(table, named.target)))
        unless_listed += named.time
    if options.reconstructs:  # each later date would be an anomaly
        unless_listed += [name for name, each in table.columns.items() if each.kind == "date"]
    source.structure += [*needed.identifiers, *needed.only_splitting, *named.marks]
    source.structure += without(unless_listed, named.inputs)
    return named


def _withheld_columns(
    source: TableSource, pieces: Sequence[Piece], header: Header, named: NamedColumns, options: ReadOptions
) -> list[str]:
    """Return the columns that the run could read, and that the site keeps from it as identifiers."""
    required = {*named.inputs, *named.target, *named.by, *named.time, *named.marks}
    readable = source.table.columns.keys() - (set(source.structure) - required) - set(named.files)
    headings = {name: written for name, written in header.written_names.items() if name in readable}
    table = source.table

    def is_old_label(name: str) -> bool:
        """Return True for labels that mostly occur in the log's first rows too, as identifiers do not."""
        if name not in named.target + named.marks:
            return False
        first_cells = cells_at_start(pieces, table.grids, headings[name], options)
        return 2 * sum(value in first_cells for value in table.values(name)) > table.columns[name].filled

    suspects = suspects_in_earlier_rows(table, pieces, headings, is_old_label)
    if not suspects:
        return withheld_identifiers(table, pieces, headings, required)
    all_rows = replace(options, latest=None)
    whole = Table(Header(open_grids(pieces, all_rows), all_rows).grids, suspects, suspects, all_rows)
    return withheld_identifiers(whole, pieces, {name: headings[name] for name in suspects}, required)


def _guess_files_or_text(
    table: Table, candidates: list[str], named: NamedColumns, options: ReadOptions
) -> NamedColumns:
    """Return `named` with a column that lists image files. For a column of prompts, ask to read again."""
    if named.inputs:
        return named
    files = [name for name in candidates if lists_image_files(table, name)][:1]
    if not files and not options.schema:
        others = without(candidates, named.target)
        text_column = guess_text_column(table, others, named.target, is_language_task(options))
        if text_column is not None:
            raise _ReadAgainError(replace(options, text=text_column))
    return replace(named, files=files)


def _choose_target(
    source: TableSource,
    candidates: list[str],
    named: NamedColumns,
    kinds: dict[str, str],
    options: ReadOptions,
) -> None:
    """Set the target, labels and classes of `source`. `kinds` has the types that are not guesses."""
    table = source.table
    tasks = (options.task, (options.schema or {}).get("task"))
    target = named.target
    if not target and options.target is None and "text" not in tasks:
        unnamed = without(candidates, named.inputs + named.files + named.time)
        target = guess_target(source, unnamed, bool(named.text))
    months = [name for name in target if table.columns[name].has_months and name not in kinds]
    if months and "regression" not in tasks:  # classes keep their names
        types = {**(options.types or {}), **dict.fromkeys(months, "category")}
        raise _ReadAgainError(replace(options, types=types))
    source.target = target
    source.labels = target_values(table, target)
    if len(target) == 1:
        source.classes = table.grids[0].categories.get(target[0])


def _choose_inputs(
    source: TableSource,
    candidates: list[str],
    named: NamedColumns,
    pieces: Sequence[Piece],
    options: ReadOptions,
    guesses: Collection[str],
) -> None:
    """Set the inputs of `source`, with notes and warnings on columns that may be meant otherwise."""
    table = source.table
    target = source.target
    source.inputs = without(named.inputs, target)
    if not source.inputs:
        source.inputs = guess_inputs(source, candidates)
        _leave_out_row_order(source, named, options, guesses)
    if options.horizon:  # the past of the targets is an input too, and comes last
        source.inputs += target
    source.notes[:0] = rename_hints(table, [*target, *source.inputs])
    if not options.schema and options.task not in ("multilabel", "text"):
        source.warnings += check_word_tags(table, source.inputs, target)
        source.warnings += check_sentences_as_clients(table, pieces, named.text, target)


def _leave_out_row_order(
    source: TableSource, named: NamedColumns, options: ReadOptions, guesses: Collection[str]
) -> None:
    """Remove row numbers and a log's time from the guessed inputs, unless the model would have no other."""
    untyped = without(source.inputs, _typed(source.inputs, options))
    names = ordering_columns(source.table, untyped, source.target, guesses)
    others = without(source.inputs, names)
    if names and (others or options.horizon):
        source.inputs = others
        note = f"ignored as row numbers or times: {some(names)}. "
        if not named.time:
            note += "To order the rows by one, name it as 'time_column'. "
        note += f"To make one an input, write 'types: {{{names[0]}: number}}'"
        source.notes.insert(0, Guessed(note))


def _choose_texts(
    source: TableSource, named: NamedColumns, needed: NeededColumns, options: ReadOptions
) -> None:
    """Make the samples texts or conversations, if an input has text."""
    table = source.table
    schema = options.schema
    texts = [name for name in source.inputs if table.columns[name].kind == "text"]
    if not texts:
        return
    may_be_answers = texts == source.inputs and not (schema or options.task or options.classes)
    if may_be_answers and options.target and are_answers(table, source.target):
        raise _ReadAgainError(replace(options, task="text"))
    if schema:
        source.has_conversations = bool(schema.get("conversations"))
    else:
        source.has_conversations = bool(named.answers) or has_messages(table, texts[0])
    _use_texts(source, texts, named.answers)
    if source.labels is None and not schema:
        used = [*source.inputs, *source.target, *source.structure, *needed.ignored]
        source.notes += unused_text_notes(table.grids, used)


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


def target_values(table: Table, target: list[str]) -> Array | None:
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
