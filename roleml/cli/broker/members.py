"""The actors of an application, as listed in its configuration files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.choices.options import is_short
from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import HUB
from roleml.library.conductor.helpers import one_by_one
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import Marks, load_yaml_with_marks

#: the keys under which a batch or a Conductor's configuration lists actors
PROFILES = ("profiles", "profiles_separate", "profiles_individual")
_OF_HUB = ("devices", "users", "admins")
#: the actors of a short form that are not clients
_SERVERS = ("server", "conductor")


@dataclass(frozen=True)
class Members:
    """The actors in the order of the files, without duplicates, and the broker URL in the files, if any."""

    actors: tuple[str, ...]
    broker: str | None
    #: a hub, with its sites and users
    standing: tuple[str, ...] = ()
    #: the actors that are known not to be clients
    without_data: tuple[str, ...] = ()
    #: the admins of a hub
    admins: tuple[str, ...] = ()


def read_members(files: Sequence[Path]) -> Members:
    """Read configurations of single actors, lists of them, and run configurations, also in the short form.

    The actor that deploys a run is also a member, with the name that `roleml simulate` gives it. A file
    without any actors, such as one that several others share, only adds its ``broker``.

    Raises:
        CommandError: a file cannot be read, no file contains an actor, or the files name different brokers.
    """
    actors: dict[str, None] = {}
    brokers: dict[str, Path] = {}
    standing: list[str] = []
    devices: list[str] = []
    servers: list[str] = []
    admins: list[str] = []
    documents = {file: _load(file) for file in files}
    has_hub = any(_of_hub(document, file) for file, (document, _) in documents.items())
    for file, (document, marks) in documents.items():
        if is_short(document) and not has_hub:  # at a hub, its clients are the sites
            document = _completed(document, file, marks)
            servers += _SERVERS
        if of_hub := _of_hub(document, file):
            standing += of_hub
            devices += map(str, document.get("devices") or ())
            admins += map(str, document.get("admins") or ())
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
    without_data = tuple(name for name in (*standing, *servers) if name not in devices)
    return Members(tuple(actors), next(iter(brokers), None), tuple(standing), without_data, tuple(admins))


def _load(file: Path) -> tuple[Any, Marks]:
    with reading(file):
        return load_yaml_with_marks(file)


def _completed(document: Any, file: Path, marks: Marks) -> Any:
    """Return the run configuration that a short form stands for. Its data decide the number of clients."""
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.short_form.expansion import complete  # needs NumPy

    try:
        return complete(document, file.absolute().parent, marks)
    except ConfigError as error:
        hint = "If this run is for real sites, name the file of their hub instead"
        raise CommandError(f"{error}\n  {hint}", of=error) from error


def _of_hub(document: Any, file: Path) -> list[str]:
    """Return all names in the file of a hub, or none for another file."""
    lists = [document[key] or [] for key in _OF_HUB if key in document] if isinstance(document, dict) else []
    if lists:
        checked_content(document, file)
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
        from roleml.experiments.experiment import CONDUCTOR

        yield {"name": CONDUCTOR}


def _is_run(document: dict[str, Any]) -> bool:
    """Tell whether this is a run configuration: it lists actors, and has keys that only a Conductor uses."""
    from roleml.experiments.keys import configures_actors
    from roleml.library.conductor.types import RUN, TEMPLATE

    if configures_actors(document):  # such a list may have `experiment` or `wait_for_members_s` too
        return False
    more = {*RUN.fields, *TEMPLATE.fields}.difference(PROFILES)
    return not document.keys().isdisjoint(PROFILES) and not document.keys().isdisjoint(more)


def _without_password(url: str) -> str:
    scheme, _, rest = url.partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"
