"""The migration of runs that 2fab5f2 or an earlier release has begun. No other run enters this module.

`migrate` converts all that such a run has stored. Its release has not stored how it read the data. The other
functions find that out with the rules in `roleml.library.data.compat`. They need the user's objects, which no
checkpoint has, and the options to read them, which follow from the result of `migrate`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from roleml.experiments.short_form.compiling.description import Description
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.experiments.short_form.earlier.stored_split import (
    check_samples,
    with_data_decisions,
    with_original_guesses,
)
from roleml.runs.resuming import Saved
from roleml.runs.run import has_first_guesses

#: the decisions that make the new runs of a sweep guess as 5c1518a did, which began it
FIRST_SWEEP = StoredDecisions(
    assumed={}, model_arguments={"trial": None}, is_old=True, has_first_guesses=True, lacks_guesses=True
)


def migrate(saved: Saved, stored: StoredDecisions | None) -> StoredDecisions:
    """Return the decisions of an old run, given its settings and its `decisions.json`, if any."""
    is_first = has_first_guesses(saved.settings)
    if stored is None or is_first:  # the settings have some of the decisions
        model = Description.of_handwritten(saved.given).model
        found = StoredDecisions.of(None, model.choice if model else None, assumed={} if is_first else None)
        seed = saved.seed if saved.seeds_objects else 0
        return replace(found, seed=seed, is_old=True, has_first_guesses=is_first)
    if stored.data is not None:
        from roleml.library.data.common.decisions import LOADS_AS_RELEASED  # needs NumPy

        stored = replace(stored, collects_streams=LOADS_AS_RELEASED not in stored.data)
    return replace(stored, rebatched_all_tests=saved.options is None)


def reading_of_old_run(
    stored: StoredDecisions, reading: Mapping[str, Any], *, passes_before: int | None, is_of_script: bool
) -> dict[str, Any]:
    """Return the options with which an old run reads its data as it began. See `continued_reading`."""
    from roleml.library.data import compat  # needs NumPy

    reading = with_original_files(stored, reading)
    if stored.has_first_guesses:
        needed = _first_guesses(stored, reading, passes_before, is_of_script=is_of_script)
    else:
        needed = check_samples(stored, reading)
    if stored.seed is not None and "parts" not in needed:
        seeded = with_data_decisions({"seed": stored.seed, **reading}, needed)
        needed = {**needed, **compat.decisions_of_refused_division(seeded)}
        if stored.data is None and "parts" not in needed:  # else `check_samples` has seen to it
            needed = {**needed, **compat.decisions_of_refused_training(seeded)}
    return with_data_decisions(reading, needed)


def with_original_files(stored: StoredDecisions, reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with which an old run loads the files and datasets that it began with."""
    if stored.seed is None:
        return dict(reading)
    from roleml.library.data import compat  # needs NumPy

    seed = {"seed": stored.seed}
    reading = with_data_decisions(reading, compat.decisions_of_loading({**seed, **reading}, stored.data))
    reading = with_original_guesses(stored, reading)
    reading = with_data_decisions(reading, compat.decisions_of_plain_texts(seed | reading, stored.data))
    return with_data_decisions(reading, compat.decisions_of_held_out_files(seed | reading, stored.checksum))


def _first_guesses(
    stored: StoredDecisions, reading: Mapping[str, Any], passes_before: int | None, *, is_of_script: bool
) -> Mapping[str, Any]:
    """Work out the schema and train/test split that release 5c1518a chose, since it did not store them."""
    from roleml.library.data.compat import decisions_of_first_guesses  # needs NumPy
    from roleml.library.data.data import read_configured

    is_sweep = stored.seed is None
    seed = stored.seed or 0
    if is_of_script:
        seed = 0  # scripts always had this seed
    seeded = {**reading, "seed": seed}
    guesses = decisions_of_first_guesses(seeded, passes_before=passes_before, divides=not is_sweep)
    if is_of_script and stored.seed:
        return {"parts": read_configured(seeded).parts.to_dict(), **guesses}
    return guesses
