"""A run ends soon once three waits of hub tests have expired."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.programs import ROOT

#: Each test leaves a file with its name.
HEADER = """
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.hub import world

@pytest.fixture
def hub(request, tmp_path):
    Path(f"{request.node.name}.begun").touch()
    hub = world.World(tmp_path, {})
    hub.clients["alice"] = SimpleNamespace(follow=lambda number: iter(lambda: None, "the hub is offline"))
    return hub
"""
FAILING = """
def test_other_failure(hub):
    hub.until(lambda: 1 / 0)

@pytest.mark.parametrize("number", range({count}))
def test_{name}(hub, number):
    hub.until(lambda: Path("{other}.begun").exists())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world, "DEADLINE_S", 0)
        hub.ended(1) if number else hub.until(lambda: False)
"""
ENDLESS = """
def test_endless(hub):
    world.DEADLINE_S = 120
    hub.until(lambda: False)
"""
#: Every failure takes as long as a whole wait.
ON_A_QUEUE = """
import queue

from tests import expired_waits

expired_waits.DEADLINE_S = 0

@pytest.mark.parametrize("number", range(4))
def test_{name}(hub, number):
    queue.SimpleQueue().get(timeout=0)
"""
LATER = """
def test_later(hub):
    hub.until(lambda: True)
"""


def run_tests(folder, files, *options):
    """Return the result of pytest for these files, and the names of the tests that have begun."""
    for name, text in files.items():
        (folder / name).mkdir()
        (folder / name / f"test_{name}.py").write_text(HEADER + text, encoding="utf-8")
    command = [sys.executable, "-m", "pytest", "-p", "tests.expired_waits", "-p", "xdist.plugin", *options]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done, {file.stem.removeprefix("test_") for file in folder.glob("*.begun")}


@pytest.mark.slow
@pytest.mark.parametrize(("count", "continues"), [(2, True), (3, False)])
def test_the_third_expired_wait_ends_the_run(tmp_path, count, continues):
    failing = FAILING.format(name="expires", count=count, other="test_other_failure")
    done, begun = run_tests(tmp_path, {"hub": failing + LATER})
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert f"{count + 1} failed" in done.stdout
    assert ("later" in begun) == continues
    assert ("the run ends early" in done.stdout) != continues


@pytest.mark.slow
def test_any_failure_after_so_long_counts_but_only_in_a_hub_test(tmp_path):
    files = {name: ON_A_QUEUE.format(name=name) for name in ("core", "hub")}
    _, begun = run_tests(tmp_path, files)
    assert begun == {f"core[{number}]" for number in range(4)} | {f"hub[{number}]" for number in range(3)}


@pytest.mark.slow
def test_the_waits_of_all_workers_count_together_and_end_one_that_still_waits(tmp_path):
    files = {
        "first": FAILING.format(name="first", count=2, other="test_endless"),
        "second": FAILING.format(name="second", count=1, other="test_first[0]") + ENDLESS + LATER,
    }
    done, begun = run_tests(tmp_path, files, "--numprocesses", "2", "--dist", "loadfile")
    assert begun == {"other_failure", "first[0]", "first[1]", "second[0]", "endless"}
    assert "this wait was cut short" in done.stdout
    assert done.returncode == pytest.ExitCode.INTERRUPTED
