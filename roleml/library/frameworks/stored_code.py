"""The names of code in a stored model. Its folder may come from a stranger, so none of them is imported."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from roleml.shared.errors import RoleMLError
from roleml.shared.named import UNSAVED, Named


class MissingCodeError(RoleMLError, ValueError):
    """A run needs code that the caller has not passed as `option`. The run calls this code `name`."""

    code = "RML-R022"

    def __init__(self, option: str, name: str) -> None:
        self.option, self.name = option, name
        was = f"a Python object, {name.removeprefix(UNSAVED).partition('#')[0]}" if UNSAVED in name else name
        super().__init__(
            f"the run's {option!r} is {was}, and RoleML runs no code that only a folder names; "
            f"pass it again as {option}=..."
        )


def without_objects(value: Any) -> Any:
    """Mark the classes and functions among arguments, so that a model does not get their names instead."""
    if isinstance(value, dict):
        return {key: without_objects(each) for key, each in value.items()}
    if isinstance(value, list):
        return list(map(without_objects, value))
    return UNSAVED + value.removeprefix(UNSAVED) if isinstance(value, Named) else value


def completed(saved: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return stored arguments with the caller's. Raise MissingCodeError if an object is still missing."""
    for name, value in saved.items():
        if name not in given and UNSAVED in json.dumps(value):
            raise MissingCodeError("model_args", UNSAVED + name)
    return {**saved, **given}


def is_plain_name(value: Any) -> bool:
    """Return True for a name such as "cross-entropy", which a model would not import."""
    return re.fullmatch(r"[\w-]+", str(value)) is not None
