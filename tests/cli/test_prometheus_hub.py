"""`roleml prometheus` with an invitation: the metrics of a hub."""

from __future__ import annotations

import logging
import threading
import time
import urllib.request
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from roleml.cli.main import main
from roleml.cli.prometheus.hub_collector import HubCollector, visible_overview
from roleml.hub.common.messages import HUB, Activity, DeviceView, FleetCounts, Overview, RunView
from roleml.hub.site_rules.settings import HubSettings
from roleml.library.caveats import SiteAbsence
from roleml.library.recorder.progress import Progress
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S, wait_until
from tests.broker.fixtures import vhost_on
from tests.cli.test_prometheus import samples, value
from tests.hub.at_hub import test_role
from tests.hub.world import ADMIN, world_on, write
from tests.programs import Program

place = test_role.place


def collected(collector):
    registry = CollectorRegistry()
    registry.register(collector)
    return samples(generate_latest(registry).decode())


def exported(overview):
    return collected(HubCollector(lambda: overview, dict, DEADLINE_S))


def seen_by(client):
    return collected(HubCollector(partial(visible_overview, client), dict, DEADLINE_S))


def by_label(found, name, label):
    return {dict(labels)[label]: number for (each, labels), number in found.items() if each == name}


def invitation_of(world, name):
    """Write the invitation of a user or site of a `World`, and return its name."""
    return write(world.folder / f"{name}.invitation", {"broker": world.urls[name]}).name


def scrape(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
        return samples(response.read().decode())


def test_each_site_is_counted_and_has_its_series():
    sites = [
        DeviceView("free", "free"),
        DeviceView("busy", "busy"),
        DeviceView("asleep", "paused", "it works sat-sun"),
        DeviceView("full", "paused", "its disk has less than 200 MB free"),
        DeviceView("gone", "offline"),
    ]
    found = exported(Overview("alice", devices=sites, invited=["new"], paused="its disk is full"))
    states = {"free": 1, "busy": 1, "paused": 2, "offline": 1, "invited": 1}
    assert by_label(found, "roleml_hub_sites", "state") == states
    assert value(found, "roleml_hub_sites_online") == 4
    assert value(found, "roleml_hub_sites_needing_attention") == 3
    assert value(found, "roleml_hub_paused") == 1
    everybody = {"free", "busy", "asleep", "full", "gone", "new"}
    for name, with_one in {
        "online": {"free", "busy", "asleep", "full"},
        "joined": everybody - {"new"},
        "needs_attention": {"full", "gone", "new"},
    }.items():
        expected = {site: int(site in with_one) for site in everybody}
        assert by_label(found, f"roleml_hub_site_{name}", "site") == expected


@pytest.mark.parametrize(("invited", "with_series"), [([], 1000), (["one-more"], 0)])
def test_beyond_a_thousand_sites_there_are_only_counts(invited, with_series):
    sites = [DeviceView(f"site{n}", "offline" if n < 7 else "free") for n in range(1000)]
    found = exported(Overview("alice", devices=sites, invited=invited))
    assert len({dict(labels).get("site") for _, labels in found} - {None}) == with_series
    assert value(found, "roleml_hub_sites_online") == 993
    offline = [labels for _, labels in found if ("code", "site-offline") in labels]
    assert len(offline) == (7 if with_series else 1)
    assert value(found, "roleml_hub_sites_needing_attention") == 7 + len(invited)


def test_a_run_is_paused_only_while_a_paused_site_holds_it_up():
    sites = [DeviceView("north", "paused", "it works sat, sun"), DeviceView("south", "offline")]
    hosts = {"client1": "north", "client2": "south"}
    too_few = "it pauses, since it needs 2 sites, and has 1"
    resting = FleetCounts(available=1, absent={SiteAbsence.PAUSED.value: 5})
    offline = FleetCounts(available=1, absent={SiteAbsence.OFFLINE.value: 5})
    runs = [
        RunView(1, "alice", "a", "running", hosts=hosts, waiting={"north": "paused: it works sat, sun"}),
        RunView(2, "alice", "a", "running", hosts=hosts, waiting={"south": "offline"}),
        RunView(3, "alice", "a", "running", too_few, fleet=resting),
        RunView(4, "alice", "a", "running", too_few, fleet=offline),
        RunView(5, "alice", "a", "running", fleet=resting),
    ]
    found = exported(Overview("alice", runs, sites))
    assert by_label(found, "roleml_hub_run_paused", "run") == {"1": 1, "2": 0, "3": 1, "4": 0, "5": 0}


def test_an_open_run_has_its_rounds_and_scores():
    runs = [
        RunView(1, "alice", "a", "running", position="round 3/10", metrics={"accuracy": 0.5, "loss": 2.0}),
        RunView(2, "bob", "b", "running", position="step 7", hanging=["north"]),
        RunView(3, "bob", "c", "running"),
        RunView(4, "bob", "d", "queued"),
    ]
    found = exported(Overview("carol", runs))
    assert by_label(found, "roleml_hub_run_running", "run") == {"1": 1, "2": 1, "3": 1, "4": 0}
    assert by_label(found, "roleml_hub_run_rounds_done", "run") == {"1": 3, "2": 7, "3": 0}
    assert by_label(found, "roleml_hub_run_rounds_planned", "run") == {"1": 10}
    assert by_label(found, "roleml_hub_run_hanging", "run") == {"1": 0, "2": 1, "3": 0}
    assert by_label(found, "roleml_hub_run_score", "metric") == {"accuracy": 0.5, "loss": 2}
    assert value(found, "roleml_hub_run_score", run="1", owner="alice", name="a", metric="loss") == 2


@pytest.mark.parametrize(("done", "total"), [(2.5, 10), (0.00001, 0.5), (3e10, 4e10)])
def test_each_step_number_that_a_role_may_log_counts_as_progress(done, total):
    position = Progress(0, done=done, total=total).position
    found = exported(Overview("alice", [RunView(1, "alice", "a", "running", position=position)]))
    assert by_label(found, "roleml_hub_run_rounds_done", "run") == {"1": done}
    assert by_label(found, "roleml_hub_run_rounds_planned", "run") == {"1": total}


def test_no_name_of_one_users_run_breaks_the_scrape_of_an_admin():
    odd = 'a "b"\n\\ \udc80 ü'
    found = exported(Overview("carol", [RunView(1, "bob", odd, "running", metrics={odd: float("inf")})]))
    assert list(by_label(found, "roleml_hub_run_score", "metric").values()) == [float("inf")]


def test_ended_runs_are_counted_and_add_no_series():
    def ended(times):
        states = ["finished", "finished", "failed", "refused", "stopped"] * times
        return [
            RunView(n, f"user{n}", f"name{n}", state, position="round 1/1", metrics={f"m{n}": 1.0}, ended=n)
            for n, state in enumerate(states, 1)
        ]

    runs = ended(40)
    runs[0] = replace(runs[0], held_back="it is worse", deliver_as="model")
    found = exported(Overview("carol", runs))
    assert len(found) == len(exported(Overview("carol", ended(1))))
    counts = {"queued": 0, "running": 0, "finished": 80, "failed": 40, "refused": 40, "stopped": 40}
    assert by_label(found, "roleml_hub_runs", "state") == counts
    assert value(found, "roleml_hub_models_held_back") == 1


def test_the_last_failure_is_the_last_to_end_and_not_the_last_submitted():
    name = "roleml_hub_last_failure_timestamp_seconds"
    runs = [
        RunView(1, "alice", "long", "failed", submitted=100, seconds=800, ended=950),
        RunView(2, "alice", "short", "refused", submitted=200, ended=210),
        RunView(3, "alice", "good", "finished", submitted=300, ended=999),
    ]
    assert by_label(exported(Overview("alice", runs)), name, "run") == {"1": 950}
    assert by_label(exported(Overview("alice", runs[1:])), name, "run") == {"2": 210}
    assert by_label(exported(Overview("alice", runs[2:])), name, "run") == {}
    of_earlier_hub = [replace(run, ended=None) for run in runs]
    assert by_label(exported(Overview("alice", of_earlier_hub)), name, "run") == {"1": 900}


def test_a_user_gets_no_metric_of_another_users_runs(place):
    machine = place.hub.roles["machine"]
    place.alice.submit(test_role.submission())
    place.accept(place.north)
    wait_until(lambda: place.alice.view(1).state == "running")
    (run,) = place.check_in(machine).runs
    place.check_in(
        machine, parts={run.token: Activity("running", position="round 2/6", metrics={"auc": 0.7})}
    )
    for client in (place.alice, place.carol):
        found = seen_by(client)
        assert value(found, "roleml_hub_run_score", run="1", owner="alice", name="study", metric="auc") == 0.7
    of_others = [seen_by(place.bob), seen_by(place.north)]

    began = time.time()
    place.check_in(place.north, parts={run.token: Activity("failed", "no data")})
    wait_until(lambda: place.alice.view(1).state == "failed")
    for client in (place.alice, place.carol):
        found = seen_by(client)
        assert by_label(found, "roleml_hub_last_failure_timestamp_seconds", "run")["1"] >= began
        assert value(found, "roleml_hub_site_needs_attention", site="north") == 1
    of_others += [seen_by(place.bob), seen_by(place.north)]

    for found in of_others:
        assert {key for _, labels in found for key, _ in labels} == {"site", "state"}
        assert set(by_label(found, "roleml_hub_runs", "state").values()) == {0}
        assert value(found, "roleml_hub_site_online", site="north") == 1
        assert value(found, "roleml_hub_sites_needing_attention") == 0


def test_a_site_sees_only_itself_and_a_stranger_nothing(place, caplog):
    place.settings = HubSettings(devices=["north", "south"], users=["alice"])
    assert by_label(seen_by(place.alice), "roleml_hub_site_online", "site").keys() == {"north", "south"}
    assert by_label(seen_by(place.north), "roleml_hub_site_online", "site").keys() == {"north"}
    assert not [each for each in caplog.records if each.levelno > logging.INFO]  # it would at each scrape
    with pytest.raises(CommandError, match="dave is not among the 'users'"):
        visible_overview(place.dave)


def test_a_scrape_does_not_keep_an_unattended_run_alive(place, monkeypatch):
    attendance = Mock()
    monkeypatch.setattr("roleml.hub.at_hub.schedule.Schedule.record_attendance", attendance)
    assert value(seen_by(place.alice), "roleml_hub_online") == 1
    attendance.assert_not_called()
    place.alice.overview()
    attendance.assert_called_once()


def test_an_offline_hub_is_reported_once_and_found_again(place, caplog):
    in_a_day = {"broker b:5671": time.time() + 86400}
    collector = HubCollector(partial(visible_overview, place.alice), lambda: in_a_day, DEADLINE_S)
    place.hub.stop()
    for _ in range(2):
        found = collected(collector)
        assert value(found, "roleml_hub_online") == 0
        assert 0 < value(found, "roleml_certificate_remaining_seconds", holder="broker b:5671") <= 86400
        assert len(found) == 2
    assert caplog.text.count("no metrics of the hub: the hub is offline") == 1
    place.start_hub()
    assert value(collected(collector), "roleml_hub_online") == 1


def test_a_certificate_that_can_no_longer_be_read_keeps_its_last_end():
    now = time.time()
    readings = iter([{"broker b:5671": now - 1}, {}, {"broker b:5671": now + 365 * 86400}])
    collector = HubCollector(lambda: Overview("alice"), partial(next, readings), DEADLINE_S)
    for has_expired in (True, True, False):
        found = collected(collector)
        assert (
            value(found, "roleml_certificate_remaining_seconds", holder="broker b:5671") < 0
        ) == has_expired
        assert bool(by_label(found, "roleml_hub_problem", "code")) == has_expired


def test_scrapes_end_while_the_broker_is_silent_and_share_one_question():
    answered = threading.Event()
    question = Mock(side_effect=lambda: answered.wait() and Overview("alice"))
    collector = HubCollector(question, lambda: answered.wait() and {}, 0.05)
    try:
        for _ in range(3):
            assert collected(collector) == {("roleml_hub_online", frozenset()): 0}
        wait_until(lambda: question.called)
        question.assert_called_once()
    finally:
        answered.set()
    wait_until(lambda: value(collected(collector), "roleml_hub_online") == 1)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("prometheus missing.invitation", "missing.invitation"),
        ("prometheus a.invitation --broker amqp://127.0.0.1:1", "an invitation names its broker"),
        ("top a.invitation", "use 'roleml status' or 'roleml ui'"),
        ("top --broker a.invitation", "use 'roleml status' or 'roleml ui'"),
    ],
)
def test_a_misplaced_invitation_is_explained(tmp_path, monkeypatch, capsys, words, error):
    monkeypatch.chdir(tmp_path)
    assert main(words.split()) == 2
    assert error in " ".join(capsys.readouterr().err.split())


@pytest.fixture
def world(broker_node, broker_vhost, tmp_path):
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south"]) as world:
        yield world


@pytest.mark.broker
@pytest.mark.extra
def test_the_exporter_takes_each_login_that_status_takes(world):
    def exporter(*words, **variables):
        options = ["--port", "0", "--timeout", "50"]
        program = Program(world.folder, "roleml", "prometheus", *words, *options, **variables)
        return world.enter_context(program)

    file = invitation_of(world, ADMIN)
    early = exporter(file)
    url = early.line_with("/metrics")
    assert value(scrape(url), "roleml_hub_online") == 0
    world.start_all(HUB, "north")
    assert by_label(scrape(url), "roleml_hub_site_online", "site") == {"north": 1, "south": 0}
    others = [
        exporter("--broker", file),
        exporter(ROLEML_INVITATION=file),
        exporter("--broker", world.urls["alice"]),
    ]
    for other in others:
        assert scrape(other.line_with("/metrics")) == scrape(url)
    of_hub = exporter(invitation_of(world, HUB))
    assert of_hub.end() == 2
    assert "name the invitation of an admin" in of_hub.text
    early.terminate()
    assert early.end() == 143


@pytest.mark.broker
@pytest.mark.extra
def test_the_exporter_ends_with_its_login_so_that_a_service_manager_restarts_it(broker_node, tmp_path):
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["north"]) as world:
        words = ["prometheus", invitation_of(world, "alice"), "--port", "0"]
        exporter = world.enter_context(Program(tmp_path, "roleml", *words))
        exporter.line_with("/metrics")
        broker_node.delete_user(f"{vhost}.alice")
        broker_node.add_user(f"{vhost}.alice", "a new password")
        assert exporter.end() == 2
        assert "the broker has ended the login of alice" in " ".join(exporter.text.split())
