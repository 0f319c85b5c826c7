"""Edited modules: the version of each file at its import, and the import of a later one.

A notebook may import a module itself, long before a run. So the versions are noted for every import of the
process. Python does not keep them.

A later version is always imported into a new module object. The earlier object is then outdated: it stays as
it is for whoever holds it, such as a trained model, until the user reloads it.
"""

from __future__ import annotations

import importlib
import itertools
import os
import struct
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import cache_from_source, find_spec
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakSet

from roleml.shared.module_files import is_installed

#: by the name and the file of a module: the file's time and size at the last import
_versions: dict[tuple[str, str], object] = {}
#: by the name of a module: the position of its last import among all imports and marks
_positions: dict[str, int] = {}
_position_counter = itertools.count(1)
#: equal to no version of any file
_EARLIER = "earlier"
#: The attribute of a module's spec with its version. Two applications may hold two imports of one file.
_VERSION = "roleml_file_version"
#: The attribute of a module's spec that is true if a run has imported it, and not the user's program.
_BY_RUN = "roleml_imported_by_run"
_RELOAD = importlib.reload.__code__
#: the outdated modules that somebody still holds
_outdated = WeakSet[ModuleType]()


def watch_imports() -> None:
    """Note the versions of the user's modules: of those that are imported already, and of all later ones."""
    for name, module in list(sys.modules.items()):
        file = _file_of(module)
        if file is not None and not is_installed(file) and name.partition(".")[0] != "roleml":
            _versions[name, file] = _EARLIER if _has_outdated_cache(file) else _version_of(file)
    position = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(position, _ImportWatcher())


def note_import(spec: ModuleSpec, *, by_run: bool = False, is_reload: bool = False) -> None:
    """Note that a module is about to be imported. A reload must use this very spec."""
    if spec.origin is None:
        return
    if is_reload and type(spec.loader) is SourceFileLoader:
        spec.loader = _Reloader(spec.name, spec.origin)
    version = _version_of(spec.origin)
    if _versions.get((spec.name, spec.origin), version) != version:
        delete_bytecode(spec.origin)
    _versions[spec.name, spec.origin] = vars(spec)[_VERSION] = version
    vars(spec)[_BY_RUN] = by_run
    _positions[spec.name] = mark_imports()


def mark_imports() -> int:
    """Return a number that separates the imports so far from all later ones."""
    return next(_position_counter)


def is_imported_after(name: str, mark: int) -> bool:
    """Return True if a module is known to have been imported after a call of `mark_imports`."""
    return _positions.get(name, 0) > mark


def user_sources() -> dict[str, ModuleType]:
    """Return the imported Python files by name, without the program, RoleML and installed packages."""
    sources = {}
    for name, module in list(sys.modules.items()):
        file = _file_of(module) or ""
        is_exempt = name.partition(".")[0] in ("__main__", "__mp_main__", "roleml")
        is_source = file.endswith(".py") and os.path.isabs(file)  # `torch.ops` only pretends to have a file
        if is_source and not is_exempt and not is_installed(file):
            sources[name] = module
    return sources


def changed_files(modules: Mapping[str, ModuleType]) -> list[str]:
    """Return the files that have changed since their import, or if that is unknown, since the first call."""
    changed = []
    for name, module in modules.items():
        spec = getattr(module, "__spec__", None)
        file = _file_of(module) if spec is None else spec.origin  # a reload that finds no file drops the spec
        if file is None:
            continue
        version = _version_of(file)
        imported = _versions.get((name, file), version)
        if spec is not None:
            imported = vars(spec).setdefault(_VERSION, imported)
        if imported != version:
            changed.append(file)
    return changed


def delete_bytecode(file: str) -> None:
    """Delete the cache of a changed file. Python compares only the size and second, and might reuse it."""
    with suppress(OSError):
        Path(cache_from_source(file)).unlink()


def outdated_imports(module: ModuleType) -> list[str]:
    """Return the files of the outdated modules that are among a module's variables."""
    files = {id(each): _file_of(each) for each in _outdated}
    if not files:
        return []
    return [file for value in list(_namespace(module).values()) if (file := files.get(id(value)))]


def imported_by_program(modules: Mapping[str, ModuleType]) -> list[str]:
    """Return the names of those modules that the user's program has imported, unless they are outdated.

    Importing a module that a run has loaded before leaves no trace, except in the program's variables.
    """
    variables = list(_namespace(sys.modules.get("__main__")).values())
    homes = {each.__module__ for each in variables if issubclass(type(each), type | FunctionType)}
    names = []
    for name, module in modules.items():
        spec = _namespace(module).get("__spec__")
        is_used = name in homes or any(each is module for each in variables)
        if type(spec) is ModuleSpec and (is_used or not vars(spec).get(_BY_RUN)):
            names.append(name)
    return names


def reload_calls(names: Sequence[str]) -> list[str]:
    """Return a call for each outdated module among the program's variables, in the order of these names."""
    variables = list(_namespace(sys.modules.get("__main__")).items())
    held = {
        value: variable
        for variable, value in variables
        if _is_outdated(value) and not variable.startswith("_")  # a notebook stores its outputs under those
    }
    return [f"importlib.reload({held[each]})" for name in names for each in held if each.__name__ == name]


def mark_outdated(modules: Iterable[object]) -> None:
    """Record that modules have left Python's table. `importlib.reload` still accepts them."""
    for module in modules:
        spec = _namespace(module).get("__spec__")
        if isinstance(module, ModuleType) and type(spec) is ModuleSpec:
            spec.__class__ = _OutdatedSpec
            _outdated.add(module)


class _OutdatedSpec(ModuleSpec):
    """The spec of an outdated module. It returns that module to Python's table when a reload begins.

    `importlib.reload` reads the name, and then rejects a module that is not in the table under that name. A
    second name in the table would satisfy it too, but would keep the module and its data in memory for ever.
    """

    @property
    def name(self) -> str:
        name: str = vars(self)["name"]
        if sys._getframe(1).f_code is _RELOAD:
            for module in [each for each in _outdated if _namespace(each).get("__spec__") is self]:
                _reinstate(name, module)
        return name

    @name.setter
    def name(self, name: str) -> None:
        vars(self)["name"] = name


def _reinstate(name: str, module: ModuleType) -> None:
    """Put an outdated module in the place of its successor: in Python's table, and in all modules there."""
    if not any(finder.find_spec(name.partition(".")[0], None) for finder in sys.meta_path):
        return  # the reload will fail, and must not leave the old code to the next run
    package_name, _, attribute = name.rpartition(".")
    package = _namespace(importlib.import_module(package_name)) if package_name else {}
    _update_submodules(name, module)
    successor = sys.modules.get(name)
    mark_outdated([successor])
    _outdated.discard(module)
    sys.modules[name] = module
    package.setdefault(attribute, module)
    if successor is None:
        return
    for namespace in map(_namespace, list(sys.modules.values())):
        namespace.update(
            {variable: module for variable, value in list(namespace.items()) if value is successor}
        )


def _update_submodules(name: str, package: ModuleType) -> None:
    """Give an outdated package the current imports of its modules. A reload would keep the outdated ones."""
    namespace = _namespace(package)
    for attribute, value in list(namespace.items()):
        if _is_outdated(value) and value.__name__ == f"{name}.{attribute}":
            if find_spec(value.__name__):
                importlib.import_module(value.__name__)
            else:  # its file is gone
                del namespace[attribute]
    for full_name, submodule in list(sys.modules.items()):
        parent, _, attribute = full_name.rpartition(".")
        if parent == name and (attribute not in namespace or _is_outdated(namespace[attribute])):
            namespace[attribute] = submodule


def _is_outdated(value: object) -> bool:
    return type(_namespace(value).get("__spec__")) is _OutdatedSpec


class _Reloader(SourceFileLoader):
    """The loader of a reload. Python keeps a module whose reload has failed, but no run may use its code."""

    def exec_module(self, module: ModuleType) -> None:
        try:
            super().exec_module(module)
        except BaseException:
            vars(module.__spec__)[_VERSION] = _EARLIER
            raise


class _ImportWatcher:
    """One of Python's finders of modules. It notes what the next one will find, and only answers a reload."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        if name.startswith("roleml.") or (path is not None and all(map(is_installed, map(str, path)))):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None or is_installed(spec.origin):
            return None
        is_reload = target is not None
        note_import(spec, is_reload=is_reload)
        return spec if is_reload else None


def _namespace(module: object) -> dict[str, Any]:
    """Return the variables of a module, or none for another object in Python's table."""
    if not issubclass(type(module), ModuleType):  # a library of cffi only pretends to be an instance
        return {}
    namespace: dict[str, Any] = ModuleType.__getattribute__(
        module, "__dict__"
    )  # vars would import a lazy one
    return namespace


def _file_of(module: object) -> str | None:
    file = _namespace(module).get("__file__")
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
