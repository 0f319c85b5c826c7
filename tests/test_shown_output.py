"""The comparison of the manual's output with the real one notices what has become false."""

from __future__ import annotations

import pytest

from tests.shown_output import assert_shown, examples_of, is_same_line, outputs_of


@pytest.mark.parametrize(
    ("shown", "real", "is_same"),
    [
        ("result  accuracy 0.947", "result    accuracy 0.944", True),
        ("result  accuracy 0.947", "result  accuracy 0.847", False),
        ("result  accuracy 0.947", "result  accuracy 0.947, loss 0.2", False),
        ("round 30/30", "round 29/30", False),
        ("saved in runs/...", "saved in runs/2027-01-01", True),
        ("done in ... s, loss 0.25", "done in 1.5 s, loss 0.25", True),
        ("done in ... s, loss 0.25", "done in 0.25 s, loss 10.25", False),
        ("listens on 127.0.0.1", "listens on 128.0.0.1", False),
    ],
)
def test_a_line_differs_only_in_gaps_omissions_and_rounding(shown, real, is_same):
    assert is_same_line(shown, real) == is_same


def test_lines_in_another_order_fail():
    assert_shown(["a", "c"], "a\nb\nc\n")
    with pytest.raises(AssertionError, match="the manual shows\na"):
        assert_shown(["c", "a"], "a\nb\nc\n")


def test_each_command_has_its_own_output(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("```console\n$ printf one  # no line break\none\n...\n$ true\n```\n", encoding="utf-8")
    assert examples_of(page) == [("printf one", ["one"]), ("true", [])]
    first, second = outputs_of(tmp_path, ["printf 'o%s' ne", "true"])
    assert "one" in first
    assert "one" not in second
