"""The objects that an object holds, as the garbage collector sees them."""

from __future__ import annotations

import gc
from types import CodeType, FunctionType, ModuleType
from typing import Any


def referents_of(holder: Any) -> list[Any]:
    """Return the objects to which `holder` refers directly, except for globals and class attributes."""
    kind = type(holder)  # `isinstance` would run the code of a lazy proxy
    if issubclass(kind, type | ModuleType | CodeType):
        return []
    if kind is FunctionType:
        return [holder.__closure__, holder.__defaults__, holder.__kwdefaults__, vars(holder)]
    return gc.get_referents(holder)


def contents_of(root: object) -> list[Any]:
    """Return `root` and every object that is reachable from it through references, each once."""
    contents = [root]
    seen = {id(root)}
    for holder in contents:
        for referent in referents_of(holder):
            if id(referent) not in seen:
                seen.add(id(referent))
                contents.append(referent)
    return contents
