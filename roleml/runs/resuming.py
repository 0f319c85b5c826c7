"""The file `settings.json` in a checkpoint folder, which says which run saved it, with which settings."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from roleml.core.actor.role_settings import SCHEDULED
from roleml.library.frameworks.scikit_learn.options import FOR_ALL_ROUNDS, UNTIL_CONVERGED
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.library.rounds.metrics import mode_of
from roleml.library.rounds.schedules import Schedule, is_on_demand, needs_function
from roleml.names import SHORT_NAMES
from roleml.runs.compare.differences import MISSING, differing_settings, format_distinctly, relevant_settings
from roleml.runs.compare.versions import keys_of_one_version, overlaps
from roleml.runs.finding import runs_in, shown_path
from roleml.runs.input_files import DATA_CHECKSUM, changed_data, with_moved_paths
from roleml.runs.options import OPTIONS
from roleml.runs.run import Run
from roleml.runs.settings import Setting
from roleml.shared.collections.nested import value_at
from roleml.shared.named import UNSAVED
from roleml.shared.paths import is_dir, relative_path
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

NOTE = "settings.json"
#: the options that may be data in the user's program, such as arrays
_DATA_OPTIONS = ("data", "validation", "test")
_COMMANDS = ("experiment", "commands")
_TRIMMED_SHARE = ("merger", "constructor_args", "beta")
#: the number of changed files that an error lists
_MOST_NAMED_FILES = 5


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
    #: the user's options, if the roles were generated from them: see `find_options`
    options: Mapping[str, Any] | None = None

    @staticmethod
    def read(folder: Path) -> Saved | None:
        """Read `settings.json` from a checkpoint folder. Raises CommandError if it is damaged.

        Return None if the file is missing. Checkpoints of earlier versions lack it.
        """
        try:
            return Saved(**json.loads((folder / NOTE).read_text(encoding="utf-8")))
        except FileNotFoundError:
            return None
        except (TypeError, ValueError) as error:
            text = f"{folder / NOTE} is damaged; delete it to continue without comparing the settings"
            raise CommandError(text) from error

    def write(self, folder: Path) -> None:
        """Write these settings to `settings.json` in a checkpoint folder, replacing the file atomically."""
        folder.mkdir(parents=True, exist_ok=True)
        replace_text(folder / NOTE, json.dumps(asdict(self), indent=2) + "\n")

    def find_run(self, folder: Path) -> Run | None:
        """Return the run that saved the checkpoints in `folder`, or None if it is gone or they are a copy."""
        parent = Path(os.path.normpath(folder / self.parent))
        if not self.run or not is_dir(parent):
            return None
        for run in runs_in(parent):
            if run.id == self.run and run.details.get("checkpoint") == relative_path(folder, parent):
                return run
        return None

    def find_options(self, folder: Path) -> Mapping[str, Any] | None:
        """Return the user's options for the checkpoints in `folder`, or None if they are unknown.

        Earlier releases stored them only in the folder of the run.
        """
        if self.options is not None:
            return self.options
        run = self.find_run(folder)
        return None if run is None else run.details.get(OPTIONS)

    def require_same(
        self,
        now: Saved,
        folder: Path,
        *,
        derived: Collection[str] = (),
        has_same_options: bool = False,
        defaults: Mapping[str, Any] | None = None,
    ) -> None:
        """Raise CommandError if the settings `now` differ from those of the checkpoints in `folder`.

        `derived` has the names of the settings that RoleML has derived from the data and the model. If only
        these differ, the user has nothing to restore. With `has_same_options`, the roles of both runs were
        generated from the same options, which `keys_of_one_version` allows for. The `defaults` of the
        library's datasets and models may be written out in one run, and left out in the other.
        """
        changes = {
            text: names
            for names, text in self._changed_settings(now, folder, defaults or {}, has_same_options)
        }
        if not changes:
            return
        has_other_data = (DATA_CHECKSUM,) in changes.values()
        changes = {text: names for text, names in changes.items() if names != (DATA_CHECKSUM,)}
        has_other_settings = any(set(derived).isdisjoint(names) for names in changes.values())
        has_other_source = any("source" in names for names in changes.values())
        if has_other_data and not has_other_source:
            raise _changed_data_error(now.settings, folder)
        listed = "; ".join(changes)
        if not has_other_settings:
            raise cannot_continue(
                folder,
                "no option has changed, but this version of RoleML interprets the data or the model "
                f"differently, or your program has changed them ({listed})",
            )
        if objects := _changed_objects(self.options or {}, now.options or {}):
            named = " and ".join(map(repr, objects))
            raise cannot_continue(
                folder, f"its data have changed (what your program passes as {named}). Restore them to resume"
            )
        raise CommandError(
            f"the checkpoints in {shown_path(folder)} were saved with other settings: {listed}. Restore "
            "these settings to resume, or choose another folder for checkpoints to begin a new run"
        )

    def _may_have_trimmed_nothing(self, folder: Path) -> bool:
        """Return False if a release that stops at a trimmed mean without effect has begun the run."""
        run = self.find_run(folder)
        return run is None or run.began_before((2, 0))

    def _changed_settings(
        self, now: Saved, folder: Path, defaults: Mapping[str, Any], has_same_options: bool
    ) -> Iterator[tuple[tuple[str, ...], str]]:
        """Yield each change from these settings to `now` that forbids resuming the checkpoints in `folder`.

        A change is the setting's key path, and a text such as "lr was 0.1, and is 0.2". More rounds, other
        commands and moved folders are allowed.
        """
        other_command = commands_of(self.settings) != commands_of(now.settings)
        if self.seed != now.seed:
            yield ("seed",), f"seed was {self.seed}, and is {now.seed}"
        settings = relevant_settings(now.settings)
        earlier = with_moved_paths(relevant_settings(self.settings), settings, [folder, Path.cwd()])
        ignored = keys_of_one_version(
            [self.given, now.given], [earlier, settings], has_same_options=has_same_options
        )
        for names, values in differing_settings([earlier, settings]):
            is_rounds = names[-2:] in (("options", "rounds"), ("federated", "rounds"))
            if names == _COMMANDS or (is_rounds and (other_command or _has_increased(values))):
                continue
            if is_longer_schedule(names[-1], *values):
                continue
            if names[-1] == "mode" and _has_guessed_mode(earlier, names, values[0]):
                continue
            if names[-1] == "corrects" and tuple(values) == (FOR_ALL_ROUNDS, UNTIL_CONVERGED):
                continue  # a solver's rounds stay the same, and only end later
            if is_newly_named_encoding(names[-1], *values):
                continue
            if names[-3:] == _TRIMMED_SHARE and values[1] == 0 and self._may_have_trimmed_nothing(folder):
                continue  # such a run can only go on with a 'beta' of 0
            if names[-1] == "seed" and self.seed != now.seed:
                continue
            if _is_written_default(now.settings, names, values, defaults):
                continue
            if overlaps(names, ignored):
                continue
            name = ".".join(Setting(names, (), None).plain)
            before, after = format_distinctly(values)
            yield names, f"{name} was {before}, and is {after}".replace(LOCAL_STEPS, "local_steps")


def _is_written_default(
    config: Any, names: tuple[str, ...], values: Sequence[Any], defaults: Mapping[str, Any]
) -> bool:
    """Return True if an argument of the library's data or models is unset or has its default each time."""
    if names[-2:-1] != ("constructor_args",) or names[-1] not in defaults:
        return False
    element = value_at(config, *names[:-2])
    if value_at(element, "constructor") != "data" and value_at(element, "class") not in SHORT_NAMES:
        return False
    return all(value in (MISSING, None, defaults[names[-1]]) for value in values)


def _changed_objects(before: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    """Return the options whose data are a Python object in both runs, but with another checksum."""
    return [
        name
        for name in _DATA_OPTIONS
        if all(str(options.get(name)).startswith(UNSAVED) for options in (before, now))
        and before[name] != now[name]
    ]


def _changed_data_error(config: Any, folder: Path) -> CommandError:
    """Build the error for data files whose checksum is not that of the checkpoints in a folder."""
    paths = changed_data(config, since=folder / NOTE)
    named = ", ".join(str(shown_path(path)) for path in paths[:_MOST_NAMED_FILES]) or "their files are gone"
    if len(paths) > _MOST_NAMED_FILES:
        named += f", and {len(paths) - _MOST_NAMED_FILES:,} more"
    return cannot_continue(folder, f"its data have changed ({named}). Restore them to resume")


def cannot_continue(folder: Path, reason: str) -> CommandError:
    """Build the error that says why the checkpoints in a folder cannot be resumed, and what to do instead."""
    return CommandError(
        f"the run of the checkpoints in {shown_path(folder)} cannot be continued: {reason}. To train its "
        "model further in a new run, pass the folder of the run as 'start_from', and choose another folder "
        "for checkpoints"
    )


def commands_of(settings: Any) -> list[list[str]]:
    """Return the lines of `experiment.commands` in a run configuration, each split into words."""
    return [line.split() for line in ((settings or {}).get("experiment") or {}).get("commands") or ()]


def _has_increased(old_and_new: Sequence[Any]) -> bool:
    """Return True if both values are integers, and the second is larger."""
    return all(isinstance(value, int) for value in old_and_new) and old_and_new[0] < old_and_new[1]


def _has_guessed_mode(settings: Any, names: Sequence[str], stored_mode: Any) -> bool:
    """Return True if stored settings of 1.x lack the `mode` at these names, which their metric needs."""
    metric = value_at(settings, *names[:-1], "metric")
    return stored_mode in (MISSING, None) and isinstance(metric, str) and mode_of(metric) is None


def is_longer_schedule(name: str, old: Any, new: Any) -> bool:
    """Return True if a setting has a value for each round, and its new schedule begins with these."""
    if name not in SCHEDULED or not isinstance(old, list):
        return False
    if is_on_demand(new) and not needs_function(new):
        new = list(map(Schedule(new), range(len(old))))
    return isinstance(new, list) and new[: len(old)] == old


def is_newly_named_encoding(name: str, old: Any, new: Any) -> bool:
    """Return True if a setting is an `encoding` that a stored run lacks, since its release has guessed it.

    The checksum of the run's samples shows whether the named encoding gives the same data.
    """
    return name == "encoding" and old in (MISSING, None) and isinstance(new, str)
