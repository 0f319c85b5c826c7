"""The prints, files and versions that machines return from a run: their names and their limits."""

from __future__ import annotations

from dataclasses import dataclass

from roleml.hub.common.untrusted_files import MOST_DEPTH
from roleml.shared.file_names import leaves_folder

#: In a downloaded run: the folder with a subfolder for each actor on a site, and the machines' versions.
SITE_FILES = "sites"
VERSIONS = "versions.jsonl"
#: The values of `CheckIn.sending`. A machine sends its files after all else.
SENDS_PRINTS = "prints"
SENDS_FILES = "files"
#: The most bytes of printed lines that one machine keeps for one run.
MOST_PRINTED_BYTES = 20_000_000
#: The most files of one actor.
MOST_FILES = 10_000
_LONGEST_NAME_BYTES = 255
_LONGEST_PATH = 1000


@dataclass(frozen=True)
class PrintedLine:
    """A line of the standard output or the standard error of a run's process."""

    #: seconds since 1970, by the clock of its machine. Each line of a process has a later time
    time: float
    #: empty if it is unknown, as for compiled code and child processes
    actor: str
    text: str


@dataclass(frozen=True)
class FilePiece:
    """Some bytes of a file that has `size` bytes in all. Its `name` is relative, with slashes."""

    name: str
    size: int
    offset: int
    data: bytes


def is_portable_path(path: str) -> bool:
    """Return True for a relative path of printable names that stays below its folder on each system."""
    names = path.split("/")
    if not path.isprintable() or leaves_folder(path) or len(path) > _LONGEST_PATH or len(names) > MOST_DEPTH:
        return False
    return all(name not in ("", ".") and len(name.encode()) <= _LONGEST_NAME_BYTES for name in names)
