"""The validation of a short form, which every entrance passes once before its run begins.

It reads the data, expands the options, checks that the roles fit together, and tries the model. A complete
configuration is not validated here: `Experiment` checks its form, and the actors check their roles.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError
from roleml.core.logs import warn_once
from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.options import form_of
from roleml.runs.settings import replaced

if TYPE_CHECKING:
    from roleml.experiments.short_form.plan import Plan
    from roleml.library.data.data import Data

__all__ = ["Validated", "require_valid", "validate", "validate_for_devices"]

logger = logging.getLogger("roleml.federated")

#: A cohort of this size is large enough for every merger and step. No check has more devices than the second.
_LARGE_COHORT, _MOST_DEVICES = 100, 1000


@dataclass(frozen=True)
class Validated:
    """An experiment in the short form that can run, and the facts that its validation has found."""

    experiment: Experiment
    plan: Plan
    #: a model like that of the server; None for statistics and trees, whose clients first agree on columns
    model: Any = None
    #: True if the clients keep a part of the model
    partial: bool = False
    #: the warnings that `roleml check` also has
    check_warnings: Sequence[str] = ()
    #: the warnings about the data and the model
    warnings: Sequence[str] = ()

    def log_warnings(self) -> None:
        """Log the `warnings` and the notes on leaks, for an entrance that prints no summary."""
        for text in self.warnings:
            logger.warning("%s", text)
        _log_leaks(self.plan.data)


def validate(experiment: Experiment, output: Path | None = None) -> Validated:
    """Validate an experiment in the short form. `output` is the folder that the user has named.

    Raises:
        ConfigError: options do not fit each other, the data or the model.
    """
    # a complete configuration needs no NumPy
    from roleml.experiments.checks.trial import label_warnings, loss_warnings, try_model
    from roleml.experiments.short_form.expansion import compile_plan, planning
    from roleml.experiments.short_form.stack import check_stack
    from roleml.experiments.short_form.trees_and_statistics import uses_columns
    from roleml.library.algorithms import make_algorithm

    assert experiment.short is not None
    short, name = experiment.short, form_of(experiment.short).name
    decisions = experiment.decisions(output)
    if decisions is not None:
        experiment = experiment.with_decisions(decisions)
    if experiment.seed != (short[name].get("seed") or 0):  # it divides the data, and leaves the roles
        experiment = experiment.with_config(experiment.config)  # compiles it with the written seed
        short = {**short, name: {**short[name], "seed": experiment.seed}}
    with planning(short, experiment.path.parent, experiment.marks, decisions=decisions) as plan:
        if not experiment.is_expanded:
            experiment = experiment.expanded_to(compile_plan(plan, short))
        found = _check_roles(experiment, experiment.short)
        model, partial, warnings = None, False, plan.warnings
        described = replace(experiment.description, changes_test=plan.changes_test)
        if not uses_columns(short):
            model = try_model(plan, described, None if short.get("roles") else plan.data, output)
            if not short.get("roles"):  # else the clients may have other models
                check_stack(plan, model, has_actors=bool(experiment.devices or experiment.separate_actors))
            partial = make_algorithm(described.method.algorithm).partial is True
            warnings = [*warnings, *label_warnings(plan, described, model)]
            warnings += loss_warnings(plan, described, model)
    return Validated(experiment.as_validated(described), plan, model, partial, found, warnings)


def validate_for_devices(experiment: Experiment, sample: Data | None) -> Experiment:
    """Validate a short form that was compiled for standing devices. Raises as `validate`.

    The number of devices is not known yet, so an option is only refused if more devices would not help.
    `sample` has the submitter's data, if there are any.
    """
    from roleml.experiments.checks.trial import try_model_on_cpu
    from roleml.experiments.short_form.expansion import planning

    short, described = experiment.short, experiment.description
    try:
        _check_roles(experiment, short)
    except ConfigError:
        share = described.method.clients if isinstance(described.method.clients, float) else 1.0
        many = min(math.ceil(_LARGE_COHORT / share), _MOST_DEVICES) if share > 0 else _LARGE_COHORT
        config = replaced(experiment.config, ("profiles", 0, "count"), many)
        _check_roles(experiment.with_config(config), short)
    if short is not None:
        with planning(short, experiment.path.parent, experiment.marks, tries=False) as plan:
            try_model_on_cpu(plan, described, None if short.get("roles") else sample)
    _log_leaks(sample)
    return experiment.as_validated()


def require_valid(experiment: Experiment, output: Path | None = None) -> Experiment:
    """Return an experiment of any form, validated unless it is already. Raises as `validate`."""
    if not experiment.needs_validation:
        return experiment
    if experiment.short is None:  # settings have changed its roles, so its options no longer describe them
        _check_roles(experiment, None)
        return experiment.as_validated()
    valid = validate(experiment, output)
    valid.log_warnings()
    return valid.experiment


def _log_leaks(data: Data | None) -> None:
    """Log the notes on leaks, which an entrance without a summary would not show."""
    for note in data.leaks if data else ():
        warn_once(logger, note)


def _check_roles(experiment: Experiment, short: Mapping[str, Any] | None) -> list[str]:
    """Raise ConfigError for the errors that `roleml check` finds, and return its warnings."""
    from roleml.experiments.checks.files import check_config

    findings = check_config(experiment.config, experiment.marks, experiment.path.parent, short=short).findings
    if findings.errors:
        raise ConfigError(*findings.errors)
    return [each.text for each in findings.warnings]
