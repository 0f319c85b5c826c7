"""The cells of tables in each format: files, and the objects of pandas, polars, Arrow and Hugging Face."""

from __future__ import annotations

import json
import math
import pickle
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from functools import partial
from itertools import compress, islice, repeat, takewhile
from pathlib import Path
from types import NoneType
from typing import Any
from urllib.parse import unquote

import numpy as np

from roleml.library.data.common.options import ReadOptions, columns_named, listed, schema_columns
from roleml.library.data.common.progress import Progress
from roleml.library.data.common.reader_tools import Array, SpooledArray, extra
from roleml.library.data.common.strings import key_of, name_of, some
from roleml.library.data.tables.cells import FEW_DISTINCT, SAMPLE_SIZE, Cells, Numbers
from roleml.library.data.tables.delimited import read_delimited
from roleml.library.data.tables.file_ends import Tail, open_text
from roleml.library.data.tables.grid import (
    Chunk,
    Grid,
    Rows,
    check_size,
    chunk_rows,
    grid_of_rows,
    unique_names,
)
from roleml.library.data.tables.json_rows import Records, flatten_record, json_records
from roleml.library.data.tables.values import TypedNumber
from roleml.library.data.tables.workbook import sheet_rows
from roleml.library.floors import floors

_NUMBER_TYPES = (float, int, np.floating, np.integer, Decimal)


def suffix_of(path: Path) -> str:
    """Return the suffix that names the format of a file, such as `.csv` for `a.CSV.gz`."""
    return Path(path.name.lower().removesuffix(".gz")).suffix


def is_frame(value: Any) -> bool:
    """Tell whether an object is a table with named columns."""
    return isinstance(value, Mapping) or hasattr(value, "column_names") or hasattr(value, "columns")


def columns_of(frame: Any) -> list[Any]:
    """Return the column names of a dict, or of a table of pandas, polars, Arrow or Hugging Face."""
    if isinstance(frame, Mapping):
        return list(frame)
    return list(getattr(frame, "column_names", None) or frame.columns)


def as_rows(samples: Any) -> Any:
    """Return a single row, which is a dict or a Series, in a list. Return other samples as they are."""
    if not isinstance(samples, Mapping) and not (hasattr(samples, "iloc") and samples.ndim == 1):
        return samples
    row = dict(samples.items())
    is_row = any(isinstance(each, str) or not hasattr(each, "__len__") for each in row.values())
    if is_row:
        return [row]
    return samples


def has_images(path: Path) -> bool:
    """Tell whether a Parquet file has a column of images, as Hugging Face marks it."""
    with _open_parquet(path) as file:
        metadata = (file.schema_arrow.metadata or {}).get(b"huggingface", b"")
    return bool(re.search(rb'"_type": ?"Image"', metadata))


def is_text_file(table: Any) -> bool:
    return isinstance(table, Path) and FORMATS.get(suffix_of(table)) not in (_read_parquet, _read_workbook)


def is_text_log(table: Any) -> bool:
    """Return True for a file with a row on each line, whose end can be read alone."""
    return is_text_file(table) and suffix_of(table) != ".json"


def grid_of(table: Any, options: ReadOptions, tail: Tail | None = None) -> Grid:
    """Open a table file, a data frame or a list of dicts, and return its column names and unparsed cells.

    `tail` asks for only the last rows, and needs a table that `is_text_log`.

    Raises:
        ValueError: the file does not have the format of its suffix.
    """
    if isinstance(table, Path):
        read = FORMATS.get(suffix_of(table), read_delimited)
        return read(table, options) if tail is None else read(table, options, tail)
    if isinstance(table, list):
        return _read_records("the table", lambda: enumerate(table, 1))
    return _read_frame(table, options)


def as_cell(value: Any) -> str:
    """Convert a Python value to the string that a CSV cell would have.

    None gives "", and `["a", "b"]` gives "a|b|". A number gives a `TypedNumber`, a string that is marked
    as numeric.
    """
    if isinstance(value, TypedNumber):
        return value
    if type(value) is str:
        return unicodedata.normalize("NFC", value).strip()
    is_number = isinstance(value, _NUMBER_TYPES) and not isinstance(value, bool | np.timedelta64)
    if is_number and (isinstance(value, int) or math.isfinite(value)):  # an int may be too large for a float
        return TypedNumber(name_of(value))
    if isinstance(value, list | tuple | set | np.ndarray):
        return "|".join(map(name_of, value)) + "|"
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:  # binary data are not a text or a category
            return ""
    if value is None:
        return ""
    return name_of(value).strip()


class _NumberCells(Cells):
    """Python's finite numbers, with None for missing ones. They become strings only on demand."""

    def __init__(self, values: Sequence[float | None], floats: Array) -> None:
        super().__init__()
        self._values = values
        self._floats = floats

    def __len__(self) -> int:
        return len(self._values)

    def strings(self) -> Sequence[str]:
        if not self._strings:
            cells = {value: as_cell(value) for value in set(self._values)}
            self._strings = list(map(cells.__getitem__, self._values))
        return self._strings

    def sample(self) -> Sequence[str]:
        return list(map(as_cell, self._values[:: max(1, len(self) // SAMPLE_SIZE)]))

    def _parse_numbers(self, missing_markers: frozenset[str]) -> Numbers | None:
        sample = list(dict.fromkeys(self.sample()))
        if len(sample) <= FEW_DISTINCT:
            return None
        one_of_each = {value is None: value for value in self._values}.values()
        return Numbers(self._floats, "", [*map(as_cell, one_of_each), *sample])


def _column_cells(values: Any) -> Any:
    """Return the values of a column as an array if they are numbers or vectors, or else as cells."""
    if "dictionary<" in str(getattr(values, "type", None) or getattr(values, "dtype", "")):
        # Arrow's conversion to NumPy gives a category to each missing value.
        if hasattr(values, "to_pylist"):
            values = values.to_pylist()
        else:
            values = values.tolist()
    if not isinstance(values, list | tuple):
        values = np.asarray(values)
        if values.dtype.kind in "fiu":
            return values
        if values.dtype.kind == "m":  # durations
            return values / np.timedelta64(1, "s")
    if {*map(type, values)} <= {int, float, NoneType}:
        with suppress(OverflowError):  # an int may be too large for a float
            floats = np.array(values, float) + 0.0  # the cell of -0.0 is "0"
            if all(values[at] is None for at in np.flatnonzero(~np.isfinite(floats))):
                return _NumberCells(values, floats)
    vectors = _stack_vectors(values)
    if vectors is None:
        return list(map(as_cell, values))
    return vectors


def _stack_vectors(values: Any) -> Array | None:
    """Stack a column whose cells are equally shaped lists of numbers into one array, with NaN for gaps.

    Return None for any other column.
    """

    def to_nested_lists(value: Any) -> Any:
        """Convert nested lists and object arrays to nested lists, with NaN in place of None."""
        is_nested = isinstance(value, list) or (isinstance(value, np.ndarray) and value.dtype == object)
        if is_nested:
            return list(map(to_nested_lists, value))
        if value is None:
            return np.nan
        return value

    gaps = (float, NoneType)  # pandas has NaN for a missing list
    if not isinstance(
        next((value for value in values if not isinstance(value, gaps)), None), list | np.ndarray
    ):
        return None
    present = [not isinstance(value, gaps) for value in values]
    try:
        vectors = np.array([to_nested_lists(value) for value in compress(values, present)])
    except ValueError:  # lists of different lengths
        return None
    if vectors.dtype.kind not in "fiu" or not vectors.size:
        return None
    stacked = np.full((len(values), *vectors.shape[1:]), np.nan)
    stacked[present] = vectors
    return stacked


def _number_chunks(blocks: Iterable[Sequence[Any]]) -> Iterator[Chunk]:
    """Yield `(row numbers, columns)` for each non-empty block of columns, counting rows from 1.

    Each column becomes a numeric array, `Cells`, or a list of strings.
    """
    line = 1
    for columns in blocks:
        if columns and len(columns[0]):
            size = len(columns[0])
            yield range(line, line + size), list(map(_column_cells, columns))
            line += size


def _class_labels(schema: Any, options: ReadOptions) -> dict[str, list[str]]:
    """Return the names of the classes that Hugging Face has written into an Arrow schema, by column."""
    try:
        features = json.loads(schema.metadata[b"huggingface"])["info"]["features"]
        labels = {
            name: list(map(str, feature["names"]))
            for name, feature in features.items()
            if isinstance(feature, dict) and feature.get("_type") == "ClassLabel"
        }
    except AttributeError, KeyError, TypeError, ValueError:  # another program has written the table
        return {}
    integer_columns = {feature.name for feature in schema if str(feature.type).startswith(("int", "uint"))}
    return {
        name: classes
        for name, classes in labels.items()
        if name in integer_columns and not _wants_numbers(name, classes, options)
    }


def _pandas_index_columns(schema: Any) -> list[Any]:
    """Return the columns of an Arrow schema in which pandas has stored its index."""
    return list((getattr(schema, "pandas_metadata", None) or {}).get("index_columns", ()))


def _time_zones(types: Iterable[Any], first_position: int = 0) -> dict[int, str]:
    """Return the value of `Grid.zones` for the column types of Arrow or polars."""
    zones = (getattr(kind, "tz", None) or getattr(kind, "time_zone", None) for kind in types)
    return {at: zone for at, zone in enumerate(zones, first_position) if zone and zone != "UTC"}


def _wants_numbers(column: str, classes: list[str], options: ReadOptions) -> bool:
    """Return True if a Hugging Face `ClassLabel` column should keep its integers, and not get the names
    `classes`.

    It should if the options, or a saved model's schema, treat it as numeric or list none of these names.
    """
    key = key_of(column)
    schema = options.schema or {}
    declarations = [
        entry
        for name, entry in [*(options.types or {}).items(), *(options.rename or {}).items()]
        if key_of(name) == key
    ]
    inputs = [entry for entry in schema.get("inputs", ()) if key_of(entry["name"]) == key]
    declarations += [entry.get("categories") or entry["kind"] for entry in inputs]
    if key in map(key_of, listed(options.target) or schema.get("target") or ["label", "labels"]):
        if "regression" in (options.task, schema.get("task")):
            declarations.append("number")
        else:
            declarations.append(options.classes or schema.get("classes"))
    return "number" in declarations or any(
        entry and isinstance(entry, list | Mapping) and set(classes).isdisjoint(map(name_of, entry))
        for entry in declarations
    )


def _class_names(numbers: Any, classes: Sequence[str], column: str) -> list[str | None]:
    """Replace class numbers by their names in `classes`, and None or Hugging Face's -1 by None.

    Raise ValueError, naming the `column`, for a number that is too large.
    """
    if hasattr(numbers, "to_pylist"):
        numbers = numbers.to_pylist()
    try:
        return [None if number is None or number < 0 else classes[number] for number in numbers]
    except IndexError:
        raise ValueError(
            f"the column {column!r} has a number that is not one of its {len(classes)} classes "
            f"({some(classes)}); correct the names of its ClassLabel"
        ) from None


def with_index(table: Any, names: Iterable[Any], *, dates: bool = False) -> Any:
    """Return a DataFrame with the index levels in `names` appended as ordinary columns.

    With `dates`, datetime levels are appended too. Anything but a pandas DataFrame is returned unchanged.
    """
    if not hasattr(table, "iloc") or not is_frame(table):
        return table
    wanted = set(map(key_of, names))
    for level in map(table.index.get_level_values, range(table.index.nlevels)):
        name = "index" if level.name is None else name_of(level.name)
        key = key_of(name)
        if (key in wanted or (dates and level.dtype.kind == "M")) and key not in map(key_of, table.columns):
            table = table.set_axis(table.columns.to_flat_index(), axis=1).assign(**{name: level})
    return table


def _read_frame(table: Any, options: ReadOptions) -> Grid:
    """Return the names and cells of a dict of columns, or a table of pandas, polars, Arrow or
    Hugging Face.
    """
    needs_dates = options.target is not False or bool(options.window)  # for `leaks`, or to order a series
    named = columns_named(vars(options), "read", "grouping") + schema_columns(options.schema)
    frame = with_index(table, named, dates=needs_dates)
    is_dict = isinstance(frame, Mapping)
    names = columns_of(frame)
    if is_dict:
        sizes = {len(frame[name]) for name in names}
    else:
        sizes = {len(frame)}
    if len(sizes) != 1:
        raise ValueError(f"the columns {some(names)} have different lengths: {some(sorted(sizes))}")
    check_size("the table", max(sizes), len(names))
    # of Hugging Face
    if hasattr(type(frame), "features"):
        features = frame.features
    else:
        features = {}
    labels = {name: each.names for name, each in features.items() if hasattr(each, "names")}
    if hasattr(type(frame), "schema") and not labels:  # of Arrow
        labels = _class_labels(frame.schema, options)

    def read_columns(rows: slice) -> list[Any]:
        """Return each column's values in a slice of rows, with Hugging Face's class numbers replaced by
        names.
        """
        if hasattr(frame, "iloc"):
            return [column for _, column in frame.iloc[rows].items()]  # not a dict
        if is_dict:
            columns = {name: frame[name][rows] for name in names}
        else:
            columns = frame[rows]
        return [
            _class_names(columns[name], labels[name], name) if name in labels else columns[name]
            for name in names
        ]

    step = chunk_rows(len(names))
    slices = [slice(begin, begin + step) for begin in range(0, sizes.pop(), step)]
    grid = Grid("the table", unique_names(names), lambda: _number_chunks(map(read_columns, slices)))
    if hasattr(type(frame), "schema"):
        index = _pandas_index_columns(frame.schema)
        grid.zones = _time_zones(
            frame.dtypes if hasattr(frame, "dtypes") else getattr(frame.schema, "types", ())
        )
    else:
        index = names[len(columns_of(table)) :]
    grid.index = [at for at, name in enumerate(names) if name in index]
    types = zip(grid.names, getattr(frame, "dtypes", ()), strict=False)
    grid.categories = {name: [] for name, kind in types if str(kind).lower().startswith("categor")} | labels
    return grid


def _read_records(name: str, records: Callable[[], Records], known: Iterable[str] = ()) -> Grid:
    """Build a table from rows that are dicts.

    Its columns are the `known` ones and all their keys, with nested dicts flattened. Each call of `records`
    yields `(line number, dict)` from the start. `name` names the table in messages.
    """
    keys = dict.fromkeys(known)
    for rows, (_, record) in enumerate(records(), 1):
        keys |= flatten_record(record)
        if rows % 1000 == 1:
            check_size(name, rows, len(keys), "at least ")
    names = list(keys)

    def chunks() -> Iterator[Chunk]:
        """Read the dict rows from the start, and yield `(line numbers, columns)` for each chunk of rows."""
        remaining = records()
        while block := {
            line: flatten_record(record) for line, record in islice(remaining, chunk_rows(len(names)))
        }:
            yield (
                list(block),
                [_column_cells([record.get(key) for record in block.values()]) for key in names],
            )

    return Grid(name, unique_names(names), chunks)


def _read_json(path: Path, options: ReadOptions, tail: Tail | None = None) -> Grid:
    """Return the column names and cells of a JSON or JSON Lines file."""
    file, end = open_text(path, options, tail)
    torn_lines: dict[int, bool] = {}
    records = partial(json_records, torn_lines=torn_lines if options.skips_bad_lines else None)
    if end is None:
        grid = _read_records(str(path), partial(records, file))
    else:
        lines_before, rows_before = end.count_before(1, None, ",")
        # a logger may omit the key of a dead sensor
        first_keys = (key for _, record in json_records(file, {}) for key in flatten_record(record))
        grid = _read_records(str(path), partial(records, end.text, first_line=lines_before + 1), first_keys)
        grid.rows_before = rows_before
    grid.torn_lines = torn_lines
    return grid


def _read_text_file(path: Path, options: ReadOptions, tail: Tail | None = None) -> Grid:
    """Read a `.txt` or `.md` file as a table with the single column "text", and a row for each line.

    Read it as CSV instead if `target` or `delimiter` is set, if most lines have tabs, as in Excel's
    "Unicode text", or if a trained model needs its columns.
    """
    file, _ = open_text(path, options, tail)
    with closing(file.lines()) as lines:
        first_lines = list(islice(filter(str.strip, lines), 20))
    has_tabs = 2 * sum("\t" in line.strip() for line in first_lines) > len(first_lines)
    if options.target or options.delimiter or (has_tabs and options.task != "text"):
        return read_delimited(path, options, tail)
    if first_lines and _is_table_for_model(first_lines[0], options):
        return read_delimited(path, options, tail)

    def records() -> Records:
        """Yield `(line number, {"text": line})` for each non-blank line of the file."""
        return ((line, {"text": text}) for line, text in enumerate(file.lines(), 1) if text.strip())

    return _read_records(str(path), records)


def _is_table_for_model(first_line: str, options: ReadOptions) -> bool:
    """Return True if a trained model needs the columns of a text file, and not its lines."""
    if floors().active:  # a submitted run must not turn a line of text into the names of columns
        return False
    needed = set(map(key_of, schema_columns(options.schema)))
    if not needed - {"text"}:
        return False
    if "text" not in {*needed, *map(key_of, options.rename or {})}:
        return True
    headings = {key_of(cell.strip().strip('"')) for cell in re.split("[,;|]", first_line)}
    return "text" in headings and len(headings) > 1


@contextmanager
def _open_parquet(path: Path) -> Iterator[Any]:
    """Open a `pyarrow.parquet.ParquetFile`, and turn any error in reading it into a ValueError."""
    arrow = extra("pyarrow", "tables", path)
    parquet = extra("pyarrow.parquet", "tables", path)
    try:
        with parquet.ParquetFile(path) as file:
            yield file
    except (arrow.ArrowException, OSError) as error:
        raise ValueError(f"{path} cannot be read as Parquet: {error}") from error


def _read_parquet(path: Path, options: ReadOptions) -> Grid:
    """Return the column names and cells of a Parquet file, including partition folders such as
    `site=north`.
    """
    arrow = extra("pyarrow", "tables", path)

    def flatten_structs(table: Any) -> Any:
        """Expand the struct columns of an Arrow table recursively into columns such as `address.city`."""
        if any(map(arrow.types.is_struct, table.schema.types)):
            return flatten_structs(table.flatten())
        return table

    def blocks() -> Iterator[Any]:
        """Yield the list of columns for each chunk of rows of the Parquet file, with partition
        columns first.
        """
        with _open_parquet(path) as file:
            for batch in file.iter_batches(chunk_rows(len(names)), use_threads=False):
                columns = flatten_structs(arrow.Table.from_batches([batch])).columns
                for at in (at for at, name in enumerate(names) if name in labels):
                    columns[at] = _class_names(columns[at], labels[names[at]], names[at])
                yield [[cell] * len(batch) for cell in partition.values()] + columns

    with _open_parquet(path) as file:
        flat_schema = flatten_structs(file.schema_arrow.empty_table()).schema
        names = flat_schema.names
        check_size(str(path), file.metadata.num_rows, len(names))
        labels = _class_labels(file.schema_arrow, options)
        index = _pandas_index_columns(file.schema_arrow)
    # a partitioned table has some columns only in the names of its folders, such as site=north
    folders = takewhile(lambda folder: "=" in folder.name, path.parents)
    pairs = (unquote(each.name).removesuffix("__HIVE_DEFAULT_PARTITION__").split("=", 1) for each in folders)
    partition = {name: cell for name, cell in pairs if name not in names}
    grid = Grid(str(path), unique_names([*partition, *names]), lambda: _number_chunks(blocks()))
    grid.categories = dict(labels)
    grid.zones = _time_zones(flat_schema.types, len(partition))
    grid.index = [at for at, name in enumerate([*partition, *names]) if name in index]
    return grid


def _read_workbook(path: Path, options: ReadOptions) -> Grid:
    """Return the column names and cells of one sheet of an Excel workbook."""
    notes: list[str] = []
    row_spans = []
    width = 0
    progress = Progress(str(path))
    with SpooledArray() as store:  # openpyxl is slow, so it reads the sheet once
        for line, values in sheet_rows(path, options.sheet, notes):
            cells = {at: as_cell(value) for at, value in values.items()}
            cells = {at: cell for at, cell in cells.items() if cell}
            if cells:
                row_spans.append(store.add(pickle.dumps((line, cells))))
                width = max(width, max(cells) + 1)
                progress.add(1)
        stored = store.array(np.uint8)
    check_size(str(path), len(row_spans), width)

    def rows() -> Rows:
        """Yield `(row number, cells)` for each non-empty row of the buffered sheet, padded to
        the full width.
        """
        for line, cells in (pickle.loads(stored[begin:end].data) for begin, end in row_spans):
            yield line, list(map(cells.get, range(width), repeat("")))

    grid = grid_of_rows(str(path), rows, options)
    for note in notes:
        grid.note(note)
    return grid


#: the reader for each suffix
FORMATS: dict[str, Callable[..., Grid]] = {
    **dict.fromkeys((".csv", ".tsv", ".tab"), read_delimited),
    **dict.fromkeys((".jsonl", ".ndjson", ".json"), _read_json),
    **dict.fromkeys((".parquet", ".pq"), _read_parquet),
    **dict.fromkeys((".xlsx", ".xlsm"), _read_workbook),
    **dict.fromkeys((".txt", ".md"), _read_text_file),
}
