"""The frames of an error that are in the user's code."""

from __future__ import annotations

import json

import pytest

from roleml.core.role.exceptions import RemoteTraceback
from roleml.shared.tracebacks import add_frames, own_frames
from roleml.shared.usage import notes

PACKAGES = "/opt/lib/python3.12/site-packages"


def remote(*files: str) -> Exception:
    error = RuntimeError("it failed")
    error.__cause__ = RemoteTraceback("".join(f'  File "{file}", line 3, in f\n' for file in files))
    return error


def parse() -> None:
    try:
        int("handled")
    except ValueError:
        json.loads("nonsense")


def test_frames_of_python_and_of_a_handled_error_are_left_out() -> None:
    with pytest.raises(json.JSONDecodeError) as raised:
        parse()
    lines = own_frames(raised.value)
    assert lines[1::2] == ["  parse()", '  json.loads("nonsense")']
    assert lines[2].endswith(f"test_tracebacks.py, line {parse.__code__.co_firstlineno + 4}, in parse")


@pytest.mark.parametrize("own", ["/app/mine.py", "/home/roleml/mine.py", f"{PACKAGES}/my_app/model.py"])
@pytest.mark.parametrize("home", [PACKAGES, "/src"])
def test_own_frames_are_found_in_the_folders_of_another_machine(own: str, home: str) -> None:
    error = remote(f"{home}/roleml/core/actor/calls.py", own, "<string>", f"{PACKAGES}/torch/nn/linear.py")
    assert own_frames(error) == [f"{own}, line 3, in f"]


@pytest.mark.parametrize("own", [r"C:\app\mine.py", r"C:\app\.venv\Lib\site-packages\my_app\model.py"])
def test_own_frames_are_found_in_the_folders_of_windows(own: str) -> None:
    packages = r"C:\app\.venv\Lib\site-packages"
    error = remote(
        r"C:\Program Files\Python312\Lib\threading.py",
        rf"{packages}\roleml\core\actor\calls.py",
        own,
        rf"{packages}\torch\nn\linear.py",
    )
    assert own_frames(error) == [f"{own}, line 3, in f"]


def test_the_last_five_different_frames_are_shown() -> None:
    assert [line[0] for line in own_frames(remote(*"abcdefgggg"))] == list("cdefg")


def test_frames_are_shown_once_and_as_text() -> None:
    error = remote("/a\x1b.py")
    add_frames(error)
    add_frames(error)
    assert len(vars(error)["__notes__"]) == 1
    assert notes(error) == [r"  /a\x1b.py, line 3, in f"]
