"""The options that a user wrote in the short form, for the record of a run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.options import form_of
from roleml.runs.json_values import plain

__all__ = ["short_options"]


def short_options(short: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return the options of a short form, and the parts that it changes. Return None without one.

    Trees and statistics have defaults of their own, which are left out.
    """
    if short is None:
        return None
    from roleml.experiments.short_form.trees_and_statistics import (
        uses_columns,  # a complete configuration needs no NumPy
    )

    form = form_of(short)
    given = {name: value for name, value in short[form.name].items() if value is not None}
    usual = {} if uses_columns(short) else {name: field.default for name, field in form.fields.items()}
    options = {name: given.get(name, usual.get(name)) for name in form.fields}
    changes = {key: value for key, value in short.items() if key not in (form.name, "experiment")}
    return dict(plain({name: value for name, value in options.items() if value is not None} | changes))
