"""The order of starting, and events, beside the last release."""

from __future__ import annotations

import pytest
import yaml

from tests.actors import Actors, Emitter, at, wait_until
from tests.core.actor.starting_contract import emit, listen, warnings_in
from tests.programs import Program, run_program
from tests.released.releases import LAST_RELEASE

pytestmark = [pytest.mark.system, pytest.mark.one_try("the order of starting")]

ROLES = """
import time
import roleml.essentials as rml

class Peer(rml.Role, rml.Runnable):
    news = rml.Event()

    def run(self):
        while time.monotonic() < 12:
            time.sleep(1)
            try:
                self.news.emit({"n": 1})
            except rml.HandlerError:
                return

    @rml.EventHandler("source", "news")
    def on_news(self, source, args, payloads):
        print("heard", self.id, source, time.monotonic(), flush=True)

class Echo(rml.Role):
    news = rml.Event()

    @rml.EventHandler("source", "news")
    def on_news(self, source, args, payloads):
        self.news.emit(args)
"""


def test_a_seed_gives_the_run_that_it_gave_with_restarts_of_sources_and_subscribers(package_of, tmp_path):
    profiles = [
        {
            "name": name,
            "roles": {"peer": "app.Peer"},
            "relationships": {"source": [f"{each}/peer" for each in "abcd" if each != name]},
        }
        for name in "abcd"
    ]
    devices = {"a": {"latency_ms": [1, 100], "up_mbps": 0.1}, "b": {"running": [[0, 3.5], [6, 99]]}}
    # With `start_within_s`, no run() waits for the other actors, which would change the order of turns.
    experiment = {"clock": "virtual", "devices": devices, "start_within_s": 0.1}
    config = {"profiles": profiles, "experiment": experiment}
    (tmp_path / "app.py").write_text(ROLES)
    (tmp_path / "app.yaml").write_text(yaml.safe_dump(config))

    def trace(version):
        code, text = run_program(tmp_path, "roleml", "simulate", "app.yaml", PYTHONPATH=package_of(version))
        assert code == 0, text
        heard = [line for line in text.splitlines() if line.startswith("heard")]
        return [line for line in heard if float(line.split()[-1]) < 12]  # the ending has its own order

    released = trace(LAST_RELEASE)
    assert len(released) > 100
    assert trace(None) == released


def test_an_actor_waits_for_one_of_the_last_release_and_exchanges_events(
    package_of, broker_url, tmp_path, caplog
):
    (tmp_path / "app.py").write_text(ROLES)
    (tmp_path / "old.yaml").write_text(
        "{name: S, roles: {source: app.Echo}, relationships: {source: [N/new]}}"
    )
    environment = {"PYTHONPATH": package_of(LAST_RELEASE), "ROLEML_BROKER": broker_url}
    actors = Actors()
    actors.broker = broker_url
    listener = listen(actors)
    with listener.base, actors.make("N", {"new": Emitter()}) as new:
        new.wait_for_members(600, [at("S/source")])
        new.start()
        with Program(tmp_path, "roleml", "run", "old.yaml", **environment) as old:
            assert listener.numbers(1) == ["back"]
            emit(new.roles["new"], 7)
            assert listener.numbers(1) == [7]
            actors.stop()
            old.terminate()
            old.end()
    assert "WARNING" not in old.text
    assert warnings_in(caplog) == []


@pytest.mark.parametrize("how", ["terminate", "kill"])
def test_only_the_crash_of_a_source_of_the_last_release_gives_a_warning(
    package_of, broker_url, tmp_path, caplog, how
):
    (tmp_path / "app.py").write_text(ROLES)
    (tmp_path / "old.yaml").write_text("{name: S, roles: {source: app.Echo}}")
    environment = {"PYTHONPATH": package_of(LAST_RELEASE), "ROLEML_BROKER": broker_url}
    actors = Actors()
    actors.broker = broker_url
    listener = listen(actors)
    with listener.base, Program(tmp_path, "roleml", "run", "old.yaml", **environment) as old:
        assert listener.numbers(1) == ["back"]
        getattr(old, how)()
        old.end()
        wait_until(
            lambda: listener.base._mailbox.is_down("S") and not listener.base.report()["subscriptions"]
        )
    expected = ["L/listener may have missed events of S/source.news"] if how == "kill" else []
    assert [text.partition(";")[0] for text in warnings_in(caplog)] == expected
