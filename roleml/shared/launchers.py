"""Launchers, such as `torchrun` and `srun`: their command lines."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from roleml.shared.errors import option_error

#: The variable with a site's launcher for scripts. It is empty if the site has none, and unset elsewhere.
SITE_LAUNCHER = "ROLEML_SITE_LAUNCHER"


def launcher_command(launcher: str, search_path: str | None = None, folder: Path = Path()) -> list[str]:
    """Split a launcher into words as a shell does, and make its program an absolute path.

    The program is looked up in `search_path`, which is PATH by default, and then beside this Python. A
    relative path starts at `folder`.

    Raises:
        ValueError: the launcher is empty or has an open quote, or its program does not exist.
    """
    words = shlex.shlex(launcher, posix=True)
    words.whitespace_split = True
    words.commenters = ""
    if os.sep == "\\":
        words.escape = ""
    try:
        name, *arguments = words
    except ValueError as error:
        raise option_error("launcher", f"is {launcher!r}; write a command, and close its quotes") from error
    name = os.path.expanduser(name)
    if os.path.dirname(name):
        name = os.path.abspath(folder / name)
    program = shutil.which(name, path=search_path) or shutil.which(name, path=os.path.dirname(sys.executable))
    if program is None:
        raise option_error("launcher", f"needs the program {name!r}; install it, or write its full path")
    return [os.path.abspath(program), *arguments]
