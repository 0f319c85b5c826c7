"""The exact picture of a run's progress on a terminal."""

from __future__ import annotations

import io
import math
from dataclasses import replace

import pytest
from rich.console import Console

from roleml.cli.progress.live import picture, sparkline
from roleml.library.recorder.progress import Member, Progress, Step

STEPS = [Step(1, {"loss": 2.0}, 0.5, ["a", "b"]), Step(2, {"loss": 1.0, "f1": 0.25}, 1.25, ["a"])]
MEMBERS = [Member("a", True, 0.5), Member("b", False, None), Member("c", False, None)]
PROGRESS = Progress(61, "round", 2, 5, 90, STEPS, MEMBERS)


def drawn(progress: Progress, width: int) -> list[str]:
    console = Console(file=io.StringIO(), width=width, force_terminal=False)
    with console.capture() as captured:
        console.print(picture(progress, width))
    return [line.rstrip() for line in captured.get().splitlines()]


def test_a_wide_picture_has_a_bar_and_seconds() -> None:
    assert drawn(PROGRESS, 60) == [
        "round 2/5  ━━━━──────  █▁  loss 1.0000  1:30 left",
        "● a 0.500  ○ b        ○ c",
        "round    loss      f1  seconds  who took part",
        "    1  2.0000            0.500  a b",
        "    2  1.0000  0.2500    1.250  a",
    ]


def test_a_narrow_picture_of_an_ended_run_has_only_its_numbers() -> None:
    alone = [step._replace(participants=[]) for step in STEPS]
    assert drawn(replace(PROGRESS, finished=True, steps=alone), 59) == [
        "round 2/5  █▁  1.0000  1:01",
        "round    loss      f1",
        "    1  2.0000",
        "    2  1.0000  0.2500",
    ]


@pytest.mark.parametrize(
    ("width", "lines"), [(20, ["● a 0.500  ○ b", "○ c"]), (19, ["● a 0.500", "○ b", "○ c"])]
)
def test_a_member_that_does_not_fit_begins_a_line(width: int, lines: list[str]) -> None:
    assert drawn(Progress(1, members=MEMBERS), width) == ["0:01", *lines]


def test_members_beyond_twenty_are_counted() -> None:
    assert drawn(Progress(1, members=MEMBERS * 7), 80)[-1] == "and 1 more"


@pytest.mark.parametrize(("width", "sparks"), [(100, 24), (99, 12)])
def test_a_wide_terminal_has_more_sparks_and_all_have_the_last_eight_steps(width: int, sparks: int) -> None:
    headline, _, *rows = drawn(
        Progress(1, steps=[Step(n, {"x": 1}, 1, []) for n in range(30)], finished=True), width
    )
    assert (headline.count("▁"), [int(row.split()[0]) for row in rows]) == (sparks, list(range(22, 30)))


def test_sparks_go_from_the_lowest_value_to_the_highest() -> None:
    assert sparkline([*range(10, 26, 2), math.nan]) == "▁▂▃▄▅▆▇█ "
