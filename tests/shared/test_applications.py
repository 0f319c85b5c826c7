"""Modules of applications, of which several may have the same names."""

from __future__ import annotations

import importlib
import logging
import os
import pickle
import statistics
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError, Problems
from roleml.core.builders.resolve import resolve
from roleml.messaging.codec import Codec
from roleml.shared.importing import importing_from, load_definition
from tests.actors import DEADLINE_S

NAMES = ("parts", "helper", "spoken", "things")


@pytest.fixture(autouse=True)
def _modules_restored() -> Iterator[None]:
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] in NAMES]:
        del sys.modules[name]


def write(folder: Path, **sources: str) -> Path:
    """Write modules. `a__b` is the module `b` of the package `a`."""
    for name, source in sources.items():
        file = folder.joinpath(*name.split("__")).with_suffix(".py")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source)
    return folder


def loaded(folder: Path, name: str) -> Any:
    with importing_from([folder]):
        return load_definition(name)


@pytest.mark.parametrize("init", [False, True], ids=["without __init__.py", "with __init__.py"])
def test_each_application_has_its_own_modules(tmp_path: Path, init: bool) -> None:
    """The modules are in a package, or are imported by another module of the application."""
    for version in "12":
        folder = tmp_path / version
        write(folder, parts__size=f"SIZE = {version}", helper="from parts.size import SIZE")
        if init:
            (folder / "parts" / "__init__.py").touch()
    names = ("parts.size.SIZE", "helper.SIZE")
    assert [loaded(tmp_path / version, name) for version in "1212" for name in names] == [1, 1, 2, 2] * 2


def test_a_module_that_only_another_application_has_is_missing(tmp_path: Path) -> None:
    first, second = write(tmp_path / "1", things="", helper="X = 1"), write(tmp_path / "2", things="")
    assert loaded(first, "helper.X") == 1
    with pytest.raises(ModuleNotFoundError, match="helper"):
        loaded(second, "helper.X")


def test_modules_are_executed_once_unless_a_file_has_changed(tmp_path: Path) -> None:
    write(tmp_path, things="from helper import X\nclass Thing: x = X", helper="X = 1")
    first = loaded(tmp_path, "things.Thing")
    assert loaded(tmp_path, "things.Thing") is first
    write(tmp_path, helper="X = 2")  # in the same second, and as long as before
    os.utime(tmp_path / "helper.py", ns=(0, (tmp_path / "helper.py").stat().st_mtime_ns + 1))
    assert (loaded(tmp_path, "things.Thing").x, first.x) == (2, 1)


def test_a_module_that_the_user_has_reloaded_is_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(write(tmp_path, things="X = 1")))
    things = importlib.import_module("things")
    assert loaded(tmp_path, "things.X") == 1
    write(tmp_path, things="X = [2]")
    importlib.reload(things)
    assert loaded(tmp_path, "things.X") is things.X


def test_modules_of_the_user_are_back_afterwards(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(write(tmp_path / "user", things="X = 0", helper="X = 0")))
    things, path = importlib.import_module("things"), list(sys.path)
    own = write(tmp_path / "own", things="X = 1", helper="X = 1")
    with suppress(ZeroDivisionError), importing_from([own]):
        assert (load_definition("things.X"), load_definition("helper.X")) == (1, 1)
        raise ZeroDivisionError
    assert sys.path == path
    assert sys.modules["things"] is things
    assert importlib.import_module("helper").X == 0


SPOKEN = """
import enum
from dataclasses import dataclass
from roleml.messaging.codec import register_dataclass

class Mood(enum.Enum):
    GOOD = 1

@register_dataclass
@dataclass
class Word:
    text: str
"""


def test_messages_and_pickles_have_the_classes_of_the_application_in_use(tmp_path: Path) -> None:
    codec = Codec()
    for version in "1212":
        with importing_from([write(tmp_path / version, spoken=SPOKEN)]):
            for value in (load_definition("spoken.Word")("hello"), load_definition("spoken.Mood").GOOD):
                assert codec.decode(codec.encode(value)) == value
                assert pickle.loads(pickle.dumps(value)) == value
    assert pickle.loads(pickle.dumps(value)) is value  # after the last one has ended, too


def test_an_application_waits_for_another_one_with_the_same_names(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = write(tmp_path / "1", things="X = 1"), write(tmp_path / "2", things="X = 2")
    found: list[Any] = []
    thread = threading.Thread(target=lambda: found.append(loaded(second, "things.X")))
    waits = threading.Event()
    caplog.handler.addFilter(lambda record: waits.set() or True)  # type: ignore[func-returns-value]
    with importing_from([first]):
        thread.start()
        assert waits.wait(DEADLINE_S)
        assert (load_definition("things.X"), found) == (1, [])
        assert loaded(first, "things.X") == 1
        with pytest.raises(RuntimeError, match="modules with the same names"):
            loaded(second, "things.X")
    thread.join(DEADLINE_S)
    assert found == [2]
    assert "waiting for its end" in caplog.text


def test_applications_without_common_names_run_side_by_side(tmp_path: Path) -> None:
    first, second = write(tmp_path / "1", things="X = 1"), write(tmp_path / "2", helper="X = 2")
    with importing_from([first]), importing_from([second]):
        assert (load_definition("things.X"), load_definition("helper.X")) == (1, 2)


def test_a_clone_of_roleml_in_the_folder_is_not_a_hidden_module(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "roleml").mkdir()
    (tmp_path / "roleml" / "__init__.py").touch()
    with importing_from([tmp_path]):
        load_definition("roleml.essentials.Role")
    assert not caplog.records


def test_a_hidden_module_is_named_with_both_paths(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    write(tmp_path, statistics="def accuracy(): ...", queue="class Queue: ...")
    write(tmp_path, things="from statistics import accuracy", helper="import statistics")
    both = (
        f"'statistics' is {statistics.__file__}, which hides {tmp_path / 'statistics.py'}; rename that file"
    )
    with importing_from([tmp_path]):
        with pytest.raises(AttributeError) as raised:
            load_definition("statistics.accuracy")
        assert both in str(raised.value)
        problems = Problems()
        resolve("things.accuracy", (), problems)
        with pytest.raises(ConfigError) as failed:
            problems.raise_if_any()
        assert both in str(failed.value)
        load_definition("queue.Queue")
        load_definition("helper.statistics")
    first, second = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert first == f"{tmp_path / 'things.py'}: {both}"
    assert second.startswith("queue.Queue: 'queue' is ")
    assert second.endswith(f", which hides {tmp_path / 'queue.py'}; rename that file")
