"""The imported modules of the user in a process that outlives their edits, such as an actor's.

Each function takes a `mark`, a result of `mark_imports`. Modules from before the mark are never replaced,
since objects that still exist depend on them: a new import would, for example, break their pickles.
"""

from __future__ import annotations

import hashlib
import importlib
import sys
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import TypedDict

from roleml.shared.reimporting import changed_files, is_imported_after, mark_outdated, user_sources


class ModuleState(TypedDict):
    """The state of an imported module."""

    #: the checksum of the running code, or None if its file was edited since the import
    checksum: str | None
    is_reloadable: bool


def describe_modules(mark: int) -> dict[str, ModuleState]:
    """Return the state of each imported module of the user, by its name."""
    return {
        name: {"checksum": _checksum(name, module), "is_reloadable": is_imported_after(name, mark)}
        for name, module in user_sources().items()
    }


def drop_edited_modules(mark: int) -> None:
    """After an edit, let the next imports read all modules again, since any may use the edited one."""
    modules = {name: module for name, module in user_sources().items() if is_imported_after(name, mark)}
    if not changed_files(modules):
        return
    for name, module in modules.items():
        sys.modules.pop(name, None)
        package_name, _, attribute = name.rpartition(".")
        variables = getattr(sys.modules.get(package_name), "__dict__", {})
        if variables.get(attribute) is module:  # `from package import module` would find it there
            del variables[attribute]
    mark_outdated(modules.values())
    importlib.invalidate_caches()


def _checksum(name: str, module: ModuleType) -> str | None:
    if changed_files({name: module}):
        return None
    with suppress(OSError):  # it is in an archive
        source = Path(str(module.__file__)).read_bytes()
        return hashlib.sha256(source.replace(b"\r\n", b"\n")).hexdigest()
    return ""
