"""Edited modules: the version of each file at its import, and the import of a later one.

A notebook may import a module itself, long before a run. So the versions are noted for every import of the
process. Python does not keep them.
"""

from __future__ import annotations

import os
import struct
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import cache_from_source
from pathlib import Path
from types import ModuleType
from weakref import WeakValueDictionary

from roleml.shared.module_data import holds_data
from roleml.shared.module_files import is_installed

#: by the name and the file of a module: the file's time and size at the last import
_versions: dict[tuple[str, str], object] = {}
#: equal to no version of any file
_EARLIER = "earlier"
#: The attribute of a module's spec with its version. Two applications may hold two imports of one file.
_VERSION = "roleml_file_version"


def watch_imports() -> None:
    """Note the versions of the user's modules: of those that are imported already, and of all later ones."""
    for name, module in list(sys.modules.items()):
        file = _file_of(module)
        if file is not None and not is_installed(file) and name.partition(".")[0] != "roleml":
            _versions[name, file] = _EARLIER if _has_outdated_cache(file) else _version_of(file)
    position = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(position, _ImportWatcher())


def note_import(spec: ModuleSpec) -> None:
    """Note that a module is about to be imported."""
    if spec.origin is None:
        return
    version = _version_of(spec.origin)
    if _versions.get((spec.name, spec.origin), version) != version:
        delete_bytecode(spec.origin)
    _versions[spec.name, spec.origin] = vars(spec)[_VERSION] = version


def changed_files(modules: Mapping[str, ModuleType]) -> list[str]:
    """Return the files that have changed since their import, or if that is unknown, since the first call."""
    changed = []
    for name, module in modules.items():
        spec = getattr(module, "__spec__", None)
        if spec is None or spec.origin is None:
            continue
        version = _version_of(spec.origin)
        if vars(spec).setdefault(_VERSION, _versions.get((name, spec.origin), version)) != version:
            changed.append(spec.origin)
    return changed


def delete_bytecode(file: str) -> None:
    """Delete the cache of a changed file. Python compares only the size and second, and might reuse it."""
    with suppress(OSError):
        Path(cache_from_source(file)).unlink()


class _ImportWatcher:
    """One of Python's finders of modules. It finds nothing, and only notes what the next one will find."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> None:
        if name.startswith("roleml.") or (path is not None and all(map(is_installed, map(str, path)))):
            return
        spec = PathFinder.find_spec(name, path)
        if spec is not None and spec.origin is not None and not is_installed(spec.origin):
            note_import(spec)


class ReusedModules:
    """Outdated modules that somebody still holds, as a notebook does after ``import m``.

    The next import of such a module runs in the same object. Its holder then sees the code that a run has
    used, and `importlib.reload` keeps working. A module that nobody holds is simply replaced. So is an
    unedited one with data, which its holder keeps.
    """

    def __init__(self) -> None:
        self._modules = WeakValueDictionary[str, ModuleType]()
        #: the spec of each one that is back in Python's table; a reload replaces it
        self._restored: dict[str, ModuleSpec | None] = {}

    def add(self, modules: Mapping[str, ModuleType]) -> None:
        """Add modules that are about to leave Python's table."""
        self._modules.update(modules)

    def reuse_for(self, spec: ModuleSpec) -> None:
        """Let an import use the earlier object of its module, if there is one."""
        module = self._modules.get(spec.name)
        if (
            module is not None
            and isinstance(spec.loader, SourceFileLoader)
            and _file_of(module) == spec.origin
            and (changed_files({spec.name: module}) or not holds_data(module, spec.loader.path))
        ):
            spec.loader = _InPlaceLoader(spec.name, spec.loader.path, self._modules)

    def restore_unused(self) -> None:
        """Put those that were not imported again back into Python's table, where a reload needs them."""
        for name, module in sorted(self._modules.items()):
            package, _, attribute = name.rpartition(".")
            if name in sys.modules or (package and package not in sys.modules):
                continue
            sys.modules[name] = module
            self._restored[name] = module.__spec__
            if package:
                vars(sys.modules[package]).setdefault(attribute, module)

    def withdraw_unused(self) -> list[str]:
        """Undo `restore_unused`, except for modules that were reloaded since. Return the names."""
        withdrawn = []
        for name, module in list(self._modules.items()):
            if name not in self._restored or module.__spec__ is not self._restored[name]:
                del self._modules[name]
                continue
            withdrawn.append(name)
            if sys.modules.get(name) is module:
                del sys.modules[name]
            package, _, attribute = name.rpartition(".")
            if getattr(sys.modules.get(package), attribute, None) is module:
                delattr(sys.modules[package], attribute)
        self._restored.clear()
        return withdrawn


class _InPlaceLoader(SourceFileLoader):
    """A loader that runs a file in the emptied object of an outdated module. An error restores that."""

    def __init__(self, name: str, path: str, outdated: WeakValueDictionary[str, ModuleType]) -> None:
        super().__init__(name, path)
        self._outdated = outdated
        self._earlier_names: dict[str, object] | None = None

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        module = self._outdated.pop(self.name, None)
        if module is not None:
            self._earlier_names = dict(vars(module))
            vars(module).clear()
            module.__doc__ = None
        return module

    def exec_module(self, module: ModuleType) -> None:
        earlier_names, self._earlier_names = self._earlier_names, None
        try:
            super().exec_module(module)
        except BaseException:
            if earlier_names is not None:
                vars(module).clear()
                vars(module).update(earlier_names)
                self._outdated[self.name] = module
            raise


def _file_of(module: object) -> str | None:
    if not issubclass(type(module), ModuleType):  # a library of cffi only pretends to be an instance
        return None
    file = ModuleType.__getattribute__(module, "__dict__").get("__file__")  # getattr would import a lazy one
    return file if isinstance(file, str) else None


def _version_of(file: str) -> tuple[int, int] | None:
    with suppress(OSError):  # it was deleted, or is in an archive
        status = os.stat(file)
        return status.st_mtime_ns, status.st_size
    return None


def _has_outdated_cache(file: str) -> bool:
    """Return True if an imported file differs from the one whose bytecode the import has cached (PEP 552)."""
    with suppress(OSError, struct.error):  # there is no cache
        cache = Path(cache_from_source(file))
        if not sys.dont_write_bytecode and os.access(cache.parent, os.W_OK):
            flags, time_s, size = struct.unpack("<4xIII", cache.read_bytes()[:16])
            status = os.stat(file)
            return not flags and (time_s, size) != (int(status.st_mtime), status.st_size)
    return False
