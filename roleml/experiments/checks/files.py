"""Checks of configuration files: their form, the names in them, and whether their parts fit together."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError, Problem, require_mapping
from roleml.core.builders.keys import ACTOR
from roleml.experiments.checks.actors import ActorsCheck
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.checks.fitting import Check, listed, mappings
from roleml.experiments.checks.models import check_models
from roleml.experiments.checks.runs import RunCheck
from roleml.experiments.short_form import options
from roleml.library.conductor.types import RUN, TEMPLATE
from roleml.shared.importing import importing_from
from roleml.shared.usage import reading

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks

__all__ = ["check_config", "check_file", "read", "read_or_refuse"]

FEDERATED = "roleml.library.rounds.coordinating"
PEERS = "roleml.library.peers.group"

#: keys that only a run configuration has
_RUN_KEYS = (set(RUN.fields) | set(TEMPLATE.fields)) - set(ACTOR.fields) - {"profiles"}


def check_file(path: str | os.PathLike[str]) -> Findings:
    """Return the errors and warnings for a file. It has the same imports and errors as `read`."""
    return read(path).findings


def read(path: str | os.PathLike[str]) -> Check:
    """Read and check an actor's configuration, a list of actors under ``profiles``, or a run configuration.

    The modules that the file names are imported, and the model of a short form is tried. No actor is built.
    Classes are searched for in the configured `src`, in the folder of the file, and on Python's path.

    Raises:
        FileNotFoundError, YAMLError: see `roleml.shared.yaml_files.load_yaml`.
        TypeError: the file does not contain a mapping.
    """
    from roleml.shared.yaml_files import load_yaml_with_marks

    config, marks = load_yaml_with_marks(path, log=False)
    require_mapping(config, marks)
    check = _read(config, marks, Path(path).absolute().parent)
    for key in marks.repeated:
        check.findings.warnings.append(
            Problem((), str(key), ConfigError, key.mark, code=Code.NO_EFFECT.value)
        )
    return check


def _read(config: Mapping[str, Any], marks: Marks, folder: Path) -> Check:
    try:
        options.refuse_misplaced(config, marks)
        if not options.is_short(config):
            return check_config(config, marks, folder)
        from roleml.experiments.checks.trial import try_model_for_others  # needs NumPy
        from roleml.experiments.short_form.expansion import compile_plan, planning

        with planning(config, folder, marks) as plan:
            compiled = compile_plan(plan, config)
            check = check_config(compiled.config, marks, folder, short=config)
            if not check.findings.errors:
                try_model_for_others(plan, compiled.description, None if config.get("roles") else plan.data)
    except ConfigError as error:
        check = RunCheck(config, marks)
        check.findings.errors.extend(error.problems)
    return check


def check_config(
    config: Mapping[str, Any], marks: Marks | None, folder: Path, *, short: Mapping[str, Any] | None = None
) -> Check:
    """Check a complete configuration. With its `short` form, the findings point at the options of that."""
    with importing_from([*_configured_folders(config), folder]):
        if _RUN_KEYS & set(config) or (
            "profiles" in config and not any("roles" in each for each in mappings(config["profiles"]))
        ):
            check: Check = RunCheck(config, marks)
        else:
            check = ActorsCheck(config, marks)
        check.is_short = short is not None
        check.check()
        _check_library(check)
    if short is not None:
        for found in (check.findings.errors, check.findings.warnings):
            found[:] = {str(one): one for one in (_in_short(each, short, marks) for each in found)}.values()
    return check


def _in_short(problem: Problem, short: Mapping[str, Any], marks: Marks | None) -> Problem:
    if marks is not None and problem.path in marks:
        return problem
    name = options.form_of(short).name
    path = (name, *(key for key in problem.path[-1:] if key in short[name]))
    return replace(problem, path=path, mark=None if marks is None else marks.key(path))


def _check_library(check: Check) -> None:
    """Check the use of the library's roles and models, without loading parts that the file does not use."""
    if FEDERATED in sys.modules:  # its classes can only be used if it was imported
        from roleml.experiments.checks.federated import check_rounds

        check_rounds(check)
    if PEERS in sys.modules:
        from roleml.experiments.checks.peers import check_quorums

        check_quorums(check)
    check_models(check)


def _configured_folders(config: Mapping[str, Any]) -> list[str]:
    """Return the folders of classes that actors have in their configuration."""
    section = config.get("experiment")
    shared = section.get("actor") if isinstance(section, Mapping) else None
    actors = mappings([config, *listed(config.get("profiles")), shared])
    folders = [actor.get(key) for actor in actors for key in ("src", "workdir")]
    return [folder for folder in folders if isinstance(folder, str)]


def read_or_refuse(path: str | os.PathLike[str]) -> Check:
    """Read like `read`, but raise CommandError if the file cannot be read."""
    with reading(path):
        return read(path)
