"""The build hook that adds `roleml-stubs/` to the wheel, so that type checkers find old paths of modules.

At run time, the import hook in `roleml/legacy.py` provides these paths, but type checkers do not run it.
`roleml-stubs` is a partial stub package (PEP 561), so they read all other modules in `roleml/`.

RoleML's dependencies are not installed during a build. This file therefore imports no module of RoleML: it
reads the tables of `legacy.py`, and looks at which files exist.
"""

from __future__ import annotations

import runpy
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

#: the paths of the modules that earlier releases offered
RELEASED_MODULES = "tests/released/names/modules.txt"


class StubsHook(BuildHookInterface):
    """Hatchling calls this hook for a wheel, and also for an editable installation."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._folder = tempfile.TemporaryDirectory()
        for name, text in generate_stubs(Path(self.root)).items():
            file = Path(self._folder.name, name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(text.encode())
        build_data["force_include"][self._folder.name] = "roleml-stubs"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()


def generate_stubs(project: Path) -> dict[str, str]:
    """Return the text of each file in `roleml-stubs/`, by its path within that folder."""
    legacy = runpy.run_path(str(project / "roleml/legacy.py"))
    released_paths = (project / RELEASED_MODULES).read_text(encoding="utf-8").split()
    old_paths = {*released_paths, *legacy["MOVED"]}

    stubs = {"py.typed": "partial\n"}
    for old_path in old_paths:
        current_path = legacy["current_path"](old_path)
        has_source = has_source_file(project, current_path)
        if has_source and current_path == old_path:
            continue
        place = old_path.removeprefix("roleml.").replace(".", "/")
        star_import = f"from {current_path} import *\n"
        was_package = any(path.startswith(f"{old_path}.") for path in old_paths)
        if was_package:
            stubs[f"{place}/__init__.pyi"] = star_import if has_source else ""
        elif has_source:
            stubs[f"{place}.pyi"] = star_import + define_old_names(old_path, legacy["RENAMED"])
    return stubs


def has_source_file(project: Path, module: str) -> bool:
    path = project.joinpath(*module.split("."))
    return path.with_suffix(".py").is_file() or (path / "__init__.py").is_file()


def define_old_names(module: str, renamed: Mapping[str, str]) -> str:
    """Return the lines of a stub that define the names which have left a module, or were renamed."""
    lines = ""
    for old, current in renamed.items():
        old_module, _, old_name = old.rpartition(".")
        current_module, _, current_name = current.rpartition(".")
        if old_module == module:
            lines += f"from {current_module} import {current_name} as _{old_name}\n\n"
            lines += f"{old_name} = _{old_name}\n"
    return lines
