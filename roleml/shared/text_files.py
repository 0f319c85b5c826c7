"""Text files that were written on another system."""

from __future__ import annotations

import re
from pathlib import Path

#: the words with which a spreadsheet marks a row of totals
TOTAL = re.compile(
    r"(?i:(grand |sub-?)?(totals?|totale|totaal|sum|summe|gesamt|mittelwert|合计|合計|итого)|average|mean):?"
)


def read_text(file: Path) -> str:
    """Return the text of a file in UTF-8, without any byte order mark.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is not such a text. The message names the line, but does not show any of it.
    """
    try:
        return file.read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError(
            f"{file} is not a text file in UTF-8 (line {undecodable_line(error)}); save it as UTF-8"
        ) from None


def undecodable_line(error: UnicodeDecodeError) -> int:
    """Return the number of the line at which the decoding of a whole file has failed."""
    return len(error.object[: error.start + 1].splitlines())


def check_encoding(name: str) -> None:
    """Raise ValueError unless Python has a text encoding with this name."""
    try:
        "\n".encode(name)
    except (LookupError, UnicodeError) as error:
        raise ValueError(f"expected an encoding such as cp1252 or utf-16, not {name!r}") from error
