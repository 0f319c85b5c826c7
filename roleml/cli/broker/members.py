"""The actors of an application, as listed in its configuration files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.hub.messages import HUB
from roleml.library.conductor.helpers import one_by_one
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml

__all__ = ["Members", "read_members"]

#: the keys under which a batch or a Conductor's configuration lists actors
PROFILES = ("profiles", "profiles_separate", "profiles_individual")
_OF_HUB = ("devices", "users", "admins")


@dataclass(frozen=True)
class Members:
    """The actors in the order of the files, without duplicates, and the broker URL in the files, if any."""

    actors: tuple[str, ...]
    broker: str | None
    #: a hub, with its devices and users
    standing: tuple[str, ...] = ()
    #: those of them that are not devices
    without_data: tuple[str, ...] = ()


def read_members(files: Sequence[Path]) -> Members:
    """Read configurations of single actors, lists of them, and run configurations. Roles are ignored.

    The actor that deploys a run is also a member, with the name that `roleml simulate` gives it. A file
    without any actors, such as one that several others share, only adds its ``broker``.

    Raises:
        CommandError: a file cannot be read, no file contains an actor, or the files name different brokers.
    """
    actors: dict[str, None] = {}
    brokers: dict[str, Path] = {}
    standing: list[str] = []
    devices: list[str] = []
    for file in files:
        document = _load(file)
        if of_hub := _of_hub(document, file):
            standing += of_hub
            devices += map(str, document.get("devices") or ())
        actors |= dict.fromkeys(standing)
        for config in _configs(document, file):
            if "name" in config:
                actors[str(config["name"])] = None
            if isinstance(broker := config.get("broker"), str) and not broker.startswith("embedded:"):
                brokers[broker] = file
    if not actors:
        raise CommandError(
            f"no actors in {', '.join(map(str, files))}: expected the configuration of one (with a "
            f"'name'), or a list of them under {' or '.join(map(repr, PROFILES))}"
        )
    if len(brokers) > 1:
        named = "; ".join(f"{_without_password(broker)} in {file}" for broker, file in brokers.items())
        raise CommandError(f"the actors use different brokers; provision each broker separately: {named}")
    without_data = tuple(name for name in standing if name not in devices)
    return Members(tuple(actors), next(iter(brokers), None), tuple(standing), without_data)


def _load(file: Path) -> Any:
    with reading(file):
        return load_yaml(file)


def _of_hub(document: Any, file: Path) -> list[str]:
    """Return all names in the file of a hub, or none for another file."""
    lists = [document[key] or [] for key in _OF_HUB if key in document] if isinstance(document, dict) else []
    if not all(isinstance(each, list) for each in lists):
        raise CommandError(f"{', '.join(map(repr, _OF_HUB))} in {file} must be lists of names")
    return [HUB, *(str(name) for each in lists for name in each)] if lists else []


def _configs(document: Any, file: Path) -> Iterator[dict[str, Any]]:
    if isinstance(document, list):
        document = {PROFILES[0]: document}
    if not isinstance(document, dict):
        raise CommandError(f"{file} must contain a mapping, not {type(document).__name__}")
    yield document
    for key in PROFILES:
        listed = document.get(key) or []
        if not isinstance(listed, list):
            raise CommandError(f"{key!r} in {file} must be a list of actors, not {type(listed).__name__}")
        for item in listed:
            if isinstance(item, str):
                yield {"name": item}
            elif isinstance(item, dict) and "name" in item:
                yield from one_by_one([item])
            else:
                raise CommandError(f"{key!r} in {file} has an actor without a name: {item!r}")
    if "name" not in document and _is_run(document):
        from roleml.simulation.experiment import CONDUCTOR

        yield {"name": CONDUCTOR}


def _is_run(document: dict[str, Any]) -> bool:
    """Tell whether this is a run configuration: it lists actors, and has keys that only a Conductor uses."""
    from roleml.library.conductor.types import RUN, TEMPLATE

    more = {*RUN.fields, *TEMPLATE.fields}.difference(PROFILES)
    return not document.keys().isdisjoint(PROFILES) and not document.keys().isdisjoint(more)


def _without_password(url: str) -> str:
    scheme, _, rest = url.partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"
