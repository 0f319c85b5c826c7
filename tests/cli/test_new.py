"""Applications created by `roleml new` run, pass their checks, and are formatted well."""

from __future__ import annotations

import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from roleml.cli.explain.pages import codes, file_name
from roleml.cli.main import main
from roleml.cli.new.project import KINDS
from tests.programs import ROOT, run_program

#: The PyTorch template is missing, since it takes longer. Its own test runs it.
LAST_LINES = {
    "fl": r"result +test accuracy 0\.9",
    "roles": r"rounds 10, accuracy 0\.9",
    "architecture": r"local models +accuracy",
    "gossip": r"rounds 6, accuracy 0\.[89]",
    "blank": "2 actors",
}


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("kind", sorted(KINDS))
def test_a_new_application_is_complete_and_passes_its_test(
    kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "my-app"
    assert main(["new", kind, str(folder)]) == 0
    said = capsys.readouterr().out
    written = {"config.yaml", "README.md", "my_app.py", "test_my_app.py"}
    assert {file.name for file in folder.iterdir()} == written
    assert all(f"my-app/{name}" in said for name in written)
    assert not [file for file in folder.iterdir() if "@" in file.read_text("utf-8").replace("@rml.", "")]

    code, said = run_program(
        folder, "pytest", "-q", "-W", "error", "-p", "no:cacheprovider"
    )  # check is in it
    assert code == 0, said
    has_handlers = "@rml." in (folder / "my_app.py").read_text("utf-8")
    tests = (folder / "test_my_app.py").read_text("utf-8")
    assert f"{tests.count('def test_')} passed" in said
    assert ("with hosted(" in tests) == has_handlers


@pytest.mark.parametrize("kind", LAST_LINES)
@pytest.mark.first_rows(1)
def test_a_new_application_runs_with_one_command(kind: str, tmp_path: Path) -> None:
    assert main(["new", kind, str(tmp_path / "my-app")]) == 0
    code, said = run_program(tmp_path / "my-app", "roleml", "simulate", "config.yaml")
    assert code == 0, said
    assert re.search(LAST_LINES[kind], said)


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_the_created_code_passes_the_linter(kind: str, tmp_path: Path) -> None:
    assert main(["new", kind, str(tmp_path / "my-app")]) == 0
    for arguments in (["check", "--ignore=T20"], ["format", "--check"]):
        done = subprocess.run(
            [
                sys.executable,
                "-m",
                "ruff",
                *arguments,
                f"--config={ROOT / 'pyproject.toml'}",
                "--no-cache",
                ".",
            ],
            capture_output=True,
            text=True,
            cwd=tmp_path / "my-app",
            check=False,
        )
        assert done.returncode == 0, done.stdout


def test_an_existing_folder_is_not_changed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "my-app").mkdir()
    assert main(["new", "fl", str(tmp_path / "my-app")]) == 2
    assert "exists already" in capsys.readouterr().err
    assert not list((tmp_path / "my-app").iterdir())


@pytest.mark.parametrize(
    ("name", "complaint"),
    [
        ("2nd", "is not a valid name"),
        ("class", "is not a valid name"),
        ("random", "is the name of an installed"),
        ("a b", "use letters"),
    ],
)
def test_an_invalid_module_name_is_refused(
    name: str, complaint: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["new", "blank", str(tmp_path / name)]) == 2
    assert complaint in capsys.readouterr().err
    assert not (tmp_path / name).exists()


def test_templates_and_pages_are_part_of_the_package(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)],
        cwd=ROOT,
        check=True,
        capture_output=True,
    )
    (wheel,) = tmp_path.glob("*.whl")
    names = zipfile.ZipFile(wheel).namelist()
    for kind in KINDS:
        assert f"roleml/cli/new/templates/{kind}/config.yaml.tmpl" in names
    assert {f"roleml/cli/explain/pages/{file_name(code)}" for code in codes()} <= set(names)
    assert "roleml/py.typed" in names


@pytest.mark.extra
@pytest.mark.slow
def test_the_test_of_an_application_finds_its_own_images(tmp_path: Path) -> None:
    from tests.manual import write_photos  # needs Pillow

    folder = tmp_path / "my-app"
    assert main(["new", "torch", str(folder)]) == 0
    write_photos(folder / "photos")
    text = (folder / "config.yaml").read_text().replace("data: mnist", "data: photos")
    (folder / "config.yaml").write_text(text.replace("clients: 10", "clients: 5").replace("alpha: 0.5", ""))
    code, said = run_program(tmp_path, "pytest", "-q", "-p", "no:cacheprovider", "my-app")
    assert code == 0, said


def test_the_extras_that_a_template_lacks_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for module in ("torch", "mlxtend"):
        monkeypatch.setitem(sys.modules, module, None)
    assert main(["new", "torch", str(tmp_path / "my-app")]) == 0
    assert "install:  pip install 'roleml[torch,mnist]'" in capsys.readouterr().out
