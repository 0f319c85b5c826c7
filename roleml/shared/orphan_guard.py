"""A process that ends other programs when their parent dies, even by SIGKILL. It needs POSIX.

The guard reads from a pipe, which the system closes when the parent ends. Each line is the id of a process
that has started, or the negative id of one that has ended.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from roleml.shared.process_tree import descendants, end_processes

#: A new process reports its own id, since its parent might die before it could. Then it becomes the program.
_REPORT_AND_RUN = """\
import os, signal, sys
pipe = int(sys.argv[1])
try:
    os.write(pipe, b"%d\\n" % os.getpid())
except BrokenPipeError:  # somebody has ended the guard
    pass
os.close(pipe)
for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
    signal.signal(number, signal.SIG_DFL)
try:
    os.execv(sys.argv[2], sys.argv[2:])
except OSError as error:
    sys.exit(f"cannot start {sys.argv[2]}: {error.strerror}")
"""

#: The guard imports its parent's RoleML. That may be in site-packages, which must follow the standard library
#: on Python's path.
_IMPORT_AND_GUARD = """\
import sys
folder, timeout_s = sys.argv[1:]
sys.path[:] = [*filter(None, sys.path), folder]
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
spec = PathFinder.find_spec("roleml", [folder])
sys.modules["roleml"] = package = module_from_spec(spec)
spec.loader.exec_module(package)
from roleml.shared.orphan_guard import _guard
_guard(float(timeout_s))
"""


class OrphanGuard:
    """The parent's handle of a guard. Orphans get SIGTERM, and are killed after `timeout_s`.

    Raises:
        OSError: the guard's process cannot be created.
    """

    def __init__(self, timeout_s: float) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", _IMPORT_AND_GUARD, str(Path(__file__).parents[2]), str(timeout_s)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            cwd="/",  # so that a relative PYTHONPATH finds none of the user's modules
            start_new_session=True,  # so that the signals of a terminal spare it
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        #: the descriptor that each guarded process must inherit
        self.descriptor = self._pipe.fileno()

    def guarded(self, command: Sequence[str]) -> list[str]:
        """Return a command that runs this one under the guard. The program must be given by its path."""
        return [sys.executable, "-I", "-S", "-c", _REPORT_AND_RUN, str(self.descriptor), *command]

    def forget(self, pid: int) -> None:
        """Tell the guard that a process has ended, since the system may reuse its id."""
        with suppress(BrokenPipeError):  # somebody has ended the guard
            os.write(self.descriptor, b"%d\n" % -pid)

    def close(self) -> None:
        """End the guard. Call this when the guarded processes have ended."""
        self._process.kill()
        self._process.wait()
        self._pipe.close()


def _guard(timeout_s: float) -> None:
    running: set[int] = set()
    for pid in map(int, sys.stdin):
        if pid > 0:
            running.add(pid)
        else:
            running.discard(-pid)
    below = descendants(running)  # a shell script would leave them running
    end_processes(running, timeout_s)
    end_processes(below, timeout_s)
