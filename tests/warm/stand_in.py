"""Takes the place of `python`: a server runs the program, with this process's streams and environment.

It chooses the server, and then becomes RoleML's own stand-in. The arguments are the folder with the servers'
sockets, and those of `python`.

It starts thousands of times, so it imports little.
"""

from __future__ import annotations

import _socket as socket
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
        if arguments[:3] == ["-S", f"{package}/{CLOCK_START}", "roleml.simulation.virtual.serving"]:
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


def run_by_server(folder: str, server: str, arguments: list[str]) -> None:
    """Let a server run the program, and end as it does."""
    sys.path.insert(0, f"{PACKAGE}/shared/fork_server")  # the package `roleml` would take too long
    import stand_in

    door = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    door.connect(f"{folder}/{server}")
    stand_in.stand_for(stand_in.connect(door), [f"{folder}/python", *arguments])


def main(folder: str, *words: str) -> None:
    arguments = list(words)
    if arguments[:1] == ["-u"]:
        os.environ["PYTHONUNBUFFERED"] = arguments.pop(0)
    server = choose_server(folder, arguments)
    if server is None:
        os.execv(sys.executable, [sys.executable, *arguments])
    run_by_server(folder, server, arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
