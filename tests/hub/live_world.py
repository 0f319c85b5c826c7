"""Lists of actors with the roles of `live_roles.py`, and the traces that they leave."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from tests.hub.world import World, write


class Application:
    """A file with its own copy of the roles, in a new folder."""

    def __init__(self, folder: Path, roles: dict[str, str], held: Any = (), **sections: Any) -> None:
        """The first actor is the centre. Each of the `held` ones goes on until it is released."""
        folder.mkdir()
        self.folder = folder
        shutil.copy(Path(__file__).with_name("live_roles.py"), folder)
        center, *others = roles
        members = [f"{name}/role" for name in others]
        profiles = [
            {
                "name": name,
                "roles": {"role": {"class": f"live_roles.{cls}", "options": {"out": str(folder)}}},
                "relationships": {"center": [f"{center}/role"]},
            }
            for name, cls in roles.items()
        ]
        profiles[0]["relationships"] = {"player": members, "worker": members}
        self.file = write(folder / "app.yaml", {"profiles": profiles, **sections})
        self.hold(*held)

    def hold(self, *actors: str) -> None:
        for actor in actors:
            (self.folder / f"{actor}.hold").touch()

    def release(self, *actors: str) -> None:
        for actor in actors:
            (self.folder / f"{actor}.hold").unlink()

    def traces(self, name: str) -> list[Any]:
        file = self.folder / f"{name}.jsonl"
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return list(map(json.loads, lines))

    def working_sites(self, since: int = 0) -> set[str]:
        return {answer["place"][1] for answer in self.traces("answers")[since:]}


def stored_run(world: World, number: int) -> dict[str, Any]:
    """Wait until a run has finished, and return its `run.json`."""
    view = world.ended(number)
    assert view.state == "finished", f"{view}\n" + "\n".join(map(world.log, world.urls))
    return json.loads((world.result(number) / "run.json").read_text())


def logs_of(world: World, number: int) -> str:
    return (world.folder / "fetched" / str(number) / "logs.jsonl").read_text()
