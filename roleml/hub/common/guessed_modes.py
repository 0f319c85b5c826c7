"""The direction of an unusual metric in a stored submission of 1.x, whose coordinator has guessed it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from roleml.library.rounds.metrics import Mode, mode_of
from roleml.runs.config_reader import is_class, options_of


def with_guessed_modes(roles: Mapping[str, Any]) -> dict[str, Any]:
    """Return the roles of an actor, with `mode` written out for each coordinator that needs it."""
    completed = dict(roles)
    for name, role in roles.items():
        options = options_of(role)
        metric = options.get("metric")
        is_unusual = isinstance(metric, str) and mode_of(metric) is None
        if is_unusual and is_class(role, "coordinator") and not options.get("mode"):
            completed[name] = {**role, "options": {**options, "mode": _guess_mode(str(metric))}}
    return completed


def _guess_mode(metric: str) -> Mode:
    """Return "min" for a metric whose name sounds like a loss, and "max" for any other."""
    is_loss = re.search("loss|error|perplexity|mse|mae", metric.lower())
    is_negated = re.search(r"(?<![a-z])(neg|negative|minus|inverse)(?![a-z])", metric.lower())
    return "min" if is_loss and not is_negated else "max"
