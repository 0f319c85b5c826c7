"""The extras, installed one after the other with the versions that a user gets today.

pip considers only the packages that a command needs, so one extra can replace a dependency of another.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from roleml.shared.extras import EXTRAS

pytestmark = [pytest.mark.cold_starts, pytest.mark.long]

ROOT = Path(__file__).resolve().parent.parent
#: the extra of each module
MODULES = {**EXTRAS, "opentelemetry.exporter.otlp.proto.http.trace_exporter": "otel"}
#: In both orders, torch is installed before Keras.
VARIABLES = {"KERAS_BACKEND": "torch"}


@pytest.fixture
def folder() -> Iterator[Path]:
    """An empty folder. Unlike `tmp_path`, it is always deleted, since it grows to several gigabytes."""
    with TemporaryDirectory() as name:
        yield Path(name)


def run(*command: str | Path, folder: Path) -> str:
    ignored = ("PYTHON", "ROLEML_", "PIP_CONSTRAINT")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    done = subprocess.run(command, cwd=folder, env=variables | VARIABLES, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def extras_in_order(*, backwards: bool) -> list[str]:
    """Return all extras. Those that include others come last, or pip would resolve their parts together."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    names = reversed(extras) if backwards else extras
    return sorted(names, key=lambda name: any(each.startswith("roleml[") for each in extras[name]))


def import_extras(python: Path, extras: Sequence[str], folder: Path) -> None:
    modules = [module for module, extra in MODULES.items() if extra in extras]
    run(python, "-c", f"import {', '.join(['roleml.federated', *modules])}", folder=folder)


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("backwards", [False, True], ids=["forwards", "backwards"])
def test_no_extra_breaks_an_earlier_one(folder: Path, backwards: bool) -> None:
    run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", folder, folder=ROOT)
    (wheel,) = folder.glob("*.whl")
    run(sys.executable, "-m", "venv", "--without-pip", "empty", folder=folder)
    python = folder / "empty/bin/python"
    pip = (sys.executable, "-m", "pip", "--python", python)

    extras = extras_in_order(backwards=backwards)
    for count, extra in enumerate(extras, 1):
        print("installing", extra)  # noqa: T201
        before = set(folder.glob("empty/lib/*/site-packages/*.dist-info"))
        run(*pip, "install", "--no-compile", f"{wheel}[{extra}]", folder=folder)
        run(*pip, "check", folder=folder)
        # Importing everything is slow, so the earlier extras wait until pip has replaced a package.
        has_replaced = not all(record.exists() for record in before)
        import_extras(python, extras[:count] if has_replaced else [extra], folder)
    import_extras(python, extras, folder)
