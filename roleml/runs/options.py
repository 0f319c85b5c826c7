"""The options that a user wrote in the short form. Tables and reports show them, not their expansion."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.runs.input_files import DATA_CHECKSUM
from roleml.runs.option_facts import TRAINING_ABSENT_IN_OLD_RUNS, TRAINING_NOT_COMPARED
from roleml.runs.place import with_places
from roleml.runs.run import Run

__all__ = ["IN_SWEEP", "OPTIONS", "compared_options"]

#: the name of the options in the details of a run
OPTIONS = "options"
#: the name of the position of a run's combination in its sweep, in the same place
IN_SWEEP = "position_in_sweep"


def compared_options(runs: Sequence[Run | None]) -> list[dict[str, Any]] | None:
    """Return for each run the options that can change its result, or None unless all have the short form."""
    described = [run for run in runs if run is not None and OPTIONS in run.details]
    if len(described) < len(runs):
        return None
    found = [
        {
            name: value
            for name, value in run.details[OPTIONS].items()
            if name not in ("seed", *TRAINING_NOT_COMPARED)
        }
        for run in described
    ]
    sections = [(run.settings or {}).get("experiment") or {} for run in described]
    for options, section in zip(found, sections, strict=True):  # a flag may have replaced these options
        options |= {name: section[name] for name in ("clock", "seeded_noise") if name in section}
    lacking = {
        name: value
        for name, value in TRAINING_ABSENT_IN_OLD_RUNS.items()
        if any(name in each for each in found)
    }
    found = [each | {name: lacking[name] for name in lacking if name not in each} for each in found]
    checksums = [(run.settings or {}).get(DATA_CHECKSUM) for run in described]
    sources = [repr([each.get(name) for name in ("data", "test", "validation")]) for each in found]
    other_content = len(set(zip(sources, checksums, strict=True))) > len(set(sources))
    for options, experiment, checksum in zip(found, sections, checksums, strict=True):
        options |= {DATA_CHECKSUM: checksum} if other_content else {}
        options |= {name: experiment[name] for name in ("devices", "commands") if experiment.get(name)}
    return with_places(described, found)
