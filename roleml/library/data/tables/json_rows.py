"""The rows of JSON files: an object on each line, or one document."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import closing
from types import NoneType
from typing import Any

from roleml.library.data.tables.text_file import TextFile

#: the number of each row, and its values by column
Records = Iterator[tuple[int, Mapping[str, Any]]]
_FLAT_TYPES = frozenset((str, int, float, bool, list, NoneType))


def flatten_record(record: Mapping[str, Any], prefix: str = "") -> Mapping[str, Any]:
    """Flatten nested dicts: `{"address": {"city": 1}}` gives `{"address.city": 1}`.

    Each key gets `prefix`.
    """
    if not prefix and _FLAT_TYPES.issuperset(map(type, record.values())) and {*map(type, record)} == {str}:
        return record
    columns: dict[str, Any] = {}
    for key, value in record.items():
        if isinstance(value, dict):
            columns |= flatten_record(value, f"{prefix}{key}.")
        else:
            columns[f"{prefix}{key}"] = value
    return columns


def json_records(file: TextFile, torn_lines: dict[int, bool] | None = None, first_line: int = 1) -> Records:
    """Yield `(row number, dict)` for each row of a JSON or JSON Lines file.

    Args:
        torn_lines: with `bad_lines: skip`, the place for `Grid.torn_lines`.
        first_line: the number of the first line of `file`.

    Raises:
        ValueError: the file is not JSON, or a row is not an object.
    """
    with closing(file.lines()) as lines:
        is_one_line = ".json" in file.path.suffixes and sum(1 for text in lines if text.strip()) == 1
    is_log = torn_lines is not None and first_line > 1
    with closing(file.lines()) as lines:
        for number, text in enumerate(lines, first_line):
            if not text.strip() or text.startswith("```"):
                continue
            is_document = is_one_line or text.lstrip().startswith("[") or text.strip() == "{"
            if torn_lines is not None and (is_log or not is_document):
                is_log = True
                yield number, _record_or_torn(text, number, torn_lines)
                continue
            if is_document:
                text += "".join(lines)
            try:
                value = json.loads(text.rstrip())
            except json.JSONDecodeError as error:
                raise ValueError(
                    f"line {number + error.lineno - 1} of {file.path} is not JSON ({error.msg}); write an "
                    "object on each line, or a list of objects"
                ) from error
            records = _document_rows(value) if is_document else [value]
            for line, record in enumerate(records, number):
                if not isinstance(record, dict):
                    raise ValueError(f"row {line} of {file.path} is not a JSON object")  # noqa: TRY004
                yield line, record


def _record_or_torn(text: str, line: int, torn_lines: dict[int, bool]) -> Mapping[str, Any]:
    """Return the object on a whole line. Any other line gives `{}`, and is added to `torn_lines`."""
    try:
        record = json.loads(text)
    except json.JSONDecodeError:
        record = None
    if isinstance(record, dict) and text.endswith(("\n", "\r")):
        return record
    torn_lines[line] = isinstance(record, dict)
    return {}


def _document_rows(document: Any) -> list[Any]:
    """Return the table rows in a parsed JSON document.

    It may be a list of rows, an object that contains such a list, or another layout of pandas' `to_json`.
    """
    if not isinstance(document, dict):
        if isinstance(document, list):
            return document
        return [document]
    values = list(document.values())
    lists = [value for value in values if isinstance(value, list)]
    tables = [value for value in lists if value and isinstance(value[0], dict)]
    if len(tables) == 1:
        return tables[0]
    if {"columns", "data"} <= document.keys() and len(lists) == len(values):
        return [dict(zip(document["columns"], row, strict=False)) for row in document["data"]]
    if len(lists) == len(values) and len(set(map(len, lists))) == 1:
        return [dict(zip(document, row, strict=True)) for row in zip(*lists, strict=True)]
    if values and all(isinstance(value, dict) for value in values):
        if all(map(str.isdecimal, document)) and not all(map(str.isdecimal, values[0])):
            return values  # by the numbers of the rows
        rows = {key: None for value in values for key in value}
        return [{name: column.get(key) for name, column in document.items()} for key in rows]
    return [document]
