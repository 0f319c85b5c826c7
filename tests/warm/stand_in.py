"""Takes the place of `python`: a server runs the program, with this process's streams and environment.

Signals to this process go to the program, and this process ends as the program does. The arguments are the
folder with the servers' sockets, and those of `python`.

It starts thousands of times, so it imports little: `signal` and `socket` would take half of its time.
"""

from __future__ import annotations

import _signal as signal
import _socket as socket
import marshal
import os
import sys

# the names of the servers' sockets
WITH_ROLEML = "with-roleml"
WITHOUT_ROLEML = "without-roleml"
WITH_VIRTUAL_CLOCK = "with-virtual-clock"
WITH_LAST_RELEASE = "with-last-release"
WITH_CLOCK_OF_LAST_RELEASE = "with-clock-of-last-release"
#: the folder beside the sockets into which the last release is extracted
LAST_RELEASE_FOLDER = "last-release"

PACKAGE = os.path.realpath(os.path.join(os.path.dirname(__file__), "../../roleml"))
CLOCK_START = "virtual/start.py"
#: A server imitates the effect of these variables, whatever their values.
IMITATED_VARIABLES = {"PYTHONDONTWRITEBYTECODE", "PYTHONPATH", "PYTHONUNBUFFERED"}
#: It imitates these only with the given value.
IMITATED_VALUES = {"PYTHONIOENCODING": "utf-8:replace", "PYTHONWARNINGS": "error"}
if sys.platform != "win32":  # pytest reads the names above there too
    SIGNALS = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2]


def needs_cold_start(variable: str, value: str) -> bool:
    if variable == "PYTHON":  # `make PYTHON=...` exports it, and Python does not read it
        return False
    is_imitated = variable in IMITATED_VARIABLES or IMITATED_VALUES.get(variable) == value
    return variable.startswith("PYTHON") and not is_imitated


def choose_server(folder: str, arguments: list[str]) -> str | None:
    """Return the server for a program, or None if it needs something that only a cold start does."""
    if not arguments or os.environ.get("OMP_NUM_THREADS", "1") != "1":
        return None
    other_variables = {name: value for name, value in os.environ.items() if needs_cold_start(name, value)}
    last_release = os.path.join(folder, LAST_RELEASE_FOLDER, "roleml")
    for package, server in ((PACKAGE, WITH_VIRTUAL_CLOCK), (last_release, WITH_CLOCK_OF_LAST_RELEASE)):
        if arguments[:-1] == ["-S", f"{package}/{CLOCK_START}", "roleml.simulation.virtual.serving", "serve"]:
            return server if other_variables == {"PYTHONHASHSEED": "0"} else None
    is_script = not arguments[0].startswith("-")
    if other_variables or not (is_script or arguments[0] in ("-c", "-m")):
        return None
    first_folder = os.path.dirname(os.path.realpath(arguments[0])) if is_script else "."
    folders = [first_folder, *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    places = [os.path.realpath(os.path.join(each, "roleml")) for each in folders]
    packages = [place for place in places if os.path.isdir(place) or os.path.isfile(f"{place}.py")]
    if packages[:1] == [last_release]:
        return WITH_LAST_RELEASE
    return WITH_ROLEML if set(packages) <= {PACKAGE} else WITHOUT_ROLEML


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
            "ignored": [each for each in SIGNALS if signal.getsignal(each) == signal.SIG_IGN],
            "umask": os.umask(0o077),
        }
    )
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(f"{folder}/{server}")
    lifeline, _ = os.pipe()  # the other end closes when this process ends
    numbers = b"".join(each.to_bytes(4, sys.byteorder) for each in [*descriptors, lifeline])
    connection.sendmsg([len(request).to_bytes(4, "big")], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, numbers)])
    connection.sendall(request)

    def pass_on(number: int, _: object) -> None:
        try:
            connection.send(bytes([number]))
        except ConnectionError:  # the program has just ended
            return

    for each in SIGNALS:
        signal.signal(each, pass_on)
    for each in set(descriptors) - {2}:  # so that others notice when the program closes a pipe
        os.close(each)
    return int(connection.recv(16))


def main(folder: str, *words: str) -> None:
    arguments = list(words)
    if arguments[:1] == ["-u"]:
        os.environ["PYTHONUNBUFFERED"] = arguments.pop(0)
    server = choose_server(folder, arguments)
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
