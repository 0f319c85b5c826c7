"""The location of an installed RabbitMQ server, and the way to run its programs."""

from __future__ import annotations

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from roleml.shared.paths import exists, is_dir

# Debian's /usr/sbin/rabbitmq-server is a wrapper that switches to the user rabbitmq, and only works for root.
_DEBIAN = Path("usr/lib/rabbitmq/bin")
_TARBALL = Path("sbin")


@dataclass(frozen=True)
class Server:
    """An installed RabbitMQ. With ``root``, its programs see that folder as ``/``, which only root can do."""

    programs: Path
    """The folder of rabbitmq-server and rabbitmqctl, as seen by the programs themselves."""
    root: Path | None = None

    @staticmethod
    def installed() -> Server | None:
        """Return the server of this machine, or None."""
        if exists(Path("/") / _DEBIAN / "rabbitmq-server"):
            return Server(Path("/") / _DEBIAN)
        found = shutil.which(
            "rabbitmq-server", path=f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin"
        )
        return Server(Path(found).resolve().parent) if found else None

    @staticmethod
    def at(folder: str | os.PathLike[str]) -> Server:
        """Return the server in a folder: a root file system with RabbitMQ, or an unpacked release.

        Raises:
            FileNotFoundError: the folder contains no server.
        """
        root = Path(folder).resolve()
        if root == Path("/"):
            server = Server.installed()
            if server is None:
                raise FileNotFoundError("RabbitMQ is not installed on this machine")
            return server
        if exists(root / _DEBIAN / "rabbitmq-server"):
            return Server(Path("/") / _DEBIAN, root)
        if exists(root / _TARBALL / "rabbitmq-server"):
            return Server(root / _TARBALL)
        raise FileNotFoundError(
            f"{root} does not contain a RabbitMQ: expected {_DEBIAN}/rabbitmq-server or "
            f"{_TARBALL}/rabbitmq-server"
        )

    @property
    def version(self) -> tuple[int, ...]:
        """The version in the name of the release's folder, or (0,) if it is unknown."""
        homes = [self.programs.parent.name]
        outside = self.outside(self.programs).parent / "lib"
        if is_dir(outside):
            homes += [entry.name for entry in outside.iterdir()]
        for name in homes:
            if match := re.fullmatch(r"rabbitmq(?:_server)?-(\d+(?:\.\d+)*).*", name):
                return tuple(map(int, match[1].split(".")))
        return (0,)

    @property
    def origin(self) -> str:
        """The location of the server, to show to users."""
        return str(self.root or self.programs)

    @property
    def scratch(self) -> Path | None:
        """The folder in which the server can have temporary folders, or None if any folder works."""
        return None if self.root is None else self.root / "tmp"

    def inside(self, path: Path) -> Path:
        """Return ``path`` as the programs of this server see it."""
        return path if self.root is None else Path("/") / path.relative_to(self.root)

    def outside(self, path: Path) -> Path:
        return path if self.root is None else self.root / path.relative_to("/")

    def command(self, program: str | Path, *arguments: str) -> list[str]:
        """Return a command. The started process becomes the program itself, without a parent in between."""
        command = [str(self.programs / program), *arguments]
        return command if self.root is None else ["chroot", str(self.root), *command]
