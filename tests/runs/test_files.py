"""The files of runs: which belong to a run, how one is found, and the checksum of its data."""

from __future__ import annotations

import math
import os
import sys
import zipfile
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.runs import input_files
from roleml.runs.finding import find_folder, runs_in, shown_path
from roleml.runs.folder import CONFIG, OUTCOME, RUN, file_name, move_run
from roleml.runs.input_files import data_checksum
from roleml.runs.json_values import plain
from roleml.runs.lock import is_abandoned, locked
from roleml.runs.origin import command_line, save_code
from roleml.runs.resuming import NOTE, Saved
from roleml.shared.usage import CommandError


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write(name: str, text: str = "{}", time: float = 1e9) -> Path:
    file = Path(name)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    for each in (file, file.parent):
        os.utime(each, (time, time))
    return file


def names_in(folder: Path) -> set[str]:
    return {each.name for each in folder.iterdir()}


def test_a_run_moves_with_what_was_written_in_its_time() -> None:
    times = {CONFIG: 1, "before": 9, "first": 10, "last": 20, "after": 21, ".hidden": 15, "saved/a": 15}
    for name, time in (times | {f"other/{RUN}": 15, f"sweep/a/{RUN}": 15}).items():
        write(f"out/{name}", time=time)
    os.utime("out/sweep", (15, 15))
    for taken in ("out.x", "out.x-2"):
        Path(taken).mkdir()
    assert move_run(Path("out"), "x", (10, 20), [Path("out/saved/a")]) == Path("out.x-3")
    assert names_in(Path("out.x-3")) == {CONFIG, "first", "last"}


def test_of_the_folder_of_a_project_only_the_files_of_roleml_move() -> None:
    write(OUTCOME, time=15)
    write("mine.py", time=15)
    assert move_run(Path(), "x", (10, 20)) == Path("runs/x")
    assert names_in(Path("runs/x")) == {OUTCOME}


def test_a_long_name_keeps_its_end_in_whole_characters() -> None:
    assert file_name("a /b=(1,2)") == "a_b=(1,2)"
    assert file_name("ä" * 100 + "z") == "ä" * 59 + "z"


def test_runs_are_searched_three_levels_deep_and_one_more_in_their_own_folder() -> None:
    for name in ("a/b/c", "a/b/c/d", "runs/a/b/c", "runs/a/b/c/d", ".hidden"):
        write(f"{name}/{OUTCOME}")
    assert {shown_path(run.folder) for run in runs_in()} == {Path("a/b/c"), Path("runs/a/b/c")}


def test_a_folder_wins_over_a_run_with_its_name() -> None:
    with pytest.raises(CommandError, match="there are no runs in this folder"):
        find_folder("last")
    write(f"runs/a/{OUTCOME}")
    assert find_folder("a") == Path("runs/a")
    Path("a").mkdir()
    assert find_folder("a") == Path("a")


def test_a_folder_is_abandoned_unless_it_is_locked() -> None:
    with locked(Path("a/b")):
        assert not is_abandoned(Path("a/b"))
    assert (is_abandoned(Path("a/b")), names_in(Path("a/b"))) == (True, set())


def checksum(path: str, element: str = "dataset", argument: str = "folder") -> str | None:
    impl = {element: {"constructor_args": {argument: path}}}
    return data_checksum({"roles": {"a": {"x": {"impl": impl}}}})


def test_only_existing_files_of_datasets_have_a_checksum() -> None:
    write("data/a")
    assert checksum("data") is not None
    assert checksum("data", "model") is checksum("data", argument="name") is None
    assert checksum("missing") is checksum(".") is checksum("") is None


@pytest.mark.parametrize(
    ("name", "text", "counts"),
    [
        ("a", "xx", True),
        ("b/a", "x2", True),
        ("b/a", "1x", False),
        ("b/a", "123", True),
        ("c", "", True),
        (".c", "1", False),
        (".b/a", "1", False),
    ],
)
def test_visible_data_count_with_their_first_bytes_and_all_names_and_sizes(
    name: str, text: str, counts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(input_files, "_MOST_BYTES", 3)
    write("data/a", "12")
    write("data/b/a", "12")
    before = checksum("data")
    write(f"data/{name}", text)
    assert (checksum("data") != before) is counts


def test_code_is_saved_once_for_each_hash() -> None:
    for digest in ("one", "two", "one"):
        save_code(Path("code.zip"), {"a.py": b"1"}, digest)
    with zipfile.ZipFile("code.zip") as archive:
        assert archive.namelist() == ["one/a.py", "two/a.py"]


@pytest.mark.parametrize("program", ["/bin/roleml", "/lib/roleml/__main__.py"])
def test_the_command_has_the_name_of_its_program(program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", [program, "a b"])
    assert command_line() == "roleml 'a b'"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({1: (None, -math.inf, Path("a"))}, {"1": [None, "-inf", "a"]}),
        ({"b", "a"}, ["a", "b"]),
        (partial(dict, 1, a=2), {"type": "builtins.dict", "options": {"0": 1, "a": 2}}),
        (np.float32(0.5), 0.5),
        (object(), "<object object>"),
        (b"x" * 97, repr(b"x" * 97)),
    ],
    ids=["nested", "set", "partial", "number", "object", "short"],
)
def test_settings_become_plain_data(value: Any, expected: Any) -> None:
    assert (plain(value), type(plain(value))) == (expected, type(expected))


def test_large_objects_become_a_hash_of_their_content() -> None:
    assert plain(b"x" * 98).startswith("<bytes ")
    assert plain(np.zeros(2)) == plain(np.zeros(2)) != plain(np.ones(2))
    assert plain(np.zeros(2)).startswith("<ndarray ")


def saved(seed: int = 0, command: str = "go", *, written: bool = True, **options: Any) -> Saved:
    settings = {
        "roles": {"s": {"x": {"options": {"rounds": 5, **options}}}},
        "experiment": {"commands": [command]},
    }
    return Saved(settings if written else {}, settings, seed)


@pytest.mark.parametrize(
    ("now", "change"),
    [
        (saved(rounds=6), ""),
        (saved(command="other", rounds=4), ""),
        (saved(command=" go ", rounds=4), "x.rounds was 5, and is 4"),
        (saved(rounds="6"), "x.rounds was 5, and is .?6.?"),
        (saved(lr=1), r"x.lr was \w+, and is 1"),
        (saved(seed=1), "seed was 0, and is 1"),
    ],
)
def test_checkpoints_allow_only_more_rounds_or_another_command(now: Saved, change: str) -> None:
    if change:
        with pytest.raises(CommandError, match=rf"other settings: {change}\. Restore"):
            saved().require_same(now, Path("saved"))
    else:
        saved().require_same(now, Path("saved"))


def test_a_new_default_is_no_change_but_another_default_is() -> None:
    saved(written=False).require_same(saved(written=False, lr=1), Path("saved"))
    with pytest.raises(CommandError, match="lr was 2, and is 1"):
        saved(written=False, lr=2).require_same(saved(written=False, lr=1), Path("saved"))


@pytest.mark.parametrize("text", ["{", "{}"])
def test_a_damaged_note_is_named(text: str) -> None:
    assert Saved.read(Path()) is None
    write(NOTE, text)
    with pytest.raises(CommandError, match=f"{NOTE} is damaged; delete it"):
        Saved.read(Path())


def test_a_long_double_is_stored_as_a_number() -> None:
    assert plain([np.longdouble(0.5), np.clongdouble(1j)]) == [0.5, "1j"]
