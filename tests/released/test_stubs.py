"""The build generates `roleml-stubs/`, where type checkers find the old paths of modules."""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

import pytest

from roleml.legacy import MOVED, RENAMED
from tests.programs import ROOT, run_program
from tests.released.test_paths import RELEASED

pytestmark = pytest.mark.cold_starts

#: Calls a function of the build backend as pip does. In a real build, RoleML cannot be imported.
BUILD = """
import sys
import hatchling.build

sys.modules["roleml"] = None
print(getattr(hatchling.build, sys.argv[1])(sys.argv[2]))
"""

PROGRAM = """
from roleml import __version__
from roleml.library.mergers import base
from roleml.library.workload.datasets import templates
from roleml.library.workload.datasets.templates import XYDataset

data: XYDataset | templates.XYDataset
reveal_type(data)
"""

#: A comment has the error that mypy must report for its line.
CALLS = """
from pathlib import Path
from typing import Any

from roleml import federated
from roleml.library.architectures import Architecture

own: type[Architecture]
options: dict[str, Any] = {"rounds": 2}
columns = ["age", "bmi"]
run = federated.train("mlp", "digits", rounds=5, per_round=0.5, lr=1, clock="virtual", quiet=True)
federated.train("mlp", Path("a.csv"), start_from=run, checkpoint=Path("saved"), rounds=None)
federated.train("mlp", "a.csv", columns=columns, ignore=("id",), classes=range(3), types={"zip": "category"})
federated.train("mlp", "digits", architecture=own, algorithm={"type": "fedprox", "options": {"mu": 0.1}})
federated.train("mlp", "digits", fit=lambda model, batches: None, devices={"up_mbps": 5})
federated.train(script=Path("train.py"), script_args=["--epochs", 1], **options)
federated.statistics("clinics", columns=columns, ranges={"age": (0, 100)}, quantiles=[0.5], each=False)
federated.train("mlp", "digits", rouds=5)  # call-arg
federated.train("mlp", "digits", rounds="ten")  # arg-type
federated.train("mlp", "digits", rounds=2.5)  # arg-type
federated.train("mlp", "digits", clock="virtal")  # arg-type
federated.statistics("clinics", rounds=5)  # call-arg
federated.statistics("clinics", epsilon="one")  # arg-type
"""


def build(function: str, project: Path, destination: Path) -> Path:
    command = [sys.executable, "-c", BUILD, function, destination]
    return destination / subprocess.check_output(command, cwd=project, text=True).strip()


@pytest.fixture(
    scope="module", params=["from the source package", pytest.param("editable", marks=pytest.mark.long)]
)
def wheel(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("build")
    if request.param == "editable":
        return build("build_editable", ROOT, folder)
    source_package = build("build_sdist", ROOT, folder)
    subprocess.run(["tar", "-xzf", source_package], cwd=folder, check=True)
    return build("build_wheel", folder / source_package.name.removesuffix(".tar.gz"), folder)


def read_stubs(wheel: Path) -> dict[str, str]:
    """Return the text of each stub, by the dotted path of its module."""
    stubs = {}
    with zipfile.ZipFile(wheel) as archive:
        assert archive.read("roleml-stubs/py.typed") == b"partial\n"
        for name in archive.namelist():
            if name.endswith(".pyi") and name.startswith("roleml-stubs/"):
                path = name.replace("roleml-stubs", "roleml").removesuffix(".pyi").removesuffix("/__init__")
                stubs[path.replace("/", ".")] = archive.read(name).decode()
    return stubs


def test_each_old_path_has_a_stub_for_the_module_that_python_imports(wheel: Path) -> None:
    stubs = read_stubs(wheel)
    expected = {}
    for old_path in {*RELEASED, *MOVED}:
        module = importlib.import_module(old_path)
        if hasattr(module, "__file__") and module.__name__ != old_path:
            expected[old_path] = f"from {module.__name__} import *"
    assert len(expected) > 200
    assert {path: text.splitlines()[0] for path, text in stubs.items() if text} == expected


def test_only_packages_without_a_source_file_have_empty_stubs(wheel: Path) -> None:
    empty = [path for path, text in read_stubs(wheel).items() if not text]
    assert "roleml.library.workload" in empty
    assert [path for path in empty if hasattr(importlib.import_module(path), "__file__")] == []


def test_a_stub_has_the_names_that_have_left_its_module(wheel: Path) -> None:
    stubs = read_stubs(wheel)
    renamed_in_stubs = {old: current for old, current in RENAMED.items() if old.rpartition(".")[0] in stubs}
    assert renamed_in_stubs
    for old, current in renamed_in_stubs.items():
        old_module, _, old_name = old.rpartition(".")
        current_module, _, current_name = current.rpartition(".")
        names: dict[str, object] = {}
        exec(stubs[old_module], names)
        assert names[old_name] is getattr(importlib.import_module(current_module), current_name)


@pytest.fixture(scope="module")
def mypy_cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("mypy")


def check_types(program: str, wheel: Path, tmp_path: Path, mypy_cache: Path) -> tuple[int, str]:
    """Run mypy on a program, in an environment that has only the wheel. Return its exit code and output."""
    venv.create(tmp_path / "environment", symlinks=True)
    (site_packages,) = tmp_path.glob("environment/lib/*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site_packages)
    (tmp_path / "program.py").write_text(program)

    options = ["--strict", "--python-executable=environment/bin/python", f"--cache-dir={mypy_cache}"]
    return run_program(tmp_path, "mypy", *options, "program.py", PYTHONPATH="")


def test_a_type_checker_knows_old_and_current_paths(wheel: Path, tmp_path: Path, mypy_cache: Path) -> None:
    code, text = check_types(PROGRAM, wheel, tmp_path, mypy_cache)
    assert code == 0, text
    assert "roleml.library.data.generic.templates.XYDataset" in text


@pytest.mark.parametrize("wheel", ["from the source package"], indirect=True, scope="module")
def test_a_type_checker_rejects_only_the_wrong_calls_of_train(
    wheel: Path, tmp_path: Path, mypy_cache: Path
) -> None:
    _, text = check_types(CALLS, wheel, tmp_path, mypy_cache)
    lines = enumerate(CALLS.splitlines(), 1)
    expected = [(f"program.py:{number}", line.partition("# ")[2]) for number, line in lines if "# " in line]
    assert re.findall(r"(?m)^(\S+): error: .*\[([\w-]+)\]$", text) == expected, text
