"""Checks of configuration files: their form, the names in them, and whether their parts fit together."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.advisories import OptionalSearch
from roleml.core.builders.errors import ConfigError, Problem, require_mapping
from roleml.core.builders.keys import ACTOR
from roleml.experiments.checks.actors import ActorsCheck
from roleml.experiments.checks.consistency import Check, listed, mappings
from roleml.experiments.checks.findings import Findings
from roleml.experiments.checks.models import check_models
from roleml.experiments.checks.result import check_result
from roleml.experiments.checks.runs import RunCheck
from roleml.experiments.checks.start_order import note_start_order
from roleml.experiments.short_form.choices import options
from roleml.library.conductor.types import RUN, TEMPLATE
from roleml.shared.importing import importing_from
from roleml.shared.usage import reading

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


FEDERATED = "roleml.library.rounds.coordinating"
PEERS = "roleml.library.peers.group"

#: keys that only a run configuration has
_RUN_KEYS = (set(RUN.fields) | set(TEMPLATE.fields)) - set(ACTOR.fields) - {"profiles"}


def check_file(path: str | os.PathLike[str]) -> Findings:
    """Check a YAML configuration file, and return its errors and warnings.

    Like `read`, this imports the modules that the file names, and raises if it cannot be parsed.
    """
    return read(path).findings


def read(path: str | os.PathLike[str]) -> Check:
    """Read and check an actor's configuration, a list of actors under ``profiles``, or a run configuration.

    The modules that the file names are imported, and the model of `federated` is tried. No actor is built.
    Classes are searched for in the configured `src`, in the folder of the file, and on Python's path.

    Raises:
        FileNotFoundError, YAMLError: see `roleml.shared.yaml_files.load_yaml`.
        TypeError: the file does not contain a mapping.
    """
    from roleml.shared.yaml_files import load_yaml_with_marks

    config, marks = load_yaml_with_marks(path)
    require_mapping(config, marks)
    return _compile_and_check(config, marks, Path(path).absolute().parent)


def _compile_and_check(config: Mapping[str, Any], marks: Marks, folder: Path) -> Check:
    """Check a parsed configuration. A `federated` section is compiled first, and its model is tried.

    Relative paths start at `folder`. `marks` are the positions of the keys in the file.
    """
    try:
        options.refuse_misplaced(config, marks)
        if not options.is_short(config):
            return check_config(config, marks, folder)
        from roleml.experiments.checks.trial import try_model_on_cpu  # needs NumPy
        from roleml.experiments.short_form.choices.option_errors import blaming_options
        from roleml.experiments.short_form.prepare import prepare

        with blaming_options(config, folder, marks):
            prepared = prepare(config, folder, marks)
            check = check_config(prepared.config, marks, folder, short=config)
            if not check.findings.errors:
                data = None if config.get("roles") else prepared.plan.data
                try_model_on_cpu(prepared.plan, prepared.description, data)
    except ConfigError as error:
        check = RunCheck(config, marks)
        check.findings.errors.extend(error.problems)
    return check


def check_config(
    config: Mapping[str, Any], marks: Marks | None, folder: Path, *, short: Mapping[str, Any] | None = None
) -> Check:
    """Check a configuration whose roles are written out. The result's `findings` has the mistakes.

    Args:
        marks: the positions of the keys in the YAML file, if there is one.
        folder: a folder from which the user's classes can be imported.
        short: the configuration with a `federated` or `statistics` section from which `config` was generated,
            if any. The findings then point at the options in that section.
    """
    with importing_from([*_configured_folders(config), folder]):
        profiles_have_roles = any("roles" in profile for profile in mappings(config.get("profiles")))
        run_keys = _RUN_KEYS - {"fleet"} if profiles_have_roles else _RUN_KEYS
        if run_keys & set(config) or ("profiles" in config and not profiles_have_roles):
            check: Check = RunCheck(config, marks)
        else:
            check = ActorsCheck(config, marks)
        check.is_short = short is not None
        check.check()
        _check_library(check)
        if short is None and not check.findings.errors:
            with_roles = check
            if profiles_have_roles and isinstance(check, RunCheck):  # a list with a section `experiment`
                with_roles = ActorsCheck(config, marks)
                with_roles.check()
                check.adopt_roles_of(with_roles)
            check_result(check)
            with OptionalSearch("the order of starting"):
                note_start_order(with_roles)
            with OptionalSearch("the names of the relationships"):
                with_roles.note_misspelt_relationships()
            check.findings.notes = with_roles.findings.notes
    if short is not None:
        for problems in (check.findings.errors, check.findings.warnings):
            relocated = [_relocate_to_user_option(problem, short, marks) for problem in problems]
            problems[:] = {str(problem): problem for problem in relocated}.values()  # without duplicates
    return check


def _relocate_to_user_option(
    problem: Problem, user_config: Mapping[str, Any], marks: Marks | None
) -> Problem:
    """Return a problem in generated roles with its position moved to the user's `federated` section.

    It points at the option of the same name, if there is one. A problem at a key that the user has written
    keeps its position.
    """
    if marks is not None and problem.path in marks:
        return problem
    name = options.form_of(user_config).name
    path = (name, *(key for key in problem.path[-1:] if key in user_config[name]))
    return replace(problem, path=path, mark=None if marks is None else marks.key(path))


def _check_library(check: Check) -> None:
    """Run the checks for the library's coordinators, peer groups and models, adding to `check.findings`.

    Packages that the configuration does not use are not imported.
    """
    if FEDERATED in sys.modules:  # its classes can only be used if it was imported
        from roleml.experiments.checks.federated import check_rounds

        check_rounds(check)
    if PEERS in sys.modules:
        from roleml.experiments.checks.peers import check_quorums

        check_quorums(check)
    check_models(check)


def _configured_folders(config: Mapping[str, Any]) -> list[str]:
    """Return the `src` and `workdir` folders of all actors in a configuration, for importing classes."""
    section = config.get("experiment")
    shared = None
    if isinstance(section, Mapping):
        shared = section.get("actor")
    actors = mappings([config, *listed(config.get("profiles")), shared])
    folders = [actor.get(key) for actor in actors for key in ("src", "workdir")]
    return [folder for folder in folders if isinstance(folder, str)]


def read_or_refuse(path: str | os.PathLike[str]) -> Check:
    """Read and check a configuration file. Raises CommandError if it is missing or cannot be parsed."""
    with reading(path):
        return read(path)
