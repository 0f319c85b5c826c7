"""The files that `roleml new` writes, and what it prints. `test_new` runs them."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.cli.main import main


@pytest.mark.parametrize(
    ("kind", "hints"), [("blank", []), ("torch", ["install:  pip install 'roleml[torch,mnist]'"])]
)
def test_new_lists_its_files_and_the_next_steps(
    kind: str,
    hints: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("roleml.cli.new.command.find_spec", lambda _: None)
    assert main(["new", kind, "apps/Own-app"]) == 0
    listed, steps = map(str.splitlines, capsys.readouterr().out.split("\n\n"))
    files = sorted(Path("apps/Own-app").iterdir())
    assert (sorted(Path(line.strip()) for line in listed), Path("apps/Own-app/own_app.py") in files) == (
        files,
        True,
    )
    assert all(file.read_text() and "@module@" not in file.read_text() for file in files)
    assert steps == [
        *hints,
        "run it:   cd apps/Own-app && roleml simulate config.yaml",
        "learn:    apps/Own-app/README.md",
    ]
