"""A site's own scores in the test of a model, which its owner can read even if only their sum leaves."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.role.base import Role
from roleml.library.caveats import Caveat
from roleml.library.models.elements import is_instance_by_name
from roleml.runs.json_values import plain
from roleml.shared.output import tell_owner
from roleml.shared.replacing import replace_text


def keep_own_scores(roles: Iterable[Role], file: Path) -> None:
    """Let a role that tests a model write its scores to a file in the site's folder."""
    for tester in _testers_among(roles):
        tester.on_scores = partial(_write_scores, file)


def caveats_of_testers(roles: Iterable[Role]) -> list[Caveat]:
    """Return the caveats of the site's own scores, which also hold for the sum over all sites."""
    return [caveat for tester in _testers_among(roles) for caveat in tester.data_caveats()]


def caveats_of_site(roles: Collection[Role]) -> list[Caveat]:
    """Return the caveats that follow from the data of a site with these roles."""
    return [*caveats_of_testers(roles), *(caveat for role in roles for caveat in _stream_caveats(role))]


def _stream_caveats(role: Any) -> list[Caveat]:
    """Return the caveats of the stream on which a role trains, if it has one."""
    if not getattr(getattr(role, "dataset", None), "implemented", False):
        return []
    batches = role.dataset()
    is_stream = is_instance_by_name(batches, "roleml.library.data.batching.stream_batches", "StreamBatches")
    return batches.dataset.data.stream_caveats if is_stream else []


def _testers_among(roles: Iterable[Role]) -> list[Any]:
    module = "roleml.library.external_validation.roles"  # importing it would need NumPy
    return [role for role in roles if is_instance_by_name(role, module, "ModelTester")]


def _write_scores(file: Path, scores: Mapping[str, Any]) -> None:
    """Store a site's scores, and name them and their file in the site's own log."""
    file.parent.mkdir(exist_ok=True)
    replace_text(file, json.dumps(plain(scores), indent=1) + "\n")
    main = [
        f"{name} {value:.4g}" for name, value in scores.items() if type(value) is float and "." not in name
    ]
    tell_owner(f"this site's own scores: {', '.join(main)}; see {file}")
