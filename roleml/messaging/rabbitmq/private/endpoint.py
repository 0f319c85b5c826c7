"""The address at which other machines reach the broker of `roleml broker up --host`."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

#: The files for TLS in the broker's folder.
AUTHORITY = "ca.pem"
AUTHORITY_KEY = "ca.key"
CERTIFICATE = "server.pem"
CERTIFICATE_KEY = "server.key"

_FILE = "endpoint.json"


@dataclass(frozen=True)
class Endpoint:
    """The settings that a broker's folder keeps from one start to the next."""

    #: the current name or address, and then the earlier ones, which invitations may still have
    hosts: list[str]
    port: int
    #: the image of the container that has written the data, or None for an installed RabbitMQ
    image: str | None = None

    @property
    def host(self) -> str:
        return self.hosts[0]

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @staticmethod
    def read(folder: Path) -> Endpoint | None:
        """Return the endpoint of a broker's folder, or None if that broker is not for other machines."""
        file = folder / _FILE
        if not exists(file):
            return None
        try:
            return Endpoint(**json.loads(file.read_bytes()))
        except (ValueError, TypeError) as error:
            raise CommandError(
                f"{file} is damaged, or from a later version; delete it, and repeat 'roleml broker up --host'"
            ) from error

    def write(self, folder: Path) -> None:
        replace_text(folder / _FILE, json.dumps(asdict(self), indent=1))
