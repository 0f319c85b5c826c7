"""Surveys of actors that do not exist."""

from __future__ import annotations

from typing import Any

import roleml
from roleml.monitoring.survey import Backlog, Sight, Survey
from roleml.shared.build import build_id

ROLE = {
    "class": "my.Trainer", "status": "READY", "executing": 0, "handled": 48, "failures": 0,
    "durations": {}, "services": [], "tasks": [], "events": {},
}  # fmt: skip


def online(name: str, *roles: str, **told: Any) -> Sight:
    """Return an online actor with roles that have handled calls."""
    report = {
        "actor": name, "up_s": 125.0, "roles": {role: dict(ROLE) for role in ("actor", *roles)},
        "sent": {"messages": 9, "nbytes": 469_800}, "waiting_for": [], "arriving": [], "rejected": {},
        "last_failure": None, "version": roleml.__version__, "build": build_id(),
    }  # fmt: skip
    return Sight(name, "online", report | told, {role: Backlog() for role in roles})


def surveyed(*sights: Sight, at_s: float = 0.0, **more: Any) -> Survey:
    return Survey({sight.name: sight for sight in sights}, None, at_s, **more)
