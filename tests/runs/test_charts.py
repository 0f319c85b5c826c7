"""The places and numbers in the charts and tables of a report."""

from __future__ import annotations

import math
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.runs.pages.charts import Axis
from roleml.runs.reading.curves import Curve, Values
from roleml.runs.reading.digest import Digester, Span
from roleml.runs.reading.reader import Run
from roleml.runs.reading.scores import Scores, is_detail
from roleml.runs.report import charts, page
from roleml.runs.report.result import Result, result_of
from roleml.runs.report.summary import Status, by_class, summary

A, B, SERVER = (RoleInstanceID.of(name) for name in ("a/trainer", "b/trainer", "server/coordinator"))
EMPTY = Run(Path("run"), [], {}, 0, 10, None)


def words(html: str) -> str:
    return " ".join(re.sub("<[^>]+>", " ", html).split())


def section(run: Run, name: str) -> str:
    return page.html(replace(run, drawn={})).partition(f'id="{name}">')[2].partition("</section>")[0]


def ticks(html: str, side: str) -> list[tuple[float, str]]:
    return [
        (float(at), text) for at, text in re.findall(rf'class="{side}" style="\w+:([^%]+)%">([^<]*)', html)
    ]


def test_a_curve_fills_its_chart_and_has_round_ticks() -> None:
    html = charts.curve(Curve("r", "loss", {"a": [(2, 3.0), (3, 1.5), (4, 1.0)]}, last=[1.0]), chosen=6)
    assert 'points="0.0,0.0 250.0,750.0 500.0,1000.0"' in html
    assert ticks(html, "left") == [(0, "2"), (25, "3"), (50, "4"), (75, "5"), (100, "6")]
    assert ticks(html, "top") == [(100, "1"), (75, "1.5"), (50, "2"), (25, "2.5"), (0, "3")]
    assert ('style="left:50.00%;top:100.00%"' in html, '"chosen" d="M1000.0 0' in html) == (True, True)
    assert words(html.partition('"legend">')[2]) == "best model"


def test_a_single_point_is_in_the_middle_and_the_legend_names_all_that_is_drawn() -> None:
    band = {"range": ([(1, 8.0)], [(1, 8.0)])}
    html = charts.curve(Curve("r", "loss", {"a": [(1, 8.0)]}, last=[8.0], bands=band, left_out=2))
    assert 'points="500.0,500.0"' in html
    assert ticks(html, "left") == [(0, "0"), (50, "1"), (100, "2")]
    assert words(html.partition('"legend">')[2]) == "a range 2 values not finite"
    assert charts.curve(Curve("r", "loss", {})) == ""


@pytest.mark.parametrize(
    ("value", "text"),
    [(0.123456, "0.1235"), (9999, "9999"), (1e4, "10,000"), (-1e5, "-100,000"), (1e9, "1e+09")],
)
def test_a_number_has_four_digits_unless_it_is_large(value: float, text: str) -> None:
    assert charts.number(value) == text


@given(
    low=st.floats(-1e15, 1e15),
    share=st.floats(-17, 3).map(lambda exponent: 10**exponent),
    whole=st.booleans(),
)
@example(low=0.0, share=0.0, whole=False)
@example(low=1.05, share=0.85, whole=True)
@example(low=12345.1, share=1e-5, whole=False)
def test_an_axis_has_different_labels_that_tell_the_values_of_its_ticks(low, share, whole) -> None:
    axis = Axis([low, low + share * abs(low)], 4, whole=whole)
    values = [float(axis.label(tick).replace(",", "")) for tick in axis.ticks]
    assert 2 <= len(set(values)) == len(values) <= 7
    assert values == pytest.approx(axis.ticks, rel=0, abs=(axis.high - axis.low) / 100)


@pytest.mark.parametrize(("actors", "last"), [(1, "1"), (3, "1 to 3"), (9, "5")])
def test_the_last_value_is_the_end_of_the_drawn_lines(actors: int, last: str) -> None:
    values = Values()
    for step in range(1000, -1, -1):
        for actor in range(1, actors + 1):
            values.add(f"c{actor}", 1000 - step, actor + step)
    html = charts.curve(values.curve("r", "loss"))
    assert f"<small>{'last mean' if actors == 9 else 'last'}</small> {last}</output>" in html
    assert f' 1000:{last.split(maxsplit=1)[0]}"' in html


def test_a_timeline_has_a_visible_bar_for_each_piece_of_the_busiest(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = [Span(B, 5, 5), Span(A, 1, 0.001), Span(SERVER, 2, 2)]
    assert re.findall(r'bar (c\d)" d="M([\d.]+) 0V1000H([\d.]+)', charts.timeline(spans)) == [
        ("c1", "100.0", "100.8"),
        ("c1", "500.0", "1000.0"),
        ("c0", "200.0", "400.0"),
    ]
    monkeypatch.setattr(charts, "MOST_BARS", 2)
    monkeypatch.setattr(charts, "MOST_ROWS", 1)
    assert words(charts.timeline(spans)) == "b/trainer 2 s 4 s 6 s 8 s 10 s"


def test_neighbouring_steps_of_a_long_curve_become_the_last_one_with_a_band(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("roleml.runs.reading.curves.MOST_POINTS", 4)
    values = Values()
    for step in range(4, 8):
        values.add("a", step, 10.0 * step)
    assert values.curve("r", "x").series == {"a": [(step, 10 * step) for step in range(4, 8)]}
    values.add("a", 8, 80.0)
    curve = values.curve("r", "x")
    assert (curve.series, curve.last) == ({"a": [(5, 50), (7, 70), (8, 80)]}, [80])
    assert curve.bands == {"lowest to highest": ([(5, 40), (7, 60), (8, 80)], [(5, 50), (7, 70), (8, 80)])}
    values.drop_after("a", 7)
    assert values.curve("r", "x").series == {"a": [(5, 50), (7, 70)]}


def test_the_ninth_actor_turns_the_lines_into_their_mean() -> None:
    values = Values()
    for actor in range(8):
        values.add(f"c{actor}", 1, actor)
    assert (len(values.curve("r", "x").series), values.curve("r", "x").last, values.repeated) == (
        8,
        list(range(8)),
        False,
    )
    values.add("c8", 1, 8)
    assert values.curve("r", "x").series == {"mean of 9": [(1, 4)]}


def test_only_a_metric_with_quartiles_has_details() -> None:
    names = ["a", "a.q1", "b", "c.q1"]
    assert [is_detail(name, names) for name in ("a.best", "a.other", "b.best", "c.best")] == [True] + [
        False
    ] * 3


def test_curves_that_are_constant_or_never_finite_are_notes(monkeypatch: pytest.MonkeyPatch) -> None:
    entries = [
        Entry(n, A, n, {"bytes": n, "loss": 1 / n, "lr": 0.5, "norm": math.nan, "odd": [1, math.inf][n - 1]})
        for n in (1, 2)
    ]
    html = section(replace(EMPTY, entries=entries), "curves")
    assert re.findall("<b>(.*?)</b>", html) == ["loss", "odd", "bytes"]
    assert words(html).endswith("trainer lr was always 0.5. trainer norm was never finite.")
    for most, more in ((3, False), (2, True)):
        monkeypatch.setattr(page, "MOST_CURVES", most)
        html = section(replace(EMPTY, entries=entries), "curves")
        assert re.findall(r"\d+ more metrics", html) == ["1 more metrics"] * more


def test_participation_counts_work_and_missed_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = {"participants": [str(A), str(B)]}
    entries = [
        Entry(3, A, 1, {"seconds": 3.0}),
        Entry(4, SERVER, 1, asked),
        Entry(4.25, B, 1, {"seconds": 0.5}),
        Entry(6, A, 2, {"seconds": 1.0}),
        Entry(7, SERVER, 2, {"participants": [str(A)]}),
        Entry(9, SERVER, 3, asked),
        Entry(9.5, A, 3, {"loss": 1.0}),
    ]
    run = replace(EMPTY, entries=entries)
    rows = [words(row) for row in re.findall("<tr><td.*?</tr>", section(run, "participation"))]
    assert rows == ["a/trainer 2 2.000 3.000 4.00 40 % 3 1", "b/trainer 1 0.500 0.500 0.50 5 % 2 1"]
    assert Digester().add(entries).times == (0, 9.5)
    for bars, roles, note in (
        (3, 2, ""),
        (2, 1, " the last 2 of 3 work items, the 1 busiest of 2 roles."),
    ):
        monkeypatch.setattr(page, "MOST_BARS", bars)
        monkeypatch.setattr(page, "MOST_ROWS", roles)
        assert words(section(run, "timeline")).partition("Shown:")[2] == note


def report(name: str, nbytes: int, failure: Any = None, **links: int) -> dict[str, Any]:
    role = {"class": "a.B", "failures": 2 * bool(failure), "services": [], "tasks": [], "events": {}}
    facts = {"host": "h", "pid": 7, "up_s": 3, "version": "1", "last_failure": failure, "links": links}
    facts |= {"actor": name, "relationships": {}, "calls": [], "subscriptions": []}
    return {**facts, "roles": {"actor": role, "r": role}, "sent": {"nbytes": nbytes}}


def test_the_largest_links_and_the_actors_that_failed_or_sent_most_are_shown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failure = {"where": "c/r.s", "type": "KeyError", "text": "x"}
    run = replace(
        EMPTY,
        actors={
            "a": report("a", 5, b=100, c=0),
            "b": report("b", 9, a=400, c=1),
            "c": report("c", 1, failure),
        },
    )
    for most, hidden in ((3, []), (2, ["1"])):
        monkeypatch.setattr(page, "MOST_LINKS", most)
        monkeypatch.setattr("roleml.runs.report.actors.MOST_ACTORS", most)
        traffic, actors = (section(run, name) for name in ("traffic", "actors"))
        assert re.findall(r"Not shown: (\d+) more, with as many bytes or fewer", traffic) == hidden
        assert ("Shown: 2 of 3 actors" in actors, "Shown" in actors) == (bool(hidden),) * 2
    assert re.findall(r"width:([\d.]+)", traffic) == ["100.0", "25.0"]
    rows = [words(row) for row in re.findall("<tr><td.*?</tr>", actors)]
    assert rows == ["b r h, 7 3 s 9 B 0", "c r h, 7 3 s 1 B 4 c/r.s: KeyError: x"]
    assert "3 actors 15 B through the broker" in words(section(run, "summary"))


@pytest.mark.parametrize(("most", "note"), [(2, "a WARNING b c"), (1, "WARNING b c")])
def test_a_log_shows_its_last_lines(monkeypatch: pytest.MonkeyPatch, most: int, note: str) -> None:
    monkeypatch.setattr(page, "MOST_LINES", most)
    logs = [
        LogLine(0, "a", level, "", text) for level, text in (("INFO", "a"), ("WARNING", "b"), ("INFO", "c"))
    ]
    html = section(replace(EMPTY, actors={"a": report("a", 1)}, logs=logs), "log-a").partition("</ol>")[0]
    head = "" if most == 2 else "The last 2 lines. logs.jsonl has more. "
    assert words(re.sub("<time>.*?</time>", "", html.partition("</header>")[2])) == head + note


def test_only_a_live_page_has_a_bar_and_a_result_has_the_worst_client() -> None:
    run = replace(EMPTY, entries=[Entry(1, A, 1, {"steps": 4, "loss": 1.0})])
    values = {"f1": 0.5, "f1.q1": 0.4, "f1.worst": 0.25, "f1.count": 3, "loss": "nan", "name": "text"}
    live, ended = (
        summary(run, Result("Title", {"here": Scores.of(values)}), Status(each))
        for each in ("running", "finished")
    )
    assert (re.findall("width:([^%]+)", live), "width" in ended) == (["25.0"], False)
    assert words(ended).endswith("step 1/4 duration 0:10 1 actor Title here 0.5 f1 worst of 3: 0.25 nan loss")


def test_warnings_are_shown_once_and_folded_after_the_second() -> None:
    logs = [LogLine(0, "a", level, "", text) for level, text in [("ERROR", "b at 1")] * 2 + [("INFO", "d")]]
    html = summary(replace(EMPTY, warnings=["a", "b", "c"], logs=logs), Result("", {}), Status("finished"))
    assert words(html).endswith("actors a c 1 more warning b at 1")


def test_classes_have_a_matrix_of_shares_and_a_row_each(monkeypatch: pytest.MonkeyPatch) -> None:
    values = {"confusion": [[3, 1], [0, 0]], "per_class": {"f1": [0.5, 0.25]}, "other": [[1]]}
    wrong = {
        "confusion": [[1], [1, 2]],
        "val_confusion": 3,
        "per_class": {"f1": ["a"]},
        "val_per_class": [[1]],
    }
    result = Result("", {"here": Scores.of(values), "there": Scores.of(wrong)})
    monkeypatch.setattr("roleml.runs.report.summary.MOST_CLASSES", 2)
    html = by_class(result)
    assert re.findall(r"--share:(\d+)", html) == ["75", "25", "0", "0"]
    assert words(html).startswith("confusion matrix here 0 1 0 3 1 1 0 0 Rows")
    assert words(html).endswith("ones. per-class scores here class f1 0 0.5 1 0.25")
    monkeypatch.setattr("roleml.runs.report.summary.MOST_CLASSES", 1)
    assert by_class(result).count(">1 more classes") == 2


@pytest.mark.parametrize(("complete", "title"), [(True, "The last step: 2"), (False, "The latest step: 2")])
def test_without_a_chosen_model_the_last_step_is_the_result(complete: bool, title: str) -> None:
    entries = [Entry(n, A, n, {"loss": 1 / n}) for n in (1, 2)]
    result = result_of(replace(EMPTY, entries=entries, complete=complete))
    assert (result.title, result.groups["logged by trainer"]) == (title, Scores.of({"loss": 0.5}))


def test_callers_come_first_and_each_role_lists_what_it_calls_and_hears() -> None:
    actors = {name: report(name, 1) for name in ("a1", "a2", "b", "c")}
    calls = [
        {"role": "r", "target": target, "channel": "s", "number": 2} for target in ("a1/r", "a2/r", "x/r")
    ]
    heard = [{"role": "r", "source": source, "channel": "e"} for source in ("b/r", "x/r")]
    actors["b"] |= {"calls": calls, "relationships": {"client": ["a1/r", "a2/r"], "manager": ["c/r"]}}
    actors["c"] |= {"calls": [calls[0] | {"target": "b/r"}], "subscriptions": heard}
    actors["c"] |= {"relationships": {"idle": ["a1/r", "a2/r", "c/r", "x/r"]}}
    cards = [words(card) for card in section(replace(EMPTY, actors=actors), "roles").split("<h3>")[1:]]
    group = cards[2].removesuffix(" r B")
    assert cards[:2] == [
        f"c relationship idle refers to r at {group} r B receives e from b/r calls s (2 times) on b/r",
        f"b r B calls s (4 times) on r at {group}",
    ]


@pytest.mark.parametrize(
    ("losses", "caption"), [((5, 4, math.nan), "last finite 4"), ((5, math.nan, 4), "last 4")]
)
def test_a_curve_does_not_pass_an_earlier_value_off_as_the_last(losses, caption) -> None:
    values = Values()
    for step, loss in enumerate(losses):
        values.add("a", step, loss)
    assert words(charts.curve(values.curve("r", "loss")).partition("</figcaption>")[0]) == f"r loss {caption}"
