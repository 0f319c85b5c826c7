"""The pickler for classes and functions that the receiver cannot import. It needs cloudpickle."""

from __future__ import annotations

from types import FunctionType
from typing import Any

import cloudpickle

from roleml.shared.lazy_imports import LAZY_IMPORT, import_modules_of


class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    """A cloudpickle pickler that also copies functions which use lazy imports."""

    def reducer_override(self, each: Any) -> Any:
        """Carry out the lazy imports of each function that is copied. One that fails stays lazy."""
        if type(each) is LAZY_IMPORT:
            try:
                each.resolve()
            except ImportError as error:
                return _failing_import, (error.name or "",)
        reduced = super().reducer_override(each)
        if LAZY_IMPORT and isinstance(each, FunctionType) and reduced is not NotImplemented:
            import_modules_of(each)
            return super().reducer_override(each)  # the first result has the placeholders
        return reduced


def _failing_import(module: str) -> Any:
    """Return a lazy import that raises ImportError at its first use, like the one that it stands for."""
    if not all(map(str.isidentifier, module.split("."))):
        module = "builtins"
    namespace: dict[str, Any] = {}
    exec(f"lazy from {module} import missing_at_the_sender", namespace)  # only this statement creates one
    return namespace["missing_at_the_sender"]
