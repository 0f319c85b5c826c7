"""Text files that were written on another system."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

#: the words with which a spreadsheet marks a row of totals
TOTAL = re.compile(
    r"(?i:(grand |sub-?)?(totals?|totale|totaal|sum|summe|gesamt|mittelwert|合计|合計|итого)|average|mean):?"
)


def read_text(file: Path) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 with a byte order mark, as Windows writes it.

    The mark is not a part of the text.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is not such a text. The message does not show any of it.
    """
    try:
        return decoded(file.read_bytes())
    except UnicodeDecodeError:
        raise ValueError(f"{file} is not a text file in UTF-8") from None


def decoded(content: bytes) -> str:
    """Work like `read_text` for the content of a file. Raises UnicodeDecodeError, which has the position."""
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_wide else "utf-8-sig")
