"""A pytest plugin that repeats a few failed system tests once, alone. `--second-try` turns it on.

Brokers and programs share a busy machine, so one of thousands of tests may lose a race. That is still a fault
to look into, so the output ends with the name and the first error of each repeated test.

Some tests get no second try, because a rare failure is just what they look for: tests of code, of privacy, of
the order of starting, and of reconnection.

Mark such a test with `one_try`, unless its name has one of the words below. Nothing is repeated if more than
five tests fail, with `-x`, or in `make unit`.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from xml.etree import ElementTree

import pytest

#: If more system tests fail, the cause is not chance, and none is repeated.
MOST_FAILURES = 5
ERROR_LINES = 12
#: A test whose path, name or parameters have one of these words does not need the mark `one_try`.
ONE_TRY_WORDS = re.compile(
    "privacy|private|secure|secret|noise|noisy|epsilon|budget|min_count|site_rules|password|permission"
    "|start_order|order_of_start|any_order|every_order"
    "|reconnect|connection_loss|recovery|restart|outlast",
    re.IGNORECASE,
)

_HAS_STARTED_A_PROGRAM = pytest.StashKey[bool]()


@dataclass
class Failure:
    error: str
    is_system_test: bool
    may_be_repeated: bool


def may_be_repeated(test: pytest.Item) -> bool:
    marks = {mark.name for mark in test.iter_markers()}
    if "one_try" in marks or "hypothesis" in marks:  # Hypothesis might draw other examples
        return False
    if "system" not in marks or ONE_TRY_WORDS.search(test.nodeid):
        return False
    # Whole files have the mark `system`, also for their tests of code.
    return "broker" in marks or test.stash.get(_HAS_STARTED_A_PROGRAM, False)


def short_error(report: pytest.TestReport) -> str:
    """Return the place and the first lines of a test's error."""
    error = getattr(report.longrepr, "reprcrash", None)
    text = f"{error.path}:{error.lineno}: {error.message}" if error else report.longreprtext
    return "\n".join(text.splitlines()[:ERROR_LINES])


class FirstTry:
    """The failures of a session, by the id of their test."""

    def __init__(self) -> None:
        self.failures: dict[str, Failure] = {}
        #: It is False if tests were left out, as after `--exitfirst` or an error in the collection.
        self.is_complete = True

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.is_complete = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            # The report of a test that has ended its worker process lacks these attributes.
            is_system_test = getattr(report, "is_system_test", False)
            is_repeatable = getattr(report, "may_be_repeated", False)
            failure = Failure(short_error(report), is_system_test, is_repeatable)
            first = self.failures.setdefault(report.nodeid, failure)
            first.may_be_repeated &= is_repeatable

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.shouldfail or session.shouldstop:
            self.is_complete = False

    def tests_to_repeat(self) -> list[str]:
        system_failures = sum(failure.is_system_test for failure in self.failures.values())
        if not self.is_complete or system_failures > MOST_FAILURES:
            return []
        return [test for test, failure in self.failures.items() if failure.may_be_repeated]


def passes_alone(test: str, config: pytest.Config) -> bool:
    print(f"\nsecond try of {test}", flush=True)
    # Without the cache, the test stays among those of `--last-failed`.
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", test]
    if config.getoption("cold_starts", False):
        command.append("--cold-starts")
    with tempfile.NamedTemporaryFile(suffix=".xml") as results:
        done = subprocess.run([*command, f"--junit-xml={results.name}"], cwd=config.rootpath, check=False)
        if done.returncode != pytest.ExitCode.OK:
            return False
        return ElementTree.parse(results.name).find(".//skipped") is None


def print_summary(failures: dict[str, Failure], has_passed: dict[str, bool]) -> None:
    print("\nThese tests failed at the first try. Each is a fault to look into, even if it then passed.")
    for test, failure in failures.items():
        if test not in has_passed:
            print(f"FAILED, and gets no second try: {test}")
        elif has_passed[test]:
            print(f"PASSED at the second try: {test}")
        else:
            print(f"FAILED twice: {test}")
        print(textwrap.indent(failure.error, "    "))


def pytest_addoption(parser: pytest.Parser) -> None:
    text = f"if at most {MOST_FAILURES} system tests fail, repeat each of them once, alone"
    parser.addoption("--second-try", action="store_true", help=text)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "one_try(subject): a system test that gets no second try")


@pytest.fixture(autouse=True)
def _notice_programs(request: pytest.FixtureRequest) -> Iterator[None]:
    """Record whether a system test starts a program. Git does not count, since each run asks it."""
    start = subprocess.Popen.__init__

    def notice_and_start(process: subprocess.Popen, *arguments: object, **options: object) -> None:
        start(process, *arguments, **options)
        if not (isinstance(process.args, list) and process.args[0] == "git"):
            request.node.stash[_HAS_STARTED_A_PROGRAM] = True

    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("system"):
            patch.setattr(subprocess.Popen, "__init__", notice_and_start)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Describe the test in its report, since that is all which pytest-xdist passes on from a worker."""
    report = yield
    report.is_system_test = item.get_closest_marker("system") is not None
    # The teardown of a shared fixture may fail because of any test that has used it.
    report.may_be_repeated = may_be_repeated(item) and report.when != "teardown"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    """Repeat the tests after the session, when its workers and brokers have ended."""
    if not config.getoption("second_try") or hasattr(config, "workerinput"):
        return (yield)
    first_try = FirstTry()
    config.pluginmanager.register(first_try)
    exit_code = yield
    tests = first_try.tests_to_repeat()
    if exit_code != pytest.ExitCode.TESTS_FAILED:
        return exit_code
    if not tests:
        print(
            f"No test gets a second try. That needs a complete run with at most {MOST_FAILURES} failed "
            "system tests, and tests/second_try.py excludes some subjects."
        )
        return exit_code
    has_passed = {test: passes_alone(test, config) for test in tests}
    print_summary(first_try.failures, has_passed)
    if all(has_passed.get(test) for test in first_try.failures):
        return pytest.ExitCode.OK
    return exit_code
