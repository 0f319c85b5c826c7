"""A pytest plugin that spares the tests most searches for garbage, and still limits their memory.

A process holds the objects of torch and of thousands of tests, so one full search takes seconds.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Generator

import psutil
import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.shared.allocator import return_freed_memory
from tests.warm.server import GC_THRESHOLDS, move_into_huge_pages

#: After the process has grown by this much, the next test file begins with a full search.
GROWTH_BYTES = 500_000_000

_BYTES_AFTER_SEARCH = pytest.StashKey[int]()


def used_bytes() -> int:
    return psutil.Process().memory_info().rss


def collect_all_garbage() -> None:
    gc.unfreeze()
    gc.collect()
    return_freed_memory()


@given(st.none())
def use_hypothesis(_: None) -> None:
    """At its first use, Hypothesis checks that its generator has a referrer. It cannot find a frozen one."""


def pytest_configure() -> None:
    gc.set_threshold(*GC_THRESHOLDS)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Collect no garbage meanwhile. Imports leave little, and the search takes a quarter of the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    """Prepare all that the test files have imported for being frozen, and speed up the access to it."""
    use_hypothesis()
    if sys.platform == "linux":
        move_into_huge_pages()


@pytest.fixture(autouse=True, scope="module")
def _freeze_earlier_objects(pytestconfig: pytest.Config) -> None:
    """Let `gc.collect` search only the objects of this test file."""
    earlier_bytes = pytestconfig.stash.setdefault(_BYTES_AFTER_SEARCH, used_bytes())
    if used_bytes() > earlier_bytes + GROWTH_BYTES:
        collect_all_garbage()
        pytestconfig.stash[_BYTES_AFTER_SEARCH] = used_bytes()
    gc.freeze()


def pytest_sessionfinish() -> None:
    """Search all objects once for unclosed files. The last searches of pytest and Python are then quick."""
    collect_all_garbage()
    gc.freeze()
