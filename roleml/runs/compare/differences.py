"""The settings in which configurations differ, with short names and complete values."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.library.conductor.helpers import unescaped
from roleml.library.data.options import STORED_DECISIONS
from roleml.runs.json_values import plain
from roleml.runs.option_facts import EXPERIMENT_ABSENT_IN_OLD_RUNS, EXPERIMENT_NOT_COMPARED
from roleml.runs.settings import Setting

__all__ = ["MISSING", "differences", "differing", "identity", "labels", "relevant", "shown", "without_seeds"]

#: The value of a setting that a configuration does not have.
MISSING: Any = object()

#: Keys that do not change a result: those of an actor, and of any object.
_OF_ACTOR = "broker src checkpoint resume debug tracing address contacts allow_pickle pickle_key_file".split()
_OF_ANY = ("num_threads", "serializer_destination", STORED_DECISIONS)
#: An argument `device` may also be a sensor or a phone, whose data change the result.
_TORCH_DEVICE = re.compile(r"None|((auto|cpu|cuda|mps|xpu)(:\d+)?,? ?)+")


def relevant(config: Any, path: tuple[Any, ...] = ()) -> Any:
    """Return the settings that can change a result. Left out is where a run computes, and what it writes."""
    if isinstance(config, list):
        return [relevant(each, (*path, position)) for position, each in enumerate(config)]
    if not isinstance(config, Mapping):
        return config
    left_out = set(_OF_ANY)
    if path == ("experiment",):
        left_out |= {
            *EXPERIMENT_NOT_COMPARED,
            *(key for key, usual in EXPERIMENT_ABSENT_IN_OLD_RUNS.items() if config.get(key) == usual),
        }
    if _TORCH_DEVICE.fullmatch(str(config.get("device"))):
        left_out.add("device")
    if config.get("baselines") is None:  # the settings of earlier versions lack this default
        left_out.add("baselines")
    if path == ("experiment", "actor") or (len(path) == 2 and path[0] == "profiles"):
        left_out |= {*_OF_ACTOR, *(key for key in config if key.startswith("log_"))}
    return {key: relevant(each, (*path, key)) for key, each in config.items() if key not in left_out}


def without_seeds(config: Any, folder: Path) -> Any:
    """Return a configuration without what differs between repetitions: seeds, and the folder of the run."""
    if isinstance(config, Mapping):
        return {key: without_seeds(each, folder) for key, each in config.items() if key != "seed"}
    if isinstance(config, list):
        return [without_seeds(each, folder) for each in config]
    if (
        isinstance(config, str)
        and "/" in config
        and Path(config).absolute().is_relative_to(folder.absolute())
    ):
        return f"$run/{Path(config).absolute().relative_to(folder.absolute())}"
    return config


def identity(value: Any) -> str:
    """Return a text that only equal values have. 1 and 1.0 differ, as a number of clients and a share do."""
    return "default" if value is MISSING else json.dumps(plain(value), sort_keys=True)


def differences(configs: Sequence[Any]) -> dict[str, list[str]]:
    """Return the settings that are not the same in all configurations, with the value of each one.

    Settings that change together are one, such as the learning rate of a model that several roles have.
    """
    found: dict[tuple[str, ...], Setting] = {}
    for names, values in differing(configs):
        found.setdefault((names[-1], *labels(values)), Setting(names, (), None))
    last = Counter(key[0] for key in found)
    columns: dict[str, list[str]] = {}
    for (name, *texts), place in found.items():
        names = place.plain
        candidates = [names[-1:], (*names[:1], *names[1:][-1:]), names, place.names]
        if name in ("class", "constructor") or name.isdigit():
            candidates[:2] = [names[-2:]] * 2
        short = map(".".join, candidates[1:] if last[name] > 1 else candidates)
        columns[next((each for each in short if each not in columns), str(place.names))] = texts
    allowed, chosen = columns.get("algorithms"), columns.get("algorithm")
    if allowed and chosen and len(set(zip(allowed, chosen, strict=True))) == len(set(chosen)):
        del columns["algorithms"]  # the trainers only allow what the server has chosen
    return columns


def differing(
    values: Sequence[Any], names: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], Sequence[Any]]]:
    """Yield the keys of each setting that differs, with its values."""
    if _same(values):
        return
    given = [value for value in values if value is not MISSING]
    if all(isinstance(value, Mapping) for value in given) and _same([each.get("type") for each in given]):
        mappings = [{} if value is MISSING else value for value in values]
        one_class = _same([[each.get("class"), each.get("constructor")] for each in given])
        for key in dict.fromkeys(key for each in mappings for key in each):
            for place, found in differing([each.get(key, MISSING) for each in mappings], (*names, str(key))):
                # that another class has other arguments says nothing new
                is_argument = key in ("options", "constructor_args")
                if one_class or not is_argument or not _same([each for each in found if each is not MISSING]):
                    yield place, found
    elif names[-1:] == ("profiles",) and all(
        isinstance(each, list) and len(each) == len(given[0]) for each in values
    ):
        for items in zip(*values, strict=True):
            yield from differing(items, (*names, str(items[0].get("name"))))
    else:
        yield names or ("configuration",), values


def labels(values: Sequence[Any]) -> list[str]:
    """Return a text for each value. Different values have different texts."""
    texts, exact = list(map(shown, values)), list(map(identity, values))
    first = dict(zip(exact, texts, strict=True))
    return [first[each] for each in exact] if len(set(first.values())) == len(first) else exact


def shown(value: Any) -> str:
    """Return a whole value of a configuration as text: `fedprox(mu=0.1)` for a name with options."""
    if value is MISSING:
        return "default"
    if value is None or value == []:
        return "none"
    if isinstance(value, str):
        value = str(unescaped(value))
        return value if value and value.isprintable() and value == value.strip() else identity(value)
    if isinstance(value, Mapping):
        name, options = next(iter(value.items())) if len(value) == 1 else (None, None)
        if "type" in value and value.keys() <= {"type", "options"}:
            name, options = value["type"], value.get("options") or {}
        if not isinstance(options, Mapping):
            return "{" + ", ".join(f"{shown(key)}: {shown(each)}" for key, each in value.items()) + "}"
        arguments = ", ".join(f"{shown(key)}={shown(each)}" for key, each in options.items())
        return f"{shown(name)}({arguments})" if arguments else shown(name)
    if isinstance(value, list):
        text = ", ".join(map(shown, value))
        return text if all(isinstance(each, str | Mapping) for each in value) else f"[{text}]"
    return str(value)


def _same(values: Sequence[Any]) -> bool:
    return len(set(map(identity, values))) <= 1
