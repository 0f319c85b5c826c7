"""The server's book of `run()` methods."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from roleml.core.run_methods import RunEndedError
from roleml.hub.execution.run_book import BOOK, RunBook
from roleml.shared.usage import CommandError

RUNNING = {"role": False}


class WaitsError(Exception):
    """The book has looked twice, and so has decided to wait."""


def opened(folder, absent=(), followed=None):
    book = RunBook(folder, ["center", "worker1"], absent.__contains__)
    book.open((followed if followed is not None else []).append)
    return book


def end_of(book, *, is_elastic=False):
    shown = []

    def show(awaited):
        shown.append(awaited)
        if len(shown) == 2:
            raise WaitsError(*awaited)

    return book.await_end(show, is_elastic=is_elastic)


def test_no_run_begins_before_the_recorder_follows_its_actor(tmp_path):
    assert RunBook(tmp_path, ["worker1"], ().__contains__).admit("worker1", "p", RUNNING, []) is None
    absent, followed = {"worker1"}, []
    book = opened(tmp_path, absent, followed)
    assert (book.admit("worker1", "p", RUNNING, []), followed) == (None, [])
    absent.clear()
    assert (book.admit("worker1", "p", RUNNING, []), followed) == (["role"], ["worker1"])


def test_the_run_waits_for_an_actor_that_has_not_asked_and_for_each_run(tmp_path):
    book = opened(tmp_path)
    book.admit("center", "p", RUNNING, [])
    book.record_result({"score": 1})
    book.record_end("center", "role", "")
    with pytest.raises(WaitsError):
        end_of(book)
    book.admit("worker1", "p", RUNNING, [])
    with pytest.raises(WaitsError, match=r"^worker1/role$"):
        end_of(book)
    book.record_end("worker1", "role", "")
    assert end_of(opened(tmp_path)) == {"score": 1}


@pytest.mark.parametrize("knows", ["the book", "the site"])
def test_a_returned_run_is_not_repeated_whoever_knows_of_its_end(tmp_path, knows):
    book = opened(tmp_path)
    book.admit("worker1", "first", {"a": False, "b": False}, [])
    if knows == "the book":
        book.record_end("worker1", "a", "")
    assert opened(tmp_path).admit("worker1", "second", {"a": knows == "the site", "b": False}, []) == ["b"]


def test_only_a_new_process_without_a_checkpoint_causes_a_warning(tmp_path, caplog):
    book = opened(tmp_path)
    book.admit("worker1", "first", RUNNING, ["role"])
    opened(tmp_path).admit("worker1", "first", RUNNING, ["role"])  # the answer was lost with the server
    book.admit("worker1", "second", RUNNING, [])
    assert not caplog.messages
    book.admit("worker1", "third", RUNNING, ["role"])
    assert caplog.messages == [
        "run() of worker1/role was interrupted, and starts from scratch, since it has no checkpoint"
    ]
    book.admit("worker1", "fourth", {"role": True}, ["role"])
    assert "lacks what its returned run() has computed" in caplog.messages[1]


def test_the_first_failure_also_fails_the_next_server(tmp_path):
    book = opened(tmp_path)
    book.record_end("worker1", "role", "ValueError: first")
    book.record_end("center", "role", "HandlerError: its effect")
    with pytest.raises(RunEndedError, match=r"^run\(\) of worker1/role failed: .* raised ValueError: first"):
        end_of(opened(tmp_path))
    assert opened(tmp_path).admit("center", "p", RUNNING, []) is None


def test_a_result_that_cannot_be_written_is_saved_with_the_end_of_its_run(tmp_path):
    book = opened(tmp_path, absent={"worker1"})
    with patch("roleml.hub.execution.run_book.replace_entry", side_effect=OSError):
        book.record_result({"score": 1})
    book.record_end("center", "role", "")
    assert end_of(opened(tmp_path, absent={"worker1"})) == {"score": 1}


def test_a_run_without_any_run_method_fails_unless_a_late_site_may_bring_one(tmp_path):
    book = opened(tmp_path, absent={"worker1"})
    book.admit("center", "p", {}, [])
    with pytest.raises(WaitsError):
        end_of(book, is_elastic=True)
    with pytest.raises(RunEndedError, match="no role that has started has a run"):
        end_of(book)


def test_a_run_whose_only_run_method_has_lost_its_site_fails_unless_another_may_take_over(tmp_path):
    absent = set()
    book = opened(tmp_path, absent)
    book.admit("center", "p", {}, [])
    book.admit("worker1", "p", RUNNING, [])
    absent.add("worker1")
    with pytest.raises(WaitsError, match=r"^worker1/role$"):
        end_of(book, is_elastic=True)
    with pytest.raises(RunEndedError, match=r"no run\(\) has returned: the actor of worker1/role is gone"):
        end_of(book)


def test_a_book_of_a_later_format_is_not_replaced(tmp_path):
    (tmp_path / BOOK).write_text('{"format": 2}')
    with pytest.raises(CommandError, match="has format 2"):
        opened(tmp_path)
