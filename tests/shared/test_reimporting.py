"""Modules that a notebook imports itself, and that are edited between runs."""

from __future__ import annotations

import gc
import importlib
import os
import sys
import weakref
from pathlib import Path
from subprocess import check_output
from types import ModuleType

import pytest

from roleml.shared.importing import importing_from, load_definition


@pytest.fixture(params=[False, True], ids=["with bytecode", "without bytecode"])
def folder(request, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", request.param)
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    for name in [name for name in sys.modules if name.startswith("edited")]:
        del sys.modules[name]


def write(file: Path, source: str) -> None:
    """Write a file. An edit is in the same second, so Python's own cache would miss one of equal length."""
    time_ns = file.stat().st_mtime_ns + 1000 if file.exists() else 10**18
    file.parent.mkdir(exist_ok=True)
    file.write_text(source)
    os.utime(file, ns=(time_ns, time_ns))
    importlib.invalidate_caches()


def loaded(folder, name):
    with importing_from([folder]):
        return load_definition(name)


def test_each_edit_is_used_and_a_held_module_sees_it_only_after_a_reload(folder):
    write(folder / "edited.py", "X = 0")
    module = importlib.import_module("edited")
    for value in (1, 2):
        write(folder / "edited.py", f"X = {value}")
        assert (loaded(folder, "edited.X"), module.X) == (value, 0)
    write(folder / "edited.py", "X = 3")
    assert importlib.reload(module).X == 3
    assert loaded(folder, "edited.X") == 3
    module.X = "set after the reload"
    assert loaded(folder, "edited.X") == "set after the reload"


def test_an_unchanged_module_is_not_executed_again(folder):
    write(folder / "edited.py", "X = 0")
    importlib.import_module("edited").X = "set by the notebook"
    assert loaded(folder, "edited.X") == "set by the notebook"


def test_an_edit_of_a_helper_reaches_its_importers_and_removes_deleted_names(folder):
    write(folder / "edited_helper.py", "X = 0\nOLD = 0")
    write(folder / "edited.py", "import edited_helper as helper\nfrom edited_helper import X")
    importlib.import_module("edited")
    write(folder / "edited_helper.py", "X = 1")
    assert loaded(folder, "edited.X") == 1
    assert not hasattr(loaded(folder, "edited.helper"), "OLD")


MODEL = "SCALE = {}\nclass Model:\n    def predict(self, x): return SCALE * x\n"


@pytest.mark.parametrize("is_held", [False, True])
def test_a_model_of_an_earlier_run_keeps_its_answers(folder, is_held):
    write(folder / "edited.py", MODEL.format(1))
    held = [importlib.import_module("edited")] if is_held else []
    first = loaded(folder, "edited.Model")()
    write(folder / "edited.py", MODEL.format(-1))
    assert (loaded(folder, "edited.Model")().predict(1), first.predict(1)) == (-1, 1)
    assert [module.SCALE for module in held] == [1] * is_held


@pytest.mark.parametrize("file", ["edited.py", "edited_store.py"])
def test_a_held_module_keeps_all_its_variables_and_the_run_gets_a_fresh_one(folder, file):
    write(folder / "edited_store.py", "RESULTS = []\n")
    write(folder / "edited.py", "import edited_store as store\n")
    store = importlib.import_module("edited").store
    store.RESULTS.append(1)
    store.table = "loaded for an hour"
    before = dict(vars(store))
    write(folder / file, (folder / file).read_text() + "# an edit")
    assert loaded(folder, "edited.store").RESULTS == []
    assert vars(store) == before
    assert store.RESULTS == [1]


def test_one_edit_is_imported_once_although_the_earlier_module_is_held(folder):
    write(folder / "edited.py", MODEL.format(1))
    held = importlib.import_module("edited")
    write(folder / "edited.py", MODEL.format(2))
    model = loaded(folder, "edited.Model")
    assert "edited" in repr(held)  # reads the spec's name, as a reload does
    assert [loaded(folder, "edited.Model") for _ in range(3)] == [model] * 3


@pytest.mark.parametrize("name", ["edited", "edited.part"])
def test_an_outdated_module_is_freed_as_soon_as_nobody_holds_it(folder, name):
    file = folder / f"{name.replace('.', '/')}.py"
    source = f"import {name}\nX = "  # a cycle
    write(file, source + "0")
    held = importlib.import_module(name)
    imports = [weakref.ref(held)]
    for value in (1, 2, 3):
        write(file, source + str(value))
        assert loaded(folder, f"{name}.X") == value
        imports.append(weakref.ref(sys.modules[name]))
    gc.collect()
    assert [each() is not None for each in imports] == [True, False, False, True]
    del held
    gc.collect()
    assert imports[0]() is None


def test_one_warning_names_the_edited_file_if_the_program_has_imported_a_replaced_module(folder, caplog):
    write(folder / "edited.py", "SCALE = 1.0")
    write(folder / "edited_plots.py", "COLOUR = 'red'")
    importlib.import_module("edited").SCALE = 0.1
    importlib.import_module("edited_plots")
    write(folder / "edited_plots.py", "COLOUR = 'green'")
    assert [loaded(folder, "edited.SCALE") for _ in range(2)] == [1.0, 1.0]
    (warning,) = caplog.messages
    assert f"an edit of {folder / 'edited_plots.py'}, RoleML imports edited, edited_plots again" in warning


@pytest.mark.parametrize(
    ("statement", "warnings"), [("pass", 0), ("import edited", 1), ("from edited import Model", 1)]
)
def test_a_module_that_a_run_has_imported_gets_a_warning_only_if_the_program_uses_it(
    folder, caplog, monkeypatch, statement, warnings
):
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    write(folder / "edited_helper.py", "")
    write(folder / "edited.py", "import edited_helper\n" + MODEL.format(1))
    first = loaded(folder, "edited.Model")()
    exec(statement, vars(sys.modules["__main__"]))
    write(folder / "edited.py", MODEL.format(2))
    assert (loaded(folder, "edited.SCALE"), first.predict(1)) == (2, 1)
    assert len(caplog.messages) == warnings


@pytest.mark.parametrize(
    ("reloaded", "warnings"), [(["helper"], 0), (["helper", "model"], 0), (["model", "helper"], 1)]
)
def test_the_importers_of_a_reloaded_module_use_it_in_the_next_run(folder, caplog, reloaded, warnings):
    write(folder / "edited_helper.py", "X = 0")
    write(folder / "edited_model.py", "import edited_helper\ndef get(): return edited_helper.X")
    write(folder / "edited.py", "import edited_model\ndef get(): return edited_model.get()")
    held = {name: importlib.import_module(f"edited_{name}") for name in ("helper", "model")}
    write(folder / "edited_helper.py", "X = 1")
    earlier = loaded(folder, "edited.get")
    caplog.clear()
    write(folder / "edited_helper.py", "X = 2")
    for name in reloaded:
        importlib.reload(held[name])
    get = loaded(folder, "edited.get")
    assert (get(), earlier()) == (2, 1)
    held["helper"].X = 3
    assert (loaded(folder, "edited.get"), get()) == (get, 3)
    assert len(caplog.messages) == warnings


def test_a_reloaded_package_does_not_bring_its_outdated_modules_into_a_run(folder):
    write(folder / "edited/__init__.py", "from . import part")
    write(folder / "edited/part.py", "X = 0")
    package = importlib.import_module("edited")
    write(folder / "edited/part.py", "X = 1")
    assert loaded(folder, "edited.part").X == 1
    importlib.reload(package)
    assert loaded(folder, "edited.part").X == 1


def test_a_module_can_be_reloaded_although_no_run_has_imported_its_package_again(folder):
    write(folder / "edited.py", "X = 0")
    write(folder / "edited_tools/__init__.py", "")
    write(folder / "edited_tools/plots.py", "X = 0")
    plots = importlib.import_module("edited_tools.plots")
    write(folder / "edited_tools/plots.py", "X = 1")
    loaded(folder, "edited.X")
    assert importlib.reload(plots).X == 1
    assert importlib.import_module("edited_tools").plots is plots


def test_a_reload_that_cannot_find_its_file_leaves_the_edit_to_the_next_run(folder):
    elsewhere = folder / "not-on-the-path"
    write(elsewhere / "edited.py", "X = 0")
    loaded(elsewhere, "edited.X")
    held = importlib.import_module("edited")
    write(elsewhere / "edited.py", "X = 1")
    loaded(elsewhere, "edited.X")
    with pytest.raises(ImportError):
        importlib.reload(held)
    assert loaded(elsewhere, "edited.X") == 1


@pytest.mark.parametrize("name", ["edited_plots", "edited.plots"])
def test_a_module_that_the_run_does_not_use_can_be_reloaded_or_used_later(folder, name):
    file = folder / f"{name.replace('.', '/')}.py"
    write(folder / "edited/__init__.py", "class Role: ...")
    write(file, "X = 0")
    plots = importlib.import_module(name)
    write(file, "X = 1")
    role = loaded(folder, "edited.Role")
    assert importlib.reload(plots).X == 1
    assert loaded(folder, "edited.Role") is role
    write(file, "X = 2")
    role = loaded(folder, "edited.Role")
    assert loaded(folder, "edited.Role") is role
    assert (loaded(folder, f"{name}.X"), plots.X) == (2, 1)


def test_a_broken_edit_fails_each_run_and_leaves_the_module_as_it_was(folder):
    write(folder / "edited.py", "X = 0")
    module = importlib.import_module("edited")
    write(folder / "edited.py", "X = 1 / 0")
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            loaded(folder, "edited.X")
        assert module.X == 0
    write(folder / "edited.py", "X = 2")
    assert importlib.reload(module).X == 2


@pytest.mark.cold_starts
@pytest.mark.system
@pytest.mark.parametrize(
    ("source", "flags"),
    [("import roleml.essentials\nX = 0", ["-B"]), ("X = 0", [])],
    ids=["it imports RoleML", "RoleML is imported after the edit"],
)
def test_a_module_may_be_imported_before_roleml(tmp_path, monkeypatch, source, flags):
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    (tmp_path / "edited.py").write_text(source)
    program = (
        "import edited, pathlib; pathlib.Path('edited.py').write_text('X = 100')\n"
        "from roleml.shared.importing import importing_from, load_definition\n"
        "with importing_from(['.']): print(load_definition('edited.X'))"
    )
    assert check_output([sys.executable, *flags, "-c", program], cwd=tmp_path).strip() == b"100"
