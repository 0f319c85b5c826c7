"""The progress of a run below the cell of a notebook."""

from __future__ import annotations

import math
import re
from dataclasses import replace

import pytest

from roleml.experiments.notebook import html
from roleml.library.recorder.progress import Member, Progress, Step

STEPS = [Step(n, {"loss": loss}, 1, []) for n, loss in enumerate([6, math.nan, 5, 2], 1)]
PROGRESS = Progress(61, "round", 4, 5, 9, STEPS, [Member("a", True, None)], warnings=list("wxyz"))


def words(progress: Progress) -> str:
    return " ".join(re.sub("<[^>]+>", " ", html(progress)).split())


def test_a_cell_has_a_bar_a_curve_and_folds_the_fourth_warning() -> None:
    assert words(PROGRESS) == "round 4/5 running for 1:01 0:09 left loss 2 ● a w x y more warnings z"
    assert re.findall(r'width:([\d.]+)%|points="(.*?)"', html(PROGRESS)) == [
        ("80.0", ""),
        ("", "0.0,2.0 50.0,8.0 100.0,26.0"),
    ]
    assert words(replace(PROGRESS, finished=True, warnings=[])) == "round 4/5 done in 1:01 loss 2"


@pytest.mark.parametrize(("members", "end"), [(40, "● a"), (41, "● a and 1 more")])
def test_members_beyond_forty_are_counted(members: int, end: str) -> None:
    assert words(Progress(0, members=[*PROGRESS.members] * members)).endswith(end)
