"""The hub's handlers with which a user downloads the files of a run."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from roleml.hub.at_hub.hub_state import HubState, require
from roleml.hub.common.messages import CHUNK_BYTES
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.shared.paths import is_file

#: The record has one line for all files of a run that a user reads within this time.
FETCH_S = 600.0


class RunFiles:
    """Users' access to the folders of their runs. Each method may raise CallerError."""

    def __init__(self, hub: HubState) -> None:
        self._hub = hub
        #: the time of each user's last fetch of each run in a state
        self._fetched = dict[tuple[str, int, str], float]()

    def list_files(self, user: str, number: int) -> dict[str, tuple[int, int]]:
        """Return the size and the time of change of each file of a run."""
        found = {}
        for folder in self._run_folders(user, number):
            for file in folder.rglob("*"):
                with suppress(FileNotFoundError):  # a draft that the server has renamed
                    if is_file(file) and not file.is_symlink():
                        status = file.stat()
                        found[file.relative_to(folder).as_posix()] = status.st_size, status.st_mtime_ns
        return found

    def read_file(self, user: str, number: int, name: str, offset: int) -> bytes | None:
        """Return up to `CHUNK_BYTES` of a file of a run, or None if it no longer exists."""
        for folder in reversed(self._run_folders(user, number)):
            path = (folder / name).resolve()
            require(path.is_relative_to(folder), "that is not a file of the run")
            with suppress(FileNotFoundError), open_regular_file(folder, path.relative_to(folder)) as file:
                self._record_fetch(user, number)
                file.seek(offset)
                return file.read(CHUNK_BYTES)
        return None

    def _record_fetch(self, user: str, number: int) -> None:
        """Record that a user has read files of a run, at most once in `FETCH_S` for each state of the run."""
        with self._hub.as_user(user, number) as visible:
            now = self._hub.now()
            ticket = visible[number]
            self._fetched = {key: at for key, at in self._fetched.items() if now - at < FETCH_S}
            key = (user, number, ticket.state)
            if key in self._fetched:
                return
            self._fetched[key] = now
        self._hub.record_event("fetched", ticket, user)

    def _run_folders(self, user: str, number: int) -> list[Path]:
        """Return the server's folder and the returned output. Raises CallerError for a run of others."""
        with self._hub.as_user(user, number):
            return [self._hub.folder_of(number).resolve(), self._hub.returned_folder_of(number).resolve()]
