"""The server of a run's page, without a browser."""

from __future__ import annotations

import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest

from roleml.runs.report.live import LivePage
from roleml.runs.run import Run
from tests.actors import DEADLINE_S, in_thread, wait_until


def name_after(page: LivePage, name: str) -> str | None:
    """Fetch the page, and return the name under which it would fetch itself again."""
    address, sent = urlsplit(page.url), list[str]()
    page.answer(address.path + name, address.netloc, lambda _, text: sent.append(text))
    found = re.search('<body data-live="([^"]+)"', sent[0])
    return found and found[1]


def test_the_server_ends_when_each_open_page_has_the_last_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.runs.report.live.LAST_FETCH_S", 2 * DEADLINE_S)
    with Run.begin(tmp_path, name="run"):
        page = LivePage(tmp_path).__enter__()
        first, second = name_after(page, ""), name_after(page, "")
        assert len({first, second, None}) == 3
        assert name_after(page, first) == first
        ending = in_thread(page.__exit__, None, None, None)
        wait_until(lambda: name_after(page, first) is None)
        assert not ending.done()
        assert name_after(page, second) is None
        ending.result(DEADLINE_S)


@pytest.mark.parametrize("has_screen", [True, False])
def test_a_browser_opens_only_on_a_machine_with_a_screen(
    has_screen: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    opened: list[str] = []
    monkeypatch.setattr("roleml.runs.report.live.LAST_FETCH_S", 0)
    monkeypatch.setattr("webbrowser.open", opened.append)
    with LivePage(tmp_path) as page, monkeypatch.context() as machine:
        machine.setattr("sys.platform", "linux")
        machine.setattr("os.environ", {"DISPLAY": ":0"} if has_screen else {})
        page.show()
    assert (opened, capsys.readouterr().err) == ([page.url] * has_screen, f"the run is shown at {page.url}\n")


@pytest.mark.parametrize(("error", "printed"), [(BrokenPipeError, False), (KeyError, True)])
def test_only_a_closed_browser_is_no_error_of_the_server(
    error: type[Exception], printed: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with LivePage(tmp_path) as page:
        page.answer = Mock(side_effect=error)
        with closing(HTTPConnection(urlsplit(page.url).netloc, timeout=DEADLINE_S)) as connection:
            connection.request("GET", "/")
            with pytest.raises(ConnectionError):
                connection.getresponse()
    assert (error.__name__ in capsys.readouterr().err) == printed
