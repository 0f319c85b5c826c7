"""The words for numbers, for names that are nearly right, and for errors."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from roleml.shared.errors import RoleMLError, noted, pointer
from roleml.shared.suggestions import did_you_mean, nearest
from roleml.shared.system_errors import explain, require_writable
from roleml.shared.text_files import read_text
from roleml.shared.units import ago, counted, size
from roleml.shared.usage import CommandError, notes, reading


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (119, "119 s"),
        (120, "2 min"),
        (7140, "119 min"),
        (7200, "2 h"),
        (47 * 3600, "47 h"),
        (48 * 3600, "2 d"),
    ],
)
def test_a_duration_has_the_largest_unit_of_which_it_is_two(seconds: int, text: str) -> None:
    assert ago(seconds) == text


@pytest.mark.parametrize(
    ("nbytes", "text"), [(999, "999 B"), (1e3, "1.0 kB"), (1.5e6, "1.5 MB"), (1e9, "1.0 GB")]
)
def test_a_size_has_the_largest_unit_of_which_it_is_one(nbytes: float, text: str) -> None:
    assert size(nbytes) == text


def test_only_one_is_singular() -> None:
    assert [counted(n, "round") for n in range(3)] == ["0 rounds", "1 round", "2 rounds"]


def test_case_and_dashes_are_no_differences() -> None:
    assert nearest("A_B", ["a_bc", "a-b", "a_b"]) == "a-b"


def test_a_long_name_suggests_its_initials() -> None:
    assert nearest("learning_rate", ["lr", "learning_rule"]) == "lr"
    assert nearest("Learning-Rate", ["lr", "learning_rate"]) == "learning_rate"


@pytest.mark.parametrize(("names", "text"), [("", ""), ("ba", "; available: 'a', 'b'"), ("abc", "")])
def test_without_a_near_name_only_few_are_listed(names: str, text: str) -> None:
    assert did_you_mean("zzz", names, list_all_up_to=2) == text


@pytest.mark.parametrize(
    ("codes", "text"),
    [("", ""), ("AA", "[A] more: roleml explain A"), ("ABC", "[A] more: roleml explain A; also B, C")],
)
def test_the_pointer_names_each_code_once(codes: str, text: str) -> None:
    assert pointer(codes) == text


def test_an_error_that_repeats_another_points_to_the_page_of_that() -> None:
    other = type("OtherError", (RoleMLError,), {"code": "X"})()
    assert notes(CommandError("a", of=other)) == [f"  {pointer('X')}"]
    assert notes(CommandError("a", of=ValueError())) == [f"  {pointer([CommandError.code])}"]


def test_notes_are_added_to_an_error_from_the_inside_out() -> None:
    with pytest.raises(KeyError) as raised, noted("outer"), noted("inner"):
        raise KeyError
    assert vars(raised.value)["__notes__"] == ["inner", "outer"]


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (OSError("plain"), "plain"),
        (OSError(errno.EACCES, "denied"), "denied"),
        (OSError(errno.EISDIR, "a folder", "f"), "cannot use f: a folder; name a file instead"),
        (OSError(errno.ENOMEM, "full"), "full; free some memory, or run fewer processes"),
    ],
)
def test_advice_about_paths_needs_a_path(error: OSError, text: str) -> None:
    assert explain(error) == text


def test_a_folder_is_tried_without_being_made(tmp_path: Path) -> None:
    require_writable(tmp_path / "a" / "b")
    assert os.listdir(tmp_path) == []
    (tmp_path / "a").touch()
    with pytest.raises(NotADirectoryError) as raised:
        require_writable(tmp_path / "a" / "b")
    assert raised.value.filename == str(tmp_path / "a" / "b")


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (IsADirectoryError(), "f is a folder; name a"),
        (OSError(errno.EIO, "broken"), "f cannot be read: broken"),
    ],
)
def test_a_file_that_cannot_be_read_is_the_users_to_correct(error: OSError, text: str) -> None:
    with pytest.raises(CommandError, match=text), reading("f"):
        raise error


def test_the_byte_order_mark_is_no_part_of_a_text(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes("\N{BOM}größe".encode())
    assert read_text(tmp_path / "a") == "größe"
