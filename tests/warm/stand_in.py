"""Takes the place of `python`: the server runs the program, with this process's streams and environment.

Signals to this process go to the program, and this process ends as the program does. The arguments are the
folder of the server, and those of `python`. For `clock_server.py`, these begin with `VIRTUAL_CLOCK`.
"""

from __future__ import annotations

import contextlib
import marshal
import os
import signal
import socket
import sys

VIRTUAL_CLOCK = "--virtual-clock"
SIGNALS = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2]


def needs_a_real_start(arguments: list[str]) -> bool:
    """Tell whether options or variables ask for something that only the start of Python or torch does."""
    variables = {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
    return (
        not arguments
        or (arguments[0].startswith("-") and arguments[0] not in ("-c", "-m"))
        or bool(
            variables.keys() - {"PYTHONDONTWRITEBYTECODE", "PYTHONPATH", "PYTHONUNBUFFERED", "PYTHONWARNINGS"}
        )
        or variables.get("PYTHONWARNINGS", "error") != "error"
        or os.environ.get("OMP_NUM_THREADS") != "1"
    )


def run_by_server(folder: str, arguments: list[str]) -> int:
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
    connection.connect(f"{folder}/socket")
    socket.send_fds(connection, [len(request).to_bytes(4, "big")], descriptors)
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
    if arguments[:1] != [VIRTUAL_CLOCK] and needs_a_real_start(arguments):
        os.execv(sys.executable, [sys.executable, *arguments])
    code = run_by_server(folder, arguments)
    if code < 0:
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    os._exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
