"""Each problem of a hub in `status --strict`, in `devices --attention`, in the metrics and in the alerts."""

from __future__ import annotations

import json
import ssl
import time
from contextlib import nullcontext, suppress
from dataclasses import replace
from socketserver import BaseRequestHandler, ThreadingTCPServer
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from roleml.cli.main import main
from roleml.cli.prometheus.hub_collector import HubCollector
from roleml.hub.common.health import Code, hub_problems
from roleml.hub.common.messages import (
    READINGS_LOST,
    TIME_IS_UP,
    Activity,
    DataProblem,
    DeviceView,
    Overview,
    RunView,
    SiteFailure,
    SiteModel,
    SiteTraining,
)
from roleml.hub.common.submission import Study, Submission
from roleml.messaging.rabbitmq.admin.tls import certificate_ends
from roleml.messaging.rabbitmq.private import authority, endpoint
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.actors import DEADLINE_S, wait_until
from tests.cli.test_prometheus_hub import collected
from tests.examples.test_alerts import check_queries
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_site_history import begin
from tests.programs import ROOT
from tests.proxy import serving

pytestmark = [pytest.mark.posix, pytest.mark.extra, pytest.mark.system]

place = test_role.place

NORTH = DeviceView("north", "free")
AT_NORTH = {"site": "north"}
ERROR = SiteFailure(7, 0.0, "it has no column heat")
REFUSAL = SiteFailure(9, 0.0, "it has no data", is_refusal=True)
MISSED = "it has not started within 60 min, since other runs come first"
TARGET = 'job="study",instance="exporter"'
FIRING = 'sum by (alertname) (ALERTS{alertstate="firing"})'


def run(number=7, state="finished", owner="alice", name="heart", **fields):
    """Return a run at the site north. Its `ended` counts from the present."""
    return RunView(number, owner, name, state, **{"hosts": {"c1": "north"}, "ended": -60} | fields)


def study(*runs, paused="", **of_north):
    return Overview("carol", list(runs), [replace(NORTH, **of_north)], paused=paused)


class Case(NamedTuple):
    overview: Overview
    #: the labels of its series beside the code
    labels: dict[str, str]
    fails_strict: bool
    needs_attention: bool
    alert: str | None
    certificate_days: float = 365


#: The verdicts of `--strict` and `--attention` are those of 1.4.0.
CASES = {
    "hub-paused": Case(study(paused="its disk is full"), {}, True, False, "RoleMLHubPaused"),
    "certificate-expiring": Case(study(), {}, True, False, "RoleMLCertificateExpiring", certificate_days=13),
    "run-hanging": Case(
        study(run(state="running", hanging=["north"])), {"run": "7"}, True, False, "RoleMLRunStalled"
    ),
    "run-failed": Case(study(run(state="failed")), {"run": "7"}, False, False, "RoleMLRunFailed"),
    "run-not-started": Case(
        study(run(state="stopped", reason=MISSED)), {"run": "7"}, False, False, "RoleMLProblem"
    ),
    "site-offline": Case(study(state="offline"), AT_NORTH, True, True, "RoleMLSiteOffline"),
    "site-paused": Case(
        study(state="paused", detail="a duplicate key"), AT_NORTH, True, True, "RoleMLProblem"
    ),
    "site-failing": Case(
        study(run(failures={"north": ERROR.reason}), last_failure=replace(REFUSAL, is_resolved=True)),
        AT_NORTH,
        False,
        False,
        "RoleMLProblem",
    ),
    "unresolved-failure": Case(study(run(9), last_failure=REFUSAL), AT_NORTH, False, True, None),
    "site-not-joined": Case(Overview("carol", invited=["north"]), AT_NORTH, False, True, None),
    "model-missing": Case(
        study(models=[SiteModel("alice", "wear", 3, 5, "pending")]), AT_NORTH, False, True, None
    ),
    "data-problem": Case(
        study(data_problems=[DataProblem(READINGS_LOST, "alice", ["heat"], 7)]), AT_NORTH, False, True, None
    ),
    "old-version": Case(study(version="1.5.0"), AT_NORTH, False, True, None),
    "key-not-accepted": Case(study(unaccepted_keys=["south"]), AT_NORTH, False, True, None),
    "key-rule-differs": Case(study(has_other_key_rule=True), AT_NORTH, False, True, None),
    "approval-pending": Case(
        study(run(state="queued"), unapproved_runs=[7]), {**AT_NORTH, "run": "7"}, False, True, None
    ),
}
ALERTING = [code for code, case in CASES.items() if case.alert]


def at_present(overview):
    """Turn the times of a `study` into seconds since 1970."""
    return replace(overview, runs=[replace(each, ended=time.time() + each.ended) for each in overview.runs])


def ending_in(days):
    return {"broker b:5671": time.time() + days * 86400}


def scraped(overview, certificates):
    return collected(HubCollector(lambda: overview, lambda: certificates, DEADLINE_S))


def problem_levels(found):
    return [(dict(labels), level) for (name, labels), level in found.items() if name == "roleml_hub_problem"]


def series_of(found, values="{0}x30"):
    """Return promtool's series for a scrape. Its clock begins at 0."""
    series = {}
    for (name, labels), number in found.items():
        shifted = number - time.time() if name.endswith("timestamp_seconds") else number
        pairs = "".join(f",{key}={json.dumps(text)}" for key, text in labels)
        series[f"{name}{{{TARGET}{pairs}}}"] = values.format(f"{shifted:f}")
    return series


def series_over_time(timeline):
    """Return promtool's series for one scrape each minute. An empty scrape has failed."""
    scrapes = [series_of(found, "{0}") for found in timeline]
    names = {name for scrape in scrapes for name in scrape}
    series = {name: " ".join(scrape.get(name, "stale") for scrape in scrapes) for name in names}
    return series | {f"up{{{TARGET}}}": " ".join("1" if scrape else "0" for scrape in scrapes)}


def named(*alerts):
    return [f'{{alertname="{alert}"}}' for alert in alerts if alert]


@pytest.fixture
def verdicts(monkeypatch, capsys):
    """A function that returns whether `status --strict` fails, and whether `--attention` lists a site."""

    def ask(overview, certificates):
        client = SimpleNamespace(overview=lambda: overview)
        monkeypatch.setattr("roleml.cli.hub.submitted.connected", lambda _: nullcontext(client))
        monkeypatch.setattr("roleml.cli.status.command.chosen_invitation", lambda _: "carol.invitation")
        monkeypatch.setattr("roleml.cli.status.command.overview_for", lambda *_: overview)
        monkeypatch.setattr("roleml.cli.status.command.certificates_of", lambda *_: certificates)
        exit_code = main(["status", "--strict"])
        assert capsys.readouterr().err.count("--strict fails, because:\n  ") == exit_code
        assert main(["devices", "--attention"]) == 0
        return exit_code == 1, "1 of 1 site needs attention" in capsys.readouterr().out

    return ask


def test_each_code_has_a_case():
    assert CASES.keys() == {code.label for code in Code}


@pytest.mark.parametrize("code", CASES)
def test_the_manual_states_the_effects_of_each_code(code):
    page = (ROOT / "docs/reference/metrics.md").read_text(encoding="utf-8")
    rows = [[cell.strip(" `") for cell in line.split("|")[1:-1]] for line in page.splitlines()]
    (row,) = [row for row in rows if row and code in row[0].split("`, `")]
    fails_strict, needs_attention, alert = row[2:]
    assert (fails_strict == "yes", needs_attention == "yes", alert or None) == CASES[code][2:5]


@pytest.mark.first_rows(6)
@pytest.mark.parametrize("code", CASES)
def test_the_commands_the_metric_and_the_alert_agree(tmp_path, verdicts, code):
    case = CASES[code]
    overview = at_present(case.overview)
    certificates = ending_in(case.certificate_days)
    assert verdicts(overview, certificates) == (case.fails_strict, case.needs_attention)
    found = scraped(overview, certificates)
    assert problem_levels(found) == [({"code": code, **case.labels}, 2 if case.alert else 1)]
    assert found["roleml_hub_sites_needing_attention", frozenset()] == case.needs_attention
    check_queries(tmp_path, series_of(found), [(FIRING, 30, named(case.alert))])


@pytest.mark.parametrize(
    "overview",
    [
        study(run()),
        study(paused="it works sat-sun", state="paused", detail="it works sat-sun"),
        study(run(state="stopped", reason="by alice")),
        study(run(state="stopped", reason="it has reached its limit of 60 min")),
        study(run(state="stopped", reason=MISSED, ended=-3601)),
        study(run(state="failed", ended=-3601)),
        study(run(failures={"north": ERROR.reason}), last_failure=replace(ERROR, is_resolved=True)),
    ],
)
def test_a_healthy_study_has_no_problem(tmp_path, verdicts, overview):
    overview = at_present(overview)
    assert verdicts(overview, ending_in(15)) == (False, False)
    found = scraped(overview, ending_in(15))
    assert problem_levels(found) == []
    check_queries(tmp_path, series_of(found), [(FIRING, 0, []), (FIRING, 30, [])])


@pytest.mark.parametrize("code", ALERTING)
@pytest.mark.parametrize(("silent", "minutes"), [("exporter", 1), ("exporter", 70), ("hub", 1), ("hub", 70)])
def test_an_alert_holds_until_the_hub_says_that_the_problem_is_over(tmp_path, code, silent, minutes):
    case = CASES[code]
    certificates = ending_in(case.certificate_days)
    sick = scraped(at_present(case.overview), certificates)
    gap = {}
    if silent == "hub":
        gap = {key: number for key, number in sick.items() if key[0].startswith("roleml_certificate")}
        gap["roleml_hub_online", frozenset()] = 0
    healthy = scraped(study(), ending_in(365))
    timeline = [sick] * 10 + [gap] * minutes + [sick] * 9 * (minutes == 1) + [healthy]
    series = series_over_time(timeline)

    last = len(timeline) - 1
    query = f'sum by (alertname) (ALERTS{{alertname="{case.alert}", alertstate="firing"}})'
    checks = [(query, minute, named(case.alert)) for minute in range(9, last)]
    check_queries(tmp_path, series, [*checks, (FIRING, last, [])])


def test_the_alert_of_a_paused_site_holds_while_a_restarted_hub_takes_it_for_offline(tmp_path):
    paused, offline = (CASES[code].overview for code in ("site-paused", "site-offline"))
    scrapes = [scraped(each, {}) for each in (paused, offline, study())]
    series = series_over_time([scrapes[0]] * 10 + [scrapes[1]] + [scrapes[0]] * 9 + [scrapes[2]])
    checks = [(FIRING, minute, named("RoleMLProblem")) for minute in range(9, 20)]
    check_queries(tmp_path, series, [*checks, (FIRING, 20, [])])


def test_a_brief_problem_raises_no_alert_when_the_hub_falls_silent(tmp_path):
    sick = scraped(study(paused="its disk is full", state="offline"), {})
    series = series_over_time([sick] + [{}] * 30)
    check_queries(tmp_path, series, [(FIRING, minute, named("RoleMLHubOffline")) for minute in (5, 6, 30)])


def test_frequent_failed_scrapes_do_not_keep_an_alert_from_firing(tmp_path):
    offline = scraped(CASES["site-offline"].overview, {})
    series = series_over_time([offline, offline, {}] * 4)
    check_queries(tmp_path, series, [(FIRING, minute, named("RoleMLSiteOffline")) for minute in range(5, 12)])


FAILED = run(failures={"north": ERROR.reason})


@pytest.mark.parametrize(
    ("overview", "is_failing"),
    [
        (study(run(state="running", failures=FAILED.failures), last_failure=ERROR), True),
        (study(run(refusals={"north": "its process has died"}), last_failure=ERROR), True),
        (study(FAILED, run(8, "running"), last_failure=ERROR), True),
        (study(FAILED, run(8, name="heart-schema"), last_failure=ERROR), True),
        (study(FAILED, run(8, owner="bob"), last_failure=ERROR, last_trained=SiteTraining(8, 0.0)), True),
        (study(FAILED, run(8, hosts={"c1": "south"}), last_failure=ERROR), True),
        (study(FAILED, run(9, refusals={"north": REFUSAL.reason}), last_failure=REFUSAL), True),
        (study(FAILED, run(8, name="statistics"), last_failure=ERROR), False),
        (study(FAILED, run(8, hosts={}), last_failure=REFUSAL, last_trained=SiteTraining(8, 0.0)), False),
        (study(replace(FAILED, state="failed"), last_failure=ERROR), False),
        (study(replace(FAILED, state="stopped"), last_failure=ERROR), False),
        (study(replace(FAILED, state="stopped", present=2), last_failure=ERROR), True),
        (study(run(), last_failure=ERROR), False),  # it has recovered during the run
        (study(replace(FAILED, ended=-6 * 86400), last_failure=ERROR), True),
        (study(replace(FAILED, ended=-8 * 86400), last_failure=ERROR), False),
        (
            study(
                run(refusals={"north": TIME_IS_UP}),
                last_failure=replace(ERROR, reason=f"{TIME_IS_UP} after 60 s"),
            ),
            False,
        ),
        (study(last_failure=ERROR), False),
    ],
)
def test_a_site_is_failing_until_it_recovers_for_the_same_user(overview, is_failing):
    codes = {problem.code for problem in hub_problems(overview, {}, 0.0) if problem.site}
    assert codes - {Code.SITE_FAILING} == {Code.UNRESOLVED_FAILURE}
    assert (Code.SITE_FAILING in codes) == is_failing


def problems_seen_by(user):
    return problem_levels(scraped(user.overview(), {}))


def test_only_its_submitter_and_an_admin_learn_that_a_site_has_failed_in_a_finished_run(place):
    token = begin(place, place.alice).token
    place.check_in(place.north, parts={token: Activity("running", failure=ERROR.reason)})
    place.check_in(place.hub.roles["machine"], parts={token: Activity("finished")})
    wait_until(lambda: place.alice.view(1).state == "finished")
    place.restart()
    place.check_in(place.north)
    expected = [({"code": "site-failing", **AT_NORTH}, 2), ({"code": "unresolved-failure", **AT_NORTH}, 1)]
    assert [problems_seen_by(user) for user in (place.alice, place.carol, place.bob)] == [
        expected,
        expected,
        [],
    ]


def test_a_wait_for_approval_alerts_only_once_start_within_s_has_stopped_the_run(place, monkeypatch):
    config = {**test_role.CONFIG, "fleet": {"start_within_s": 600}}
    place.alice.submit(Submission.of(Study("study", config, ["c1"])))
    place.accept()
    (queued,) = place.check_in(place.north).runs
    place.check_in(place.north, unapproved=[queued.token])
    assert problems_seen_by(place.alice) == [({"code": "approval-pending", "site": "north", "run": "1"}, 1)]

    place.hub.roles["hub"]._hub.schedule.tickets[1].submitted -= 601
    wait_until(lambda: place.alice.view(1).state == "stopped")
    assert problems_seen_by(place.alice) == [({"code": "run-not-started", "run": "1"}, 2)]
    assert problems_seen_by(place.bob) == []
    assert hub_problems(place.alice.overview(), {}, time.time() + 3601) == []


@pytest.mark.parametrize("expired", ["CERTIFICATE_DAYS", "AUTHORITY_DAYS"])
def test_an_expired_certificate_keeps_its_metric_and_its_alert(tmp_path, monkeypatch, expired):
    monkeypatch.setattr(authority, expired, -0.5)
    authority.issue_certificate(tmp_path, ["127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / endpoint.CERTIFICATE, tmp_path / endpoint.CERTIFICATE_KEY)

    class Handshake(BaseRequestHandler):
        def handle(self):
            with suppress(OSError):
                context.wrap_socket(self.request, server_side=True).close()

    with serving(ThreadingTCPServer(("127.0.0.1", 0), Handshake)) as server:
        node = f"127.0.0.1:{server.server_address[1]}"
        url = f"amqps://bob:secret@{node}/app?cafile={tmp_path / endpoint.AUTHORITY}"
        ends = certificate_ends(BrokerURL.parse(url, "bob"))
        assert certificate_ends(BrokerURL.parse(f"{url}&server_name=other", "bob")).keys() < ends.keys()
    assert f"broker {node}" in ends
    assert min(ends.values()) == pytest.approx(time.time() - 43200, abs=3600)
    check_queries(
        tmp_path, series_of(scraped(study(), ends)), [(FIRING, 30, named("RoleMLCertificateExpiring"))]
    )
