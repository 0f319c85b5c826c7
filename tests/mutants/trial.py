"""The trial of one wrong change: which tests run, and whether one of them fails because of it."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path

import pytest

from tests.mutants.changes import Mutant
from tests.mutants.survey import Survey

#: A test hangs if it takes so many seconds, and five times its usual time.
HANGING_S = 20
#: Importing these takes longer than most trials, so all processes of pytest are forks of one that has them.
LIBRARIES = ["pytest", "sklearn.datasets", "sklearn.neural_network", "torch._dynamo", "matplotlib.figure"]


def file_of(test: str) -> str:
    return test.partition("::")[0]


def chosen_tests(mutant: Mutant, surveys: Sequence[Survey], seconds: float) -> dict[str, float]:
    """Return tests that reach a place, for about this time. Quick ones with a similar path come first.

    If none is known, the place may be new. Then those of its function are taken, or else those of its file.
    """
    found: dict[str, float] = {}
    for place in mutant.places:
        found = found or {test: each for survey in surveys for test, each in survey.reaching(place).items()}

    def cost(test: str) -> float:
        common = sum(part in file_of(test) for part in mutant.file.with_suffix("").parts[1:])
        return (found[test] + 0.1) / 10**common

    chosen = {}
    for test in sorted(found, key=cost):
        if seconds > 0:
            chosen[test] = found[test]
            seconds -= found[test] + 0.02
    return chosen


def noticing_test(mutant: Mutant, project: Path, tests: Mapping[str, float]) -> str | None:
    """Return a test that fails with the change, and passes without it."""
    file = project / mutant.file
    source = file.read_bytes()
    # Most changes are noticed by the first file, and it takes time to collect the others.
    first = {test: each for test, each in tests.items() if file_of(test) == file_of(next(iter(tests)))}
    for group in filter(None, (first, {test: each for test, each in tests.items() if test not in first})):
        file.write_bytes(mutant.applied_to(source) + b"\n" * len(source))  # another size, so no old bytecode
        failing = first_failure(project, group)
        file.write_bytes(source)
        if failing and not first_failure(project, {failing: tests[failing]}):
            return failing
    return None


def first_failure(project: Path, tests: Mapping[str, float]) -> str | None:
    """Run tests until one fails, hangs or ends its process, and return it."""
    os.environ["OMP_NUM_THREADS"] = "1"  # as in conftest.py, but before the libraries read it
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(LIBRARIES)
    reports, sender = context.Pipe(duplex=False)
    process = context.Process(target=_run, args=(project, dict(tests), sender))
    process.start()
    sender.close()
    running: str | None = next(iter(tests))
    patience_s = None  # for the collection
    with reports, contextlib.suppress(EOFError):
        while running and reports.poll(patience_s):
            running = reports.recv()
            patience_s = HANGING_S + 5 * tests.get(running, 0)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.join()
    return running


def _run(project: Path, tests: Mapping[str, float], reports: Connection) -> None:
    """Run pytest in this process. Report each test that begins, and `None` if all have passed."""
    os.setpgid(0, 0)
    os.chdir(project)
    os.environ["PYTHONPATH"] = str(project)
    sys.path.insert(0, str(project))
    for name in [name for name in sys.modules if name.partition(".")[0] == "tests"]:
        del sys.modules[name]  # they are those of the original
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    files = list(dict.fromkeys(map(file_of, tests)))

    class Choice:
        @pytest.hookimpl(trylast=True)
        def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
            chosen = [item for item in items if item.nodeid in tests]
            items[:] = sorted(chosen, key=lambda item: files.index(file_of(item.nodeid)))

        def pytest_runtest_logstart(self, nodeid: str) -> None:
            reports.send(nodeid)

        def pytest_sessionfinish(self, session: pytest.Session) -> None:
            if not session.testsfailed and session.exitstatus != pytest.ExitCode.INTERRUPTED:
                reports.send(None)
            reports.close()

    pytest.main(["-x", "--tb=no", "--hypothesis-profile=quick", *files], [Choice()])
