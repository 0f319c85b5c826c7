"""The password file. It has a line ``user:password`` for each actor, and only its owner can read it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from roleml.shared.replacing import replace_secret
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError


def read_passwords(file: Path) -> dict[str, str]:
    """Return the passwords by user, or an empty dict if there is no file.

    Raises:
        CommandError: the file cannot be read, or has another format.
    """
    try:
        lines = read_text(file).splitlines()
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as e:
        raise CommandError(f"cannot read --users {file}: {e}") from e
    found: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        user, separator, password = line.partition(":")
        if not (separator and user and password):
            raise CommandError(f"{file}:{number}: expected user:password")
        found[user] = password
    return found


def write_passwords(file: Path, passwords: Mapping[str, str]) -> None:
    """Replace the whole file. Other users cannot read it at any time.

    Raises:
        CommandError: the file cannot be written.
    """
    text = "".join(f"{user}:{password}\n" for user, password in passwords.items())
    try:
        replace_secret(file, text.encode())
    except OSError as e:
        raise CommandError(f"cannot write --users {file}: {e.strerror}") from e
