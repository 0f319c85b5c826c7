"""The alert rules of examples/prometheus, with Prometheus' own programs."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.parse
import urllib.request

import pytest
import yaml

from roleml.cli.prometheus.hub_collector import HubCollector
from roleml.hub.common.messages import Overview
from tests.cli.test_prometheus_hub import invitation_of
from tests.hub.world import ADMIN, study, world_on, write
from tests.programs import ROOT, Program

pytestmark = [pytest.mark.posix, pytest.mark.extra]

RULES = ROOT / "examples/prometheus/alerts.yaml"
RUN = 'run="7", owner="alice", name="heart"'
DAY_S = 86400
SILENT = "The hub does not answer."
#: For each alert: series with a value for each minute, and the summaries of its alerts at some minutes.
CASES = {
    "a hub that is away for long": (
        "RoleMLHubOffline",
        {"roleml_hub_online": "1 0 1 1 0 0 0 0 1"},
        {2: [], 5: [], 6: [SILENT], 8: []},
    ),
    "an exporter that is gone": (
        "RoleMLHubOffline",
        {"roleml_hub_online": "1 1 stale"},
        {3: [], 4: [SILENT], 61: [SILENT], 62: [SILENT], 200: [SILENT]},
    ),
    "one dead exporter of two": (
        "RoleMLHubOffline",
        {
            'roleml_hub_online{job="one"}': "1x300",
            'up{job="one"}': "1x300",
            'roleml_hub_online{job="two"}': "1 1 stale _x290 1",
            'up{job="two"}': "1 1 0x290 1",
            'up{job="not a hub"}': "0x300",
        },
        {3: [], 4: [SILENT], 292: [SILENT], 293: []},
    ),
    "an exporter that has never answered": (
        "RoleMLHubOffline",
        {'roleml_hub_online{job="roleml", instance="a"}': "1x9", 'up{job="roleml", instance="b"}': "0x9"},
        {1: [], 2: [SILENT]},
    ),
    "an exporter that Prometheus no longer lists": (
        "RoleMLHubOffline",
        {'roleml_hub_online{job="one"}': "1x90", 'roleml_hub_online{job="two"}': "1 1 stale"},
        {3: [], 4: [SILENT], 59: [SILENT], 62: []},
    ),
    "an exporter that has moved": (
        "RoleMLHubOffline",
        {
            'roleml_hub_online{job="one", instance="a"}': "1 1 stale",
            'roleml_hub_online{job="one", instance="b"}': "_ _ 1x30",
        },
        {4: [], 30: []},
    ),
    "problems of each level, and a code of a later release": (
        "RoleMLProblem",
        {
            'roleml_hub_problem{code="site-paused", site="north"}': "_ 2x7 stale",
            'roleml_hub_problem{code="run-not-started", run="7"}': "_ 2x7 stale",
            'roleml_hub_problem{code="later"}': "_ 2x7 stale",
            'roleml_hub_problem{code="approval-pending", site="north", run="8"}': "1x9",
            'roleml_hub_problem{code="site-paused", site="brief"}': "_ 2x3 stale",
        },
        {
            5: [],
            6: [
                "The site north has the problem site-paused.",
                "Run 7 has the problem run-not-started.",
                "The study has the problem later.",
            ],
            9: [],
        },
    ),
    "a hub that is paused for long": (
        "RoleMLHubPaused",
        {'roleml_hub_problem{code="hub-paused"}': "_ 2x7 stale"},
        {5: [], 6: ["The hub has paused its runs."], 9: []},
    ),
    "one site of three": (
        "RoleMLSiteOffline",
        {
            'roleml_hub_site_online{site="north"}': "1 0x7 1",
            'roleml_hub_site_joined{site="north"}': "1x9",
            'roleml_hub_site_online{site="south"}': "1x9",
            'roleml_hub_site_joined{site="south"}': "1x9",
            'roleml_hub_site_online{site="invited"}': "0x9",
            'roleml_hub_site_joined{site="invited"}': "0x9",
            'roleml_hub_sites{state="offline"}': "0 1x7 0",
        },
        {5: [], 6: ["The site north is offline."], 9: []},
    ),
    "a large fleet beside a small one": (
        "RoleMLSiteOffline",
        {
            'roleml_hub_sites{state="offline", instance="large"}': "0 12x7 0",
            'roleml_hub_sites{state="free", instance="large"}': "2000x9",
            'roleml_hub_site_online{site="north", instance="small"}': "1x9",
        },
        {5: [], 6: ["Offline sites: 12."], 9: []},
    ),
    "a stalled run with a failed scrape an hour ago": (
        "RoleMLRunStalled",
        {f"roleml_hub_run_rounds_done{{{RUN}}}": "3x19 stale _x9 3x90"},
        {minute: ["Run 7 of alice makes no progress."] for minute in range(65, 100)},
    ),
    "a run without a new round": (
        "RoleMLRunStalled",
        {
            f"roleml_hub_run_rounds_done{{{RUN}}}": "0+1x9 10x70 11",
            f"roleml_hub_run_hanging{{{RUN}}}": "0x81",
        },
        {74: [], 75: ["Run 7 of alice makes no progress."], 81: []},
    ),
    "a run that hangs": (
        "RoleMLRunStalled",
        {f"roleml_hub_run_rounds_done{{{RUN}}}": "3x9", f"roleml_hub_run_hanging{{{RUN}}}": "0 1x7 0"},
        {5: [], 6: ["Run 7 of alice makes no progress."], 9: []},
    ),
    "a run at a hub outside its hours": (
        "RoleMLRunStalled",
        {f"roleml_hub_run_rounds_done{{{RUN}}}": "3x99", "roleml_hub_paused": "0x9 1x90"},
        {99: []},
    ),
    "a run that goes on after its hub's hours, and then stalls": (
        "RoleMLRunStalled",
        {f"roleml_hub_run_rounds_done{{{RUN}}}": "3x169 4x99", "roleml_hub_paused": "0x29 1x119 0x120"},
        {140: [], 157: [], 169: [], 234: [], 235: ["Run 7 of alice makes no progress."]},
    ),
    "a run that stays stuck after its site's hours, beside one whose sites have worked": (
        "RoleMLRunStalled",
        {
            f"roleml_hub_run_rounds_done{{{RUN}}}": "3x220",
            f"roleml_hub_run_paused{{{RUN}}}": "0x29 1x119 0x70",
            'roleml_hub_run_rounds_done{run="8", owner="bob", name="lung"}': "3x150 stale",
            'roleml_hub_run_paused{run="8", owner="bob", name="lung"}': "0x150 stale",
        },
        {
            140: ["Run 8 of bob makes no progress."],
            157: [],
            210: [],
            215: ["Run 7 of alice makes no progress."],
        },
    ),
    "a run that has ended": (
        "RoleMLRunStalled",
        {f"roleml_hub_run_rounds_done{{{RUN}}}": "0+1x9 stale"},
        {75: []},
    ),
    "a failure": (
        "RoleMLRunFailed",
        {f"roleml_hub_last_failure_timestamp_seconds{{{RUN}}}": "_ _ 100x70"},
        {1: [], 2: ["Run 7 of alice has failed or was refused."], 62: []},
    ),
    "the certificate of the broker": (
        "RoleMLCertificateExpiring",
        {'roleml_certificate_remaining_seconds{holder="broker b:5671"}': f"{15 * DAY_S} {13 * DAY_S}"},
        {0: [], 1: ["The certificate of broker b:5671 expires soon, or has expired."]},
    ),
    "the certificate of an authority": (
        "RoleMLCertificateExpiring",
        {'roleml_certificate_remaining_seconds{holder="authority ca.pem"}': f"{91 * DAY_S} {89 * DAY_S}"},
        {0: [], 1: ["The certificate of authority ca.pem expires soon, or has expired."]},
    ),
}


def installed(program):
    return shutil.which(program) or pytest.fail(f"{program} is missing: make prometheus", pytrace=False)


def promtool(*words):
    done = subprocess.run([installed("promtool"), *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def rules():
    (group,) = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    return group["rules"]


def check_queries(folder, series, checks, rule_file=RULES):
    """Let promtool evaluate the rules. Each check has a query, a minute, and the labels of its results."""
    queries = [
        {
            "expr": query,
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": each, "value": 1} for each in found],
        }
        for query, minute, found in checks
    ]
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": queries}
    promtool("test", "rules", write(folder / "test.yaml", {"rule_files": [str(rule_file)], "tests": [test]}))


def test_the_rules_are_valid_and_each_has_a_case():
    promtool("check", "rules", RULES)
    assert {rule["alert"] for rule in rules() if "alert" in rule} == {alert for alert, _, _ in CASES.values()}


def test_the_rules_name_only_metrics_that_the_exporter_has():
    exported = {family.name for family in HubCollector(lambda: Overview("alice"), dict, 60).collect()}
    assert set(re.findall(r"roleml_\w+", RULES.read_text(encoding="utf-8"))) <= exported


@pytest.mark.parametrize("case", CASES)
def test_an_alert_begins_and_ends_in_time(tmp_path, case):
    alert, series, summaries = CASES[case]
    changed = rules()
    (rule,) = [each for each in changed if each.get("alert") == alert]
    # promtool compares all labels of an alert. A label with its summary lets a query check only that.
    rule["labels"] |= {"summary": rule["annotations"]["summary"]}
    file = write(tmp_path / "rules.yaml", {"groups": [{"name": "test", "rules": changed}]})
    query = f'sum by (summary) (ALERTS{{alertname="{alert}", alertstate="firing"}})'
    checks = [
        (query, minute, [f'{{summary="{text}"}}' for text in texts]) for minute, texts in summaries.items()
    ]
    check_queries(tmp_path, series, checks, file)


def test_the_held_alert_of_a_large_fleet_names_no_wrong_count(tmp_path):
    series = {'roleml_hub_sites{state="offline"}': "12x7 stale", "roleml_hub_online": "1x7 0"}
    (rule,) = [each for each in rules() if each.get("alert") == "RoleMLSiteOffline"]
    alert = {
        "exp_labels": {"state": "offline", **rule["labels"]},
        "exp_annotations": {**rule["annotations"], "summary": "Some sites are offline."},
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [{"eval_time": "8m", "alertname": rule["alert"], "exp_alerts": [alert]}],
    }
    promtool("test", "rules", write(tmp_path / "test.yaml", {"rule_files": [str(RULES)], "tests": [test]}))


class Prometheus:
    """A Prometheus on a free port that scrapes one exporter each second. Its alerts fire after a second."""

    def __init__(self, world, metrics_url):
        folder = world.folder / "prometheus"
        folder.mkdir()
        hasty = [rule | {"for": "1s"} if "alert" in rule else rule for rule in rules()]
        write(folder / "alerts.yaml", {"groups": [{"name": "test", "rules": hasty}]})
        target = urllib.parse.urlsplit(metrics_url).netloc
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{"job_name": "roleml", "static_configs": [{"targets": [target]}]}],
        }
        command = [
            installed("prometheus"),
            f"--config.file={write(folder / 'prometheus.yaml', config)}",
            f"--storage.tsdb.path={folder / 'data'}",
            "--web.listen-address=127.0.0.1:0",
        ]
        log = folder / "log"
        with log.open("wb") as file:
            process = world.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
        world.callback(process.kill)
        words = ("Listening on", "ready to receive")
        world.until(lambda: process.poll() is not None or all(each in log.read_text() for each in words))
        assert process.poll() is None, log.read_text()
        self._address = re.search(r'Listening on" .*address=(\S+)', log.read_text())[1]

    def query(self, expression):
        """Return the labels and the value of each series."""
        url = f"http://{self._address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
            found = json.load(response)["data"]["result"]
        return [(each["metric"], float(each["value"][1])) for each in found]

    def firing(self):
        """Return the name and the site of each firing alert."""
        alerts = self.query('ALERTS{alertstate="firing"}')
        return [(labels["alertname"], labels.get("site")) for labels, _ in alerts]


@pytest.mark.long
@pytest.mark.broker
@pytest.mark.cold_starts
def test_prometheus_follows_a_run_and_alerts_while_a_site_or_the_hub_is_dead(
    broker_node, broker_vhost, tmp_path
):
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south"]) as world:
        world.start_all("hub", "north", "south")
        exporter = Program(tmp_path, "roleml", "prometheus", invitation_of(world, ADMIN), "--port", "0")
        prometheus = Prometheus(world, world.enter_context(exporter).line_with("/metrics"))
        file = study(tmp_path, "heart", 2)
        number = world.held(file)
        run = f'{{run="{number}", owner="alice"}}'
        world.until(lambda: prometheus.query(f"roleml_hub_run_rounds_done{run} == 2"))

        def has_the_hubs_scores():  # a scrape that is late leaves a gap
            found = prometheus.query(f"roleml_hub_run_score{run}")
            scores = {labels["metric"]: score for labels, score in found}
            return scores and scores == world.client().view(number).metrics

        world.until(has_the_hubs_scores)
        world.until(lambda: not prometheus.firing())

        world.end("south")
        world.until(lambda: ("RoleMLSiteOffline", "south") in prometheus.firing())
        assert ("RoleMLSiteOffline", "north") not in prometheus.firing()
        world.start_all("south")
        world.until(lambda: prometheus.query("roleml_hub_sites_online == 2") and not prometheus.firing())

        file.with_suffix(".gate").unlink()
        assert world.ended(number).state == "finished"
        world.until(lambda: prometheus.query('roleml_hub_runs{state="finished"} == 1'))
        assert not prometheus.query(run)

        with (tmp_path / "south.yaml").open("a") as rules_of_south:
            rules_of_south.write("min_count: 5\nmin_count: 10\n")
        world.until(lambda: prometheus.firing() == [("RoleMLProblem", "south")])
        assert world.command(ADMIN, "status", "--strict").end() == 1

        world.end("hub")
        world.until(
            lambda: set(prometheus.firing()) == {("RoleMLHubOffline", None), ("RoleMLProblem", "south")}
        )
        world.configure("south")
        world.start_all("hub")
        world.until(lambda: prometheus.query("roleml_hub_sites_online == 2") and not prometheus.firing())

        assert world.ended(world.submit(file, signed=False)).state == "refused"
        world.until(lambda: prometheus.firing() == [("RoleMLRunFailed", None)])
