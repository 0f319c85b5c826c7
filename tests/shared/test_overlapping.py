from __future__ import annotations

import threading
from contextvars import ContextVar

import pytest

from roleml.shared.overlapping import MOST_THREADS, for_each_overlapping, in_background
from tests.actors import DEADLINE_S


def test_a_call_in_the_background_has_the_context_of_its_caller() -> None:
    variable = ContextVar[str]("variable")
    variable.set("mine")
    assert in_background(variable.get).result(DEADLINE_S) == "mine"


def test_a_limited_number_of_calls_wait_together() -> None:
    together, threads = threading.Barrier(MOST_THREADS), []

    def meet(_: int) -> None:
        threads.append(threading.current_thread())
        together.wait(DEADLINE_S)

    for_each_overlapping(meet, range(2 * MOST_THREADS))
    assert (len(threads), len(set(threads))) == (2 * MOST_THREADS, MOST_THREADS)


def test_an_error_is_raised_after_the_other_calls() -> None:
    results = []
    with pytest.raises(ZeroDivisionError):
        for_each_overlapping(lambda number: results.append(2 / number), range(3))
    assert sorted(results) == [1, 2]
