"""The files of modules, and their imports."""

from __future__ import annotations

import json
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

import pytest

from roleml.shared.module_files import (
    folder_of,
    has_source,
    imports_of,
    installed_at,
    place_of,
)


def test_a_package_without_a_file_is_known_by_its_folders(tmp_path: Path) -> None:
    spec = ModuleSpec("a", None)
    assert (place_of(spec), has_source(spec)) == ([], False)
    spec.submodule_search_locations = [str(tmp_path / "missing"), str(tmp_path)]
    (tmp_path / "data.csv").touch()
    assert (place_of(spec), has_source(spec)) == (spec.submodule_search_locations, False)
    (tmp_path / "code.py").touch()
    assert has_source(spec)


@pytest.mark.parametrize("content", [{"__file__": "a.py"}, {"__file__": "a/__init__.py", "__path__": "a"}])
def test_a_module_and_a_package_lie_in_the_folder_from_which_they_are_imported(
    tmp_path: Path, content: dict[str, str]
) -> None:
    module = ModuleType("a")
    assert folder_of(module) is folder_of(None) is None
    for key, name in content.items():
        setattr(module, key, [str(tmp_path / name)] if key == "__path__" else str(tmp_path / name))
    assert folder_of(module) == str(tmp_path.resolve())


def test_only_modules_of_python_and_of_packages_are_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "only_of_this_test.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    assert list(map(installed_at, ["sys", "json", "pytest", "only_of_this_test", "of_nobody"])) == [
        "built into Python",
        json.__file__,
        pytest.__file__,
        None,
        None,
    ]


@pytest.mark.parametrize(
    ("code", "names"),
    [
        ("import a.b, c\nfrom .d import e\nfrom . import f\ndef g():\n from h import i", ["a.b", "c", "h"]),
        ("import a (", []),
    ],
    ids=["valid", "broken"],
)
def test_absolute_imports_are_found_at_any_depth(tmp_path: Path, code: str, names: list[str]) -> None:
    (tmp_path / "a.py").write_text(code)
    assert list(imports_of(str(tmp_path / "a.py"))) == names
