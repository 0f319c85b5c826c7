"""A pytest plugin that ends a run once three of the hub tests' long waits have expired.

Each of these waits takes minutes, and one mistake can make all hub tests wait in vain. The workers of a run
count the expired waits in one file. After the third, no further test begins, and each `LongWait` fails.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest

from tests.actors import DEADLINE_S

MOST_EXPIRED = 3
REASON = f"{MOST_EXPIRED} waits of hub tests have expired, so the run ends early"

#: the file with a byte for each expired wait; None outside of pytest
_tally: Path | None = None


class WaitExpiredError(AssertionError):
    """A `LongWait` has expired, and has been counted."""


class LongWait:
    """The deadline of a wait that begins now."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._end_s = time.monotonic() + timeout_s

    def check(self, describe_state: Callable[[], str]) -> None:
        """Raise AssertionError if this wait has expired, or if too many others have."""
        if _have_too_many_expired():
            raise AssertionError(f"this wait was cut short: {REASON}\n{describe_state()}")
        if time.monotonic() >= self._end_s:
            _count_expired_wait()
            raise WaitExpiredError(f"this wait has expired after {self._timeout_s:g} s\n{describe_state()}")


def _count_expired_wait() -> None:
    if _tally is not None:
        with _tally.open("ab") as file:
            file.write(b".")


def _have_too_many_expired() -> bool:
    return _tally is not None and _tally.exists() and _tally.stat().st_size >= MOST_EXPIRED


def pytest_configure(config: pytest.Config) -> None:
    global _tally
    if hasattr(config, "workerinput"):
        _tally = Path(config.workerinput["expired_waits"])
    else:
        folder = tempfile.TemporaryDirectory(prefix="roleml-waits-")
        config.add_cleanup(folder.cleanup)
        _tally = Path(folder.name, "expired")
        _tally.touch()


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["expired_waits"] = str(_tally)


@pytest.hookimpl(tryfirst=True)  # the hooks after the one that returns a report are not called
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Count the other waits in the folder `hub`, as for a future, by the time until their test fails."""
    uncounted = (WaitExpiredError, pytest.skip.Exception, pytest.xfail.Exception)
    has_other_error = call.excinfo is not None and not call.excinfo.errisinstance(uncounted)
    if has_other_error and call.duration >= DEADLINE_S and "hub" in item.nodeid.partition("::")[0].split("/"):
        _count_expired_wait()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Stop each worker by itself, since pytest-xdist would let it finish the files that it was given."""
    result = yield
    if _have_too_many_expired():
        item.session.shouldfail = REASON
    return result
