"""The configuration of a live run: a list of actors, a run without commands, or an elastic run.

Its file is the one that `roleml simulate` runs, and so may have keys that mean nothing at a hub.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from roleml.core.actor.starting import WAIT_KEY
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import without_empty
from roleml.experiments.checks.result import result_problem
from roleml.experiments.configs import CONDUCTOR
from roleml.experiments.experiment import Experiment
from roleml.hub.common.submission import KEYS_OF_RUN, OWN_KEYS, RECORDER, Study
from roleml.runs.config_reader import class_of
from roleml.runs.place import sections_of_list
from roleml.shared.importing import as_class
from roleml.shared.interfaces import Runnable
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import KeyPath

#: The keys of `experiment` that are left to the submission. All others describe the simulated world.
_KEYS_AT_HUB = ("conductor", "commands", "seed", "actor", "result", "track")
#: The keys of an actor that a run configuration has only for all actors.
_ONLY_SHARED = ("element_preset", "collective_implementor", "src")
_NO_OBJECTS = "the messages of a hub's run have only data, and no other Python objects"
_NO_GREETINGS = "a hub's actors do not greet each other, and 'wait_for_members_s' orders their start"
#: The keys of an actor that a hub cannot honour if they have a true value, each with the reason.
_REFUSED = {
    "allow_pickle": _NO_OBJECTS,
    "pickle_key_file": _NO_OBJECTS,
    "handshakes": _NO_GREETINGS,
    "handwaves": _NO_GREETINGS,
    "tracing": "a hub's runs export no spans",
    "containerize": "a hub's runs start no containers",
}
_MOST_NAMES = 10


def convert_for_hub(experiment: Experiment, say: Callable[[str], object]) -> Experiment:
    """Return the run configuration of a live run. `say` gets one note about the keys that have no effect.

    The result lacks the `own_keys_of` a list's actors. Raises ConfigError for keys that a hub cannot honour.
    """
    _refuse_keys(experiment)
    section = without_empty(experiment.config.get("experiment") or {})
    unused = [path[-1] for path in settings_without_effect(experiment)]
    if unused:
        names = ", ".join(map(repr, dict.fromkeys(unused)))
        say(f"note: a hub's run uses real machines with their own settings, and so leaves out {names}")

    section = {key: value for key, value in section.items() if key not in unused}
    section.setdefault("commands", [])  # without this key, a Conductor reads the console
    shared = {key: value for key, value in experiment.actor.items() if key not in unused}
    config = {**experiment.config, "experiment": section}
    if not experiment.conducted:
        profiles = experiment.config["profiles"]
        shared |= without_empty({key: profiles[0].get(key) for key in _ONLY_SHARED})
        config["relationships"] = _members_by_actor(experiment)
        config |= sections_of_list(profiles)
    section["actor"] = shared
    return Experiment(experiment.path, config)


def settings_without_effect(experiment: Experiment) -> dict[KeyPath, Any]:
    """Return the values of a handwritten configuration that only a simulation uses, by their places."""
    section = without_empty(experiment.config.get("experiment") or {})
    unused: dict[KeyPath, Any] = {
        ("experiment", key): value for key, value in section.items() if key not in _KEYS_AT_HUB
    }
    known = (*KEYS_OF_RUN, *OWN_KEYS, *_ONLY_SHARED, *_REFUSED)
    for path, keys in _actor_sections(experiment):
        unused |= {(*path, key): value for key, value in keys.items() if key not in known}
    return unused


def own_keys_of(experiment: Experiment) -> dict[str, dict[str, Any]]:
    """Return the value of `Study.own_keys`, given the experiment as it is simulated."""
    by_actor = {}
    for name, config in experiment.actor_configs().items():
        keys = without_empty({key: config.get(key) for key in OWN_KEYS})
        if keys.get("seed") == experiment.seed:
            del keys["seed"]
        if not keys.get("contacts") or experiment.conducted:
            keys.pop("contacts", None)
        if keys and name != CONDUCTOR:
            by_actor[name] = keys
    return by_actor


def require_end_and_result(experiment: Experiment, study: Study) -> None:
    """Raise CommandError unless a live run can end, and the hub's machine has the role with its result."""
    runs = {
        actor: {name: _may_have_run_method(role) for name, role in config["roles"].items()}
        for actor, config in experiment.actor_configs().items()
        if actor != CONDUCTOR
    }
    if not experiment.commands and not any(any(roles.values()) for roles in runs.values()):
        raise CommandError(
            f"{experiment.path.name} does not say when the run ends; a submitted run needs a role with "
            "run(), or commands such as experiment: {commands: [call coordinator run]}"
        )
    role = experiment.result_role
    if role is None:
        return
    if problem := result_problem(role, runs):
        raise CommandError(f"experiment.result: {problem}")
    if role.actor_name in study.actors:
        raise CommandError(
            f"experiment.result: {role} would run on a site, but the result must come from a role at the "
            f"hub; name such a role, or exclude {role.actor_name} from fleet: {{actors: PATTERN}}"
        )


def describe_placement(experiment: Experiment, study: Study) -> list[str]:
    """Return the lines that say which actors run at the hub, and which on sites."""
    on_sites = set(study.actors)
    at_hub = [name for name in experiment.actor_names if name not in on_sites]
    return [
        f"actors on sites: {some_of(study.actors, _MOST_NAMES)}",
        f"actors at the hub: {some_of(at_hub, _MOST_NAMES) or 'none'} ('actors' in 'fleet' changes that)",
    ]


def describe_pitfalls(study: Study, *, is_signed: bool) -> Iterator[str]:
    """Yield a note for each way in which a live run is likely to surprise its submitter."""
    if study.modules and not is_signed:
        modules = some_of(study.modules)
        yield f"note: only a signed run brings its code; add --sign KEY, unless all machines allow {modules}"
    may_lack_sites = study.fleet.elastic and (study.fleet.at_least or math.inf) < len(study.actors)
    if may_lack_sites and any(keys.get(WAIT_KEY) for keys in study.own_keys.values()):
        yield f"note: {WAIT_KEY!r} also waits for actors without a site; remove it to begin without them"


def _actor_sections(experiment: Experiment) -> Iterator[tuple[KeyPath, Mapping[str, Any]]]:
    """Yield the place and the content of the keys for all actors, and of those of each listed actor."""
    yield ("experiment", "actor"), without_empty(experiment.actor)
    if not experiment.conducted:
        for position, profile in enumerate(experiment.config["profiles"]):
            yield ("profiles", position), without_empty(profile)


def _refuse_keys(experiment: Experiment) -> None:
    """Raise ConfigError with all keys and names of actors that a hub cannot honour."""
    problems = Problems(experiment.marks)
    sections = list(_actor_sections(experiment))
    for path, keys in sections:
        for key in filter(keys.get, _REFUSED):
            problems.add((*path, key), f"{_REFUSED[key]}; remove {key!r}")
        if keys.get("log_remote") is False:
            problems.add((*path, "log_remote"), "a hub records the log of each actor; remove 'log_remote'")
    profiles = sections[1:]
    for path, keys in profiles:
        if keys["name"] in (CONDUCTOR, RECORDER):
            problems.add((*path, "name"), f"a hub's run has its own actor {keys['name']!r}; rename yours")
        for key in filter(keys.get, _ONLY_SHARED):
            if any(other.get(key) != keys[key] for _, other in profiles):
                text = f"at a hub, all actors share one {key!r}; move it to experiment: {{actor: ...}}"
                problems.add((*path, key), text)
    problems.raise_if_any()


def _members_by_actor(experiment: Experiment) -> dict[str, dict[str, list[str]]]:
    """Return the members of a list's relationships in full, since only there `a` means `a/actor`."""
    by_actor = {}
    for position, profile in enumerate(experiment.config["profiles"]):
        builder = ActorBuilder()
        builder.load_config(profile, experiment.marks and experiment.marks.below(("profiles", position)))
        by_actor[profile["name"]] = {
            name: list(map(str, each)) for name, each in builder.relationships.items()
        }
    return by_actor


def _may_have_run_method(role: Any) -> bool:
    """Return True if a configured role is `Runnable`, or has a class that only the sites can import."""
    with suppress(Exception):  # a module may raise anything; the run reports that
        return issubclass(as_class(class_of(role)), Runnable)
    return True
