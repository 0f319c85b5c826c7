"""The refusal of features that Windows cannot run."""

from __future__ import annotations

import sys

from roleml.shared.usage import CommandError


def has_posix() -> bool:
    """Return True if this system has POSIX signals, forks and process groups."""
    return sys.platform != "win32"


def require_posix(feature: str, *, systems: str = "Linux or macOS") -> None:
    """Raise CommandError on Windows. `feature` is the subject of the message, such as "the virtual clock"."""
    if not has_posix():
        raise CommandError(
            f"{feature} needs {systems}; on Windows, run RoleML in WSL, which 'wsl --install' sets up"
        )
