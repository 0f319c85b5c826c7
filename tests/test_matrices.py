"""The marks that divide the tests between `make test` and `make test-long`."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.programs import ROOT

TESTS = """
import pytest

@pytest.mark.first_rows(2)
@pytest.mark.parametrize("row", [pytest.param(0, marks=pytest.mark.long), 1, 2, 3])
def test_first(row): ...

@pytest.mark.each_value
@pytest.mark.parametrize("number", [1, 2])
@pytest.mark.parametrize("letter", "abc")
def test_all(letter, number): ...

@pytest.mark.each_value("number")
@pytest.mark.parametrize("number", [1, 2])
@pytest.mark.parametrize("letter", "ab")
def test_named(letter, number): ...

@pytest.mark.parametrize("row", [1, 2])
def test_plain(row): ...
"""


def test_each_row_is_in_exactly_one_of_the_two_sets(tmp_path):
    (tmp_path / "test_rows.py").write_text(TESTS, encoding="utf-8")

    def selected(marks):
        command = [sys.executable, "-m", "pytest", "-p", "tests.matrices", "--co", "-q", "-m", marks]
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
        return " ".join(line.partition("::test_")[2] for line in output.splitlines() if "::" in line)

    assert selected("not long") == (
        "first[1] first[2] all[a-1] all[b-2] all[c-1] named[a-1] named[a-2] plain[1] plain[2]"
    )
    assert selected("long") == "first[0] first[3] all[a-2] all[b-1] all[c-2] named[b-1] named[b-2]"
