"""Takes the place of `python`: a server runs the program, with this process's streams and environment.

Signals to this process go to the program, and this process ends as the program does. The arguments are the
folder with the servers' sockets, and those of `python`.
"""

from __future__ import annotations

import contextlib
import marshal
import os
import signal
import socket
import sys

# the names of the servers' sockets
WITH_ROLEML = "with-roleml"
WITHOUT_ROLEML = "without-roleml"
WITH_VIRTUAL_CLOCK = "with-virtual-clock"

PACKAGE = os.path.realpath(os.path.join(os.path.dirname(__file__), "../../roleml"))
CLOCK_START = f"{PACKAGE}/virtual/start.py"
#: A server imitates the effect of these variables, whatever their values.
IMITATED_VARIABLES = {"PYTHONDONTWRITEBYTECODE", "PYTHONPATH", "PYTHONUNBUFFERED"}
#: It imitates these only with the given value.
IMITATED_VALUES = {"PYTHONIOENCODING": "utf-8:replace", "PYTHONWARNINGS": "error"}
SIGNALS = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2]


def choose_server(arguments: list[str]) -> str | None:
    """Return the server for a program, or None if it needs something that only a cold start does."""
    if not arguments or os.environ.get("OMP_NUM_THREADS", "1") != "1":
        return None
    other_variables = {
        name: value
        for name, value in os.environ.items()
        if name.startswith("PYTHON") and name not in IMITATED_VARIABLES and IMITATED_VALUES.get(name) != value
    }
    if arguments[:-1] == ["-S", CLOCK_START, "roleml.simulation.virtual.serving", "serve"]:
        return WITH_VIRTUAL_CLOCK if other_variables == {"PYTHONHASHSEED": "0"} else None
    is_script = not arguments[0].startswith("-")
    if other_variables or not (is_script or arguments[0] in ("-c", "-m")):
        return None
    first_folder = os.path.dirname(os.path.realpath(arguments[0])) if is_script else "."
    folders = [first_folder, *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    return WITHOUT_ROLEML if any(map(has_another_roleml, folders)) else WITH_ROLEML


def has_another_roleml(folder: str) -> bool:
    package = os.path.realpath(os.path.join(folder, "roleml"))
    return package != PACKAGE and (os.path.isdir(package) or os.path.isfile(f"{package}.py"))


def run_by_server(folder: str, server: str, arguments: list[str]) -> int:
    """Return the exit code of the program, or the negative number of the signal that ended it."""
    descriptors = [int(each) for each in os.listdir("/dev/fd") if os.path.lexists(f"/dev/fd/{each}")]
    request = marshal.dumps(
        {
            "arguments": arguments,
            "descriptors": descriptors,
            "environment": dict(os.environ),
            "executable": f"{folder}/python",
            "folder": os.getcwd(),
            "ignored": [int(each) for each in SIGNALS if signal.getsignal(each) == signal.SIG_IGN],
            "umask": os.umask(0o077),
        }
    )
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(f"{folder}/{server}")
    lifeline, _ = os.pipe()  # the other end closes when this process ends
    socket.send_fds(connection, [len(request).to_bytes(4, "big")], [*descriptors, lifeline])
    connection.sendall(request)

    def pass_on(number: int, _: object) -> None:
        with contextlib.suppress(ConnectionError):  # the program has just ended
            connection.send(bytes([number]))

    for each in SIGNALS:
        signal.signal(each, pass_on)
    for each in set(descriptors) - {2}:  # so that others notice when the program closes a pipe
        os.close(each)
    return int(connection.recv(16))


def main(folder: str, *words: str) -> None:
    arguments = list(words)
    if arguments[:1] == ["-u"]:
        os.environ["PYTHONUNBUFFERED"] = arguments.pop(0)
    server = choose_server(arguments)
    if server is None:
        os.execv(sys.executable, [sys.executable, *arguments])
    code = run_by_server(folder, server, arguments)
    if code < 0:
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    os._exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
