"""A process that imports the large packages once, and forks a Python program for each stand-in that asks.

It ends when its input closes. Its first argument is the folder from which it also imports RoleML, or is
empty. The second is the descriptor of its socket.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import gc
import importlib
import importlib.util
import io
import marshal
import os
import runpy
import select
import signal
import socket
import sys
import tempfile
import types
import warnings
import weakref
from typing import Any

if sys.platform != "win32":  # tests/garbage.py imports this module everywhere
    import fcntl

#: None of them may import a plugin of pytest, as transformers does: a forked pytest would warn, and fail.
PACKAGES = [
    "numpy",
    "cryptography.hazmat.backends.openssl.backend",
    "cryptography.hazmat.primitives.asymmetric.ed25519",
    "dp_accounting",
    "encodings.idna",
    "matplotlib.backends.backend_agg",
    "matplotlib.figure",
    "msgpack",
    "pika",
    "sklearn.datasets",
    "sklearn.linear_model",
    "sklearn.neural_network",
    "threadpoolctl",
    "torchvision",
    "yaml",
]
#: These modules import the parts of RoleML that most programs need. The last release must have them too.
ROLEML_MODULES = [
    "roleml.cli.main",
    "roleml.cli.progress.display",
    "roleml.cli.simulate_front_end",
    "roleml.essentials",
    "roleml.experiments.checks.files",
    "roleml.experiments.checks.runs",
    "roleml.experiments.short_form.expansion",
    "roleml.federated.training",
    "roleml.hub.at_hub.program",
    "roleml.hub.at_site.program",
    "roleml.hub.execution.process",
    "roleml.library.federated.aggregator",
    "roleml.library.federated.coordinator",
    "roleml.library.federated.server_roles",
    "roleml.library.models.sklearn",
    "roleml.library.trainers.epoch",
    "roleml.messaging.rabbitmq.transport",
    "roleml.simulation.command_line",
    "roleml.simulation.groups.trainer",
]
MOST_DESCRIPTORS = 200
#: With Python's own thresholds, the search for garbage visits the objects of torch again and again.
GC_THRESHOLDS = (50_000, 20, 100)
HUGE_PAGE_BYTES = 2 * 2**20
MADV_COLLAPSE = 25


def import_packages(roleml_folder: str) -> None:
    gc.disable()
    for name in PACKAGES:
        if importlib.util.find_spec(name.partition(".")[0]):
            importlib.import_module(name)
    import_torch()
    if roleml_folder:
        import_roleml(roleml_folder)
    for each in gc.get_objects():
        if type(each) is weakref.finalize:
            each.atexit = False  # otherwise, each program would unregister all operators of torch at its end
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    move_into_huge_pages()


def import_torch() -> None:
    if importlib.util.find_spec("torch"):
        torch = importlib.import_module("torch")
        torch.optim.SGD([torch.zeros(1)])  # the first optimiser imports as much again


def import_roleml(folder: str) -> None:
    sys.path.insert(0, folder)
    for name in ROLEML_MODULES:
        importlib.import_module(name)
    sys.path.remove(folder)
    importlib.import_module("roleml.shared.build").build_id()  # it reads all modules, and keeps the result
    importlib.import_module("roleml.hub.site_rules.censor").Censor().text("")  # it learns their phrases
    with importlib.import_module("roleml.shared.applications").importing_from([]):
        pass  # it fills its caches, which the forks inherit


def move_into_huge_pages() -> None:
    """Make memory access and forks cheaper. Before Linux 6.1, this has no effect.

    A fork copies an entry for each page, and the child's end removes it. A huge page replaces 512 others.
    """
    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
    with open("/proc/self/maps", "rb") as file:
        mappings = [line.split() for line in file]
    for addresses, permissions, _, _, _, *name in mappings:
        if permissions == b"rw-p" and name in ([], [b"[heap]"]):
            start, end = (int(each, 16) for each in addresses.split(b"-"))
            start += -start % HUGE_PAGE_BYTES
            for page in range(start, end - HUGE_PAGE_BYTES + 1, HUGE_PAGE_BYTES):
                madvise(page, HUGE_PAGE_BYTES, MADV_COLLAPSE)  # it refuses a page that was never used


def accept(listener: socket.socket) -> socket.socket:
    """Return the connection of each stand-in, in a new process."""
    while True:
        ready = select.select([listener, sys.stdin], [], [])[0]
        with contextlib.suppress(ChildProcessError):  # this way, `time` also counts the programs
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        if sys.stdin in ready:
            os._exit(0)
        connection, _ = listener.accept()
        if not os.fork():
            listener.close()
            return connection
        connection.close()


def fork_program(connection: socket.socket) -> dict[str, Any]:
    """Return the request in the process of the program. This process stays to watch it."""
    size, descriptors, _, _ = socket.recv_fds(connection, 4, MOST_DESCRIPTORS)
    if not size:  # the stand-in was killed
        os._exit(0)
    request: dict[str, Any] = marshal.loads(connection.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL))
    for number in request["ignored"]:
        signal.signal(number, signal.SIG_IGN)
    lifeline = descriptors.pop()
    if pid := os.fork():
        kill_when_closed(lifeline, pid)
        for each in descriptors:
            os.close(each)
        watch(pid, connection)
    connection.close()
    os.close(lifeline)
    os.setsid()
    renumber(descriptors, request["descriptors"])
    return request


def kill_when_closed(pipe: int, pid: int) -> None:
    """Let the kernel kill a process as soon as the other end of a pipe closes.

    A test may go on once it has killed the stand-in. On a busy machine, `watch` would notice that too late.
    """
    fcntl.fcntl(pipe, fcntl.F_SETOWN, pid)
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


def watch(pid: int, connection: socket.socket) -> None:
    """Pass signals from the stand-in to the program, and the exit code back. Never returns."""
    # This needs no thread, since those of the virtual clock cannot wait for a socket.
    child_signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    last_signal = 0
    while True:
        has_ended, status = os.waitpid(pid, 0 if last_signal == signal.SIGKILL else os.WNOHANG)
        if has_ended:
            break
        if connection in select.select([connection, child_signals], [], [])[0]:
            last_signal = next_signal(connection)
            os.kill(pid, last_signal)
        else:
            child_signals.recv(1)
    code = os.waitstatus_to_exitcode(status)
    with contextlib.suppress(ConnectionError):
        connection.sendall(str(code).encode())
    os._exit(0)


def next_signal(connection: socket.socket) -> int:
    """Return the signal that the stand-in has received. If it is gone, it was killed."""
    with contextlib.suppress(ConnectionError):
        if number := connection.recv(1):
            return number[0]
    return signal.SIGKILL


def renumber(descriptors: list[int], numbers: list[int]) -> None:
    aside = [fcntl.fcntl(each, fcntl.F_DUPFD, max(*descriptors, *numbers) + 1) for each in descriptors]
    for each in descriptors:
        os.close(each)
    for each, number in zip(aside, numbers, strict=True):
        os.dup2(each, number)
        os.close(each)


def stream(number: int, errors: str) -> io.TextIOWrapper:
    direct = bool(number and os.environ.get("PYTHONUNBUFFERED"))
    file = open(number, "wb" if number else "rb", buffering=0 if direct else -1, closefd=False)  # noqa: SIM115
    lines = number == 2 or file.isatty()
    return io.TextIOWrapper(file, "utf-8", errors, line_buffering=lines, write_through=direct)


def settle(request: dict[str, Any]) -> None:
    """Do what the start of Python does with the folder and the environment."""
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    tempfile.tempdir = None  # the server's imports have read its own TMPDIR
    sys.executable = request["executable"]
    sys.path[:0] = [os.path.abspath(each) for each in os.getenv("PYTHONPATH", "").split(os.pathsep) if each]
    errors = "replace" if "PYTHONIOENCODING" in os.environ else "surrogateescape"
    sys.stdin = sys.__stdin__ = stream(0, errors)
    sys.stdout = sys.__stdout__ = stream(1, errors)
    sys.stderr = sys.__stderr__ = stream(2, "backslashreplace")
    if os.environ.get("PYTHONWARNINGS"):
        warnings.simplefilter("error")
    if spawn := sys.modules.get("multiprocessing.spawn"):
        spawn.set_executable(sys.executable)
    if numpy := sys.modules.get("numpy"):
        numpy.random.seed()
    if torch := sys.modules.get("torch"):
        torch.default_generator.seed()


def use_all_cores() -> None:
    """Undo the limit of one thread, with which the server has imported the packages."""
    cores = len(os.sched_getaffinity(0))
    sys.modules["threadpoolctl"].threadpool_limits(cores)
    if torch := sys.modules.get("torch"):
        torch.set_num_threads(cores)


def run(first: str, *rest: str) -> None:
    if first == "-m":
        sys.argv, sys.path = [*rest], [os.getcwd(), *sys.path]
        warnings.filterwarnings("ignore", ".* found in sys.modules", RuntimeWarning, "runpy")
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.argv, sys.path = [first, *rest[1:]], ["", *sys.path]
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(rest[0], vars(main))
    else:
        sys.argv, sys.path = [first, *rest], [os.path.dirname(os.path.realpath(first)), *sys.path]
        runpy.run_path(os.path.abspath(first), run_name="__main__")


def end(codes: list[int]) -> None:
    """End after the threads and `atexit`. Python would take a second to free what the server has imported."""
    if codes:  # otherwise, there was an exception
        for each in (sys.stdout, sys.stderr):
            if not each.closed:
                each.flush()
        os._exit(*codes)


def main() -> None:
    del sys.path[0]
    codes: list[int] = []
    atexit.register(end, codes)  # the first one is called last
    roleml_folder, listener = sys.argv[1:]
    import_packages(roleml_folder)
    request = fork_program(accept(socket.socket(fileno=int(listener))))
    settle(request)
    if "OMP_NUM_THREADS" not in os.environ:
        use_all_cores()
    try:
        run(*request["arguments"])
    except SystemExit as wish:
        if wish.code is None or isinstance(wish.code, int):
            codes.append(wish.code or 0)
        raise
    codes.append(0)


if __name__ == "__main__":
    main()
