"""The README of the benchmarks lists all programs, and each of them starts."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from benchmarks import ROOT
from benchmarks.all import BENCHMARKS

pytestmark = pytest.mark.cold_starts

FOLDER = ROOT / "benchmarks"
README = (FOLDER / "README.md").read_text(encoding="utf-8")
PROGRAMS = sorted(
    file.relative_to(FOLDER).as_posix()
    for file in FOLDER.rglob("*.py")
    if 'if __name__ == "__main__":' in file.read_text(encoding="utf-8")
)
#: All programs start in one process, which imports torch only once.
SHOW_HELP = """
import contextlib, runpy, sys

for module in sys.argv[1:]:
    sys.argv[1:] = ["--help"]
    with contextlib.suppress(SystemExit):
        runpy.run_module(module, run_name="__main__", alter_sys=True)
"""


def module_name(program: str) -> str:
    return "benchmarks." + program.removesuffix(".py").replace("/", ".")


def test_the_readme_lists_each_program_with_its_purpose_and_its_use() -> None:
    listed = re.findall(r"^\| `(\S+\.py)`[ *]+\| .+ \| .+ \|$", README, re.MULTILINE)
    assert sorted(listed) == PROGRAMS


def test_the_readme_marks_the_programs_of_make_bench() -> None:
    marked = re.findall(r"^\| `(\S+\.py)` \*", README, re.MULTILINE)
    assert set(map(module_name, marked)) == {module for module, *_ in BENCHMARKS.values()}


def test_each_program_starts_and_shows_its_help() -> None:
    command = [sys.executable, "-c", SHOW_HELP, *map(module_name, PROGRAMS)]
    output = subprocess.check_output(command, cwd=ROOT, text=True)
    assert len(re.findall(r"^usage: ", output, re.MULTILINE)) == len(PROGRAMS)
