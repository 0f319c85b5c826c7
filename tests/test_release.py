"""The released package: built, installed in an empty environment, and run outside the repository."""

from __future__ import annotations

import importlib.metadata
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from roleml.cli.main import parser
from tests.released.flags import parsers

ROOT = Path(__file__).resolve().parent.parent

NO_BROKER = "Connection refused"
#: each command, its arguments, and a part of its error in an installation without extras; None if it works
WITHOUT_EXTRAS = [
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
    ("demo", "", "roleml[demo]"),
    ("check", "study.yaml", "roleml[numpy]"),
    ("simulate", "study.yaml", "roleml[numpy]"),
    ("data", "rows.csv", "roleml[numpy]"),
    ("train", "digits --model mlp", "roleml[numpy]"),
    ("stats", "rows.csv", "roleml[numpy]"),
    ("predict", "last rows.csv", "roleml[numpy]"),
    ("hub", "hub.yaml BROKER", "roleml[numpy]"),
    ("submit", "study.yaml BROKER", "roleml[numpy]"),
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
    *((command, "1 BROKER", NO_BROKER) for command in ("watch", "stop", "fetch")),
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


def try_every_command(python: Path, folder: Path) -> None:
    """Assert that each command works without extras, or names the extra that it needs."""
    (folder / "study.yaml").write_text("federated: {data: digits, model: mlp}\n")
    (folder / "hub.yaml").write_text("devices: [north]\n")
    (folder / "device.yaml").write_text("data: {rows: rows.csv}\nwait_for_broker_s: 0\n")
    (folder / "definitions.json").write_text('{"vhosts": [{"name": "app"}]}')
    (folder / "rows.csv").write_text("a,b\n1,2\n")
    commands = {each.prog.removeprefix("roleml ") for each in parsers(parser())} - {"roleml", "broker"}
    assert {command for command, _, _ in WITHOUT_EXTRAS} == commands
    with socket.socket() as closed:  # its port is taken, and refuses connections
        closed.bind(("127.0.0.1", 0))
        place = f"me:x@127.0.0.1:{closed.getsockname()[1]}"
        lines = "\n".join(f"{command} {arguments}" for command, arguments, _ in WITHOUT_EXTRAS)
        lines = lines.replace("BROKER", f"--broker amqp://{place}/app").replace("API", f"http://{place}")
        said = run(python, "-u", "-c", COMMANDS, lines, folder=folder)
    assert "Traceback" not in said, said
    for row, output in zip(WITHOUT_EXTRAS, said.split("=== ")[1:], strict=True):
        assert (row[2] or "exit code 0") in output, (row, output)


def test_a_released_package_works_without_extras_and_runs_the_demo_with_its_own(tmp_path: Path) -> None:
    run("make", "release", f"BIN={Path(sys.executable).parent}", f"DIST={tmp_path}", folder=ROOT)
    (wheel,) = tmp_path.glob("*.whl")
    (source,) = tmp_path.glob("*.tar.gz")
    commit = run("git", "rev-parse", "--short", "HEAD", folder=ROOT).strip()
    version = wheel.name.split("-")[1]
    assert re.fullmatch(rf"\d+\.\d+\.\d+(\.dev\d+\+g{commit})?", version)
    assert source.name == f"roleml-{version}.tar.gz"

    # This saves most of the time: no separate pip, and no compilation of unused modules.
    run(sys.executable, "-m", "venv", "--without-pip", "empty", folder=tmp_path)
    programs = tmp_path / "empty" / "bin"
    install = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        programs / "python",
        "install",
        "--quiet",
        "--no-compile",
    ]
    run(*install, "--constraint", ROOT / "constraints.txt", wheel, folder=tmp_path)
    (tmp_path / "bare").mkdir()
    try_every_command(programs / "python", tmp_path / "bare")

    run(*install, "--constraint", ROOT / "constraints.txt", f"{wheel}[demo]", folder=tmp_path)
    assert run(programs / "roleml", "--version", folder=tmp_path).startswith(f"roleml {version}")
    lines = run(programs / "roleml", "demo", "--rounds", "2", "-o", "results", folder=tmp_path)
    assert "after 2 rounds" in lines
    (plot,) = (tmp_path / "results").rglob("metrics.png")
    assert plot.stat().st_size > 0
