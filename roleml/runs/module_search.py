"""The search for the user's modules with Python's own finders. Nothing is imported or executed."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path

from roleml.shared.module_files import files_in, has_source, installed_at, is_installed, is_reserved
from roleml.shared.paths import is_file


@dataclass(frozen=True)
class Module:
    """A module or package that Python has found."""

    name: str
    #: None for a package without `__init__.py`
    file: Path | None
    #: the folders of a package, and none for any other module
    folders: tuple[str, ...]

    @property
    def path(self) -> str:
        """The path of its file below the folder that it is imported from, such as `lab/nets.py`."""
        parts = self.name.split(".")
        if not self.folders:
            parts.pop()
        if self.file is not None and self.file.suffix != ".py":
            return "/".join([*parts, self.file.name])
        return self.name.replace(".", "/") + ("/__init__.py" if self.folders else ".py")

    @property
    def package(self) -> str:
        """The package at which its relative imports start."""
        return self.name if self.folders else self.name.rpartition(".")[0]


class ModuleSearch:
    """A finder of the user's modules, which are all that are not part of Python, RoleML or an installation.

    They may lie anywhere on Python's path, or behind the finder of an editable installation.
    """

    def __init__(self, folders: Sequence[str], *, is_for_script: bool = False) -> None:
        """`folders` come before Python's path. Only for a script do they also hide installed packages."""
        self._folders = list(folders)
        self._is_for_script = is_for_script
        self._modules: dict[str, Module | None] = {}

    def find(self, name: str) -> Module | None:
        """Return what Python would import under a name if that is the user's, and else None."""
        if name not in self._modules:
            spec = self._find_spec(name)
            is_own = spec is not None and not is_installed(spec.origin or "")
            self._modules[name] = _module_of(name, spec) if spec is not None and is_own else None
        return self._modules[name]

    def can_import(self, name: str) -> bool:
        """Return True if this machine has a module of the user, or an installed package, for a name."""
        top = name.partition(".")[0]
        own = self.find(top)
        if own is None:
            return is_reserved(top) or _found_by_python(top) is not None
        return self.find(name) is not None or any(map(is_installed, own.folders))

    def _find_spec(self, name: str) -> ModuleSpec | None:
        package, _, last = name.rpartition(".")
        if not last.isidentifier():
            return None
        if not package:
            return self._find_top_level(name)
        parent = self.find(package)
        if parent is None or not parent.folders:
            return None
        # With its full name, a package without `__init__.py` would ask for its imported parent.
        spec = PathFinder.find_spec(last, parent.folders)
        if spec is None and parent.file is None:  # an editable installation may add to a namespace
            offers = (finder.find_spec(name, parent.folders) for finder in sys.meta_path)
            return next(filter(None, offers), None)
        return spec

    def _find_top_level(self, name: str) -> ModuleSpec | None:
        """Search in the same order as `importing_from`, or as a script's process."""
        if is_reserved(name):
            return None
        beside = PathFinder.find_spec(name, self._folders)
        if self._is_for_script and beside is not None and beside.origin:
            return beside
        if installed_at(name):
            return None
        if beside is not None and (beside.origin or has_source(beside)):
            return beside
        spec = _found_by_python(name)
        if spec is not None and spec.origin is not None:
            return spec if spec.has_location and not _is_copied_by_pip(spec) else None
        folders = [
            folder for each in (beside, spec) if each for folder in each.submodule_search_locations or ()
        ]
        if not folders:
            return None
        namespace = ModuleSpec(name, None)
        namespace.submodule_search_locations = list(dict.fromkeys(folders))
        return namespace


def _module_of(name: str, spec: ModuleSpec) -> Module:
    """Describe a module. A package that is already imported may have changed its own folders."""
    folders = spec.submodule_search_locations or ()
    variables = getattr(sys.modules.get(name), "__dict__", {})
    if folders and spec.origin and variables.get("__file__") == spec.origin:
        folders = variables.get("__path__", folders)
    return Module(name, Path(os.path.abspath(spec.origin)) if spec.origin else None, tuple(folders))


def _found_by_python(name: str) -> ModuleSpec | None:
    try:
        return find_spec(name)
    except ImportError, ValueError:  # an imported module without a file
        return None


def _is_copied_by_pip(spec: ModuleSpec) -> bool:
    """Return True for a module that pip has installed into a folder of any name, as with `--target`."""
    file = Path(str(spec.origin))
    root = file.parent if spec.submodule_search_locations is None else file.parent.parent
    records = [root / each / "RECORD" for each in files_in(str(root)) if each.endswith(".dist-info")]
    line = f"\n{file.relative_to(root).as_posix()},".encode()
    return any(is_file(record) and line in b"\n" + record.read_bytes() for record in records)
