"""Waiting for a pending request."""

from __future__ import annotations

import logging
from concurrent.futures import ThreadPoolExecutor

import pytest

from roleml.messaging import requests
from roleml.messaging.envelope import Kind
from roleml.messaging.requests import Pending
from roleml.shared import deadline


def task() -> Pending:
    return Pending("1", Kind.TASK, ("a", "role"), ("b", "role"), "work")


def test_each_waiter_returns_at_the_state_that_it_waits_for() -> None:
    pending = task()
    with ThreadPoolExecutor(2) as threads:
        kept, done = (threads.submit(pending.wait, 60, state) for state in (Pending.KEPT, Pending.DONE))
        pending.accept()
        assert kept.result(60)
        assert not done.done()
        pending.succeed(lambda: 1)
        assert done.result(60)


@pytest.mark.parametrize("timeout_s", [-1, 0, 0.001, 0.03])
def test_a_wait_ends_at_its_timeout(timeout_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "BRIEF_S", 0.01)
    assert not task().wait(timeout_s)


def test_a_long_wait_is_reported_and_still_gets_the_answer(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(requests, "BRIEF_S", 0.001)
    monkeypatch.setattr(deadline, "FIRST_REPORT_AFTER_S", 0.01)
    caplog.set_level(logging.INFO, "roleml.messaging")
    pending = task()

    def answer(_: logging.LogRecord) -> bool:
        pending.succeed(lambda: 1)
        return True

    monkeypatch.setattr(requests.logger, "filters", [answer])
    assert pending.wait(60)
    assert "waiting for b/role.work, not answered yet" in caplog.text
