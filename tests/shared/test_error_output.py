"""The traceback in the output of a failed process."""

from __future__ import annotations

import traceback

import pytest

from roleml.shared.error_output import failure_excerpt, traceback_end

NOISE = [f"leaked {number}" for number in range(40)]


def printed(error: Exception) -> list[str]:
    with pytest.raises(type(error)):
        raise error
    return "".join(traceback.format_exception(error)).splitlines()


FATAL = printed(KeyError("fatal"))
OTHER = printed(OSError("other"))
CHAIN = ["", "During handling of the above exception, another exception occurred:", ""]


@pytest.mark.parametrize("before", [[], NOISE, OTHER, [*OTHER, *CHAIN], ["Exception ignored in: f", *OTHER]])
@pytest.mark.parametrize(
    "after",
    [
        [],
        NOISE,
        ["Exception ignored in atexit callback f:", *OTHER, *CHAIN, *OTHER, *NOISE],
        ["Exception in thread Thread-1:", *OTHER],
        ["--- Logging error ---", *OTHER, "Call stack:"],
        ["Process ForkPoolWorker-1:", *OTHER],
    ],
)
def test_the_error_that_ended_the_process_is_found(before: list[str], after: list[str]) -> None:
    lines = [*before, *FATAL, *after]
    assert traceback_end(lines) == len(before) + len(FATAL)
    assert "KeyError: 'fatal'" in failure_excerpt(lines, 3)
    assert len(failure_excerpt(lines, 3)) <= 7


@pytest.mark.parametrize(
    "lines",
    [
        printed(ExceptionGroup("several", [KeyError(1), OSError(2)])),
        [f"[rank0]: {line}" for line in FATAL],
        [f" 50%|##  |{FATAL[0]}", *FATAL[1:]],
        [f"\x1b[35m{line}\x1b[0m" for line in FATAL],
    ],
    ids=["group", "rank", "progress bar", "colours"],
)
def test_each_form_of_a_traceback_is_found(lines: list[str]) -> None:
    assert traceback_end([*lines, *NOISE]) == traceback_end(lines) == len(lines)


def test_the_rest_of_a_message_and_the_last_words_are_shown() -> None:
    lines = [*printed(ValueError("first\nsecond")), *NOISE, "giving up"]
    assert failure_excerpt(lines, 2)[1:] == ["ValueError: first", "second", "...", "giving up"]


def test_output_without_a_traceback_gives_its_last_lines() -> None:
    assert failure_excerpt(NOISE, 3) == NOISE[-3:]
    assert failure_excerpt([], 3) == []
