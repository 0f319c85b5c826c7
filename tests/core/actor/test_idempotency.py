"""Which results of tasks are stored, and for how long."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest

from roleml.core.actor import idempotency
from roleml.core.actor.idempotency import Idempotency, TaskName
from roleml.messaging.codec import Codec


@pytest.fixture
def tasks() -> Idempotency:
    return Idempotency(Codec(), keeps_answers=True)


def run(
    tasks: Idempotency, key: str, value: Any, role: str = "r", save: Callable[[], Any] = lambda: None
) -> Any:
    return tasks.run(TaskName(("a", "x"), role, "work", key), "id", lambda: value, save, nullcontext())


def full_disk() -> None:
    raise OSError("the disk is full")


def test_only_the_last_result_of_a_channel_is_repeated(tasks: Idempotency) -> None:
    assert [run(tasks, key, number) for number, key in enumerate("aabba")] == [0, 0, 2, 2, 4]
    assert tasks.running == []


def test_a_result_that_was_not_saved_does_not_count_and_the_one_before_does(tasks: Idempotency) -> None:
    with pytest.raises(OSError, match="full"):
        run(tasks, "a", 1, save=full_disk)
    assert run(tasks, "a", 2) == 2
    with pytest.raises(OSError, match="full"):
        run(tasks, "b", 3, save=full_disk)
    assert run(tasks, "a", 4) == 2


@pytest.mark.parametrize(("keeps", "value"), [(False, 1), (True, object())], ids=["unwanted", "unsendable"])
def test_the_state_is_saved_even_if_the_result_is_not(keeps: bool, value: Any) -> None:
    tasks, saves = Idempotency(Codec(), keeps_answers=keeps), list[int]()
    assert run(tasks, "a", value, save=lambda: saves.append(1)) is value
    assert (saves, run(tasks, "a", 2)) == ([1], 2)


def test_beyond_the_limit_the_oldest_result_is_forgotten(
    tasks: Idempotency, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "MOST_ANSWERS", 2)
    for key, role in zip("abcd", "rsrt", strict=True):
        run(tasks, key, 1, role)
    assert [len(tasks.answers(role)) for role in "rst"] == [1, 0, 1]


def test_results_are_forgotten_and_restored_by_role(tasks: Idempotency) -> None:
    run(tasks, "a", 1, "r")
    run(tasks, "a", 2, "s")
    saved = tasks.answers("r")
    tasks.forget("r")
    assert (tasks.answers("r"), run(tasks, "a", 9, "s")) == ({}, 2)
    tasks.restore(saved)
    assert run(tasks, "a", 9, "r") == 1
