"""The actors that a configuration file describes, for running each in a process."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from roleml.hosting.launch import Launch, SharedSeed
from roleml.shared.collections.nested import value_at
from roleml.shared.suggestions import did_you_mean
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks


logger = logging.getLogger("roleml.cli")


def read_launch(path: str | os.PathLike[str]) -> Launch:
    """Read a YAML file with the configuration of one actor, ready to be started in a process.

    It raises the same errors as `read_launches`.
    """
    document, marks = _load_yaml(path)
    _require_mapping(document, marks)
    _refuse_whole_run(document, marks, path)
    return Launch(document, marks)


def read_launches(path: str | os.PathLike[str], common: str | os.PathLike[str] | None = None) -> list[Launch]:
    """Read the actor configurations in a YAML file: a single one, or a list of them under `profiles`.

    The entries of the mapping in `common` replace those of each actor. In a list, each actor gets the seed
    and the other keys of the section `experiment`, unless it has its own.

    Raises:
        CommandError: a file is missing or is not YAML, or its section `experiment` has errors.
        TypeError: a value that must be a mapping or a list is not one.
    """
    from roleml.core.builders.actor import with_all_listeners
    from roleml.core.builders.errors import Problems, WrongTypeError

    document, marks = _load_yaml(path)
    _require_mapping(document, marks)
    _refuse_whole_run(document, marks, path)
    configs: list[tuple[Mapping[str, Any], Marks]] = [(document, marks)]
    seed = 0
    if "profiles" in document:
        profiles = document["profiles"]
        if not isinstance(profiles, list) or not profiles:
            problems = Problems(marks)
            problems.add(("profiles",), "expected a list of actor configurations", WrongTypeError)
            problems.raise_if_any()
        _warn_of_conductor_keys(document, marks)
        shared = {**_shared_wait(document, marks), **_shared_actor_settings(document, marks)}
        seed = value_at(document, "experiment", "seed") or 0
        for index, profile in enumerate(profiles):
            _require_mapping(profile, marks, ("profiles", index))
        configs = [
            ({**shared, **profile}, marks.below(("profiles", index)))
            for index, profile in enumerate(profiles)
        ]  # fmt: skip
    if common is not None:
        shared, shared_marks = _load_yaml(common)
        _require_mapping(shared, shared_marks)
        configs = [({**config, **shared}, marks.overlaid(shared_marks)) for config, marks in configs]
    completed = with_all_listeners([config for config, _ in configs])
    shared_seed = SharedSeed(seed, completed) if seed > 0 else None
    return [
        Launch(config, marks, shared_seed=shared_seed)
        for config, (_, marks) in zip(completed, configs, strict=True)
    ]


def _refuse_whole_run(document: Mapping[str, Any], marks: Marks, path: str | os.PathLike[str]) -> None:
    """Raise CommandError if a file that should configure actors has a `federated` or `statistics` section."""
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.short_form.choices.options import form_of, is_short, refuse_misplaced

    simulate = f"run it with 'roleml simulate {path}'"
    try:
        refuse_misplaced(document, marks)
    except ConfigError as error:
        raise CommandError(f"{error}. Then {simulate}", of=error) from error
    if is_short(document):
        raise CommandError(
            f"{path} has the section {form_of(document).name!r}, so it describes a whole run, not actors; "
            f"{simulate}, or on real sites with 'roleml submit {path}'"
        )


def _shared_wait(document: Mapping[str, Any], marks: Marks) -> Mapping[str, Any]:
    """Return `wait_for_members_s` from the top of a list of actors. Raises CommandError if it is wrong."""
    from roleml.core.actor.starting import WAIT_KEY
    from roleml.core.builders.errors import ConfigError, Problems
    from roleml.core.builders.keys import ACTOR

    if document.get(WAIT_KEY) is None:
        return {}
    problems = Problems(marks)
    ACTOR.fields[WAIT_KEY].kind.check(document[WAIT_KEY], (WAIT_KEY,), problems)
    try:
        problems.raise_if_any()
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    return {WAIT_KEY: document[WAIT_KEY]}


def _shared_actor_settings(document: Mapping[str, Any], marks: Marks) -> Mapping[str, Any]:
    """Return the settings, such as the seed, that a file's section `experiment` adds to every actor.

    Its other keys only apply to simulations, so each logs a warning.
    """
    section = document.get("experiment")
    if section is None:
        return {}
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.keys import check_section, shared_keys

    try:
        check_section(section, marks)
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    for key in section:
        if key not in ("seed", "actor"):
            place = marks.key(("experiment", key))
            users = (
                "'roleml simulate' and 'roleml submit' use" if key == "result" else "'roleml simulate' uses"
            )
            logger.warning("%s: %r has no effect here; only %s it", place, key, users)
    return shared_keys(section)


def _warn_of_conductor_keys(document: Mapping[str, Any], marks: Marks) -> None:
    """Log a warning if a list of actors has keys such as `roles`, which only a Conductor would deploy."""
    from roleml.library.conductor.types import RUN, TEMPLATE

    used = {"profiles", "experiment", "fleet", "fixed", "wait_for_members_s"}
    unused = ({*RUN.fields, *TEMPLATE.fields} - used) & set(document)
    if unused:
        first = min(unused, key=list(document).index)
        logger.warning(
            "%s: %r has no effect here, as there is no Conductor: the actors start as configured "
            "under 'profiles'; run the whole configuration with 'roleml simulate'",
            marks.key((first,)),
            first,
        )


def _load_yaml(path: str | os.PathLike[str]) -> tuple[Any, Marks]:
    """Return a YAML file's content and the positions of its keys. Raises CommandError if it is unreadable."""
    from roleml.shared.yaml_files import load_yaml_with_marks  # not needed by `roleml --help`

    with reading(path):
        return load_yaml_with_marks(path)


def _require_mapping(value: Any, marks: Marks, path: KeyPath = ()) -> None:
    """Raise TypeError, with the position in the file, if the value at the key `path` is not a mapping."""
    from roleml.core.builders.errors import require_mapping

    require_mapping(value, marks, path)


def choose(launches: Sequence[Launch], name: str | None, path: object) -> Launch:
    """Return the actor configuration with this name, or the only one if `name` is None.

    Raises:
        CommandError: there is no such actor, or the choice is ambiguous. The message names the file `path`.
    """
    names = [launch.name for launch in launches]
    if name is not None:
        for launch in launches:
            if launch.name == name:
                return launch
        raise CommandError(f"{path} has no actor named {name!r}{did_you_mean(name, names)}")
    if len(launches) > 1:
        raise CommandError(
            f"{path} has {len(launches)} actors ({', '.join(names)}): choose one with --actor NAME, or run "
            "all of them with 'roleml batch'"
        )
    return launches[0]
