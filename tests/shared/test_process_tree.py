"""Descendants and their use of memory, from /proc as on Linux, and from psutil as on other systems."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator

import psutil
import pytest

from roleml.shared import process_tree, resources
from roleml.shared.process_tree import descendants, end_processes, is_running

pytestmark = pytest.mark.cold_starts

MB = 10**6
GRANDCHILD = "import os; held = b'x' * 100_000_000; print(os.getpid(), flush=True); input()"
CHILD = f"import subprocess, sys; subprocess.run([sys.executable, '-S', '-c', {GRANDCHILD!r}])"


@pytest.fixture(autouse=True, params=["own", "psutil"])
def source(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "psutil":
        monkeypatch.setattr(process_tree, "IS_LINUX", False)
        monkeypatch.setattr(resources, "IS_LINUX", False)


@pytest.fixture
def family() -> Iterator[tuple[int, int]]:
    """The ids of a child, and of its child, which holds 100 MB."""
    command = [sys.executable, "-S", "-c", CHILD]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, **pipes) as child:
        yield child.pid, int(child.stdout.readline())


def test_a_grandchild_is_found_and_ended(family: tuple[int, int]) -> None:
    child, grandchild = family
    assert descendants([os.getpid()]) >= {child, grandchild}
    assert child not in descendants([child])
    assert (is_running(grandchild, "held"), is_running(grandchild, "another")) == (True, False)
    end_processes([grandchild], 60)
    assert not is_running(grandchild, "held")
    assert descendants([grandchild]) == set()


def test_a_kernel_without_lists_of_children_has_the_same_descendants(
    family: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("os.path.exists", lambda _: False)
        found = descendants([family[0]], quickly=True)
    assert found == descendants([family[0]], quickly=True)
    assert found == {each.pid for each in psutil.Process(family[0]).children(recursive=True)}
    assert family[1] in found


def test_the_memory_of_a_process_includes_its_grandchild() -> None:
    program = f"""
import subprocess, sys
from roleml.shared import process_tree, resources
process_tree.IS_LINUX = resources.IS_LINUX = {resources.IS_LINUX}
resources._peak_bytes = lambda: 0  # Linux counts the peak of the parent, from before this program began
pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
with subprocess.Popen([sys.executable, "-S", "-c", {CHILD!r}], **pipes) as child:
    child.stdout.readline()
    print(resources.usage_with_descendants().nbytes)
"""
    assert 100 * MB < int(subprocess.check_output([sys.executable, "-c", program])) < 200 * MB


def test_a_peak_of_memory_counts_after_it_has_passed() -> None:
    held = b"x" * (50 * MB)
    peak = psutil.Process().memory_info().rss
    del held
    assert resources.usage_with_descendants().nbytes > peak - 10 * MB


def test_the_free_memory_and_that_of_this_process_are_real() -> None:
    assert 0 < resources.available_bytes() < psutil.virtual_memory().total
    assert MB < resources.own_bytes() < psutil.Process().memory_info().rss + 10 * MB
