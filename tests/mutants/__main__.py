"""Measure how many small wrong changes the tests notice: `make mutants ARGS="roleml/library --count 20"`.

First, new and changed files of tests run once, to find out which places each test reaches. This is kept in
.mutants; delete that folder after large changes to the package. Then changes are drawn at random, and made
one at a time in a copy of the project. Only the tests that reach the place run, for a limited time, so the
result is a lower bound. Each change that was not noticed needs a test, unless it changes no behaviour.

Without --tests, the first run takes longer than `make test`. For a random sample, use --count 100 with a new
--seed each time. Its result is uncertain by about six changes.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.mutants.changes import Mutant, possible_in
from tests.mutants.survey import Survey, add_probes
from tests.mutants.trial import chosen_tests, noticing_test

ROOT = Path(__file__).resolve().parents[2]
SURVEYS = ROOT / ".mutants"
AIM = 0.9


@contextlib.contextmanager
def copy_of_project() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="roleml-mutants-") as folder:
        ignored = shutil.ignore_patterns(".venv*", ".*_cache", ".mutants", "__pycache__")
        yield Path(shutil.copytree(ROOT, Path(folder, "project"), ignore=ignored)).resolve()


def surveys_of(files: list[Path], possible: list[Mutant], workers: int) -> list[Survey]:
    """Return the surveys of these files of tests, and make those that are missing."""
    if missing := [file for file in files if not Survey.load(SURVEYS, file)]:
        SURVEYS.mkdir(exist_ok=True)
        with copy_of_project() as copy:
            add_probes(copy, possible)
            command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.mutants.survey", "--tb=line"]
            command += ["--hypothesis-profile=quick", f"-n{workers}", "--dist=loadfile", *map(str, missing)]
            environment = os.environ | {"PYTHONPATH": str(copy), "SURVEYS": str(SURVEYS)}
            subprocess.run(command, cwd=copy, env=environment, check=False)  # tests of the source text fail
    return [survey for file in files if (survey := Survey.load(SURVEYS, file))]


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    add = parser.add_argument
    add("paths", nargs="*", type=Path, default=[Path("roleml")], help="files or folders to change")
    add("--count", type=int, default=50, help="number of changes (default: %(default)s)")
    add("--seed", type=int, default=0, help="another seed draws other changes")
    add("--tests", nargs="+", type=Path, default=[Path("tests")], help="files or folders of tests")
    add("--seconds", type=float, default=60, help="time for the tests of a change (default: %(default)s)")
    add("--workers", type=int, default=4, help="processes for the first run (default: %(default)s)")
    add("--surveyed", action="store_true", help="no first run: only use tests that an earlier one has seen")
    add("--unreached", action="store_true", help="only list the places that no test reaches")
    return parser


def main() -> int:
    options, everywhere = parser().parse_args(), possible_in(ROOT)
    possible = [each for each in everywhere if any(each.file.is_relative_to(path) for path in options.paths)]
    if not possible:
        parser().error("there is nothing to change; name files or folders in roleml/")
    files = [file for path in options.tests for file in sorted(path.rglob("test_*.py")) or [path]]
    if options.surveyed:
        surveys = [survey for file in files if (survey := Survey.load(SURVEYS, file, outdated=True))]
    else:
        surveys = surveys_of(files, everywhere, options.workers)
    print(f"the tests of {len(surveys)} of {len(files)} files take part", file=sys.stderr)

    def is_reached(mutant: Mutant) -> bool:
        place = mutant.places[0]
        return any(survey.reaching(place) for survey in surveys)

    if options.unreached:
        print(*(mutant for mutant in possible if not is_reached(mutant)), sep="\n")
        return 0
    drawn, noticed = random.Random(options.seed).sample(possible, min(options.count, len(possible))), 0
    with copy_of_project() as copy:
        for mutant in drawn:
            if test := noticing_test(mutant, copy, chosen_tests(mutant, surveys, options.seconds)):
                noticed += 1
                print(f"noticed     {mutant}\n    by {test}", flush=True)
            else:
                print("NOT NOTICED" if is_reached(mutant) else "NOT REACHED", mutant, flush=True)
    print(f"{noticed} of {len(drawn)} changes were noticed; {len(possible)} are possible")
    return int(noticed < AIM * len(drawn))


if __name__ == "__main__":
    sys.exit(main())
