"""Commands explain folders that cannot be written. The obstacle is a file, which also stops root."""

from __future__ import annotations

import errno
import sys
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hosting.foreground import describe
from tests.programs import write_application


@pytest.mark.parametrize(
    "line",
    [
        "run logging.yaml",
        "run list.yaml --checkpoint file/x",
        "run list.yaml --ready-file file/x/ready",
        "simulate logging.yaml",
        "simulate list.yaml --checkpoint file/x",
        "simulate list.yaml -o file/x",
        "batch list.yaml -o file/x --broker BROKER",
        "sweep list.yaml -o file/x",
        "record -o file/x --broker BROKER",
        "graph list.yaml -o file/x.dot",
        "new blank file/x",
    ],
)
def test_a_command_names_the_folder_and_a_remedy(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    double_url: str,
    line: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    write_application(tmp_path)
    Path("file").touch()
    actors = "profiles: [{name: a, roles: {x: application.Quitter}, log_file_path: '%s'}]"
    Path("list.yaml").write_text(actors % "")
    Path("logging.yaml").write_text(actors % "file/x")
    assert main(line.replace("BROKER", double_url).split()) == 1
    out, err = capsys.readouterr()
    assert "file/x" in err
    assert "choose another path" in err
    assert "Traceback" not in out + err
    assert "(x) is READY" not in out


@pytest.mark.parametrize(
    ("number", "remedy"),
    [
        (errno.EROFS, "choose a folder that can be written"),
        (errno.EACCES, "give this user access, or choose another path"),
    ],
)
def test_a_read_only_folder_has_its_remedy(number: int, remedy: str) -> None:
    assert describe(OSError(number, "refused", "runs")) == f"cannot use runs: refused; {remedy}"
