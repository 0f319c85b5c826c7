"""The plugins that choose the tests of `make check`, and give failed tests a second try."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.durations import heavy_files
from tests.programs import run_program

pytestmark = [pytest.mark.slow, pytest.mark.one_try("code")]

HEADER = """
import os, pathlib, pytest, subprocess

def fail(name, times):
    if name != "without_a_program":
        subprocess.run(["true"])
    with open("tries", "a") as file:
        file.write(name + " ")
    count = pathlib.Path("tries").read_text().split().count(name)
    assert count > times, f"try {count} of {name}"
"""


def source_of_test(name, *marks, failures=1):
    """Return a test that fails at its first tries."""
    decorators = "".join(f"@pytest.mark.{mark}\n" for mark in marks)
    return f"{decorators}def test_{name}(): fail({name!r}, {failures})\n"


@pytest.fixture
def run_pytest(tmp_path):
    """Return a function that runs tests, and gives the exit code, the output, and the tries of each test."""
    ini = "[pytest]\nmarkers = system\naddopts = -p tests.second_try -p tests.durations\n"
    (tmp_path / "pytest.ini").write_text(ini)
    (tmp_path / "tries").touch()

    def run(tests, *options):
        (tmp_path / "test_it.py").write_text("\n".join([HEADER, *tests]))
        code, output = run_program(tmp_path, "pytest", *options)
        return code, output, Counter((tmp_path / "tries").read_text().split())

    return run


FLAKY = source_of_test("flaky", "system")


def test_five_system_tests_get_a_second_try_and_are_named_with_their_first_errors(run_pytest):
    tests = [source_of_test(name, "system") for name in "abcde"]
    tests.append(source_of_test("sound", "system", failures=0))
    code, output, tries = run_pytest(tests, "--second-try", "--numprocesses=1")
    assert (code, tries) == (0, Counter([*"aabbccddee", "sound"])), output
    summary = output.partition("failed at the first try")[2]
    for name in "abcde":
        assert re.search(rf"PASSED at the second try: test_it.py::test_{name}\n.* try 1 of {name}\n", summary)


def test_six_system_tests_get_none(run_pytest):
    code, _, tries = run_pytest([source_of_test(name, "system") for name in "abcdef"], "--second-try")
    assert (code, tries) == (1, Counter("abcdef"))


def test_there_is_no_third_try(run_pytest):
    code, output, tries = run_pytest([FLAKY, source_of_test("broken", "system", failures=2)], "--second-try")
    assert (code, tries) == (1, {"flaky": 2, "broken": 2})
    assert re.search(r"FAILED twice: test_it.py::test_broken\n.* try 1 of broken\n", output)


def test_code_and_the_protected_subjects_get_one_try_and_fail_the_run(run_pytest):
    marks = {
        "code": [],
        "marked": ["system", "one_try('the order of starting')"],
        "property": ["system", "hypothesis"],
        "SecureSum": ["system"],
        "reconnection": ["system"],
    }
    tests = [source_of_test(name, *marks[name]) for name in marks]
    code, output, tries = run_pytest([FLAKY, *tests], "--second-try")
    assert (code, tries) == (1, {"flaky": 2} | dict.fromkeys(marks, 1))
    assert re.findall(r"gets no second try: test_it.py::test_(\w+)", output) == list(marks)


@pytest.mark.parametrize("options", ["", "--second-try --exitfirst", "--second-try --exitfirst -n1"])
@pytest.mark.first_rows(2)
def test_there_is_no_second_try_without_the_option_or_after_an_early_end(run_pytest, options):
    code, _, tries = run_pytest([FLAKY, source_of_test("later", failures=0)], *options.split())
    assert code != 0
    assert tries["flaky"] == 1


def test_a_second_try_does_not_hide_a_file_that_cannot_be_imported(run_pytest, tmp_path):
    (tmp_path / "test_broken.py").write_text("import absent_module")
    code, _, tries = run_pytest([FLAKY], "--second-try", "--numprocesses=1")
    assert (code, tries) == (1, {"flaky": 1})


def test_a_second_try_does_not_hide_a_test_that_ends_its_worker(run_pytest):
    crash = "@pytest.mark.system\ndef test_crash(): os._exit(1)"
    code, output, _ = run_pytest([FLAKY, crash], "--second-try", "--numprocesses=1")
    assert code == 1
    assert "gets no second try: test_it.py::test_crash" in output


def test_a_test_that_starts_no_program_is_one_of_code_in_spite_of_its_mark(run_pytest):
    code, _, tries = run_pytest([source_of_test("without_a_program", "system")], "--second-try")
    assert (code, tries) == (1, {"without_a_program": 1})


def test_a_second_try_does_not_hide_a_failed_teardown(run_pytest):
    fixture = "@pytest.fixture(autouse=True, scope='module')\ndef shared(): yield; fail('teardown', 1)"
    code, _, tries = run_pytest([fixture, FLAKY], "--second-try")
    assert (code, tries) == (1, {"flaky": 1, "teardown": 1})


def test_a_skip_at_the_second_try_does_not_count_as_a_pass(run_pytest):
    skipping = source_of_test("skipping", "system", "skipif(os.path.getsize('tries') > 0, reason='tried')")
    code, output, _ = run_pytest([skipping], "--second-try")
    assert code == 1
    assert "1 skipped" in output


@pytest.mark.parametrize("speed", [1, 30])
def test_the_same_files_are_heavy_on_a_machine_of_any_speed(speed):
    seconds = {"longest": 60, "short": 9, "long": 30, "shortest": 1}
    assert heavy_files({file: each / speed for file, each in seconds.items()}) == {"longest", "long"}


def test_the_check_has_the_light_files_new_files_and_the_marked_tests_of_heavy_files(run_pytest, tmp_path):
    (tmp_path / "seconds.json").write_text('{"test_it.py": 99, "test_light.py": 1}')
    conftest = "import pathlib, tests.durations\ntests.durations.RECORD = pathlib.Path('seconds.json')"
    (tmp_path / "conftest.py").write_text(conftest)
    for name in ("light", "new"):
        (tmp_path / f"test_{name}.py").write_text(HEADER + source_of_test(name, failures=0))
    heavy = [source_of_test("marked", "check", failures=0), source_of_test("unmarked")]
    code, output, tries = run_pytest(heavy, "--check")
    assert (code, set(tries)) == (0, {"light", "new", "marked"})
    assert "1 deselected" in output
