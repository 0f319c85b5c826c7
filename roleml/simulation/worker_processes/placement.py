"""The division of an experiment's actors among the workers."""

from __future__ import annotations

import logging
import pickle
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import Problems
from roleml.experiments.experiment import CONDUCTOR
from roleml.simulation.groups.trainer import CLIENTS

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath

logger = logging.getLogger("roleml.simulation")


def divide_among_workers(configs: Mapping[str, Mapping[str, Any]], workers: int) -> list[list[str]]:
    """Return the names of the actors for each worker. The others stay in the main process.

    `configs` are the actors' configurations by name.

    Raises:
        ConfigError: a new interpreter cannot create one of the roles. A forked worker could, but an
            experiment must not work on one machine and fail on the next.
    """
    if workers < 2:
        return []
    names = actors_for_workers(configs)
    if not names:
        logger.warning("one process does all work: no actors have the same roles, so none can share it")
    for name in names:
        hosted = configs[name].get(CLIENTS) or {name: configs[name]}
        for actor, config in hosted.items():
            problems = Problems()
            for path, reason in unsendable_values(config.get("roles"), ("roles",)):
                problems.add((actor, *path), f"{reason}. Or use one worker")
            problems.raise_if_any()  # the next actor probably has the same problems
    return [names[number::workers] for number in range(min(workers, len(names)))]


def actors_for_workers(configs: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Return the names of the group trainers, or else of all actors that have the same roles as another.

    So clients go to workers, while a server and the Conductor stay in the main process.
    """
    groups = [name for name, config in configs.items() if CLIENTS in config]
    if groups:
        return groups
    roles_by_actor = {name: frozenset(config.get("roles") or ()) for name, config in configs.items()}
    counts = Counter(roles_by_actor.values())
    return [name for name, roles in roles_by_actor.items() if counts[roles] > 1 and name != CONDUCTOR]


def unsendable_values(value: Any, path: KeyPath = ()) -> Iterator[tuple[KeyPath, str]]:
    """Yield the key path of each value in a configuration that a new interpreter cannot get, and why."""
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from unsendable_values(item, (*path, key))
        return
    name = _dotted_name(value)
    if name.startswith("__main__."):
        text = (
            f"a worker cannot import {name.removeprefix('__main__.')} from this notebook or script. "
            "Move it to a module, such as my_roles.py, and import it from there"
        )
        yield path, text
    elif not isinstance(value, str | int | float | None):
        try:
            pickle.dumps(value)
        except Exception as error:  # noqa: BLE001  # any class may raise anything
            text = (
                f"a worker cannot get this {type(value).__qualname__}: {error}. "
                "Name a class or function that creates it there"
            )
            yield path, text


def _dotted_name(value: object) -> str:
    """Return "module.Name" for a class, a function or an instance's class. A string is returned as it is."""
    if isinstance(value, str):
        return value
    name = getattr(value, "__qualname__", type(value).__qualname__)
    return f"{getattr(value, '__module__', '')}.{name}"
