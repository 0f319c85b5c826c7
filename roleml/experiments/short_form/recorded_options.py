"""The options of `train` or `statistics`, in the form in which a run stores them in `run.json`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.options import form_of
from roleml.runs.json_values import plain


def short_options(short: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return the options in a configuration's section `federated` or `statistics`, to store in `run.json`.

    Overrides beside the section, such as `roles`, are included. Defaults are filled in, except for tests,
    trees and statistics. Return None if the configuration `short` is None.
    """
    if short is None:
        return None
    from roleml.experiments.short_form.trees_and_statistics import (
        uses_columns,  # a complete configuration needs no NumPy
    )

    form = form_of(short)
    written = {name: value for name, value in short[form.name].items() if value is not None}
    if uses_columns(short) or written.get("test_only"):
        defaults = {}
    else:
        defaults = {name: field.default for name, field in form.fields.items()}
    options = {name: written.get(name, defaults.get(name)) for name in form.fields}
    overrides = {key: value for key, value in short.items() if key not in (form.name, "experiment")}
    return dict(plain({name: value for name, value in options.items() if value is not None} | overrides))
