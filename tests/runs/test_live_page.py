"""The page of a running application in a real browser."""

from __future__ import annotations

import http.client
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import roleml.essentials as rml
from roleml.library.recorder.recording import Recording
from roleml.runs.report.live import LivePage
from roleml.runs.report.page import write
from tests.actors import DEADLINE_S, Actors
from tests.browser import DESKTOP, PHONE, Browser

HARM = "<img src=x onerror='document.title = 1'>"


class Learner(rml.Role):
    metrics = rml.Metrics()

    @rml.Service(expand=True)
    def learn(self, _: rml.RoleInstanceID, first: int, last: int) -> None:
        for epoch in range(first, last + 1):
            self.metrics.log(epoch, loss=1 / epoch, seconds=0.01, steps=9)
        self.logger.warning("learned until %d %s", last, HARM)


@pytest.fixture
def actors() -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


def get(url: str, **headers: str) -> tuple[int, str]:
    address = urlsplit(url)
    connection = http.client.HTTPConnection(address.netloc, timeout=DEADLINE_S)
    connection.request("GET", address.path, headers=headers)
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, text


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize("size", [PHONE, DESKTOP], ids=["phone", "desktop"])
def test_the_page_follows_the_run_and_shows_logs_on_a_click(
    size: tuple[int, int], actors: Actors, tmp_path: Path
) -> None:
    folder, client = tmp_path / "run", actors.start("client1", {"learner": Learner()})
    curve = "document.querySelector('polyline')?.points.length"
    log = "document.querySelector('#log-client1').innerText"
    with Browser(tmp_path / "profile", size) as browser, LivePage(folder) as page:
        with Recording(actors.broker, folder) as recording:
            recording.follow(["client1"])
            client.call("learner", "learner", "learn", ({"first": 1, "last": 3}, {}))
            browser.open(page.url)
            browser.wait_for(f"{curve} === 3")
            assert "running" in browser.text
            client.call("learner", "learner", "learn", ({"first": 4, "last": 7}, {}))
            browser.wait_for(f"{curve} === 7")
            assert "7/9" in browser.text

            assert not browser.run("document.querySelector('#log-client1').matches(':popover-open')")
            browser.click("button.actor")
            browser.wait_for(f"{log}.includes('learned until 7')")
            client.call("learner", "learner", "learn", ({"first": 8, "last": 9}, {}))
            browser.wait_for(f"{log}.includes('learned until 9')")  # the log stays open
            assert browser.run("document.querySelector('#log-client1').matches(':popover-open')")
            assert HARM in browser.run(log)
            assert browser.run("document.querySelector('img') === null && document.title === 'run'")
            assert browser.run("document.documentElement.scrollWidth <= innerWidth")
            recording.finish()
        browser.wait_for("document.querySelector('.state').textContent === 'finished'")
    # The server has ended, but the page is complete.
    assert browser_text(tmp_path, write(folder), size).count("finished") == 1


def browser_text(tmp_path: Path, file: Path, size: tuple[int, int]) -> str:
    with Browser(tmp_path / "other profile", size) as browser:
        browser.open(file.as_uri())
        assert browser.run("document.querySelector('polyline').points.length") == 9
        return browser.text


def test_the_page_has_a_secret_address(tmp_path: Path) -> None:
    (tmp_path / "record.jsonl").write_text("")
    with LivePage(tmp_path) as page:
        assert urlsplit(page.url).hostname == "127.0.0.1"
        assert get(page.url)[0] == 200
        for path in ("/", "/guessed/", f"/guessed{urlsplit(page.url).path}"):
            assert get(urlsplit(page.url)._replace(path=path).geturl()) == (404, "not found")
        assert get(page.url, Host="evil.example") == (403, "wrong host")


def test_a_damaged_record_is_reported_on_the_page(tmp_path: Path) -> None:
    (tmp_path / "record.jsonl").write_text("nonsense\n")
    with LivePage(tmp_path) as page:
        status, text = get(page.url)
    assert status == 500
    assert "record.jsonl:1" in text
