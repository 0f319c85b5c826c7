"""An owner reads, trusts, tries and approves runs, at a site whose hub is a list of orders."""

from __future__ import annotations

import re
from dataclasses import asdict, replace
from html import unescape
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml

from roleml.cli.main import main
from roleml.hub.at_site.device import Device
from roleml.hub.at_user.obstacles import expected_obstacles
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.reader_format import survey_submission
from roleml.hub.common.messages import Assignment, DeviceView, Orders
from roleml.hub.common.signatures import public_key
from roleml.hub.common.status_text import ALSO
from roleml.hub.site_rules.description import describe_site
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.servers import OwnerPageServer
from roleml.shared.shell import split_command
from tests.hub.sites import network_run, schema, statistics, trees, write_tables
from tests.hub.test_commands import ask
from tests.proxy import serving

pytestmark = pytest.mark.one_try("privacy")

READER = """\
import numpy as np

def read(path):  # <b>\N{RIGHT-TO-LEFT OVERRIDE}
    rows = [line.split(",") for line in open(path).read().splitlines()[1:]]
    ages = [float(row[1]) for row in rows]
    return np.array(ages)[:, None], np.array([row[5] for row in rows])
"""
WITH_READER = network_run(
    reader="owners_reader.read", schema={"task": "classification", "classes": ["no", "yes"], "shape": [1]}
)


class Site:
    """The site north, in the current folder."""

    def __init__(self, **rules: Any) -> None:
        own = {"name": "north", "folder": "north", "data": {"patients": "north.csv"}}
        self.settings = read_settings(DeviceSettings, None, **own, **rules)
        self.record = SiteRecord(Path("north"))
        self.supervisor = Mock(paused=str, activities=dict, sending=dict, crashes={})
        self.device = Device(lambda: self.settings, self.supervisor, record=self.record)
        self.device.call = self._answer
        self.runs, self.packed, self.told = {}, {}, {}

    def _answer(self, _: Any, channel: str, args: Any) -> Any:
        if channel == "read-submission":
            packed = self.packed[args["digest"]]
            return packed and {"piece": packed[args["offset"] :], "total": len(packed)}
        self.told = args["told"]
        return asdict(Orders(list(self.runs.values())))

    def offer(
        self, study: Any, sites: str = "north south", *, signed: bool = False, purpose: str = ""
    ) -> str | None:
        """Queue a run, and return the verdict."""
        Path("study.yaml").write_text(yaml.safe_dump(study))
        key = Path("keys/alice.key") if signed else None
        token = str(len(self.runs) + 1)
        self.packed[token] = Draft.read(Path("study.yaml"), key, {}, {}, purpose).submission().pack()
        self.runs[token] = Assignment(int(token), "alice", token, candidates=sites.split(), digest=token)
        return self.check_in()["verdicts"].get(token)

    def check_in(self) -> dict[str, Any]:
        for _ in range(2):
            self.device._check_in()
        self.device._store_for_trials(self.told["unapproved"])
        return self.told

    def begins(self, token: str) -> bool:
        self.runs[token] = replace(self.runs[token], hosts={"north": "north", "south": "south"})
        self.check_in()
        return token in [run.token for run, _ in self.supervisor.want.call_args.args[0]]


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_tables(tmp_path)
    Path("north").mkdir()
    Path("owners_reader.py").write_text(READER, encoding="utf-8")
    public_key(Path("keys"), "alice")


def test_the_owner_reads_model_rounds_sites_and_purpose(capsys: pytest.CaptureFixture[str]) -> None:
    site = Site(approve=True)
    site.offer(network_run(rounds=777), "north south west", purpose="<i>Sepsis\x1b[2J\n    rounds 1")
    site.offer(trees(rounds=12), "north south west")
    main(["runs", "north"])
    shown = re.sub(" +", " ", capsys.readouterr().out)
    for line in (
        'purpose "<i>Sepsis\\x1b[2J rounds 1" (the submitter\'s words)',
        "submitter alice (according to the hub)",
        "model mlp\n rounds 777 (according to the hub)\n other sites south, west (according to the hub)",
        "model trees\n rounds 12",
    ):
        assert line in shown
    assert "attention" not in shown
    site.runs["2"] = replace(site.runs["2"], candidates=["north", "south"])
    site.check_in()
    with serving(OwnerPageServer(site.record)) as pages:
        page = ask(pages, "")[2].decode()
    assert "unlike run 1 on the same data, this run is without west" in page
    assert "&lt;i&gt;Sepsis" in page


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_the_owner_reads_each_of_very_many_columns(
    capsys: pytest.CaptureFixture[str], flags: list[str]
) -> None:
    names = [f"expression_of_gene_{number:03}" for number in range(700)]
    (age,) = schema()["inputs"]
    wide = {**schema(), "inputs": [{**age, "name": name} for name in names], "shape": [len(names)]}
    Site(approve=True).offer(network_run(schema=wide))
    main(["runs", "north", *flags])
    assert set(re.findall(r"expression_of_gene_\d+", capsys.readouterr().out)) == set(names)


@pytest.mark.parametrize("approve", [True, False])
def test_code_runs_only_after_both_trust_and_approval_and_only_that_code(approve: bool) -> None:
    site = Site(approve=approve, ask_to_trust=True)
    assert site.offer(WITH_READER, signed=True) is None
    for decision in (["--approve", "1"], ["--try", "1"], ["--trust", "0" * 64], ["--trust", ""]):
        assert main(["runs", "north", *decision]) == 2
    assert main(["runs", "north", "--approve", "1", "--trust", site.record.find("1").use.code_digest]) == 2
    site.record._add_event("approved", site.record.find("1"))  # as the command of an earlier version does
    assert not site.begins("1")
    with serving(OwnerPageServer(site.record)) as pages:
        page = ask(pages, "runs/1/code")[2].decode()
        assert "full permissions of this site" in page
        assert "   3  def read(path):  # &lt;b&gt;\\u202e" in page
        action = "runs/1/" + unescape(re.search('action="(trust.*?)"', page)[1])
        ask(pages, action)
        assert site.record.find("1").needs_trust
        ask(pages, action, "POST")
    assert not site.begins("1")
    assert main(["runs", "north", "--approve", "1"]) == 0
    assert site.begins("1")
    site.offer(WITH_READER, signed=True)
    assert site.record.find("2").needs_trust
    site.settings = replace(site.settings, ask_to_trust=False)
    assert not site.begins("1")


def test_the_owner_reads_how_a_repeated_run_relates_to_the_failed_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    site = Site(ask_to_trust=True)
    site.offer(WITH_READER, signed=True)
    site.record.trust(site.record.find("1").use.code_digest)
    site.record.approve("1")
    assert site.begins("1")
    site.record.count(site.runs["1"], 0, "OSError")
    site.offer(WITH_READER, signed=True)
    del site.runs["1"]
    site.check_in()
    main(["runs", "north"])
    shown = re.sub(" +", " ", capsys.readouterr().out)
    for text in (
        "reason OSError",
        "reader owners_reader.read",
        "these modules in run 1",
        "run 1 on the same data",
    ):
        assert shown.count(text) == 1, text


def test_no_trust_is_offered_without_the_rule_a_signature_or_against_a_known_key() -> None:
    assert "no key of alice" in Site(approve=True).offer(WITH_READER, signed=True)
    assert "not signed" in Site(ask_to_trust=True, signed_only=True).offer(network_run())
    other_key = {"alice": public_key(Path("keys"), "bob")}
    assert "does not match" in Site(ask_to_trust=True, trusts=other_key).offer(WITH_READER, signed=True)


@pytest.mark.slow
@pytest.mark.system
def test_a_trial_shows_its_outcome_only_to_the_owner(capsys: pytest.CaptureFixture[str]) -> None:
    site = Site(ask_to_trust=True, approve=True, min_count=5, requires=[{"secure-sum": {"sites": 3}}])
    site.offer(WITH_READER, signed=True)
    site.offer(statistics(columns=["age"]))
    assert main(["runs", "north", "--trust", site.record.find("1").use.code_digest]) == 0
    before = site.check_in(), site.record.file.read_bytes()
    for number, result in (("1", "trained on one batch, loss"), ("2", "read the columns age")):
        assert main(["runs", "north", "--try", number]) == 0
        assert result in capsys.readouterr().out
    with Path("north.csv").open("a") as file:
        file.write("\nzq,zqbroken,1,flu,none,no")
    with serving(OwnerPageServer(site.record)) as pages:
        page = unescape(ask(pages, "runs/1/try", "POST")[2].decode())
    for text in ("trial of run 1 failed", 'north/submitted/1/code/owners_reader.py", line 5', "zqbroken"):
        assert text in page
    assert (site.check_in(), site.record.file.read_bytes()) == before


SCRIPT = """\
import numpy as np
from roleml import federated

model = {"weight": np.zeros(1)}
for round in federated.rounds(model):
    rows = sum(len(y) for _, y in round.batches())
    model["weight"] = model["weight"] + 1
    round.answer(samples=rows, rows=rows)
"""


@pytest.mark.slow
@pytest.mark.system
def test_a_script_and_a_survey_can_be_tried(capsys: pytest.CaptureFixture[str]) -> None:
    Path("train.py").write_text(SCRIPT)
    site = Site(approve=True, trusts={"alice": public_key(Path("keys"), "alice")})
    site.offer(network_run(model=None, script="train.py", updates=None, batch_size=7), signed=True)
    assert main(["runs", "north", "--try", "1"]) == 0
    assert "made one pass of the script's loop, rows 7" in capsys.readouterr().out

    options = network_run(reader="owners_reader.read", schema=None, classes=["no", "yes"])
    draft = Draft(Path("study.yaml"), options, key_file=Path("keys/alice.key")).with_fleet({})
    site.packed["2"] = survey_submission(draft).pack()
    site.runs["2"] = Assignment(2, "alice", "2", digest="2")
    site.check_in()
    assert main(["runs", "north", "--try", "2"]) == 0
    assert '"shape": [1]' in capsys.readouterr().out


def test_one_refusal_names_all_obstacles() -> None:
    site = Site(min_count=5, requires=["secure-sum", "noise"], signed_only=True)
    refusal = site.offer(network_run(data="visits", updates=None, batch_size=2))
    expected = ["it has patients", "only takes signed", "secure-sum", "needs noise", "batches of 5"]
    for words, obstacle in zip(expected, refusal.split(ALSO), strict=True):
        assert words in obstacle
    view = DeviceView("north", "offline", site=describe_site(site.settings))
    foreseen = expected_obstacles(Draft.read(Path("study.yaml"), None, {}, {}), [view])
    assert foreseen == {"north": refusal.split(ALSO)[2:]}


@pytest.mark.parametrize("architecture", ["gossip", {"type": "async"}, "local"])
def test_the_advice_for_an_architecture_without_secure_sums_can_be_followed(architecture: Any) -> None:
    site = Site(requires=["secure-sum"])
    refusal = site.offer(network_run(architecture=architecture, updates=None))
    advised = re.search("change 'architecture' to (.*?), and add 'updates: secure-sum'", refusal)[1]
    assert {site.offer(network_run(architecture=each)) for each in advised.split(" or ")} == {""}


@pytest.mark.parametrize("option", ["algorithm", "merger"])
def test_the_advice_for_a_robust_merger_is_to_remove_it(option: str) -> None:
    refusal = Site(requires=["secure-sum"]).offer(network_run(**{option: "median"}, updates=None))
    assert f"remove '{option}" in refusal


def test_the_list_has_the_open_and_the_recent_runs(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("roleml.cli.hub.owner.RECENT_RUNS", 1)
    site = Site(approve=True)
    for _ in range(3):
        site.offer(network_run())
    for number in (2, 3):
        site.record.stop(number, "")
    for flags, numbers in (([], ["1", "3"]), (["--all"], ["1", "2", "3"])):
        assert main(["runs", "north", *flags]) == 0
        assert re.findall(r"(?m)^(\d+) +alice", capsys.readouterr().out) == numbers


def test_the_suggested_commands_work_for_a_folder_with_a_space(capsys: pytest.CaptureFixture[str]) -> None:
    site = Site(approve=True)
    site.offer(trees(rounds=12), "north south west")
    Path("north").rename("Jane's site")
    main(["runs", "Jane's site"])
    commands = dict(re.findall(r"(dry run|approve|decline): +roleml (.*)", "".join(capsys.readouterr())))
    assert all(
        "Jane's site" in split_command(commands[answer]) for answer in ("dry run", "approve", "decline")
    )
    assert main(split_command(commands["approve"])) == 0
    assert SiteRecord(Path("Jane's site")).find("1").state != "waiting"
