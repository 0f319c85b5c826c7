"""The two forms of the option `start_from`: the path of a run's folder, and `{delivered: NAME}`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import JSON, Field, Name, Record, Text
from roleml.library.conductor.fleet import check_model_name

_NAME = Field(Name("a model's name", check_model_name), "the 'deliver_as' of a model in use", required=True)
_DELIVERED = Record("delivered", "a delivered model", {"delivered": _NAME})


class StartingModel(Text):
    """The type of `start_from`. It is a kind of text, so that its flag never reads a path as a number."""

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str | Mapping)

    def expected(self) -> str:
        return "a path, or {delivered: NAME}"

    def check(self, value: Any, path: tuple[Any, ...], problems: Problems) -> None:
        if isinstance(value, Mapping):
            _DELIVERED.check(value, path, problems)
        else:
            super().check(value, path, problems)

    def schema(self) -> JSON:
        return {"anyOf": [super().schema(), _DELIVERED.definition()]}


def delivered_name(start_from: Any) -> str | None:
    """Return the name in a valid `start_from: {delivered: NAME}`, or None for any other value."""
    return start_from["delivered"] if isinstance(start_from, Mapping) else None
