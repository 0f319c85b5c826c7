"""The options that a user wrote in the short form. Tables and reports show them, not their expansion."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from roleml.runs.inputs import DATA_CHECKSUM
from roleml.runs.run import Run
from roleml.runs.values import plain

__all__ = ["OPTIONS", "compared_options", "short_options"]

#: the name of the options in the details of a run
OPTIONS = "options"
#: the options that do not change a result, and the seed, in which repetitions differ
_NOT_COMPARED = ("seed", "device", "workers", "track", "checkpoint", "resume")


def short_options(short: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return the options of a short form, and the parts that it changes. Return None without one.

    Trees and statistics have defaults of their own, which are left out.
    """
    if short is None:
        return None
    from roleml.library.short_form.options import form_of  # a complete configuration needs no NumPy
    from roleml.library.short_form.tables import uses_columns

    form = form_of(short)
    given = {name: value for name, value in short[form.name].items() if value is not None}
    usual = {} if uses_columns(short) else {name: field.default for name, field in form.fields.items()}
    options = {name: given.get(name, usual.get(name)) for name in form.fields}
    changes = {key: value for key, value in short.items() if key not in (form.name, "experiment")}
    return dict(plain({name: value for name, value in options.items() if value is not None} | changes))


def compared_options(runs: Sequence[Run | None]) -> list[dict[str, Any]] | None:
    """Return for each run the options that can change its result, or None unless all have the short form."""
    described = [run for run in runs if run is not None and OPTIONS in run.details]
    if len(described) < len(runs):
        return None
    found = [
        {name: value for name, value in run.details[OPTIONS].items() if name not in _NOT_COMPARED}
        for run in described
    ]
    checksums = [(run.settings or {}).get(DATA_CHECKSUM) for run in described]
    sources = [repr([each.get(name) for name in ("data", "test", "validation")]) for each in found]
    other_content = len(set(zip(sources, checksums, strict=True))) > len(set(sources))
    for options, run, checksum in zip(found, described, checksums, strict=True):
        experiment = (run.settings or {}).get("experiment") or {}
        options |= {DATA_CHECKSUM: checksum} if other_content else {}
        options |= {name: experiment[name] for name in ("devices", "commands") if experiment.get(name)}
    return found
