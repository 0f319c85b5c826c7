"""The released package: built, installed in an empty environment, and run outside the repository."""

from __future__ import annotations

import importlib.metadata
import os
import re
import shlex
import socket
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from roleml.cli.main import parser
from tests.manual import DOCS, code_blocks
from tests.released.flags import parsers

pytestmark = pytest.mark.cold_starts

ROOT = Path(__file__).resolve().parent.parent

NO_BROKER = "Connection refused"
NO_NUMPY = "pip install numpy scipy scikit-learn"
#: each command, its arguments, and a part of its error; None if it works
WITH_ONLY_THE_RUNTIME = [
    ("new", "blank app", None),
    ("check", "app/config.yaml", None),
    ("graph", "app/config.yaml", None),
    ("show", "app/config.yaml", None),
    ("simulate", "app/config.yaml", None),
    ("runs", "", None),
    ("report", "last", None),
    ("logs", "last", None),
    ("help", "train", None),
    ("explain", "RML-L001", None),
    ("broker provision", "app/config.yaml --vhost app", None),
    ("broker down", "--folder node", None),
    ("broker up", "--folder node --server absent", "does not contain a RabbitMQ"),
    ("demo", "", NO_NUMPY),
    ("check", "study.yaml", NO_NUMPY),
    ("simulate", "study.yaml", NO_NUMPY),
    ("data", "rows.csv", NO_NUMPY),
    ("train", "digits --model mlp", NO_NUMPY),
    ("stats", "rows.csv", NO_NUMPY),
    ("predict", "last rows.csv", NO_NUMPY),
    ("export", "last model.onnx", NO_NUMPY),
    ("hub", "hub.yaml BROKER", NO_NUMPY),
    ("submit", "study.yaml BROKER", NO_NUMPY),
    ("sweep", "app/config.yaml", "roleml[plot]"),
    ("compare", "last", "roleml[plot]"),
    ("key", "mine", "roleml[secure]"),
    ("prometheus", "BROKER", "roleml[prometheus]"),
    ("completion", "bash", "roleml[completion]"),
    ("run", "app/config.yaml --actor office --src app BROKER", NO_BROKER),
    ("batch", "app/config.yaml --src app BROKER", NO_BROKER),
    ("hub init", "study BROKER --management API --devices north --users alice", "cannot reach"),
    ("join", "device.yaml BROKER", NO_BROKER),
    ("call", "a/b c BROKER", NO_BROKER),
    ("tail", "a/b c BROKER", NO_BROKER),
    ("broker load", "definitions.json --to API", NO_BROKER),
    *((command, "BROKER", NO_BROKER) for command in ("worker", "devices", "ui", "record")),
    *((command, "1 BROKER", NO_BROKER) for command in ("watch", "stop", "fetch", "deliver")),
    *((command, "BROKER --management API", NO_BROKER) for command in ("status", "top", "doctor")),
    ("broker forget", "a BROKER --management API", NO_BROKER),
]
#: Runs all command lines in one process, since each new one would take a second.
COMMANDS = """
import os, sys
from roleml.cli.main import main

os.dup2(1, 2)
os.environ["ROLEML_PICKLE_KEY"] = "k" * 64
for line in sys.argv[1].splitlines():
    print("===", line)
    try:
        code = main(line.split())
    except SystemExit as end:  # argparse ends the program after it has printed help
        code = end.code
    print("exit code", code)
"""
IMPORT_FEDERATED = """
try:
    from roleml import federated
except ModuleNotFoundError as error:
    print(error)
"""
#: The runtime imports no package for training, although they are installed.
IMPORT_ESSENTIALS = """
import sys
import roleml.essentials

assert not sys.modules.keys() & {"numpy", "scipy", "sklearn"}
"""


def run(*command: str | Path, folder: Path) -> str:
    clean = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "ROLEML_"))}
    done = subprocess.run(command, cwd=folder, env=clean, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_every_dependency_is_pinned() -> None:
    lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pinned = {Requirement(line).name for line in lines if not line.startswith("#")}
    wanted = map(Requirement, importlib.metadata.requires("roleml") or ())
    missing = {canonicalize_name(each.name) for each in wanted} - pinned - {"roleml"}
    assert not missing, "run: make update"


def test_each_lower_bound_is_the_minor_release_that_the_tests_use() -> None:
    lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pins = dict(re.match(r"(\S+)==(\S+)", line).groups() for line in lines if not line.startswith("#"))
    project = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    bounds = re.findall(r'"([\w-]+)>=([\d.]+)', project)
    assert len(bounds) > 50
    for name, bound in bounds:
        assert Version(bound).release[:2] == Version(pins[canonicalize_name(name)]).release[:2], name


def test_every_command_has_a_row() -> None:
    commands = {each.prog.removeprefix("roleml ") for each in parsers(parser())} - {"roleml", "broker"}
    assert {command for command, _, _ in WITH_ONLY_THE_RUNTIME} == commands


def try_every_command(python: Path, folder: Path) -> None:
    """Assert that each command works with only the runtime, or names the packages that it needs."""
    (folder / "study.yaml").write_text("federated: {data: digits, model: mlp}\n")
    (folder / "hub.yaml").write_text("devices: [north]\n")
    (folder / "device.yaml").write_text("data: {rows: rows.csv}\nwait_for_broker_s: 0\n")
    (folder / "definitions.json").write_text('{"vhosts": [{"name": "app"}]}')
    (folder / "rows.csv").write_text("a,b\n1,2\n")
    with socket.socket() as closed:  # its port is taken, and refuses connections
        closed.bind(("127.0.0.1", 0))
        place = f"me:x@127.0.0.1:{closed.getsockname()[1]}"
        lines = "\n".join(f"{command} {arguments}" for command, arguments, _ in WITH_ONLY_THE_RUNTIME)
        lines = lines.replace("BROKER", f"--broker amqp://{place}/app").replace("API", f"http://{place}")
        said = run(python, "-u", "-c", COMMANDS, lines, folder=folder)
    assert "Traceback" not in said, said
    for row, output in zip(WITH_ONLY_THE_RUNTIME, said.split("=== ")[1:], strict=True):
        assert (row[2] or "exit code 0") in output, (row, output)


def pip(python: Path, command: str, *arguments: str | Path, folder: Path) -> str:
    """Run our pip for another environment, with the pinned versions and without compiling modules."""
    if command == "install":
        arguments += ("--no-compile", "--constraint", ROOT / "constraints.txt")
    return run(sys.executable, "-m", "pip", "--python", python, command, *arguments, folder=folder)


def try_the_runtime_alone(python: Path, source: Path, folder: Path) -> None:
    """Install the source with the manual's commands for a small device, and try the result."""
    blocks = code_blocks(DOCS / "reference/platforms.md", "console")
    (block,) = [block for block in blocks if "--no-deps" in block]
    for line in block.splitlines():
        pip(python, *shlex.split(line.removeprefix("$ pip ")), folder=source)
    assert installed_packages(python) == {"msgpack", "pika", "pyyaml", "roleml"}
    try_every_command(python, folder)
    assert NO_NUMPY in run(python, "-c", IMPORT_FEDERATED, folder=folder)


def try_the_first_examples(python: Path, folder: Path) -> None:
    """Run the demo, the README's first call, and the trainings that the page on installation promises."""
    assert not installed_packages(python) & {"matplotlib", "rich"}
    said = run(python.with_name("roleml"), "demo", "--rounds", "2", folder=folder)
    assert "after 2 rounds" in said
    assert "roleml[plot]" in said
    (report,) = re.findall(r"(?m)^report: (.+)", said)
    assert (folder / report).is_file()

    program = IMPORT_ESSENTIALS + code_blocks(ROOT / "README.md", "python")[0]
    table = str(ROOT / "examples/standing/north/patients.csv")
    for model in ("trees", "sklearn.linear_model.LogisticRegression"):
        program += f"federated.train({model!r}, {table!r}, target='diagnosis', clients=2, rounds=1)\n"
    said = run(python, "-c", program, folder=folder)
    (summary,) = code_blocks(ROOT / "README.md", "text")
    assert set(summary.splitlines()) - {"..."} <= set(said.splitlines()), said


def installed_packages(python: Path) -> set[str]:
    records = python.parent.parent.glob("lib/*/site-packages/*.dist-info")
    return {canonicalize_name(record.name.partition("-")[0]) for record in records}


def file_hashes(distribution: importlib.metadata.Distribution) -> set[str]:
    """Return the path, hash and size of each of RoleML's files, as lines of the distribution's record."""
    return {line for line in distribution.read_text("RECORD").splitlines() if line.startswith("roleml/")}


def build_release(folder: Path) -> Path:
    """Build the last commit into the folder, and return the wheel."""
    run("make", "release", f"BIN={Path(sys.executable).parent}", f"DIST={folder}", folder=ROOT)
    (wheel,) = folder.glob("*.whl")
    return wheel


def test_the_wheel_has_every_file_of_the_package(tmp_path: Path) -> None:
    committed = run("git", "ls-tree", "-r", "--name-only", "HEAD", "roleml", folder=ROOT).splitlines()
    with zipfile.ZipFile(build_release(tmp_path)) as wheel:
        assert {name for name in wheel.namelist() if name.startswith("roleml/")} == set(committed)


@pytest.mark.long
def test_a_release_works_with_only_the_runtime_and_trains_without_extras(tmp_path: Path) -> None:
    wheel = build_release(tmp_path)
    (source,) = tmp_path.glob("*.tar.gz")
    commit = run("git", "rev-parse", "--short", "HEAD", folder=ROOT).strip()
    version = wheel.name.split("-")[1]
    assert re.fullmatch(rf"\d+\.\d+\.\d+(\.dev\d+\+g{commit})?", version)
    assert source.name == f"roleml-{version}.tar.gz"

    (distribution,) = importlib.metadata.distributions(path=[str(wheel)])
    run("tar", "-xf", source, folder=tmp_path)
    run(sys.executable, "-m", "venv", "--without-pip", "empty", folder=tmp_path)
    python = tmp_path / "empty/bin/python"
    work = tmp_path / "work"
    work.mkdir()
    try_the_runtime_alone(python, tmp_path / f"roleml-{version}", work)

    # pip adds the wheel's dependencies. It keeps RoleML's installed files, so these must be the wheel's.
    pip(python, "install", wheel, folder=work)
    (packages,) = tmp_path.glob("empty/lib/*/site-packages")
    (installed,) = importlib.metadata.distributions(name="roleml", path=[str(packages)])
    assert file_hashes(installed) == file_hashes(distribution)
    assert run(python.with_name("roleml"), "--version", folder=work).startswith(f"roleml {version}")
    try_the_first_examples(python, work)
