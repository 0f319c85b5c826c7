"""Modules that a notebook imports itself, and that are edited between runs."""

from __future__ import annotations

import importlib
import os
import sys
from pathlib import Path
from subprocess import check_output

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


def test_each_edit_is_used_and_a_reload_keeps_working(folder):
    write(folder / "edited.py", "X = 0")
    module = importlib.import_module("edited")
    for value in (1, 2):
        write(folder / "edited.py", f"X = {value}")
        assert (loaded(folder, "edited.X"), module.X) == (value, value)
    write(folder / "edited.py", "X = 3")
    assert importlib.reload(module).X == 3
    assert loaded(folder, "edited.X") == 3


def test_an_unchanged_module_is_not_executed_again(folder):
    write(folder / "edited.py", "X = 0")
    importlib.import_module("edited").X = "set by the notebook"
    assert loaded(folder, "edited.X") == "set by the notebook"


def test_an_edit_of_a_helper_reaches_its_importers_and_removes_deleted_names(folder):
    write(folder / "edited_helper.py", "X = 0\nOLD = 0")
    write(folder / "edited.py", "from edited_helper import X")
    module, helper = map(importlib.import_module, ("edited", "edited_helper"))
    write(folder / "edited_helper.py", "X = 1")
    assert (loaded(folder, "edited.X"), module.X, hasattr(helper, "OLD")) == (1, 1, False)


STORE = "RESULTS = []\nBEST: float = 0.0\nclass Log:\n    lines = []\n"


@pytest.mark.parametrize(
    ("more", "change", "check"),
    [
        ("", "store.RESULTS.append(1)", "store.RESULTS"),
        ("", "store.BEST = 0.9", "store.BEST"),
        ("", "store.extra = 2", "hasattr(store, 'extra')"),
        ("", "store.Log.lines.append(1)", "store.Log.lines"),
        ("SEEN = dict()", "store.SEEN[1] = 1", "store.SEEN"),
    ],
)
def test_an_unedited_module_keeps_its_data_and_the_run_gets_a_fresh_one(folder, more, change, check):
    write(folder / "edited_store.py", STORE + more)
    write(folder / "edited.py", "import edited_store as store")
    store = importlib.import_module("edited").store
    exec(change, {"store": store})
    write(folder / "edited.py", "import edited_store as store  # an edit")
    assert not eval(check, {"store": loaded(folder, "edited.store")})
    assert eval(check, {"store": store})


def test_an_unedited_module_without_data_can_still_be_reloaded(folder):
    write(
        folder / "edited_store.py", STORE + "import logging\nfrom math import pi\nlog = logging.getLogger()"
    )
    write(folder / "edited.py", "import edited_store as store")
    store = importlib.import_module("edited").store
    write(folder / "edited.py", "import edited_store as store  # an edit")
    assert loaded(folder, "edited.store") is store
    assert importlib.reload(store) is store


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
    assert (loaded(folder, f"{name}.X"), plots.X) == (2, 2)


def test_a_broken_edit_fails_each_run_and_leaves_the_module_as_it_was(folder):
    write(folder / "edited.py", "X = 0")
    module = importlib.import_module("edited")
    write(folder / "edited.py", "X = 1 / 0")
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            loaded(folder, "edited.X")
        assert (module.X, sys.modules["edited"]) == (0, module)
    write(folder / "edited.py", "X = 2")
    assert importlib.reload(module).X == 2


def test_objects_of_an_earlier_run_keep_the_globals_of_a_module_that_nobody_holds(folder):
    write(folder / "edited.py", "X = 0\ndef get(): return X")
    earlier = loaded(folder, "edited.get")
    write(folder / "edited.py", "X = 1\ndef get(): return X")
    assert (loaded(folder, "edited.get")(), earlier()) == (1, 0)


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
