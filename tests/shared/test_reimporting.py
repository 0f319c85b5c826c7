"""Modules that a notebook imports itself, and that are edited between runs."""

from __future__ import annotations

import gc
import importlib
import os
import pickle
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
    assert f"an edit of {folder / 'edited_plots.py'}, " in warning
    assert "a fresh copy of these modules: edited, edited_plots." in warning


@pytest.mark.parametrize(
    ("statement", "warnings"), [("pass", 0), ("import edited", 1), ("from edited import Model", 1)]
)
def test_a_module_that_a_run_has_imported_gets_a_warning_only_if_the_program_uses_it(
    folder, caplog, program, statement, warnings
):
    write(folder / "edited_helper.py", "")
    write(folder / "edited.py", "import edited_helper\n" + MODEL.format(1))
    first = loaded(folder, "edited.Model")()
    exec(statement, program)
    write(folder / "edited.py", MODEL.format(2))
    assert (loaded(folder, "edited.SCALE"), first.predict(1)) == (2, 1)
    assert len(caplog.messages) == warnings


@pytest.mark.parametrize("reloaded", [["helper"], ["helper", "model"], ["model", "helper"]])
def test_the_importers_of_a_reloaded_module_use_it_in_the_next_run(folder, caplog, reloaded):
    write(folder / "edited_helper.py", "X = 0")
    write(folder / "edited_model.py", "import edited_helper\ndef get(): return edited_helper.X")
    write(folder / "edited.py", "import edited_model\ndef get(): return edited_model.get()")
    held = {name: importlib.import_module(f"edited_{name}") for name in ("helper", "model")}
    write(folder / "edited_helper.py", "X = 1")
    assert loaded(folder, "edited.get")() == 1
    caplog.clear()
    write(folder / "edited_helper.py", "X = 2")
    for name in reloaded:
        importlib.reload(held[name])
    get = loaded(folder, "edited.get")
    assert get() == 2
    held["helper"].X = 3
    assert (loaded(folder, "edited.get"), get()) == (get, 3)
    assert not caplog.messages


def test_a_module_is_imported_again_if_another_application_has_replaced_its_helper(folder):
    write(folder / "edited_helper.py", "X = 0")
    write(folder / "app/edited.py", "import edited_helper as helper")
    with importing_from([folder / "app", folder]):
        importlib.import_module("edited")
    write(folder / "edited_helper.py", "X = 1")
    assert loaded(folder, "edited_helper.X") == 1
    with importing_from([folder / "app", folder]):
        assert load_definition("edited.helper").X == 1


@pytest.fixture
def program(monkeypatch):
    """The variables of a notebook."""
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    variables = vars(sys.modules["__main__"])
    variables["importlib"] = importlib
    return variables


@pytest.mark.first_rows(4)
@pytest.mark.parametrize("reloads", ["edited.net, edited", "edited", "edited.helper, edited.net, edited"])
@pytest.mark.parametrize(
    "statement",
    ["from . import helper", "import edited.helper\nhelper = edited.helper"],
    ids=["from", "import"],
)
def test_after_reloads_the_program_and_later_runs_share_a_package(
    folder, caplog, program, statement, reloads
):
    write(folder / "edited/__init__.py", "from .net import Model")
    write(folder / "edited/helper.py", "import edited\nH = 1")
    write(folder / "edited/net.py", f"{statement}\n{MODEL.format(1)}")
    exec("import edited", program)
    package = program["edited"]
    for scale in (2, 3):
        write(folder / "edited/net.py", f"{statement}\n{MODEL.format(scale)}")
        assert loaded(folder, "edited.Model")().predict(1) == scale
        caplog.clear()
        for name in reloads.split(", "):
            exec(f"importlib.reload({name})", program)
        package.helper.H = 99
        assert loaded(folder, "edited.Model") is package.Model
        assert loaded(folder, "edited.net.helper").H == 99
        assert pickle.loads(pickle.dumps(package.Model())).predict(1) == scale
        assert not caplog.messages


def test_a_reloaded_package_has_the_current_import_of_each_of_its_modules(folder):
    write(folder / "edited/__init__.py", "")
    for name in ("unused", "deleted", "added"):
        write(folder / f"edited/{name}.py", "X = 0")
    package = __import__("edited", fromlist=["unused", "deleted"])
    write(folder / "edited/unused.py", "X = 1")
    (folder / "edited/deleted.py").unlink()
    loaded(folder, "edited.added.X")
    importlib.reload(package)
    assert (package.unused.X, package.added.X, hasattr(package, "deleted")) == (1, 0, False)


@pytest.mark.parametrize("first_line", ["", "import edited\n"], ids=["chain", "cycle"])
def test_the_calls_in_the_warning_let_the_program_and_later_runs_share_all_modules(
    folder, caplog, program, first_line
):
    write(folder / "edited_settings.py", first_line + "X = 0")
    write(folder / "edited_helper.py", "import edited_settings\ndef get(): return edited_settings.X")
    write(folder / "edited.py", "import edited_helper\ndef get(): return edited_helper.get()")
    exec("import edited, edited_settings as settings; _ = edited", program)
    write(folder / "edited_settings.py", first_line + "X = 1")
    assert loaded(folder, "edited.get")() == 1
    calls = "importlib.reload(settings); importlib.reload(edited)"
    assert f"call `{calls}`" in caplog.text
    exec(calls, program)
    program["settings"].X = 99
    get = loaded(folder, "edited.get")
    assert (get, get(), len(caplog.messages)) == (program["edited"].get, 99, 1)


def test_a_program_that_holds_no_module_is_told_to_repeat_its_imports(folder, caplog, program):
    write(folder / "edited.py", MODEL.format(1))
    exec("from edited import Model", program)
    write(folder / "edited.py", MODEL.format(2))
    model = loaded(folder, "edited.Model")
    assert caplog.messages[0].endswith("To update your program, repeat its imports")
    exec("from edited import Model", program)
    assert program["Model"] is model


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


@pytest.mark.first_rows(8)
@pytest.mark.parametrize("name", ["edited", "edited.part"])
@pytest.mark.parametrize("is_outdated", [False, True])
@pytest.mark.parametrize(
    ("source", "error"), [("1 / 0", ZeroDivisionError), ("X = (", SyntaxError), (None, ImportError)]
)
def test_a_run_after_a_failed_reload_raises_the_error_too(folder, name, is_outdated, source, error):
    file = folder / f"{name.replace('.', '/')}.py"
    write(file, "X = 1")
    held = importlib.import_module(name)
    if is_outdated:
        write(file, "X = 2")
        assert loaded(folder, f"{name}.X") == 2
    if source is None:
        file.unlink()
    else:
        write(file, source)
    with pytest.raises(error):
        importlib.reload(held)
    for _ in range(2):
        with pytest.raises(error), importing_from([folder]):
            importlib.import_module(name)
    write(file, "X = 400")
    assert loaded(folder, f"{name}.X") == 400


def test_a_reload_that_fails_during_a_run_does_not_count_either(folder):
    write(folder / "edited.py", "X = 1")
    with importing_from([folder]):
        held = importlib.import_module("edited")
        write(folder / "edited.py", "1 / 0")
        with pytest.raises(ZeroDivisionError):
            importlib.reload(held)
    with pytest.raises(ZeroDivisionError):
        loaded(folder, "edited.X")
    write(folder / "edited.py", "X = 2")
    assert importlib.reload(held).X == 2


def test_a_held_class_needs_a_reload_for_the_edit_and_for_pickle(folder, caplog):
    write(folder / "edited.py", MODEL.format(1))
    held = importlib.import_module("edited")
    write(folder / "edited.py", MODEL.format(2))
    with importing_from([folder]):
        assert held.Model().predict(1) == 1
    with pytest.raises(pickle.PicklingError):
        pickle.dumps(held.Model())
    assert "the old code, even in a class or object that it passes to a run" in caplog.text
    importlib.reload(held)
    assert pickle.loads(pickle.dumps(held.Model())).predict(1) == 2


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
