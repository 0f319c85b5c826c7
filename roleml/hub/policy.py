"""A machine's judgement of a run. It imports nothing that the run names.

A configuration is a program, since it can name any function with any arguments. So a run without a trusted
signature may only use the classes of RoleML's library and what the machine allows, and no paths of its own.
"""

from __future__ import annotations

import datetime
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from roleml.hub.messages import HUB, Assignment
from roleml.hub.settings import DeviceSettings
from roleml.hub.signatures import is_signed_by
from roleml.hub.submission import DATA, SCRIPT, SCRIPT_FILE, Study, Submission
from roleml.names import SHORT_NAMES
from roleml.runs.settings import settings as values_in
from roleml.simulation.experiment import CONDUCTOR
from roleml.simulation.recorded_runs import IN_RUN

__all__ = ["Allowed", "is_trusted", "localised", "refusal", "runs_script"]

_CLASSES = ("roleml.library.*", "roleml.kits.*", "torch.nn.*", "torch.optim.*", "sklearn.*")
#: functions for batches and files, besides those with a short name
_FUNCTIONS = (
    "roleml.library.data.*.combine*",
    "roleml.library.data.*.transform*",
    "roleml.library.recorder.model_file.write_npz",
    "roleml.library.trees.forest.write_xgboost",
)
#: classes that run files, or write to any folder
_NEVER = ("roleml.library.scripts.process.*", "roleml.library.recorder.*.[A-Z]*")
_NAMING_KEYS = ("class", "type", "constructor", "initializer", "destructor", "serializer")
_WRITING_KEYS = ("serializer_destination",)
_DOTTED = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)+")
_PATH = re.compile(r"^[/~]|(^|/)\.\.(/|$)|\$\{?(src|workdir)|://")


class Allowed:
    """The names that an unsigned run may use: see `roleml.shared.importing.guard_names`."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._patterns = patterns

    def __call__(self, name: str) -> None:
        """Raise ValueError for a full name that is not allowed."""
        is_class = name.rpartition(".")[2][:1].isupper()
        known = name in SHORT_NAMES.values() or _matches(name, _CLASSES if is_class else _FUNCTIONS)
        if not _matches(name, self._patterns) and (not known or _matches(name, _NEVER)):
            raise ValueError(f"{name} is not allowed here")


def is_trusted(settings: DeviceSettings, owner: str, submission: Submission) -> bool:
    """Tell whether the owner has signed the run with a key that this machine trusts."""
    key = settings.trusts.get(owner)
    return key is not None and is_signed_by(submission.content, submission.signature, key)


def refusal(settings: DeviceSettings, assignment: Assignment, submission: Submission) -> str:
    """Return the reason why this machine does not take part in a run, or an empty text."""
    owner, study = assignment.owner, submission.study
    if settings.works_for is not None and owner not in settings.works_for:
        return f"it does not work for {owner}"
    configs = study.configs_for(settings.name or HUB, assignment.hosts).values()
    trusted = is_trusted(settings, owner, submission)
    if trusted and SCRIPT_FILE in study.files:
        settings = replace(settings, script=settings.script or SCRIPT_FILE)
    try:
        for config in configs:
            localised(config, settings, study, "")
    except ValueError as error:
        return str(error)
    if trusted:
        return ""
    try:
        if settings.signed_only:
            raise ValueError("it only takes signed runs")
        for config in configs:
            _check_unsigned(config, Allowed(settings.allow), study)
    except ValueError as error:
        if not submission.signature:
            return f"{error}, and the run is not signed"
        if owner in settings.trusts:
            return f"{error}, and the signature does not match its key of {owner}"
        return f"{error}, and it has no key of {owner} under 'trusts'"
    return ""


def localised(
    config: Mapping[str, Any], settings: DeviceSettings, study: Study, results: str
) -> dict[str, Any]:
    """Return an actor's configuration with this machine's data and folder. Raises ValueError without."""

    def local(value: Any, key: object = "") -> Any:
        if isinstance(value, Mapping) and key != "schema":
            return {inner: local(item, inner) for inner, item in value.items()}
        if isinstance(value, list):
            return [local(item, key) for item in value]
        if not isinstance(value, str) or key in _NAMING_KEYS:
            return value
        if value.startswith(IN_RUN):
            return f"{results}/{value.removeprefix(IN_RUN)}"
        if value == SCRIPT:
            if settings.script is None:
                raise ValueError(
                    "it has no script of its own, and the run has none with a signature that it trusts"
                )
            return settings.script
        data = _data_in(value, study)
        if data is None:
            return value
        name = Path(data.removeprefix(DATA)).name
        path = (
            settings.data_for(name) if name == Path(study.fleet.data or "").name else settings.data.get(name)
        )
        if path is None:
            raise ValueError(f"it has no data named {name!r}")
        return path + value.removeprefix(data)

    return {**config, "roles": local(config["roles"])}


def runs_script(config: Mapping[str, Any]) -> bool:
    return any(each.path[-2:] == ("constructor_args", "script") for each in values_in(config["roles"]))


def _data_in(text: str, study: Study) -> str | None:
    """Return the run's name for the data of devices, if a path begins with it."""
    if not study.actors:
        return text if text.startswith(DATA) else None
    data = (study.fleet.data or "").rstrip("/")
    return data if data and f"{text}/".startswith(f"{data}/") else None


def _check_unsigned(config: Mapping[str, Any], allowed: Allowed, study: Study) -> None:
    """Raise ValueError for the first forbidden value. The run's process checks all names again."""
    if config.get("element_preset"):
        raise ValueError("'element_preset' is not allowed here")
    commands = (study.config.get("experiment") or {}).get("commands") or ()
    if config["name"] == CONDUCTOR and any("configure" in shlex.split(each)[:1] for each in commands):
        raise ValueError("the command 'configure' is not allowed here")
    roles = [role if isinstance(role, Mapping) else {"class": role} for role in config["roles"].values()]
    if runs_script(config):
        _check_script(roles)
    for key, text in _texts("", roles):
        name = SHORT_NAMES.get(text, text) if key in _NAMING_KEYS else text
        package = name.partition(".")[0]
        if key.startswith("deserializer") or key == "trust_remote_code":
            raise ValueError(f"{key!r} could run code from a file")
        data = None if key in _NAMING_KEYS else _data_in(text, study)
        if data and key in _WRITING_KEYS:
            raise ValueError(f"{key!r} would write into its data")
        if _PATH.search(f"data{text.removeprefix(data)}" if data else text.removeprefix(IN_RUN)):
            raise ValueError(f"the path {text} is outside of the run's folder")
        is_own = package in study.modules and not data and key not in _WRITING_KEYS
        if _DOTTED.fullmatch(name) and (key in _NAMING_KEYS or is_own):
            allowed(name)
            if find_spec(package) is None:
                raise ValueError(f"{package} is not installed")


def _check_script(roles: Sequence[Mapping[str, Any]]) -> None:
    """Raise ValueError unless the only role runs the device's own script, with nothing but its data."""
    given = ((roles[0].get("impl") or {}).get("model") or {}).get("constructor_args") or {}
    plain = {"script": SCRIPT, **({"data": given["data"]} if "data" in given else {})}
    if len(roles) > 1 or roles[0].get("impl") != {"model": {"constructor_args": plain}}:
        raise ValueError("it only runs its own script, without 'script_args' or other roles")


def _texts(key: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield all values in a configuration as text, each with its key. Skip schemas, which have any words."""
    if isinstance(value, Mapping):
        for inner, item in () if key == "schema" else value.items():
            yield from _texts(str(inner), item)
    elif isinstance(value, list):
        for item in value:
            yield from _texts(key, item)
    elif isinstance(value, str | int | float | datetime.date):
        yield key, str(value)
    elif value is not None:
        raise ValueError(f"{key!r} is not plain data")


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
