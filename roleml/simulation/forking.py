"""Forking: the check that it is safe, and the separation of a forked child from its parent.

A forked child has its parent's imports and data at once. But it has none of the other threads, whose locks
may stay locked forever, and it shares all open files. So this module asks Linux for the threads and files of
the process, and allows a fork only if none of them can do harm. An initialised GPU has both.
"""

from __future__ import annotations

import ctypes
import gc
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from roleml.core.actor import rng_state
from roleml.runs.lock import LOCK
from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool
from roleml.shared.fork_server.server import fork
from roleml.shared.forks import is_forked_after_run
from roleml.shared.paths import exists
from roleml.simulation.module_generators import find_module_generator

#: With the value 0, this environment variable forbids forking.
FORK_VARIABLE = "ROLEML_FORK"

_PROCESS = Path("/proc/self")
#: These libraries document that they do not work in a forked process.
_UNFORKABLE_MODULES = ("jax", "tensorflow")
#: Importing pandas or pyarrow starts this thread. jemalloc takes its locks before each fork.
_ALLOCATOR_THREAD = "jemalloc_bg_thd"
_STATELESS_DEVICES = ("/dev/null", "/dev/random", "/dev/urandom")
_OPENMP_LIBRARY = re.compile(r" (/.*/lib(?:gomp|iomp5|omp)(?:-\w+)?\.so[.\d]*)$", re.MULTILINE)
_OMP_PAUSE_SOFT = 1
#: The time in which threads that were told to end must disappear.
_THREAD_END_S = 0.25

#: The parent's standard streams, in a child. Their destructors would close the child's descriptors.
_inherited_streams: list[object] = []


def obstacle_to_any_fork() -> str | None:
    """Return the reason why this system, the user or an imported library forbids forks, or None."""
    if os.environ.get(FORK_VARIABLE) == "0":
        return f"{FORK_VARIABLE} is 0"
    if sys.platform != "linux" or not exists(_PROCESS):
        return "only Linux can tell whether forking is safe"
    for module in _UNFORKABLE_MODULES:
        if module in sys.modules:
            return f"{module} is imported"
    return None


def prepare_for_fork(keep: Collection[int] = ()) -> str | None:
    """End the idle threads of this process. Return the reason why it must not fork, or None if it may.

    The thread pools of RoleML, OpenMP and OpenBLAS start new threads when they are needed again.

    Args:
        keep: open descriptors that a child may inherit.
    """
    if obstacle := obstacle_to_any_fork():
        return obstacle
    if is_forked_after_run():  # OpenMP would wait forever for the end of its inherited threads
        return "this process is itself a fork"
    for descriptor, target in _open_descriptors().items():
        if descriptor in keep:
            continue
        if not _is_private_after_reopening(descriptor, target) and not _is_dispensable(descriptor, target):
            return f"{target} is open"
    shared_clock().end_idle_thread()
    shared_pool().end_idle_threads()
    for thread in threading.enumerate():
        if thread is not threading.main_thread():
            return f"the thread {thread.name} is running"
    variable = find_module_generator()
    if variable is not None:
        return f"{variable} holds a random generator, whose numbers each fork would repeat"
    if not _end_native_threads():
        return "a native library has threads"
    return None


def detach_from_parent(stdout: int, stderr: int, keep: Collection[int]) -> None:
    """Give a forked child its own session, signal handlers, files and random numbers.

    The child must end with `os._exit`, which skips the parent's exit handlers.

    Args:
        stdout, stderr: the descriptors for the child's output.
        keep: further descriptors that were opened for this child.
    """
    gc.freeze()  # a collection would copy the inherited memory, and finalise the parent's garbage
    os.setsid()  # Ctrl-C is for the parent, which stops its children
    signal.set_wakeup_fd(-1)
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    sys.settrace(None)  # a debugger has no terminal here

    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    _replace_descriptor(0, os.devnull)
    for descriptor, target in _open_descriptors().items():
        if _is_private_after_reopening(descriptor, target):
            offset = os.lseek(descriptor, 0, os.SEEK_CUR)
            _replace_descriptor(descriptor, f"{_PROCESS}/fd/{descriptor}")
            os.lseek(descriptor, offset, os.SEEK_SET)
        elif descriptor not in keep:
            _replace_descriptor(descriptor, os.devnull)  # not closed, since an object still has its number
    _inherited_streams.extend([sys.stdin, sys.stdout, sys.stderr])
    sys.stdin = os.fdopen(0, encoding="utf-8", closefd=False)
    sys.stdout = os.fdopen(1, "w", encoding="utf-8", closefd=False)
    sys.stderr = os.fdopen(2, "w", encoding="utf-8", closefd=False)
    rng_state.seed(os.urandom(16).hex())


def has_files_open_for_writing() -> bool:
    """Return True if this process can write to a file or pipe, apart from its standard streams."""
    return any(
        not target.startswith("socket:") and not _is_private_after_reopening(descriptor, target)
        for descriptor, target in _open_descriptors().items()
    )


def _open_descriptors() -> dict[int, str]:
    """Map each open descriptor to its path, except the standard streams and devices like /dev/null."""
    targets = {}
    for link in (_PROCESS / "fd").iterdir():
        with suppress(FileNotFoundError):  # the listing itself had a descriptor
            target = os.readlink(link)
            if int(link.name) > 2 and target not in _STATELESS_DEVICES:
                targets[int(link.name)] = target
    return targets


def _is_private_after_reopening(descriptor: int, target: str) -> bool:
    """Return True for a file that is only read, so that a child just needs its own offset in it."""
    import fcntl  # Windows lacks it, and imports this module too

    link = f"{_PROCESS}/fd/{descriptor}"
    if not os.path.isfile(link) or not os.access(link, os.R_OK):
        return False
    try:
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            return True
    except OSError:  # another thread has closed it
        return False
    # A large table or model is a finished temporary file, which no map writes to: see `SpooledArray`.
    modes = {line.split()[1] for line in _memory_map().splitlines() if line.endswith(target)}
    return target.endswith(" (deleted)") and bool(modes) and modes <= {"r--s", "rw-p"}


def _is_dispensable(descriptor: int, target: str) -> bool:
    """Return True for a descriptor that no child uses: a run's lock, or a pipe or terminal of the shell."""
    if os.path.basename(target) == LOCK:
        return True
    try:
        is_from_shell = os.get_inheritable(descriptor)  # Python's own descriptors are not inheritable
    except OSError:  # another thread has closed it
        return True
    return is_from_shell and (target.startswith("pipe:") or os.isatty(descriptor))


def _replace_descriptor(descriptor: int, path: str) -> None:
    """Open a path for reading, under the number of an existing descriptor."""
    opened = os.open(path, os.O_RDONLY)
    if opened != descriptor:
        os.dup2(opened, descriptor, inheritable=descriptor == 0)
        os.close(opened)


def _memory_map() -> str:
    """Return the kernel's table of the mapped files and libraries of this process."""
    return os.fsdecode((_PROCESS / "maps").read_bytes())


def _end_native_threads() -> bool:
    """End the thread pools of OpenMP and OpenBLAS. Return True if no other thread remains."""
    if not _has_other_threads():
        return True
    # Otherwise, a child's first parallel operation of torch would wait for threads that it does not have.
    for path in set(_OPENMP_LIBRARY.findall(_memory_map())):
        with suppress(AttributeError, OSError):  # it is older than OpenMP 5, so its threads remain
            ctypes.CDLL(path).omp_pause_resource_all(_OMP_PAUSE_SOFT)
    # OpenBLAS has no such function, but it ends its threads before each fork.
    try:
        pid = fork()
        if pid == 0:
            os._exit(0)
        os.kill(pid, signal.SIGKILL)  # in case it waits for an inherited lock
        os.waitpid(pid, 0)
    except OSError:
        return False
    deadline_s = time.monotonic() + _THREAD_END_S
    while _has_other_threads():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(0.001)
    return True


def _has_other_threads() -> bool:
    """Return True if the kernel lists a second thread of this process, apart from the allocator's."""
    names = []
    for thread in (_PROCESS / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            names.append((thread / "comm").read_text(errors="replace").strip())
    return len(names) - names.count(_ALLOCATOR_THREAD) > 1
