"""A site's rules for two options of a run: `reader`, the submitter's code for the data, and `test_only`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.hub.site_rules.proposal import Proposal
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.runs.config_reader import class_of, is_class, options_of

#: the role that tells the submitter the shape of a reader's samples, and finds their classes
FORMAT_DESCRIBER = "roleml.hub.execution.format_survey.FormatDescriber"
#: two objections, which follow the name of a rule
NO_EXACT_SCORES = "allows no exact scores, so it cannot test a model; exclude it with 'devices' in 'fleet'"
READER_SEES_ALL = "cannot hold for a 'reader', which would see the whole file; let RoleML read the table"


def is_model_test(run: Proposal) -> bool:
    """Return True if the site would test a finished model, whose scores have no noise."""
    return any(is_class(role, "tester") for role in run.own)


def with_required_sum(roles: Sequence[Any], settings: DeviceSettings) -> list[Any]:
    """Return a site's roles with the secure sum that a test or survey uses there, asked for or not.

    Their roles insist on that sum, at a site with signing keys or a rule that requires it.
    """
    requires_sum = settings.has_keys or (settings.requires and settings.requires.secure_sum)
    if not requires_sum or not all(map(_insists_on_sum, roles)):
        return list(roles)
    completed = []
    for role in roles:
        options = options_of(role)
        completed.append(
            {**role, "options": {**options, "updates": options.get("updates") or ["secure-sum"]}}
        )
    return completed


def _insists_on_sum(role: Any) -> bool:
    """Return True for the configuration of a site's role in a test or a survey."""
    return isinstance(role, dict) and (is_class(role, "tester") or class_of(role) == FORMAT_DESCRIBER)
