"""The command line of bubblewrap, and the processes that it starts."""

from __future__ import annotations

import os
import shutil
import socket
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from roleml.hub.execution.sandbox.file_view import FileView
from roleml.shared.process_tree import descendants

#: The working directory of bubblewrap itself. In a run's folder, it could load a library of that run.
START_FOLDER = "/"
#: `--unshare-all` alone would go on without a user namespace, and would leave root its capabilities.
_ISOLATION = ("--unshare-all", "--unshare-user", "--cap-drop", "ALL", "--die-with-parent")


@dataclass(frozen=True)
class Command:
    """A command that must start in `START_FOLDER`, and in a new session, so that it has no terminal."""

    words: list[str]
    #: the file descriptors that it must inherit
    descriptors: list[int]


def find_bubblewrap() -> str:
    """Return the path of `bwrap`, from PATH or from beside this Python. Raises FileNotFoundError."""
    folders = [*filter(os.path.isabs, os.get_exec_path()), os.path.dirname(sys.executable)]
    program = shutil.which("bwrap", path=os.pathsep.join(folders))
    if program is None:
        raise FileNotFoundError("the program bwrap is not installed")
    return program


def confined(words: Sequence[str], view: FileView, folder: Path, resources: ExitStack) -> Command:
    """Return a command that runs `words` in `folder`, with no network, and with only the files of `view`.

    `resources` closes the command's descriptors. Raises OSError.
    """
    arguments = [find_bubblewrap(), *_ISOLATION, *view.arguments()]
    descriptors = []
    for path, text in _system_files().items():
        if not view.shows(Path(path)):
            reading, writing = os.pipe()
            resources.callback(os.close, reading)
            with os.fdopen(writing, "wb") as pipe:
                pipe.write(os.fsencode(text))
            arguments += ["--ro-bind-data", str(reading), path]
            descriptors.append(reading)
    return Command([*arguments, "--remount-ro", "/", "--chdir", str(folder), "--", *words], descriptors)


def confined_pid(pid: int) -> int:
    """Return the id of the command that the bubblewrap with this id runs, since that passes no signal on.

    Before the command has started, return `pid`.
    """
    for each in sorted(descendants([pid])):
        with suppress(OSError):
            status = Path(f"/proc/{each}/status").read_bytes().splitlines()
            if any(line.startswith(b"NSpid:") and line.split()[-1] == b"2" for line in status):
                return each
    return pid


def _system_files() -> dict[str, str]:
    """Return the texts of the files that libraries expect, without the machine's other users and hosts."""
    import pwd  # a user on Windows imports this module too

    user = ""
    with suppress(KeyError):  # the user of a container may have no name
        entry = pwd.getpwuid(os.getuid())
        user = f"{entry.pw_name}:x:{entry.pw_uid}:{entry.pw_gid}::{entry.pw_dir}:/bin/sh\n"
    return {
        "/etc/passwd": user,
        "/etc/hosts": f"127.0.0.1 localhost {socket.gethostname()}\n",
        "/etc/nsswitch.conf": "passwd: files\nhosts: files\n",
    }
