"""The progress of a run on the console, and in a notebook."""

from __future__ import annotations

import io
from unittest import mock

import pytest
from rich.console import Console

from roleml.cli.progress import live
from roleml.cli.progress.display import PlainDisplay, displayed
from roleml.experiments import notebook
from roleml.library.recorder.progress import Member, Progress, Step
from roleml.shared import output
from roleml.shared.output import can_draw


def progress(done: int, *, elapsed_s: float = 3.0, total: float | None = 30, clients: int = 3) -> Progress:
    """Return the progress of a run of 30 rounds after `done` rounds."""
    names = [f"client{number}" for number in range(1, clients + 1)]
    steps = [Step(n, {"accuracy": 0.875, "loss": 1.25}, 0.5, names[:20]) for n in range(1, done + 1)]
    busy = names[40:60] or names[1:2]
    members = [Member(name, name in busy, 1.234) for name in names]
    return Progress(elapsed_s, "round", done, total, 65.0, steps, members, finished=done == total)


def drawn(shown: Progress, width: int = 100) -> list[str]:
    screen = Console(file=io.StringIO(), color_system=None, width=width, height=24)
    with screen.capture() as capture:
        screen.print(live.picture(shown, width))
    return capture.get().splitlines()


def test_a_log_has_at_most_one_line_per_step() -> None:
    log = io.StringIO()
    show = PlainDisplay(log)
    for done, elapsed_s in [(0, 0.5), (1, 1.5), (2, 1.7), (3, 1.9), (4, 3.0), (4, 9.0), (30, 9.1)]:
        show(progress(done, elapsed_s=elapsed_s))
    assert log.getvalue().splitlines() == [
        "round 1/30  accuracy 0.875  loss 1.25  0:02 elapsed  1:05 left",
        "round 4/30  accuracy 0.875  loss 1.25  0:03 elapsed  1:05 left",
        "round 30/30  accuracy 0.875  loss 1.25  0:09 elapsed",
    ]


def test_a_log_has_additional_lines_during_long_steps() -> None:
    log = io.StringIO()
    show = PlainDisplay(log)
    for elapsed_s in range(0, 200, 10):
        show(Progress(elapsed_s, members=[Member("worker", True, None)]))
    assert log.getvalue().splitlines() == [
        f"{minute}:00 elapsed  (still working: worker)" for minute in (1, 2, 3)
    ]


def test_a_line_says_that_the_first_round_is_running_and_whose_models_a_score_is_for() -> None:
    assert str(progress(0)).startswith("first round in progress  0:03 elapsed")
    step = Step(1, {"val_loss": 1, "val_own_loss": 2, "grown_loss": 3}, 0.5, [])
    line = "round 1/30  val_loss 1  val_loss (local models) 2  grown_loss 3  0:03 elapsed"
    assert str(Progress(3.0, "round", 1, 30, steps=[step])) == line


def test_the_name_of_a_metric_cannot_add_lines_to_the_log() -> None:
    log = io.StringIO()
    PlainDisplay(log)(Progress(5, done=1, steps=[Step(1, {"a\nround 9/9": 1.0}, 0, ())]))
    assert log.getvalue().count("\n") == 1


def test_a_terminal_shows_the_progress_and_the_busy_clients() -> None:
    headline, members, *table = drawn(progress(4))
    assert "round 4/30" in headline
    assert "accuracy 0.8750" in headline
    assert "1:05 left" in headline
    assert members.split() == "○ client1 1.234 ● client2 1.234 ○ client3 1.234".split()
    assert table[0].split() == "round accuracy loss seconds who took part".split()
    assert table[-1].split() == "4 0.8750 1.2500 0.500 client1 client2 client3".split()


@pytest.mark.parametrize("width", [40, 60, 80, 200])
def test_the_display_fits_into_any_terminal_for_any_number_of_clients(width: int) -> None:
    lines = drawn(progress(29, clients=100), width)
    assert len(lines) < 24
    assert any("client60 1.234" in line for line in lines)
    (last,) = [line for line in lines if line.split()[:1] == ["29"]]
    assert {"0.8750", "1.2500"} <= set(last.split())


def test_runs_without_steps_and_with_infinite_losses_can_be_displayed() -> None:
    assert drawn(Progress(2, members=[Member("worker", True, None)]))[1].strip() == "● worker"
    steps = [Step(n, {"loss": value}, 0, ()) for n, value in enumerate([1.0, float("inf"), float("nan")])]
    assert "nan" in drawn(Progress(2, steps=steps))[0]
    assert "nan" in notebook.html(Progress(2, steps=steps))


def test_a_notebook_shows_names_as_text() -> None:
    text = notebook.html(
        Progress(5, steps=[Step(1, {"<script>": 1.0}, 0, ())], members=[Member("<b>", True, None)])
    )
    assert "<script" not in text
    assert "● &lt;b&gt;" in text


@pytest.mark.parametrize(
    ("terminal", "term", "expected"),
    [(True, "xterm", True), (False, "xterm", False), (True, "dumb", False), (True, "", False)],
)
def test_the_display_needs_a_terminal_with_cursor_movement(
    monkeypatch: pytest.MonkeyPatch, terminal: bool, term: str, expected: bool
) -> None:
    stream = mock.Mock(isatty=lambda: terminal)
    monkeypatch.setattr(output.sys, "stderr", stream)
    monkeypatch.setenv("TERM", term)
    assert can_draw(stream) is expected
    with displayed() as show:
        assert isinstance(show, live.LiveDisplay if expected else PlainDisplay)
    with displayed(quiet=True) as show:
        assert show is None


@pytest.mark.parametrize("name", ["images [/s]", "loss [bold]", ":smile:", "a\x1b[2Jb"])
def test_a_terminal_shows_names_as_text(name: str) -> None:
    shown = Progress(5, steps=[Step(1, {name: 1.0}, 0, [name])], members=[Member(name, True, None)])
    assert [line.count(name.replace("\x1b", r"\x1b")) for line in drawn(shown)] == [1, 1, 1, 1]
