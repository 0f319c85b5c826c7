"""The rows of JSON files: an object on each line, or one document."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

from roleml.library.data.tables.delimited import TextFile

__all__ = ["Records", "flat", "json_records"]

#: the number of each row, and its values by column
Records = Iterator[tuple[int, Mapping[str, Any]]]


def flat(record: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return a row whose nested objects are columns such as `address.city`."""
    found: dict[str, Any] = {}
    for key, value in record.items():
        if isinstance(value, dict):
            found |= flat(value, f"{prefix}{key}.")
        else:
            found[f"{prefix}{key}"] = value
    return found


def json_records(file: TextFile) -> Records:
    """Yield the rows of a file. Raises ValueError if it is not JSON, or a row is not an object."""
    with closing(file.lines()) as lines:
        alone = ".json" in file.path.suffixes and sum(1 for text in lines if text.strip()) == 1
    with closing(file.lines()) as lines:
        for number, text in enumerate(lines, 1):
            if not text.strip() or text.startswith("```"):
                continue
            whole = alone or text.lstrip().startswith("[") or text.strip() == "{"
            if whole:
                text += "".join(lines)
            try:
                found = json.loads(text.rstrip())
            except json.JSONDecodeError as error:
                raise ValueError(
                    f"line {number + error.lineno - 1} of {file.path} is not JSON ({error.msg}); write an "
                    "object on each line, or a list of objects"
                ) from error
            records = _rows_of(found) if whole else [found]
            for line, record in enumerate(records, number):
                if not isinstance(record, dict):
                    raise ValueError(f"row {line} of {file.path} is not a JSON object")  # noqa: TRY004
                yield line, record


def _rows_of(document: Any) -> list[Any]:
    """Return the rows of a document: a list, a list in an object, or the other forms that pandas writes."""
    if not isinstance(document, dict):
        if isinstance(document, list):
            return document
        return [document]
    values = list(document.values())
    lists = [each for each in values if isinstance(each, list)]
    tables = [each for each in lists if each and isinstance(each[0], dict)]
    if len(tables) == 1:
        return tables[0]
    if {"columns", "data"} <= document.keys() and len(lists) == len(values):
        return [dict(zip(document["columns"], row, strict=False)) for row in document["data"]]
    if len(lists) == len(values) and len(set(map(len, lists))) == 1:
        return [dict(zip(document, row, strict=True)) for row in zip(*lists, strict=True)]
    if values and all(isinstance(each, dict) for each in values):
        if all(map(str.isdecimal, document)) and not all(map(str.isdecimal, values[0])):
            return values  # by the numbers of the rows
        rows = {key: None for each in values for key in each}
        return [{name: column.get(key) for name, column in document.items()} for key in rows]
    return [document]
