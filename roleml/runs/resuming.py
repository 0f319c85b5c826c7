"""The note in a folder of checkpoints that says which run saved them, and with which settings."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from roleml.runs.compare.differences import MISSING, differing, labels, relevant
from roleml.runs.finding import runs_in, shown_path
from roleml.runs.input_files import with_moved_paths
from roleml.runs.run import Run
from roleml.runs.settings import Setting
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

__all__ = ["NOTE", "Saved", "cannot_continue", "commands_of"]

NOTE = "settings.json"
_COMMANDS = ("experiment", "commands")


@dataclass(frozen=True)
class Saved:
    """The settings with which checkpoints were saved."""

    #: the configuration as it was written, and with all defaults
    given: Any
    settings: Any
    seed: int
    #: False if an earlier version began the run. Its objects keep their default seeds, and so their data.
    seeds_objects: bool = True
    #: the id of the run, and the path from the checkpoints to the folder that contains the run's folder
    run: str | None = None
    parent: str = ""
    #: the commands of the earlier runs, if the run has begun with their saved state
    after: Sequence[str] = ()

    @staticmethod
    def read(folder: Path) -> Saved | None:
        """Return the note of a folder. Earlier versions left none. Raises CommandError if it is damaged."""
        try:
            return Saved(**json.loads((folder / NOTE).read_text(encoding="utf-8")))
        except FileNotFoundError:
            return None
        except (TypeError, ValueError) as error:
            text = f"{folder / NOTE} is damaged; delete it to continue without comparing the settings"
            raise CommandError(text) from error

    def write(self, folder: Path) -> None:
        """Replace the note of a folder."""
        folder.mkdir(parents=True, exist_ok=True)
        replace_text(folder / NOTE, json.dumps(asdict(self), indent=2) + "\n")

    def find_run(self, folder: Path) -> Run | None:
        """Return the run of the checkpoints in `folder`. A copy of checkpoints has none."""
        parent = Path(os.path.normpath(folder / self.parent))
        found = runs_in(parent) if self.run and parent.is_dir() else []
        own = (self.run, os.path.relpath(folder, parent))
        return next((run for run in found if (run.id, run.details.get("checkpoint")) == own), None)

    def require_same(self, now: Saved, folder: Path, *, derived: Collection[str] = ()) -> None:
        """Raise CommandError if a run with other settings would continue from the checkpoints in `folder`.

        `derived` has the names of the settings that RoleML has derived from the data and the model. If only
        these differ, the user has nothing to restore.
        """
        changes = {text: names for names, text in self._changes(now, folder)}
        if not changes:
            return
        listed = "; ".join(changes)
        if not any(set(derived).isdisjoint(names) for names in changes.values()):
            raise cannot_continue(
                folder,
                "no option has changed, but this version of RoleML understands the data or the model in "
                f"another way, or your program has changed them ({listed})",
            )
        raise CommandError(
            f"the checkpoints in {shown_path(folder)} were saved with other settings: {listed}. Restore "
            "these settings to resume, or choose another folder for checkpoints to begin a new run"
        )

    def _changes(self, now: Saved, folder: Path) -> Iterator[tuple[tuple[str, ...], str]]:
        """Yield the keys of each setting that has changed, with a text about the change."""
        other_command = commands_of(self.settings) != commands_of(now.settings)
        written = [names for names, _ in differing([self.given, now.given])]
        if self.seed != now.seed:
            yield ("seed",), f"seed was {self.seed}, and is {now.seed}"
        settings = relevant(now.settings)
        earlier = with_moved_paths(relevant(self.settings), settings, [folder, Path.cwd()])
        for names, values in differing([earlier, settings]):
            is_rounds = names[-2:] in (("options", "rounds"), ("federated", "rounds"))
            if names == _COMMANDS or (is_rounds and (other_command or _grows(values))):
                continue
            if names[-1] == "seed" and self.seed != now.seed:
                continue
            if MISSING in values and not any(names[: len(each)] == each[: len(names)] for each in written):
                continue  # a newer version of a class has another option, which nobody has set
            before, after = labels(values)
            yield names, f"{'.'.join(Setting(names, (), None).plain)} was {before}, and is {after}"


def cannot_continue(folder: Path, reason: str) -> CommandError:
    """Return the error for checkpoints whose run would not be the same run if it were continued."""
    return CommandError(
        f"the run of the checkpoints in {shown_path(folder)} cannot be continued: {reason}. To train its "
        "model further in a new run, pass the folder of the run as 'start_from', and choose another folder "
        "for checkpoints"
    )


def commands_of(settings: Any) -> list[list[str]]:
    """Return the words of each command of an experiment."""
    return [line.split() for line in ((settings or {}).get("experiment") or {}).get("commands") or ()]


def _grows(values: Sequence[Any]) -> bool:
    return all(isinstance(each, int) for each in values) and values[0] < values[1]
