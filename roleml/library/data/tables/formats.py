"""The cells of tables in each format: files, and the objects of pandas, polars, Arrow and Hugging Face."""

from __future__ import annotations

import json
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import extra, name_of, some
from roleml.library.data.tables.delimited import TextFile, read_delimited
from roleml.library.data.tables.grid import Chunk, Grid, Rows, chunk_rows, grid_of_rows, unique_names
from roleml.shared.suggestions import did_you_mean

__all__ = ["FORMATS", "as_cell", "grid_of", "is_frame", "suffix_of"]

Records = Iterator[tuple[int, Mapping[str, Any]]]


def suffix_of(path: Path) -> str:
    """Return the suffix that names the format of a file, such as `.csv` for `a.CSV.gz`."""
    return Path(path.name.lower().removesuffix(".gz")).suffix


def is_frame(value: Any) -> bool:
    """Tell whether an object is a table with named columns."""
    return isinstance(value, Mapping) or hasattr(value, "column_names") or hasattr(value, "columns")


def grid_of(table: Any, options: ReadOptions) -> Grid:
    """Return the cells of a file, an object with columns, or a list of rows.

    Raises:
        ValueError: the file does not have the format of its suffix.
    """
    if isinstance(table, Path):
        return FORMATS.get(suffix_of(table), read_delimited)(table, options)
    if isinstance(table, list):
        return _records("the table", lambda: enumerate(table, 1))
    return _frame(table)


def as_cell(value: Any) -> str:
    """Return a value as a CSV file would have it. Each item of a list ends with `|`."""
    if isinstance(value, list | tuple | set | np.ndarray):
        return "|".join(map(name_of, value)) + "|"
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    return "" if value is None else name_of(value).strip()


def _cells(values: Any) -> Any:
    """Return the values of a column as an array if they are numbers or vectors, or else as strings."""
    if not isinstance(values, list | tuple):
        values = np.asarray(values)
        if values.dtype.kind in "fiu":
            return values
    if isinstance(values[0], list | np.ndarray):
        try:
            vectors = np.array(list(values))
        except ValueError:  # lists of different lengths
            return list(map(as_cell, values))
        if vectors.dtype.kind in "fiu" and vectors.size:
            return vectors
    return list(map(as_cell, values))


def _numbered(blocks: Iterable[Sequence[Any]]) -> Iterator[Chunk]:
    line = 1
    for columns in blocks:
        if columns and (size := len(columns[0])):
            yield range(line, line + size), list(map(_cells, columns))
            line += size


def _frame(frame: Any) -> Grid:
    plain = isinstance(frame, Mapping)
    names = list(frame if plain else getattr(frame, "column_names", None) or frame.columns)
    sizes = {len(frame[name]) for name in names} if plain else {len(frame)}
    if len(sizes) != 1:
        raise ValueError(f"the columns {some(names)} have different lengths: {some(sorted(sizes))}")
    features = frame.features if hasattr(type(frame), "features") else {}  # of Hugging Face
    labels = {name: each.names for name, each in features.items() if hasattr(each, "names")}

    def block(rows: slice) -> list[Any]:
        if hasattr(frame, "iloc"):
            return [column for _, column in frame.iloc[rows].items()]  # not a dict
        found = {name: frame[name][rows] for name in names} if plain else frame[rows]
        for name, classes in labels.items():
            found[name] = [None if at is None or at < 0 else classes[at] for at in found[name]]
        return [found[name] for name in names]

    step = chunk_rows(len(names))
    slices = [slice(begin, begin + step) for begin in range(0, sizes.pop(), step)]
    grid = Grid("the table", unique_names(names), lambda: _numbered(map(block, slices)))
    types = zip(grid.names, getattr(frame, "dtypes", ()), strict=False)
    grid.categories = {name: [] for name, kind in types if str(kind).lower().startswith("categor")} | labels
    return grid


def _records(name: str, records: Callable[[], Records]) -> Grid:
    names = list({key: None for _, record in records() for key in _flat(record)})

    def chunks() -> Iterator[Chunk]:
        reading = records()
        while block := {line: _flat(record) for line, record in islice(reading, chunk_rows(len(names)))}:
            yield list(block), [_cells([record.get(key) for record in block.values()]) for key in names]

    return Grid(name, unique_names(names), chunks)


def _flat(record: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in record.items():
        found |= _flat(value, f"{prefix}{key}.") if isinstance(value, dict) else {f"{prefix}{key}": value}
    return found


def _json(path: Path, options: ReadOptions) -> Grid:
    file = TextFile(path, options.encoding)

    def parsed(text: str, line: int) -> Any:
        try:
            return json.loads(text.rstrip())
        except json.JSONDecodeError as error:
            raise ValueError(
                f"line {line + error.lineno - 1} of {path} is not JSON ({error.msg}); write an object on "
                "each line, or a list of objects"
            ) from error

    def records() -> Records:
        with closing(file.lines()) as lines:
            for number, text in enumerate(lines, 1):
                if not text.strip() or text.startswith("```"):
                    continue
                is_list = text.lstrip().startswith("[")
                found = parsed(text + "".join(lines), number) if is_list else [parsed(text, number)]
                for line, record in enumerate(found, number):
                    if not isinstance(record, dict):
                        raise ValueError(f"row {line} of {path} is not a JSON object")  # noqa: TRY004
                    yield line, record

    grid = _records(str(path), records)
    grid.notes += file.notes
    return grid


def _texts(path: Path, options: ReadOptions) -> Grid:
    """Return a text for each line, unless the file is a table, as Excel's "Unicode text" is."""
    file = TextFile(path, options.encoding)
    with closing(file.lines()) as lines:
        top = list(islice(filter(str.strip, lines), 20))
    tabs = 2 * sum("\t" in line.strip() for line in top) > len(top)
    if options.target or options.delimiter or (tabs and options.task != "text"):
        return read_delimited(path, options)

    def records() -> Records:
        return ((line, {"text": text}) for line, text in enumerate(file.lines(), 1) if text.strip())

    return _records(str(path), records)


def _parquet(path: Path, _: ReadOptions) -> Grid:
    arrow, parquet = extra("pyarrow", "tables", path), extra("pyarrow.parquet", "tables", path)

    def blocks() -> Iterator[Any]:
        """Yield the names of the columns, and then the rows in blocks."""
        try:
            with parquet.ParquetFile(path) as file:
                names = file.schema_arrow.empty_table().flatten().column_names
                yield names
                for batch in file.iter_batches(chunk_rows(len(names)), use_threads=False):
                    columns = arrow.Table.from_batches([batch]).flatten().columns
                    yield [
                        each.to_pylist() if arrow.types.is_dictionary(each.type) else each for each in columns
                    ]
        except (arrow.ArrowException, OSError) as error:
            raise ValueError(f"{path} cannot be read as Parquet: {error}") from error

    return Grid(str(path), unique_names(next(blocks())), lambda: _numbered(islice(blocks(), 1, None)))


def _workbook(path: Path, options: ReadOptions) -> Grid:
    excel = extra("openpyxl", "tables", path)

    def rows() -> Rows:
        try:
            book = excel.load_workbook(path, read_only=True, data_only=True)
        except (zipfile.BadZipFile, KeyError) as error:
            raise ValueError(f"{path} is not an Excel workbook, or it is damaged or encrypted") from error
        with closing(book):
            filled = [each.title for each in book.worksheets if any(map(any, each.values))]
            if options.sheet is None and len(filled) > 1:
                raise ValueError(f"{path} has the sheets {some(filled)}; choose one with 'sheet'")
            name = str(options.sheet or (filled or book.sheetnames)[0])
            if name not in book.sheetnames:
                raise ValueError(f"{path} has no sheet {name!r}{did_you_mean(name, book.sheetnames)}")
            width = book[name].max_column or 0
            book[name].reset_dimensions()  # some programs write wrong ones
            for line, row in enumerate(book[name].values, 1):
                if any(cells := list(map(as_cell, row))):
                    yield line, cells + [""] * (width - len(cells))

    return grid_of_rows(str(path), rows, options)


#: the reader for each suffix
FORMATS: dict[str, Callable[[Path, ReadOptions], Grid]] = {
    **dict.fromkeys((".csv", ".tsv", ".tab"), read_delimited),
    **dict.fromkeys((".jsonl", ".ndjson", ".json"), _json),
    **dict.fromkeys((".parquet", ".pq"), _parquet),
    **dict.fromkeys((".xlsx", ".xlsm"), _workbook),
    **dict.fromkeys((".txt", ".md"), _texts),
}
