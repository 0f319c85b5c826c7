"""The format number of the files that a hub, a site or a user stores.

Each such file, and each line of a record, is a mapping that may have the key `format`. A mapping without that
key has format 1. Invitations, files of settings and `keys.json` are written without it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.shared.usage import CommandError

FORMAT = 1


def checked_content(stored: Any, place: object) -> Any:
    """Return stored content without its format number, if this version can read that format.

    Content that is not a mapping is returned as it is, so that its reader reports it as damaged.

    Args:
        stored: the decoded content.
        place: its file, or other words that name it in the error.

    Raises:
        CommandError: the format is unknown. The caller must then neither use nor replace the file.
    """
    if not isinstance(stored, Mapping) or "format" not in stored:
        return stored
    number = stored["format"]
    if type(number) is not int or number != FORMAT:
        raise CommandError(
            f"{place} has format {number!r}, and this version of RoleML reads only format {FORMAT}; "
            "install the later version that has written it"
        )
    return {key: value for key, value in stored.items() if key != "format"}
