"""The pages of the manual, and a folder in which a reader follows them."""

from __future__ import annotations

import os
import random
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from PIL import Image

from tests.programs import ROOT

DOCS = ROOT / "docs"
PAGES = [*sorted(DOCS.glob("*.md")), ROOT / "README.md"]

#: Why a command is not run -> a pattern for the page's name and the command. All other commands are run.
NOT_RUN = {
    "installs": r": (python3 -m venv|source \.venv|pip install|sudo )",
    "runs the tests": r": make unit",
    "downloads a model": r"^fine-tuning\.md: roleml train ",
    "needs Docker's registry": r": (docker compose |brokers/make-env\.sh)",
    "needs the machines of a hub and its devices": r"^standing-devices\.md: ",
    "is run by test_readme.py": r"^README\.md: (make demo|.*\.venv/bin/roleml)",
    "is run by test_examples.py": r"^examples\.md: python examples/tutorial/fedavg\.py$",
}
#: Sweeps and long examples run with fewer values, seeds and rounds: a pattern, and its replacement.
SHORTER = {
    r"(sweep examples/drift/.*),scaffold,.*": r"\1' --seeds 1 --set num_epochs=1 -c 'start --num_rounds 1'",
    r"(examples/updates/.*updates=\[\w*\]),.*(,\[delta.*)": r"\1\2 -c 'call coordinator run num_rounds=1'",
    r"(sweep examples/fedavg/.*)": r"\1 --seeds 1 -c 'start --num_rounds 2'",
    r"(sweep study\.yaml .*)": r"\1 --set rounds=2",
    r"(simulate examples/gossip/.*)": r"\1 -c 'start --num_rounds 2'",
}


def code_blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", page.read_text(encoding="utf-8"), flags=re.DOTALL)


def command_lines(page: Path) -> list[str]:
    """Return the commands of a page in their order, without comments."""
    lines = []
    for language, block in re.findall(r"```(console|bash)\n(.*?)```", page.read_text("utf-8"), re.DOTALL):
        lines += re.findall(r"^\$ (.+)" if language == "console" else r".+", block, re.MULTILINE)
    return [re.sub(r" +# .*", "", line) for line in lines]


def commands_to_run(page: Path) -> list[str]:
    """Return the commands of a page that a test can run."""
    excluded = re.compile("|".join(NOT_RUN.values()))
    lines = [line for line in command_lines(page) if not excluded.search(f"{page.name}: {line}")]
    for pattern, shorter in SHORTER.items():
        lines = [re.sub(pattern, shorter, line) for line in lines]
    return lines


def prepare(folder: Path, page: Path) -> None:
    """Give a folder the examples, a reader's data, and the blocks that begin with a file name."""
    for name in ("benchmarks", "brokers", "examples"):
        (folder / name).symlink_to(ROOT / name)
    write_photos(folder / "photos")
    write_patients(folder / "patients.csv")
    for block in code_blocks(page, "(?:python|yaml|yml)"):
        if named := re.match(r"# (\w+\.(?:py|yaml))\n", block):
            (folder / named[1]).write_text(block, encoding="utf-8")


def write_photos(folder: Path) -> None:
    for name, colour in (("cat", "orange"), ("dog", "blue")):
        (folder / name).mkdir(parents=True)
        for number in range(50):
            photo = Image.new("RGB", (90, 70), (number, 2 * number, 3 * number))
            photo.paste(colour, (20, 10, 70, 60))
            photo.save(folder / name / f"{number}.jpg")


def write_patients(file: Path) -> None:
    draw = random.Random(1)
    rows = [f"{'abc'[at % 3]},{('ill', 'well')[at % 2]},{draw.gauss(at % 2, 0.1)}\n" for at in range(300)]
    file.write_text("clinic,diagnosis,marker\n" + "".join(rows), encoding="utf-8")


def type_in(folder: Path, lines: Iterable[str], **environment: str) -> str:
    """Run commands in one shell, as in an active environment, and return their output. All must succeed."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    inherited = {name: value for name, value in os.environ.items() if name != "ROLEML_BROKER"}
    done = subprocess.run(
        ["bash", "--norc", "-e", "-v", "-c", "\n".join(lines)],
        cwd=folder,
        env={**inherited, "PATH": path, "PYTHONPATH": str(ROOT), **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-5000:]
    assert "Traceback" not in done.stdout, done.stdout
    return done.stdout
