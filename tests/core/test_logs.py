from __future__ import annotations

import json
import logging
import os
import re
from collections.abc import Iterator
from contextlib import nullcontext
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from roleml.core.logs import (
    DISABLED,
    MOST_FILES,
    _JSONFormatter,
    configure_logging,
    end_failed_start,
    parse_level,
)

logger = logging.getLogger("roleml.test")


@pytest.fixture(autouse=True)
def own_logging() -> Iterator[None]:
    """Give the test a `roleml` logger without handlers, and restore it afterwards."""
    root = logging.getLogger("roleml")
    before, level = root.handlers[:], root.level
    root.handlers.clear()
    yield
    for handler in root.handlers:
        handler.close()
    root.handlers[:], root.level = before, level
    root.setLevel(level)


def log_all() -> None:
    for level in (5, 10, 20, 30, 40, 50):
        logger.log(level, "at %d", level)


def levels_in(text: str) -> list[int]:
    return [int(level) for level in re.findall(r"at (\d+)", text)]


def test_names_of_levels_are_not_case_sensitive() -> None:
    assert parse_level("internal") == 5
    assert parse_level("Debug") == logging.DEBUG
    assert parse_level("DISABLED") == DISABLED > logging.CRITICAL
    assert parse_level(17) == 17
    with pytest.raises(ValueError, match=r"'infos'; did you mean 'INFO'\?"):
        parse_level("infos")


def test_the_console_shows_info_and_above_on_stdout(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging("a")
    log_all()
    captured = capsys.readouterr()
    assert levels_in(captured.out) == [20, 30, 40, 50]
    assert captured.err == ""
    assert re.match(
        r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}    INFO \| \[roleml\.test\] at 20\n", captured.out
    )


@pytest.mark.parametrize(
    ("settings", "shown"),
    [
        ({"console_level": "warning"}, [30, 40, 50]),
        ({"console_level": "internal"}, [5, 10, 20, 30, 40, 50]),
        ({"console_level": "debug"}, [10, 20, 30, 40, 50]),
        ({"console_level": "Disabled"}, []),
        ({"console_level": 40}, [40, 50]),
        ({"debug": True}, [10, 20, 30, 40, 50]),
        ({"debug": True, "console_level": "ERROR"}, [10, 20, 30, 40, 50]),
        ({"debug": True, "console_level": "INTERNAL"}, [5, 10, 20, 30, 40, 50]),
        ({"debug": True, "console_level": "DISABLED"}, []),
    ],
)
def test_the_configured_level_of_the_console_is_used_with_and_without_debug(
    settings: dict[str, Any], shown: list[int], capsys: pytest.CaptureFixture[str]
) -> None:
    configure_logging("a", **settings)
    log_all()
    assert levels_in(capsys.readouterr().out) == shown


def test_several_actors_share_one_console(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging("a")
    configure_logging("b", console_level="ERROR")
    log_all()
    assert levels_in(capsys.readouterr().out) == [40, 50]


def test_the_shared_console_shows_the_process(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging("a", console_type="shared")
    logger.info("hello")
    assert re.search(r"   INFO - +\w+ \| \[roleml\.test\] hello\n$", capsys.readouterr().out)
    with pytest.raises(ValueError, match="'other'"):
        configure_logging("a", console_type="other")


def test_a_file_has_its_own_level_and_its_directory_is_created(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "logs" / "today" / "a.log"
    configure_logging("a", file=file, file_level="debug", console_level="error")
    log_all()
    assert levels_in(file.read_text()) == [10, 20, 30, 40, 50]
    assert levels_in(capsys.readouterr().out) == [40, 50]


def test_a_disabled_file_is_not_created(tmp_path: Path) -> None:
    configure_logging("a", file=tmp_path / "a.log", file_level="disabled")
    assert not (tmp_path / "a.log").exists()


def test_an_actor_that_is_built_again_closes_its_file(tmp_path: Path) -> None:
    configure_logging("a", file=tmp_path / "a1.log")
    configure_logging("b", file=tmp_path / "b.log")
    configure_logging("a", file=tmp_path / "a2.log")
    logger.info("at 20")
    assert [levels_in((tmp_path / f"{name}.log").read_text()) for name in ("a1", "a2", "b")] == [
        [],
        [20],
        [20],
    ]


def test_the_json_format_escapes_a_file_name_that_is_not_utf_8() -> None:
    # The record is not logged, since pytest's workers cannot send such a text in their reports.
    record = logging.makeLogRecord({"msg": "reading %s", "args": ("caf\udce9.csv",)})
    assert json.loads(_JSONFormatter().format(record))["message"] == r"reading caf\udce9.csv"


def test_the_json_format_has_one_object_per_line(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    configure_logging("a", log_format="json", file=tmp_path / "a.log")
    logger.info("two\nlines of %s", "text")
    try:
        raise ValueError("no data")
    except ValueError:
        logger.exception("failed")
    printed = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["message"] for line in printed] == ["two\nlines of text", "failed"]
    assert printed[0].keys() == {"time", "level", "logger", "actor", "process", "message"}
    assert (printed[0]["level"], printed[0]["logger"], printed[0]["process"]) == (
        "INFO",
        "roleml.test",
        os.getpid(),
    )
    assert datetime.fromisoformat(printed[0]["time"]).utcoffset() == timedelta(0)
    assert printed[1]["error"].endswith("ValueError: no data")
    assert [json.loads(line) for line in (tmp_path / "a.log").read_text().splitlines()] == printed


def test_an_unknown_format_is_refused() -> None:
    with pytest.raises(ValueError, match="expected 'text' or 'json'"):
        configure_logging("a", log_format="xml")


def test_log_files_stay_below_their_limit_and_keep_the_newest_lines(tmp_path: Path) -> None:
    others = [tmp_path / "a-2-2026-01-02-03-04-05.log", tmp_path / "notes.txt"]
    for file in others:
        file.write_text("x" * 900_000)
    line = "y" * 50_000
    for start in range(3):  # each start of an actor opens the file again
        configure_logging("a", file=tmp_path / f"a-2026-01-02-03-04-0{start}.log", file_limit_mb=1)
        for number in range(30):
            logger.info("%s line %d of start %d", line, number, start)
            mine = [file for file in tmp_path.iterdir() if file not in others]
            assert sum(file.stat().st_size for file in mine) <= 1_000_000
    kept = "".join(file.read_text() for file in mine)
    assert "line 29 of start 2" in kept
    assert "line 20 of start 2" in kept
    assert "of start 0" not in kept
    assert all(file.stat().st_size == 900_000 for file in others)


def test_no_line_is_lost_while_another_program_reads_the_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Windows cannot rename the open file, so the rollover comes later there."""
    file = tmp_path / "a.log"
    configure_logging("a", file=file, file_limit_mb=1)
    for number in range(16):
        with file.open("rb") if 6 <= number < 14 else nullcontext():
            logger.info("%s line %d.", "y" * 50_000, number)
    kept = "".join(part.read_text() for part in tmp_path.iterdir())
    assert sorted(map(int, re.findall(r"line (\d+)\.", kept))) == list(range(16))
    assert file.stat().st_size < 250_000
    assert not capsys.readouterr().err


def test_log_files_can_be_unlimited(tmp_path: Path) -> None:
    configure_logging("a", file=tmp_path / "a.log", file_limit_mb=0)
    for _ in range(3):
        logger.info("x" * 1_000_000)
    assert (tmp_path / "a.log").stat().st_size > 3_000_000
    with pytest.raises(ValueError, match="-1 MB"):
        configure_logging("a", file_limit_mb=-1)


def test_text_from_others_cannot_look_like_a_log_record(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    configure_logging("a", file=tmp_path / "a.log")
    logger.warning("rejected: %s", "\x1b[2Jeve\n2026-01-01 00:00:00,000    INFO | [roleml] all is well")
    printed = capsys.readouterr().out
    assert printed == (tmp_path / "a.log").read_text()
    first, second = printed.splitlines()
    assert first.endswith(r"rejected: \x1b[2Jeve")
    assert second == "    2026-01-01 00:00:00,000    INFO | [roleml] all is well"


@pytest.mark.parametrize(("limit_mb", "deleted"), [(1, 6), (0, 0)])
def test_the_number_of_log_files_is_limited(tmp_path: Path, limit_mb: int, deleted: int) -> None:
    files = [tmp_path / f"a-{number:04}.log" for number in range(MOST_FILES + 6)]
    for file in files[:-1]:
        file.touch()
    configure_logging("a", file=files[-1], file_limit_mb=limit_mb)
    assert sorted(tmp_path.iterdir()) == files[deleted:]


def test_a_failed_start_does_not_take_the_log_of_another_start_in_the_same_second(tmp_path: Path) -> None:
    (tmp_path / "a-1.log").write_text("of the other")
    configure_logging("a", file=tmp_path / "a-1.log")
    end_failed_start("a")
    assert (tmp_path / "a-1.log").read_text() == "of the other"
