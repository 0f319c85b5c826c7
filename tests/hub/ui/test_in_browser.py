"""The pages of `roleml ui` and the report, in one real browser. The hub is real, but no run has a process."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
from dataclasses import replace

import pytest

import roleml.essentials as rml
from roleml.core.context import RoleInstanceID
from roleml.hub.at_hub.views import run_view
from roleml.hub.common.messages import HUB, Activity, Assignment, DeviceView, Overview, RunView
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.execution.journal import JOURNAL
from roleml.hub.execution.run_book import CLERK
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.site_rules.tracebacks import ErrorLog
from roleml.hub.ui.hub_pages import overview_page, run_banner
from roleml.hub.ui.layout import document
from roleml.hub.ui.servers import HubPageServer, OwnerPageServer
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.library.recorder.record import GAPS, Record
from roleml.library.recorder.recording import Recording
from roleml.runs.place import AT_HUB
from roleml.runs.reading.reader import Reader
from roleml.runs.reading.scores import Scores
from roleml.runs.report.page import write
from roleml.runs.report.result import Result
from roleml.runs.report.summary import Status, summary
from roleml.runs.run import Run
from tests.actors import DEADLINE_S, Actors, wait_until
from tests.browser import DESKTOP, PHONE, Browser
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_live_places import Lab
from tests.proxy import serving

pytestmark = pytest.mark.slow

place = test_role.place
TRACEBACK = (
    'Traceback (most recent call last):\n  File "mine.py", line 9, in step\nValueError: the batch is empty'
)


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory):
    with Browser(tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture
def browser(shared_browser):
    shared_browser.resize(PHONE)
    return shared_browser


@pytest.fixture
def pages(place):
    with serving(HubPageServer(place.alice)) as server:
        yield server


@pytest.fixture
def actors():
    actors = Actors()
    yield actors
    actors.stop()


def show(browser, folder, body):
    file = folder / "page.html"
    file.write_text(document("RoleML", body, live=False), encoding="utf-8")
    browser.open(file.as_uri())


def begin(place, **study):
    """Start a run whose actor `c1` is on the site `north`, and return its assignment there."""
    number = place.alice.submit(Submission.of(Study("study", test_role.CONFIG, ["c1"], **study)))
    wait_until(lambda: place.accept(place.north) or place.alice.view(number).state == "running")
    (run,) = place.check_in(place.north).runs
    place.check_in(place.north, parts={run.token: Activity("running")})
    return run


def end_server(place, run, state, error=""):
    place.check_in(place.hub.roles["machine"], parts={run.token: Activity(state, error)})
    wait_until(lambda: place.alice.view(run.number).state == state)


def status_report(name, *roles):
    role = {"class": "roleml.Role", "failures": 0, "services": [], "tasks": [], "events": {}}
    facts = {"host": "a-laboratory-machine", "pid": 7, "up_s": 3, "version": "2", "sent": {"nbytes": 10}}
    edges = {"relationships": {}, "calls": [], "subscriptions": [], "links": {"server": 10}}
    return {"actor": name, "roles": dict.fromkeys(roles, role), **facts, **edges}


def record_run(folder, sites, *, result=None):
    """Write the folder of a run at step 3 of 100, as a hub's server does. With a `result`, it has ended."""
    run = Run.begin(folder, settings={"experiment": {"result": "server/leader"}})
    run.details[AT_HUB] = {"devices": sites}
    run.command = "roleml submit study.yaml --set lr=0.1"
    reports = {name: status_report(name, "trainer", JOURNAL) for name in sites}
    reports["server"] = status_report("server", "leader")
    reports["conductor"] = status_report("conductor", "conductor", CLERK.instance_name)
    with Record(folder) as record:
        for step in (1, 2, 3):
            now = time.time() - 3 + step
            values = {
                "loss": 1 + 1.25e-6 / step,
                "steps": 100,
                "participants": [f"{name}/trainer" for name in sites],
            }
            for name in sites:
                record.add(Entry(now, RoleInstanceID(name, "trainer"), step, {"seconds": 0.5}))
            record.add(Entry(now, RoleInstanceID("server", "leader"), step, values))
        record.add_reports(reports)
        record.add_log(LogLine(now, "server", "ERROR", "roleml", f"run() failed\n{TRACEBACK}"))
        if result is not None:
            record.finish(reports)
    run.result = result
    run.end("running" if result is None else "complete")
    return run


@pytest.mark.parametrize(
    ("state", "alarm"), [("failed", "The run failed"), ("stopped", "The run was stopped"), ("finished", None)]
)
def test_a_run_that_ends_without_a_killed_site_has_its_final_state(browser, place, pages, state, alarm):
    run = begin(place, purpose="compare <two> rates")
    stored = record_run(place.folder / "runs" / "1", run.hosts)
    browser.open(f"{pages.url}runs/1/")
    assert browser.text_of(".state") == "running"
    assert "Purpose: compare <two> rates Sites: c1 on north" in browser.text_of(".banner")
    place.north.base.stop()
    if state == "stopped":
        place.alice.stop_run(1)
    elif state == "failed":
        end_server(place, run, state, "c1/trainer.step raised ValueError: the batch is empty")
    else:
        stored.end()
        end_server(place, run, state)
    browser.wait_for(f"document.querySelector('.mark').textContent === '{state}'")
    assert "north" in place.alice.view(1).waiting
    assert browser.text_of(".state") == state
    assert browser.run("document.querySelector('.alarm h2')?.textContent") == alarm
    assert (
        browser.run("getComputedStyle(document.querySelector('.state'), '::before').animationName") == "none"
    )
    if state == "failed":
        browser.click("#error summary")
        assert " ".join(TRACEBACK.split()) in browser.text_of("#error")
        assert "On north, run: cat roleml-north/runs/1/errors.log" in browser.text_of("#error")
    assert browser.hidden_without_sign() == []


def test_the_overview_updates_around_the_reader_and_says_when_it_cannot(browser, place):
    place.alice.stop_run(begin(place).number)
    with serving(HubPageServer(place.alice)) as pages:
        browser.open(pages.url)
        browser.click("#run-1 summary")
        browser.click("input")
        browser.type_text("stu")
        place.alice.stop_run(begin(place).number)
        begin(place)
        place.north.base.stop()
        browser.wait_for_text("0 of 1")
        assert "0 of 1 sites online 1 running" in browser.text_of(".facts")
        browser.type_text("dy")
        assert browser.run("document.activeElement.value") == "study"
        assert browser.run("[...document.querySelectorAll('details[open]')].map((row) => row.id)") == [
            "run-1"
        ]
        assert browser.text.index("2 study") < browser.text.index("1 study")
    assert "No longer connected" in browser.wait_for("document.body.dataset.outdated")
    assert "No longer connected" in browser.run("getComputedStyle(document.body, '::before').content")


def test_a_failure_needs_attention_until_the_next_good_run(browser, place, pages):
    run = begin(place)
    place.check_in(place.north, parts={run.token: Activity("failed", "ValueError: no calibration")})
    wait_until(lambda: place.alice.view(1).state == "failed")
    place.alice.stop_run(begin(place).number)
    browser.open(pages.url)
    assert "failed in run 1: no calibration" in browser.text_of(".problems")
    end_server(place, begin(place), "finished")
    browser.wait_for_text("Needs attention", is_shown=False)
    assert "in run 1 (resolved)" in browser.text


def test_a_stalled_run_has_no_time_left(browser, place, pages):
    record_run(place.folder / "runs" / "1", begin(place).hosts)
    browser.open(f"{pages.url}runs/1/")
    place.north.base.stop()
    browser.wait_for_text("the run needs 1 site, so it waits with no time limit; bring north back")
    assert "left" not in browser.text_of(".about")


def test_a_page_has_each_figure_once_and_names_the_gaps_of_the_record(place, pages, monkeypatch):
    folder = place.folder / "runs" / "1"
    record_run(folder, begin(place).hosts)
    (folder / GAPS).write_text("it lacks 26 of 828 entries\n")
    view = replace(place.alice.view(1), position="round 2/100", seconds=137.0)
    monkeypatch.setattr(place.alice, "view", lambda _: view)
    page = pages.run_page(1)
    assert re.findall(r"round \d+/100", page) == ["round 3/100"]
    assert (re.findall(r"duration [\d:]+", page), page.count("· 2:17")) == (["duration 2:17"], 0)
    assert "it lacks 26 of 828 entries" in page


def clock_at(seconds):
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def test_a_run_without_a_site_says_whether_it_goes_on(browser, tmp_path):
    def card(away_s, **fleet):
        lab = Lab("pi1", "pi2")
        lab.now = 1e9
        ticket = lab.add(["w1", "w2"], wait_s=20, **fleet)
        lab.leave("pi2")
        lab.after(away_s)
        lab.check_in(HUB, replace(lab.members[HUB].told, parts={ticket.token: Activity("running")}), lab.now)
        show(browser, tmp_path, run_banner(run_view(lab, ticket, lab.now)))
        return browser.text_of(".card")

    end = clock_at(1e9 + 20)
    assert card(30).endswith(
        "the run needs 2 sites, so it waits with no time limit; bring pi2 back, or run 'roleml stop 1' and "
        "submit it with a lower 'at_least'"
    )
    assert f"it waits until 'max_seconds' stops it at {clock_at(1e9 + 99)};" in card(30, max_seconds=99)
    for is_live in (True, False):
        assert f"waits until {end}, and then goes on without pi2" in card(19, at_least=1, is_live=is_live)
        assert "the run goes on without pi2" in card(21, at_least=1, is_live=is_live)
    elastic = card(5, at_least=1, elastic=True)
    assert elastic.endswith(
        f"any task for pi2 waits until {end}; bring pi2 back, or add a spare site, which takes over after "
        "that time"
    )
    assert ("waiting for pi2" in elastic, "missing pi2 (offline for 5 s)" in elastic) == (False, True)


SITE = """
import pathlib, sys
from roleml.hub.site_rules.site_record import SiteRecord
with SiteRecord(pathlib.Path(sys.argv[1])).standing_by():
    print(flush=True)
    sys.stdin.read()
"""


def offer(record, number, *, asks=False):
    run = Assignment(number, "alice", f"token{number}", {"c1": "north"})
    record.verdict(run, test_role.submission(), Use(["epoch"]), asks=asks)
    return run


def test_the_owner_sees_that_her_killed_site_is_down_and_where_a_run_has_failed(browser, tmp_path):
    record = SiteRecord(tmp_path)
    words = [sys.executable, "-c", SITE, str(tmp_path)]
    with (
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as site,
        serving(OwnerPageServer(record)) as pages,
    ):
        site.stdout.readline()
        record.count(offer(record, 1), 400)
        log = record.error_log_of(record.find("1"))
        log.parent.mkdir(parents=True)
        ErrorLog(log).add(TRACEBACK)
        record.end_others([], [])
        record.count(offer(record, 2), 1600)
        browser.open(pages.url)
        assert "1 running" in browser.text_of(".facts")
        assert "failed here: ValueError: the batch is empty · 400 B sent" in browser.text_of("#run-1 summary")
        assert (
            browser.text_of("#run-1 .mark"),
            browser.run("document.querySelector('#only-failed').text"),
        ) == ("failed", "failed (1)")
        assert "is down" not in browser.text
        site.kill()
        browser.wait_for_text("This site is down")
        assert "0 running 1 ended at least 2.0 kB sent in total" in browser.text_of(".facts")
        assert browser.text_of(".card").startswith("2 study interrupted at least 1.6 kB sent")
        with record.standing_by():
            record.end_others([], [])
            browser.wait_for_text("is down", is_shown=False)
            browser.wait_for("document.querySelector('#run-2') !== null")
            assert "at least 1.6 kB sent" in browser.text_of("#run-2 summary")
        assert browser.hidden_without_sign() == []


def test_the_owner_declines_with_a_reason_and_an_error_page_links_back(browser, tmp_path):
    record = SiteRecord(tmp_path)
    offer(record, 1, asks=True)
    with serving(OwnerPageServer(record)) as pages:
        browser.open(f"{pages.url}runs/1/stop")
        browser.click("input")
        browser.type_text("not in März & April")
        browser.click("button")
        browser.wait_for_text("declined")
        assert (record.find("1").state, record.find("1").reason) == ("declined", "not in März & April")
        for action in ("stop", "approve"):
            browser.open(f"{pages.url}runs/1/{action}")
            assert browser.text_of("h1") == "Run 1 has already ended"
            assert ("declined" in browser.text, browser.run("document.forms.length")) == (True, 0)
        for path in ("runs/9/stop", "nothing/here", "runs/1/"):
            browser.open(pages.url + path)
            assert browser.run("document.querySelector('a').href") == pages.url
        browser.open(pages.url.replace(pages.secret, "guessed"))
        assert pages.secret not in browser.run("document.documentElement.outerHTML")


class Center(rml.Role):
    @rml.Service(expand=True)
    def step(self, _, number):
        time.sleep(0.02)
        if number == 3:
            raise ValueError("the batch is empty")


class Worker(rml.Role, rml.Runnable):
    def run(self):
        pass

    def work(self, steps):
        for number in range(1, steps + 1):
            time.sleep(0.02)
            self.call(RoleInstanceID("center", "center"), "step", {"number": number})


def rows_of_actors(browser):
    rows = browser.run(
        "[...document.querySelectorAll('#actors tr')].map((row) => [...row.cells].map((it) => it.innerText))"
    )
    return {row[0]: dict(zip(rows[0], row, strict=True)) for row in rows[1:]}


def test_a_failed_run_has_the_figures_of_its_end_or_none(browser, actors, tmp_path):
    worker = Worker()
    actors.start("center", {"center": Center()})
    actors.start("worker", {"worker": worker})
    lost = actors.start("lost", {"center": Center()})

    def fail():
        with Run.begin(tmp_path), Recording(actors.broker, tmp_path, survey_s=DEADLINE_S) as recording:
            recording.follow(["center", "worker", "lost"])
            lost.stop()
            worker.work(3)

    with pytest.raises(Exception, match="the batch is empty"):
        fail()
    browser.open(write(tmp_path).as_uri())
    rows = rows_of_actors(browser)
    assert (rows["center"]["failures"], rows["worker"]["failures"]) == ("1", "0")
    assert "the batch is empty" in rows["center"]["last failure"]
    assert (rows["lost"]["failures"], rows["lost"]["uptime"]) == ("", "")
    assert "no report of lost from the end" in browser.text_of("#actors")

    stored = json.loads((tmp_path / "actors.json").read_text())
    del stored["outdated"]  # as after a stop, a killed recorder, or a failure in an earlier release
    (tmp_path / "actors.json").write_text(json.dumps(stored))
    browser.open(write(tmp_path).as_uri())
    assert {row["uptime"] for row in rows_of_actors(browser).values()} == {""}


def test_the_timeline_claims_nothing_about_run_or_the_inside_of_a_handler(browser, actors, tmp_path):
    worker = Worker()
    actors.start("center", {"center": Center()})
    actors.start("worker", {"worker": worker})
    with Recording(actors.broker, tmp_path) as recording:
        recording.follow(["center", "worker"])
        worker.work(2)
        recording.finish()
    browser.open(write(tmp_path).as_uri())
    center, busy = browser.run(
        "[...document.querySelectorAll('.timeline svg')]"
        ".map((row) => [...row.querySelectorAll('title')].map((it) => it.textContent))"
    )
    assert ("in a handler" in center, "not measured" in center, busy) == (True, False, ["not measured"])
    assert "computing" not in browser.text


def test_a_report_fits_a_phone_and_a_tap_shows_the_logged_value(browser, tmp_path):
    sites = {f"client{number}": f"site{number}" for number in range(1, 51)}
    record_run(tmp_path, sites, result={"long": "x" * 500, "short": 0.5})
    browser.open(write(tmp_path).as_uri())
    browser.tap(".plot")
    browser.wait_for("document.querySelector('.tip') !== null")
    assert browser.text_of(".tip") == "step 2 1.000000625"
    labels = browser.run("[...document.querySelectorAll('.plot .top')].map((it) => it.textContent)")
    assert len(set(labels)) == len(labels) >= 2

    rows = rows_of_actors(browser)
    assert {name: row["site"] for name, row in rows.items()} == {**sites, "server": HUB}
    assert re.search(r"\d+ actors", browser.text_of(".about"))[0] == f"{len(rows)} actors"
    assert browser.hidden_without_sign() == []
    assert "hub-" not in browser.text
    assert "roleml submit study.yaml --set lr=0.1" in browser.text
    assert browser.run("document.querySelector('#actors .wide').scrollWidth > innerWidth")
    for size in (PHONE, DESKTOP):
        browser.resize(size)
        for selector in ("#returned dd", ".architecture text", ".plot span"):
            boxes = f"[...document.querySelectorAll('{selector}')].map((it) => it.getBoundingClientRect())"
            assert browser.run(
                f"{boxes}.length && {boxes}.every((it) => it.left >= 0 && it.right <= {size[0]})"
            )


def test_a_tile_keeps_a_long_number_in_one_line(browser, tmp_path):
    scores = Scores.of({"short": 0.5, "count": 123_456_794, "debt": -888_888_888, "tiny": -8.888e-100})
    run = Reader(record_run(tmp_path, {"c1": "north"}).folder).read()
    show(browser, tmp_path, summary(run, Result("Result", {"test": scores}), Status("finished")))
    for size in (DESKTOP, PHONE):
        browser.resize(size)
        heights = browser.run("[...document.querySelectorAll('.facts b')].map((it) => it.offsetHeight)")
        assert heights == pytest.approx([heights[0]] * 4, abs=2)


def test_the_overview_of_a_large_fleet_with_a_delivered_model_fits_a_phone(browser, tmp_path):
    night = RunView(1, "alice", "a_very_long_name_" * 4, "finished", deliver_as="wear", submitted=1e9)
    night = replace(night, metrics={"clients.test_accuracy": 0.9, "clients.test_loss": 0.2})
    runs = [replace(night, number=number) for number in range(1, 11)]
    for count in (3, 50):
        devices = [DeviceView(f"site{number}", "offline", "for 2 min") for number in range(count)]
        show(browser, tmp_path, overview_page(Overview("alice", runs, devices, models_in_use=[10])))
        assert browser.hidden_without_sign() == []
    browser.run("document.querySelector('.wide').style.overflowX = 'hidden'")
    assert len(browser.hidden_without_sign()) == 1
