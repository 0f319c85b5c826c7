"""Runs with one role of `ending_roles.py` at the hub, and one on a site."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

from tests.hub.world import write


def write_run(
    folder: Path,
    at_hub: str,
    on_site: str,
    *,
    commands: bool,
    serializer: str = "",
    error: str = "",
    **fleet: Any,
) -> Path:
    """Write the file of a run. `serializer` writes the element `model` of the roles that have one."""
    shutil.copy(Path(__file__).with_name("ending_roles.py"), folder)

    def roles(name: str) -> dict[str, Any]:
        spec: dict[str, Any] = {
            "class": f"ending_roles.{name}",
            "options": {"out": str(folder), "error": error},
        }
        if name in ("Owner", "Quitter", "Reader", "RunningReader"):
            spec["impl"] = {"model": {"class": "builtins.dict"}}
            if serializer:
                spec["impl"]["model"] |= {
                    "serializer": f"ending_roles.{serializer}",
                    "serializer_destination": "model.bin",
                    "serializer_mode": "binary",
                }
        return {"role": spec}

    config = {
        "profiles": [{"name": "server"}, {"name": "board1"}],
        "roles": {"server": roles(at_hub), "board1": roles(on_site)},
        "relationship_rules": {
            "server": {"peer": "board1/role"},
            "board1": {"peer": "server/role"},
            "conductor": {"source": "server/role"},
        },
        "experiment": {"commands": ["call source work"]} if commands else {},
        "fleet": fleet,
    }
    return write(folder / "app.yaml", config)


def marks(folder: Path, prefix: str) -> int:
    """Return the number of different marks that the roles have left."""
    return len(list(folder.glob(f"{prefix}*.mark")))
