"""A run: one execution of an application, with its own folder, and its description in `run.json`."""

from __future__ import annotations

import hashlib
import json
import math
import os
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, fields
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Literal, get_args

from roleml.runs import origin
from roleml.runs.earlier_files import EarlierFiles
from roleml.runs.folder import (
    CODE,
    CONFIG,
    OUTCOME,
    RUN,
    RUNS,
    holds_run,
    move_run,
    new_run_folder,
)
from roleml.runs.json_values import plain
from roleml.runs.lock import is_abandoned, locked
from roleml.shared.collections.nested import value_at
from roleml.shared.replacing import replace_text
from roleml.shared.tracebacks import with_frames
from roleml.shared.usage import CommandError, reading

__all__ = ["BEST_SO_FAR", "COMPLETED", "RESUME_WARNING", "Run", "State", "set_aside"]

State = Literal["running", "complete", "interrupted", "failed"]

FORMAT = 1
#: The key in `details` of a continued run for the time (`ended`) and the `result` of its last complete end.
COMPLETED = "completed"
#: The key in `details` for a warning about roles that did not continue from their checkpoints.
RESUME_WARNING = "resume_warning"
#: The key in `details` of a stopped run whose model and `result` are the best that it has reached.
BEST_SO_FAR = "best_so_far"
_LONGEST_RESULT = 20_000
#: The clock for the times of files is coarser than the one for the time of day.
_FILE_CLOCK_S = 0.02
_NOT_SAVED = ("folder", "earlier", "_held", "_expected")


@dataclass
class Run:
    """The description of a run.

    :meth:`begin` and :meth:`resume` return a run that owns its folder until :meth:`end`. As a context
    manager, it ends as complete, as interrupted by a `KeyboardInterrupt`, or as failed with any other error.
    """

    folder: Path
    id: str
    name: str = ""
    state: State = "running"
    #: the cause of a failure or an interruption
    reason: str | None = None
    #: local times in ISO 8601
    began: str = ""
    ended: str | None = None
    command: str = ""
    seed: int | None = None
    result: Any = None
    #: see `origin.describe_code`
    code: Mapping[str, Any] = field(default_factory=dict)
    versions: Mapping[str, str] = field(default_factory=dict, repr=False)
    #: the time, command, code and versions of each continuation
    resumed: list[Mapping[str, Any]] = field(default_factory=list, repr=False)
    #: further facts, such as the ids at trackers
    details: dict[str, Any] = field(default_factory=dict, repr=False)
    #: the configuration with all defaults; None if it is unknown
    settings: Any = field(default=None, repr=False)
    #: the new place of the run that had this folder before
    earlier: Path | None = field(default=None, repr=False, compare=False)
    _held: ExitStack = field(default_factory=ExitStack, repr=False, compare=False)
    #: the result of a complete run that is continued with the same settings
    _expected: Any = field(default=None, repr=False, compare=False)

    @staticmethod
    def begin(
        folder: Path | None = None,
        *,
        name: str = "",
        settings: Any = None,
        seed: int | None = None,
        sources: Sequence[str] = (),
        modules: Mapping[str, bytes] | None = None,
        keep: Collection[Path] = (),
    ) -> Run:
        """Begin a run in `folder`, or in a new one in `runs/`. An earlier run there is moved beside it.

        Args:
            sources: the folders of the application.
            modules: the code that the run uses; by default, all that was imported from `sources`.
            keep: paths that this run needs, and that must not move with an earlier run.

        Raises:
            CommandError: another run is writing to the folder.
            OSError: the folder cannot be written.
        """
        folder = new_run_folder(RUNS, name) if folder is None else Path(folder)
        with ExitStack() as stack:
            stack.enter_context(locked(folder))
            # absolute, because actors may change the working directory
            run = Run(folder.absolute(), secrets.token_hex(4), name, seed=seed, settings=plain(settings))
            run.earlier = set_aside(folder, keep)
            vars(run).update(run._record_origin(sources, modules))
            run.save()
            run._held = stack.pop_all()
        return run

    @staticmethod
    def resume(
        folder: Path,
        *,
        settings: Any = None,
        sources: Sequence[str] = (),
        modules: Mapping[str, bytes] | None = None,
    ) -> Run:
        """Continue the run in a folder, perhaps with new settings. Raises as `begin` and `read`."""
        with ExitStack() as stack:
            stack.enter_context(locked(folder))
            run = Run.read(folder.absolute())
            if run.state == "complete":
                if settings is None or _as_json(plain(settings)) == _as_json(run.settings):
                    run._expected = run.result
                run._end_keeping(restore=False)  # if its process was killed in between
                run.details[COMPLETED] = {"ended": run.ended or run.began, "result": run.result}
            run.state, run.reason, run.ended, run.result = "running", None, None, None
            run.settings = run.settings if settings is None else plain(settings)
            run.resumed.append(run._record_origin(sources, modules))
            run.save()
            (folder / OUTCOME).unlink(missing_ok=True)
            run._held = stack.pop_all()
        return run

    @staticmethod
    def begin_or_resume(
        folder: Path, name: str, settings: Any = None, *, resume: bool = True, keep: Collection[Path] = ()
    ) -> Run:
        """Continue the run in a folder if it has this name and these settings, or else begin one."""
        if resume and holds_run(folder):
            run = Run.read(folder)
            is_same = run.name == name and _as_json(run.settings) == _as_json(plain(settings))
            if is_same or (run.name, run.settings) == ("", None):  # or an earlier version's
                return Run.resume(folder)
        return Run.begin(folder, name=name, settings=settings, keep=keep)

    @staticmethod
    def read(folder: Path) -> Run:
        """Read the run in a folder of any version. Raises CommandError if there is none, or it is damaged."""
        if not holds_run(folder):
            raise CommandError(f"there is no run in {folder}; 'roleml runs' lists them")
        if not (folder / RUN).exists():
            return _without_description(folder)
        abandoned = is_abandoned(folder)  # before and after reading, since a run may end or begin meanwhile
        try:
            run = Run.of_json(_read_json(folder / RUN), folder)
        except (TypeError, ValueError) as error:
            raise CommandError(f"{folder / RUN} cannot be read: {error}") from error
        if run.state == "running" and abandoned and is_abandoned(folder):
            run.state, run.reason = "interrupted", "its process is gone"
        return run

    @staticmethod
    def of_json(content: Mapping[str, Any], folder: Path = Path()) -> Run:
        """Return the run that :meth:`to_json` described. Raises ValueError or TypeError for other data."""
        if content.get("format") != FORMAT or content.get("state") not in get_args(State):
            raise ValueError("it does not describe a run of this version of RoleML")
        datetime.fromisoformat(content.get("began", ""))
        return Run(folder, **{name: content[name] for name in _saved_names() if name in content})

    def to_json(self) -> dict[str, Any]:
        """Return the content of `run.json`."""
        content = {"format": FORMAT, **{name: plain(getattr(self, name)) for name in _saved_names()}}
        if len(str(content["result"])) > _LONGEST_RESULT:  # such as a model; outcome.json has all of it
            entries = content["result"].items() if isinstance(self.result, Mapping) else ()
            content["result"] = {
                name: each for name, each in entries if isinstance(each, int | float)
            } or None
        return content

    @property
    def time(self) -> float:
        """The time of the last start or continuation, in seconds since 1970."""
        return _seconds(self.resumed[-1]["began"] if self.resumed else self.began)

    @property
    def is_virtual(self) -> bool:
        """True if the times in the record and in the logs are simulated. Those of this class are real."""
        return str(value_at(self.settings, "experiment", "clock")).lower() == "virtual"

    @property
    def code_hash(self) -> str | None:
        """The hash of the application's modules. Several are joined by `+` if it resumed with other code."""
        hashes = [code.get("hash") for code in (self.code, *(each["code"] for each in self.resumed))]
        return "+".join(dict.fromkeys(filter(None, hashes))) or None

    @property
    def earlier_files(self) -> EarlierFiles | None:
        """The place for the files of the last complete end, if the run was continued after one."""
        if not isinstance(completed := self.details.get(COMPLETED), Mapping):
            return None
        digest = hashlib.sha256(repr((self.id, completed.get("ended"))).encode()).hexdigest()
        return EarlierFiles(f".earlier-{digest[:8]}")

    def repeats(self) -> bool:
        """Tell whether the run was complete with the same settings, and has got another result since."""
        return self._expected is not None and json.dumps(self._expected) != json.dumps(
            self.to_json()["result"]
        )

    def keep_earlier(self, files: Iterable[Path]) -> None:
        """If this run was complete before, put these files back unless it ends as complete again."""
        if (earlier := self.earlier_files) is None:
            return

        def end(file: Path, kind: object, *_: object) -> None:
            (earlier.discard if kind is None and self.state == "complete" else earlier.restore)(file)

        for file in dict.fromkeys(Path(os.path.realpath(each)) for each in files):
            earlier.keep(file)
            self._held.push(partial(end, file))

    def _end_keeping(self, *, restore: bool) -> None:
        """Restore or discard the files that a killed process has kept in the folder."""
        if (earlier := self.earlier_files) is not None:
            for file in earlier.kept_in(self.folder):
                (earlier.restore if restore else earlier.discard)(file)

    def save(self) -> None:
        """Write `run.json`."""
        replace_text(self.folder / RUN, json.dumps(self.to_json(), indent=2, ensure_ascii=False) + "\n")

    def end(self, state: State = "complete", reason: str | None = None) -> None:
        """Save the final state, and release the folder."""
        with self._held:
            self.state, self.reason, self.ended = state, reason, _text(datetime.now())
            self.save()

    def __enter__(self) -> Run:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self.state != "running":
            return
        if error is None:
            self.end()
        elif isinstance(error, KeyboardInterrupt):
            self.end("interrupted")
        else:
            self.end("failed", with_frames(f"{type(error).__name__}: {error}", error))

    def _record_origin(self, sources: Sequence[str], modules: Mapping[str, bytes] | None) -> dict[str, Any]:
        imported = origin.own_modules(sources)
        modules = imported if modules is None else modules
        code = origin.describe_code(sources, modules)
        if imported or modules:  # the archive also has the program that has begun the run
            origin.save_code(self.folder / CODE, {**imported, **modules}, code["hash"] or "program")
        command, versions = origin.command_line(), origin.versions()
        return {"began": _text(datetime.now()), "command": command, "code": code, "versions": versions}


def set_aside(folder: Path, keep: Collection[Path] = ()) -> Path | None:
    """Move the run of a folder beside it, and return its new place, if there is one. Needs the lock."""
    if not holds_run(folder):
        return None
    try:
        run = Run.read(folder)
    except CommandError:
        return move_run(folder, "damaged", (0, 0), keep)
    run._end_keeping(restore=run.state != "complete")
    began = _seconds(run.began)
    ended = _seconds(run.ended) if run.ended and (folder / RUN).exists() else math.inf
    suffix = datetime.fromtimestamp(began).strftime("%Y%m%d-%H%M%S")
    return move_run(folder, suffix, (began - _FILE_CLOCK_S, ended + _FILE_CLOCK_S), keep)


def _without_description(folder: Path) -> Run:
    """Describe a folder that an earlier version wrote, or a recorder role of the application."""
    from roleml.shared.yaml_files import load_yaml

    times, outcome = _read_json(folder / "actors.json"), _read_json(folder / OUTCOME)
    began = times.get("began") or min(file.lstat().st_mtime for file in folder.iterdir())
    run = Run(folder, hashlib.sha256(repr((began, folder.resolve().name)).encode()).hexdigest()[:8])
    run.state = "complete" if outcome or "ended" in times or not times else "interrupted"
    run.began, run.result = _text(datetime.fromtimestamp(began)), outcome.get("result")
    if "ended" in times:
        run.ended = _text(datetime.fromtimestamp(times["ended"]))
    if (folder / CONFIG).exists():
        with reading(folder / CONFIG):
            run.settings = plain(load_yaml(folder / CONFIG))
    if isinstance(run.settings, Mapping):
        run.seed = (run.settings.get("experiment") or {}).get("seed")
    return run


def _read_json(file: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(file.read_text(encoding="utf-8"))) if file.exists() else {}
    except (OSError, TypeError, ValueError) as error:
        raise CommandError(f"{file} cannot be read: {error}") from error


def _saved_names() -> list[str]:
    return [each.name for each in fields(Run) if each.name not in _NOT_SAVED]


def _text(time: datetime) -> str:
    return time.astimezone().isoformat(timespec="milliseconds")


def _seconds(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def _as_json(settings: Any) -> str:
    """Return a text by which settings are compared. In it, the count 1 differs from the share 1.0."""
    return json.dumps(settings, sort_keys=True)
