"""The error for a request that its user must correct, such as a file that cannot be read."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from roleml.shared.errors import RoleMLError
from roleml.shared.printable import printable, without_passwords
from roleml.shared.tracebacks import own_frames

INTERRUPTED = 130
"""The exit code that shells report for a program that was ended by SIGINT."""


class CommandError(RoleMLError):
    """A command cannot do what was requested. The text says how to correct it, and the exit code is 2.

    If the error repeats another one, `of`, it refers to the documentation of that one.
    """

    code = "RML-L001"

    def __init__(self, text: str, *, of: BaseException | None = None) -> None:
        super().__init__(without_passwords(text))
        if isinstance(of, RoleMLError):
            self.__notes__ = list(of.__notes__)


@contextlib.contextmanager
def reading(path: str | os.PathLike[str]) -> Iterator[None]:
    """Raise CommandError if a configuration file cannot be read within the context."""
    from roleml.shared.yaml_files import YAMLError, similar_file  # not needed by `roleml --help`

    try:
        yield
    except (YAMLError, TypeError) as error:
        raise CommandError(str(error), of=error) from error
    except FileNotFoundError as error:
        raise CommandError(f"{path}: {error.strerror}{similar_file(Path(path))}") from error
    except IsADirectoryError as error:
        raise CommandError(f"{path} is a folder; name a configuration file instead") from error
    except OSError as error:
        raise CommandError(f"{path} cannot be read: {error.strerror}") from error


def notes(error: BaseException) -> list[str]:
    """Return the lines to show below an error: its place in the user's code, and its documentation."""
    texts = dict.fromkeys(["\n".join(own_frames(error)), *getattr(error, "__notes__", [])])
    return [f"  {printable(text, indent='  ')}" for text in texts if text]
