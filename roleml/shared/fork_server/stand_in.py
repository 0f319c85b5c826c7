"""The process that stands for a program of a fork server: `python -I -S stand_in.py DOOR COMMAND ...`.

The program gets this process's descriptors, folder and environment. Signals to this process go to the
program, and this process ends as the program does.

It starts for each program, so it imports little: `signal` and `socket` would take half of its time.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]  # it has no types
import _socket as socket
import marshal
import os
import sys

SIGNALS = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2]


def connect(door: socket.socket) -> socket.socket:
    """Wait for the server's imports, and return a connection to a new watcher. This closes the door.

    Raises:
        ConnectionError: the server has ended.
    """
    connection, of_watcher = socket.socketpair()
    try:
        _send_descriptors(door, b"?", [of_watcher.fileno()])
    finally:
        of_watcher.close()
        door.close()
    if not connection.recv(1):
        raise ConnectionResetError("the fork server has ended")
    return connection


def stand_for(connection: socket.socket, command: list[str]) -> None:
    """Let the watcher start a program, and end this process as the program ends. Never returns."""
    numbers = [int(each) for each in os.listdir("/dev/fd") if os.path.lexists(f"/dev/fd/{each}")]
    descriptors = [each for each in numbers if each != connection.fileno()]
    request = marshal.dumps(
        {
            "command": command,
            "descriptors": descriptors,
            "environment": dict(os.environ),
            "folder": os.getcwd(),
            "ignored": [each for each in SIGNALS if signal.getsignal(each) == signal.SIG_IGN],
            "umask": os.umask(0o077),
        }
    )
    lifeline, other_end = os.pipe()  # the kernel kills the program when the other end closes
    _send_descriptors(connection, len(request).to_bytes(4), [*descriptors, lifeline])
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
    code = _receive_exit_code(connection)
    os.close(other_end)
    if code < 0:
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    os._exit(code)


def _receive_exit_code(connection: socket.socket) -> int:
    """Return the program's exit code, which is negative for a signal. It is killed with its watcher."""
    try:
        answer = connection.recv(16)
    except ConnectionError:
        answer = b""
    return int(answer or -signal.SIGKILL)


def _send_descriptors(connection: socket.socket, data: bytes, descriptors: list[int]) -> None:
    numbers = b"".join(each.to_bytes(4, sys.byteorder) for each in descriptors)
    connection.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, numbers)])


def main(door: str, *command: str) -> None:
    try:
        connection = connect(socket.socket(fileno=int(door)))
    except ConnectionError:
        os.execv(command[0], command)
    stand_for(connection, list(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
