"""The columns of a table that the options name, their types, and the columns that have to be read."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.strings import key_of, some, without
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.group_columns import repeating_identifiers
from roleml.library.data.tables.renaming import rename
from roleml.library.data.tables.table import unify_column_names
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

#: the names of a column that may assign each row to a split
SPLIT_NAMES = ("split", "part", "set", "subset")


class Header:
    """The column names of some grids. Creating it renames their columns, so that all spell them alike.

    Raises:
        ValueError: the table has no columns.
    """

    def __init__(self, grids: Sequence[Grid], options: ReadOptions) -> None:
        self.grids = grids
        written = [name for grid in grids for name in grid.names]
        self.notes = rename(grids, options.rename or {})
        schema_target = (options.schema or {}).get("target", ())
        self.names = unify_column_names(grids, [*_schema_kinds(options), *schema_target])
        if not self.names:
            raise ValueError(f"{grids[0].name} is empty")
        renamed = (name for grid in grids for name in grid.names)
        #: each column's name before the option `rename`
        self.written_names = dict(zip(renamed, written, strict=True))
        self._spelling = {key_of(name): name for name in self.names} | {name: name for name in self.names}

    def __contains__(self, name: object) -> bool:
        return key_of(name) in self._spelling

    def resolve(self, option: str, value: Any) -> list[str]:
        """Return the table's own spelling of each column that an option's `value` names.

        Raise ValueError, naming the `option`, if the table has no such column.
        """
        spelling = self._spelling
        matches = {str(name): spelling.get(name) or spelling.get(key_of(name)) for name in listed(value)}
        for name in (name for name in matches if not matches[name]):
            who = "the model needs" if option == "schema" else f"{option!r} names"
            hint = did_you_mean(name, self.names) or f"; it has {some(self.names)}"
            several = [each.strip() for each in name.split(",")]
            if option in ("text", "target") and all(each in self for each in several):
                hint = f"; for several columns, write the list '[{', '.join(several)}]'"
            raise ValueError(f"{self.grids[0].name} has no column {name!r}, which {who}{hint}")
        return list(filter(None, matches.values()))


@dataclass(frozen=True, kw_only=True)
class NamedColumns:
    """The columns that the options or a schema name, in the table's spelling. Each list may be empty."""

    by: list[str]
    target: list[str]
    group: list[str]
    time: list[str]
    series: list[str]
    #: the column of the option `anomalies`
    marks: list[str]
    text: list[str]
    #: the target, if it has the answers that a language model learns
    answers: list[str]
    files: list[str]
    inputs: list[str]


def find_named_columns(header: Header, pieces: Sequence[Piece], options: ReadOptions) -> NamedColumns:
    """Look up the columns that the options name. Raise ValueError if one is absent, or has two purposes."""
    schema = options.schema or {}
    clients_are_files = options.by in ("file", "folder") and pieces[0].client
    by = header.resolve("by", None if clients_are_files else options.by)
    if options.target is None:
        target = header.resolve("schema", schema.get("target"))
    else:
        target = header.resolve("target", options.target)
    groups_are_files = clients_are_files and options.group == options.by
    group = header.resolve("group", None if groups_are_files else options.group)
    time = header.resolve("time_column", options.time_column)
    series_are_files = options.series == "file" and "file" not in header
    series = header.resolve("series", None if series_are_files else options.series)
    marks = header.resolve("anomalies", options.anomalies)
    for option, columns in (("group", group), ("time_column", time), ("series", series)):
        if set(columns) & set(target):
            raise option_error(option, "names the target; choose another column")
    text = header.resolve("text", options.text)
    answers = target if is_language_task(options) and (not schema or schema.get("conversations")) else []
    if len(answers) > 1 or set(answers) & set(text):
        raise option_error("target", "needs one column with the answers, which is not a part of 'text'")
    files = header.resolve("files", options.files)
    schema_inputs = header.resolve("schema", list(_schema_kinds(options)))
    return NamedColumns(
        by=by,
        target=target,
        group=group,
        time=time,
        series=series,
        marks=marks,
        text=text,
        answers=answers,
        files=files,
        inputs=schema_inputs or text or files or header.resolve("columns", options.columns),
    )


def is_language_task(options: ReadOptions) -> bool:
    """Return True if the schema, or else the option `task`, says that the model learns texts."""
    return ((options.schema or {}).get("task") or options.task) == "text"


def _schema_kinds(options: ReadOptions) -> dict[str, str]:
    """Return the type of each input in the option `schema`, by its name."""
    return {each["name"]: each["kind"] for each in (options.schema or {}).get("inputs", ())}


def fixed_kinds(header: Header, named: NamedColumns, options: ReadOptions) -> dict[str, str]:
    """Return the column types that need no guess. Raise ValueError for an invalid `types` or `valid`."""
    # Later entries override earlier ones.
    kinds = {name: "category" for grid in header.grids for name in grid.categories}
    kinds |= dict.fromkeys(without(named.group + named.series, named.inputs + named.time), "category")
    for name, kind in (options.types or {}).items():
        if isinstance(kind, str) and kind not in ("number", "date", "category", "text"):
            raise option_error("types", f"has {kind!r} for {name!r}; write number, date, category or a list")
        kinds[header.resolve("types", name)[0]] = kind if isinstance(kind, str) else "category"
    kinds |= {name: kind for name, kind in _schema_kinds(options).items() if kind != "vector"}
    kinds |= dict.fromkeys(named.text + named.files + named.answers, "text")
    if header.names == ["text"]:
        kinds["text"] = "text"
    kinds |= dict.fromkeys(named.by, "category")
    # New samples may lack a column, such as the target. `input_warnings` compares the names with a schema.
    ranged = [name for name in options.valid or () if not options.schema or name in header]
    structure = named.group + named.time + named.series + named.marks
    for name in header.resolve("valid", ranged):
        if kinds.setdefault(name, "number") != "number" or name in structure:
            raise option_error(
                "valid", f"has {name!r}, which is not an input or target of numbers; remove it"
            )
    return kinds


@dataclass(frozen=True, kw_only=True)
class NeededColumns:
    """The columns that are read, and the reasons why some of them are, although no option names them."""

    names: list[str]
    #: the names in the option `ignore`, except for the columns that a site withholds
    ignored: list[str]
    #: the columns that may assign each row to a split
    splits: list[str]
    #: ignored identifiers that repeat. One of them may be the `group`, although the model does not get it.
    identifiers: list[str]
    #: the columns among which only their cells tell the time of a series
    may_be_time: list[str]
    #: the columns of `group` and `time_column`, unless they may be inputs too
    only_splitting: list[str]


def find_needed_columns(header: Header, named: NamedColumns, options: ReadOptions) -> NeededColumns:
    """Choose the columns to read. Raise ValueError if `ignore` names an absent column, or an input."""
    names = header.names
    splits = [name for name in names if key_of(name) in SPLIT_NAMES]
    withheld = {key_of(name) for grid in header.grids for name in grid.withheld} - set(map(key_of, names))
    to_ignore = [name for name in listed(options.ignore) if key_of(name) not in withheld]
    ignored = set() if _schema_kinds(options) else set(header.resolve("ignore", to_ignore))
    may_be_time: list[str] = []
    if named.inputs and (named.target or options.target is False):
        if options.window and not named.time:
            ignored_keys = set(map(key_of, to_ignore))  # with a schema, `ignored` is empty
            unnamed = without(names, [*named.inputs, *named.target, *splits])
            may_be_time = [name for name in unnamed if key_of(name) not in ignored_keys]
        ignored.update(without(names, named.inputs + splits + may_be_time))
    unread = ignored - {*named.by, *named.target, *named.group, *named.time, *named.series, *named.marks}
    identifiers = [] if options.target is False else repeating_identifiers(header.grids, unread)
    unread -= set(identifiers)
    for name in sorted(unread.intersection(named.inputs)):
        raise option_error("ignore", f"has {name!r}, which another option names as an input; remove one")
    may_be_inputs = without(named.inputs + named.time, ignored)
    return NeededColumns(
        names=without(names, unread),
        ignored=to_ignore,
        splits=splits,
        identifiers=identifiers,
        may_be_time=may_be_time,
        only_splitting=without(named.group + named.time, may_be_inputs),
    )
