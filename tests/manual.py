"""The pages of the manual, and a folder in which a reader follows them."""

from __future__ import annotations

import importlib
import os
import re
import runpy
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from tests.programs import ROOT

DOCS = ROOT / "docs"
#: The folders with pages. `make docs` adds others, with copies.
PARTS = ("get-started", "train", "methods", "experiment", "write-roles", "deploy", "reference", "contribute")
MANUAL = [DOCS / "index.md", *sorted(page for part in PARTS for page in DOCS.glob(f"{part}/*.md"))]
API_PAGES = sorted(DOCS.glob("reference/api/*.md"))
PAGES = [*MANUAL, ROOT / "README.md"]

#: The comments before blocks whose commands need a broker. Other tests than test_docs.py run them.
NEEDS_BROKER = "needs RabbitMQ|needs other machines|newcomer: on RabbitMQ"
BLOCK_OF_COMMANDS = re.compile(rf"(<!-- (?:{NEEDS_BROKER}) -->\n)?```(console|bash)\n(.*?)```", re.DOTALL)
SAMPLE_DATA = "python examples/tools/sample_data.py"

#: Why a command is not run -> a pattern for the page's name and the command. All other commands are run.
NOT_RUN = {
    "installs": r": (python3\.14 -m venv|export PATH=|mv \.venv|source \.venv|pip install|sudo )",
    "runs the tests or the benchmarks": r": (make unit|make bench|make papers)",
    "needs Fashion-MNIST, and a quarter of an hour": r"^architectures\.md: roleml sweep fashion",
    "needs CIFAR": r"^compare-a-method\.md: .* data=cifar",
    "needs Slurm": r"^sweeps\.md: .* --launcher ",
    "downloads a model": r"^fine-tuning\.md: roleml train ",
    "needs Docker's registry": r": (docker compose |brokers/make-env\.sh)",
    "needs the reader's broker with TLS": r": roleml hub init .*@broker\.example",
    # only in `make test-long`
    "is run by test_readme.py": r"^README\.md: make demo",
}
#: Long examples run with fewer values, seeds and rounds: a pattern, and its replacement.
#: A page cannot show the output of such a command.
SHORTER = {
    r"(sweep examples/drift/.*),scaffold,.*": r"\1' --seeds 1 --set num_epochs=1 -c 'start --num_rounds 1'",
    r"(examples/updates/.*updates=\[\w*\]),.*(,\[delta.*)": r"\1\2 -c 'call coordinator run num_rounds=1'",
    r"(sweep \S*stragglers\.yaml --set architecture=)\S*,(\w+ .*)": r"\1\2 --seeds 1 --set rounds=2",
    r"(sweep \S*offline\.yaml) .*": r"\1 --set architecture=async --set clients=10 --set rounds=2",
    r"(baselines/compare\.py .*)": (
        r"\1 --only FedAvg attacks --seeds 1 --rates 2 --set rounds=1 --set data=digits"
    ),
    r"(sweep examples/baselines/.*mu=0.1),.*": r"\1 --set rounds=1 --set data=digits",
    r"(ddp\.py --launcher .)torchrun(.*) --clients 2": r"\1python -m torch.distributed.run\2 --clients 1",
    r"(simulate training\.yaml)$": r"\1 --set rounds=2",
    r"(simulate examples/gossip/.*)": r"\1 -c 'start --num_rounds 2'",
}
#: The commands that a page shows for their failure.
FAILING = ("roleml sweep bank.yaml",)


def code_blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", page.read_text(encoding="utf-8"), flags=re.DOTALL)


def public_packages() -> list[str]:
    """Return the packages in the API reference."""
    text = "".join(page.read_text(encoding="utf-8") for page in API_PAGES)
    return sorted(re.findall(r"(?m)^## (\S+)", text))


def public_names() -> list[str]:
    """Return the dotted name of each export of these packages."""
    packages = map(importlib.import_module, public_packages())
    return sorted(f"{package.__name__}.{name}" for package in packages for name in package.__all__)


def command_lines(page: Path, *, with_broker: bool | None = None) -> list[str]:
    """Return the commands of a page in their order, without comments. By default, those of all blocks."""
    lines = []
    for mark, language, block in BLOCK_OF_COMMANDS.findall(page.read_text("utf-8")):
        if with_broker in (None, bool(mark)):
            lines += re.findall(r"^\$ (.+)" if language == "console" else r".+", block, re.MULTILINE)
    return [re.sub(r" +# .*", "", line) for line in lines]


def is_run(page: Path, line: str) -> bool:
    """Return False for a command that `NOT_RUN` excuses."""
    return not re.search("|".join(NOT_RUN.values()), f"{page.name}: {line}")


def commands_to_run(page: Path) -> list[str]:
    """Return the commands of a page that a test can run without a broker."""
    lines = [shortened(line) for line in command_lines(page, with_broker=False) if is_run(page, line)]
    return [f"{line} || test $? = 1" if line.startswith(FAILING) else line for line in lines]


def shortened(line: str) -> str:
    for pattern, shorter in SHORTER.items():
        line = re.sub(pattern, shorter, line)
    return line


def prepare(folder: Path, page: Path) -> None:
    """Give a folder the examples, the blocks that begin with a file name, and the page's sample data."""
    for name in ("benchmarks", "brokers", "examples"):
        (folder / name).symlink_to(ROOT / name)
    if SAMPLE_DATA in command_lines(page):
        write_sample_data(folder)
    write_named_blocks(folder, page)


def write_sample_data(folder: Path) -> None:
    runpy.run_path(str(ROOT / "examples" / "tools" / "sample_data.py"))["main"](folder)


def write_named_blocks(folder: Path, page: Path) -> None:
    for block in code_blocks(page, "(?:python|yaml|yml)"):
        if named := re.match(r"# ([\w-]+\.(?:py|yaml))\n", block):
            (folder / named[1]).write_text(block, encoding="utf-8")


def write_photos(folder: Path) -> None:
    from PIL import Image

    for name, colour in (("cat", "orange"), ("dog", "blue")):
        (folder / name).mkdir(parents=True)
        for number in range(50):
            photo = Image.new("RGB", (90, 70), (number, 2 * number, 3 * number))
            photo.paste(colour, (20, 10, 70, 60))
            photo.save(folder / name / f"{number}.jpg")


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
