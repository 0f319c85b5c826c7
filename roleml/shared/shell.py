"""Commands that a user can copy into this system's shell: a POSIX shell, or PowerShell and cmd.exe."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable

from roleml.shared.posix import has_posix

_PLAIN_ON_WINDOWS = re.compile(r"[\w+=:./\\-]+")
#: PowerShell interprets these within double quotes. cmd.exe passes on the backtick that escapes them.
_ACTIVE_IN_POWERSHELL = "[$`“”„]"
_WORD_ON_WINDOWS = re.compile(r'"((?:[^"]|"")*)"|(\S+)')


def quote_word(word: str) -> str:
    """Return a word with the quotes that the shell needs to pass it on as one argument."""
    if has_posix():
        return shlex.quote(word)
    if _PLAIN_ON_WINDOWS.fullmatch(word):
        return word
    # A program takes the backslashes before a quote for escapes. cmd.exe knows no single quotes.
    escaped = re.sub(r'(\\+)(?="|\Z)', r"\1\1", word)
    return _in_double_quotes(escaped)


def quote_path(path: str | os.PathLike[str]) -> str:
    """Return a path as one argument of a command."""
    return quote_word(os.fspath(path))


def join_words(words: Iterable[str]) -> str:
    """Return the command with these words."""
    return " ".join(map(quote_word, words))


def split_command(command: str) -> list[str]:
    """Return the words of a command that `join_words` has made."""
    if has_posix():
        return shlex.split(command)
    return [plain or _unescape(quoted) for quoted, plain in _WORD_ON_WINDOWS.findall(command)]


def set_variable(name: str, value: str) -> str:
    """Return the assignment of an environment variable. On Windows, it is for PowerShell."""
    if has_posix():
        return f"{name}={shlex.quote(value)}"
    return f"$env:{name}={_in_double_quotes(value)}"


def with_variable(name: str, value: str, command: str) -> str:
    """Return a command that runs with an environment variable. On Windows, it is for PowerShell."""
    separator = " " if has_posix() else "; "
    return f"{set_variable(name, value)}{separator}{command}"


def _in_double_quotes(text: str) -> str:
    escaped = re.sub(_ACTIVE_IN_POWERSHELL, r"`\g<0>", text).replace('"', '""')
    return f'"{escaped}"'


def _unescape(quoted: str) -> str:
    text = re.sub(f"`({_ACTIVE_IN_POWERSHELL})", r"\1", quoted.replace('""', '"'))
    return re.sub(r'(\\+)\1(?="|\Z)', r"\1", text)
