"""The rules of a site: their forms in a file, their refusals, and their floors in a run."""

from __future__ import annotations

import json
import threading
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest
import yaml

from roleml.core.builders.errors import ConfigError
from roleml.hub.at_site.device import Device
from roleml.hub.at_user.packing import Draft, read_submission
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import Assignment, Orders, from_mapping
from roleml.hub.common.site_use import Use
from roleml.hub.execution import process
from roleml.hub.site_rules.enforcement import describe_rules, require_honoured
from roleml.hub.site_rules.policy import refusal_reason, use_of
from roleml.hub.site_rules.rules import SAFE_RULES, Budget, Columns, RequiredNoise, RequiredSum, Requirements
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.library.analytics.search import blurred
from roleml.library.statistics.roles import StatisticsClient
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.usage import CommandError
from tests.hub.sites import (
    NAMES,
    Sites,
    commanded,
    network_run,
    rows_of,
    schema,
    statistics,
    trees,
    write_tables,
)

pytest.importorskip("dp_accounting")


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    write_tables(tmp_path)
    return Sites(tmp_path, monkeypatch, *NAMES, keys=False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("columns: [age]", {"*": Columns(["age"])}),
        ("columns: []", {"*": Columns([])}),
        ("columns: {never: [name]}", {"*": Columns(None, ["name"])}),
        ("columns: {a: [age], b: {never: [name]}}", {"a": Columns(["age"]), "b": Columns(None, ["name"])}),
        ("requires: secure-sum", Requirements(RequiredSum())),
        ("requires: []", None),
        (
            "requires: [{secure-sum: {sites: 4, threshold: 3}}, noise]",
            Requirements(RequiredSum(4, 3), RequiredNoise()),
        ),
        ("requires: {noise: {at: Clients}}", Requirements(noise=RequiredNoise("clients"))),
        ("columns: {never: [name], a: [age]}", {"*": Columns(None, ["name"]), "a": Columns(["age"])}),
        ("epsilon: {total: 8, unit: Site}", Budget(8, 1e-5, "site")),
        ("epsilon: 8", Budget(8, 1e-5, "records")),
        ("epsilon: {total: 8, delta: 1e-6, unit: site}", Budget(8, 1e-6, "site")),
    ],
)
def test_a_rule_has_short_forms(tmp_path: Path, text: str, expected: Any) -> None:
    (tmp_path / "a.yaml").write_text(text)
    settings = read_settings(DeviceSettings, tmp_path / "a.yaml")
    assert getattr(settings, text.partition(":")[0]) == expected
    assert from_mapping(DeviceSettings, json.loads(json.dumps(asdict(settings)))) == settings


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("min_count: 0", "an integer of at least 1"),
        (
            "{data: {patients: a.yaml}, columns: {patient: [age]}}",
            "'data' has no 'patient'; write one of patients",
        ),
        ("columns: {a: {nevr: [name]}}", "did you mean 'never'"),
        ("columns: {a: {only: }}", "name a column"),
        ("columns: {a: {}}", "name a column"),
        ("columns: {never: {only: [age]}}", "expected a list of columns"),
        ("columns: {never: [name], '*': [age]}", "already for all data"),
        ("epsilon: 0", "above 0"),
        ("requires: [secure_sum]", "did you mean 'secure-sum'"),
        ("requires: [noise, {noise: {at: clients}}]", "noise twice"),
        ("columns: {never: [name]}\ncolumns: {group_only: [patient]}", "given twice"),
        ("columns: {never: [name], never: [address]}", "given twice"),
        ("requires: [secure-sum]\nrequires: [noise]", "given twice"),
        ("environment: {ROLEML_IDENTIFIERS: withhold}\nenvironment: {A: b}", "given twice"),
        ("environment: {ROLEML_IDENTIFIERS: hide}", "expected withhold"),
        ("environment: {ROLEML_SPOOL_LIMIT_MB: 20GB}", "write a number of megabytes"),
        ("requires: [{secure-sum: {sites: 1}}]", "at least 2"),
        ("epsilon: {delta: 0.1}", "needs the key 'total'"),
        ("epsilon: {total: 1, delta: 1}", "a small probability"),
        ("epsilon: .inf", "a finite budget"),
        ("max_seconds: 0", "above 0"),
    ],
)
def test_a_wrong_rule_is_an_error(tmp_path: Path, text: str, error: str) -> None:
    (tmp_path / "a.yaml").write_text(text)
    with pytest.raises((ConfigError, CommandError), match=error):
        read_settings(DeviceSettings, tmp_path / "a.yaml")


def noisy(**noise: Any) -> dict[str, Any]:
    return network_run(
        updates=["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 8, "at": "clients", **noise}}]
    )


def test_a_submission_warns_that_it_has_no_stacks(sites):
    (sites.folder / "study.yaml").write_text(yaml.safe_dump(network_run(stack=4)))
    said = []
    Preparation(Draft.read(sites.folder / "study.yaml", None, {}, {}), ShownNotes(said.append)).check()
    assert "so this run ignores 'stack'" in said[0]


def judged(sites: Sites, study: Any, rules: Any, judge: Any = refusal_reason) -> Any:
    (sites.folder / "study.yaml").write_text(yaml.safe_dump(study))
    submission = read_submission(sites.folder / "study.yaml")
    hosts = dict(zip(submission.study.actors or NAMES, NAMES, strict=True))
    return judge(sites.settings("north", rules), Assignment(1, "alice", "t", hosts), submission)


NEVER, ONLY = {"columns": {"patients": {"never": ["Patient"]}}}, {"columns": ["age", "readmitted"]}
OWN_NOISE = {"requires": [{"noise": {"at": "clients", "epsilon": 1}}]}
SUM = {"secure-sum": {"threshold": 2}}
BESIDE_NOISY_STUDY = commanded("epoch", "call trainer train2")
BESIDE_NOISY_STUDY["roles"]["server"]["r"]["options"]["statistics"] = {"epsilon": 1}
WITHOUT_SCHEMA = commanded("epoch", "call trainer train2", constructor="table", source=None, file="patients")
WITHOUT_SCHEMA["roles"]["client."]["trainer"]["options"] = {
    "updates": noisy(epsilon=1)["federated"]["updates"]
}


@pytest.mark.parametrize(
    ("study", "rules", "reason"),
    [
        (
            statistics(),
            {"min_count": 10},
            "'min_count' is 10, but the run's is 5; write 'min_count: 10'",
        ),
        (statistics(min_count=10), {"min_count": 10}, ""),
        (network_run(), {"min_count": 40}, "'min_count' needs batches of 40 rows"),
        (
            commanded("epoch", "call trainer test", constructor="roleml.library.data.digits.digits"),
            ONLY,
            "only holds",
        ),
        (statistics(columns=["age", "patient"]), NEVER, "'columns' forbids the column 'patient'"),
        (statistics(columns=["id"], rename={"patient": "id"}), NEVER, "'columns' forbids the column 'id'"),
        (trees(group="patient"), NEVER, "'columns' forbids the column 'patient'"),
        (
            network_run(schema=schema(income="number")),
            ONLY,
            "the column 'income'; choose from age, readmitted",
        ),
        (network_run(), ONLY, ""),
        (network_run(), {"requires": [{"secure-sum": {"sites": 3}}]}, "needs 3 sites, and the run has 2"),
        (
            statistics(updates=[SUM]),
            {"requires": [{"secure-sum": {"threshold": 3}}]},
            "'threshold' of 3, not 2",
        ),
        (network_run(), {"requires": ["noise"]}, "'requires' needs noise"),
        (trees(), {"requires": ["noise"]}, "'requires' needs noise"),
        (statistics(epsilon=1), {"requires": ["noise"]}, ""),
        (statistics(epsilon=2), {"requires": [{"noise": {"epsilon": 1}}]}, "allows an epsilon of 1"),
        (BESIDE_NOISY_STUDY, {"requires": ["noise"]}, "'requires' needs noise"),
        (network_run(epsilon=1), {"requires": ["noise"]}, ""),
        (network_run(epsilon=1), OWN_NOISE, "'requires' needs noise that this site adds"),
        (noisy(epsilon=2), OWN_NOISE, "'requires' allows an epsilon of 1"),
        (noisy(), OWN_NOISE, ""),
        (statistics(epsilon=1), {"epsilon": 8}, "'epsilon' needs noise that this site adds"),
        (network_run(epsilon=1), {"epsilon": 8}, "'epsilon' needs noise that this site adds"),
        (noisy(epsilon=1, delta=0.01), {"epsilon": 8}, "'epsilon' allows a delta of 1e-05"),
        (noisy(epsilon=9), {"epsilon": 8}, "has about 8 of its budget of 8 left, and the run costs 9"),
        (noisy(together=2), {"epsilon": 1}, "the run costs 1.36"),
        (WITHOUT_SCHEMA, {"epsilon": 8}, "'epsilon' needs a public 'schema'"),
        ({**trees(), "fleet": {"max_seconds": 61}}, {"max_seconds": 60}, "'max_seconds' allows"),
        (trees(), {"max_seconds": 60}, ""),
    ],
)
def test_a_refusal_names_the_rule(sites: Sites, study: Any, rules: Any, reason: str) -> None:
    found = judged(sites, study, rules)
    assert (found.startswith("its rule '") and reason in found) if reason else found == "", found


KEYED = {"sites": list(NAMES)}


@pytest.mark.parametrize("study", [statistics, trees, network_run])
def test_a_device_with_keys_refuses_a_run_without_secure_sums_before_it_begins(
    sites: Sites, study: Any
) -> None:
    reason = "it has signing keys, so it answers only in secure sums; add 'updates: secure-sum'"
    assert judged(sites, study(updates=None), KEYED) == reason
    assert judged(sites, study(updates="secure-sum"), KEYED) == ""


@pytest.mark.parametrize("rules", [KEYED, {"requires": ["secure-sum"]}])
def test_a_refusal_does_not_advise_to_replace_the_noise_by_a_secure_sum(sites: Sites, rules: Any) -> None:
    assert judged(sites, noisy(epsilon=1), rules).endswith("; add secure-sum at the end of 'updates'")


@pytest.mark.parametrize("sums", [{}, KEYED, {"requires": ["secure-sum"]}])
def test_a_device_with_a_budget_accepts_the_updates_that_it_advises(sites: Sites, sums: Any) -> None:
    rules = {"epsilon": {"total": 8, "unit": "site"}, **sums}
    advice = yaml.safe_load(judged(sites, network_run(), rules).partition("; write ")[2])
    assert judged(sites, network_run(**advice), rules) == ""


def test_the_use_of_a_run_tells_the_owner_its_data_and_protection(sites: Sites) -> None:
    data = {"patients": str(sites.folder / "north.csv")}
    protection = ["noise that this device adds for the whole site (epsilon 2)"]
    assert judged(sites, noisy(epsilon=2), {}, use_of) == Use(
        ["epoch"],
        data,
        ["age", "readmitted"],
        protection,
        2,
        model="mlp",
        rounds=noisy()["federated"]["rounds"],
        rows_per_round="trains on all training rows",
        rows_needed=72,
    )
    assert judged(sites, trees(), SAFE_RULES, use_of) == Use(
        ["tree-client"],
        data,
        None,
        ["secure-sum", "min_count 5"],
        model="trees",
        rounds=1,
        can_reveal_rows=True,
        rows_needed=72,
    )


@pytest.mark.parametrize(("rounds", "expected"), [(None, "up to 500 "), (7, "7 ")])
def test_the_owner_reads_whether_the_rounds_are_a_limit(sites: Sites, rounds: Any, expected: str) -> None:
    study = network_run(model="sklearn.linear_model.LogisticRegression", rounds=rounds)
    assert dict(judged(sites, study, {}, use_of).lines())["rounds"].startswith(expected)


def test_the_record_keeps_the_released_phrase_for_noise_and_the_owner_reads_site(sites: Sites) -> None:
    use = judged(sites, noisy(epsilon=2), {}, use_of)
    assert "this device adds" in use.protection[0]  # stored approvals are compared with it
    assert "noise added by this site" in dict(use.lines())["protection"]


def result_of(sites: Sites, study: Any, rules: Any) -> Any:
    seen = sites.run(study, rules, judges=False)
    assert (seen.reasons, seen.error) == ([], "")
    return json.loads((seen.folder / "outcome.json").read_text())["result"]["statistics"]["columns"]


def test_a_study_is_useful_within_safe_rules(sites: Sites) -> None:
    found = result_of(sites, statistics(), SAFE_RULES)
    ages = np.array([row[1] for name in NAMES for row in rows_of(name)])
    age = found["age"]["all"]
    assert (age["count"], age["mean"], age["std"]) == pytest.approx((120, ages.mean(), ages.std(ddof=1)))
    assert np.quantile(ages, 0.4) <= age["quantiles"]["50%"] <= np.quantile(ages, 0.6)
    assert found["disease"]["categories"] == ["cold", "flu"]


@pytest.mark.check
def test_a_category_is_named_only_if_one_site_alone_has_min_count_rows(sites: Sites) -> None:
    wards = {"north": {"shared": 4, "own": 5, "large": 20}, "south": {"shared": 4, "large": 20}}
    for name, counts in wards.items():
        lines = [f"{ward},{number}" for ward, count in counts.items() for number in range(count)]
        (sites.folder / f"{name}.csv").write_text("\n".join(["ward,days", *lines]))
    found = result_of(sites, statistics(types={"ward": "category"}), SAFE_RULES)
    assert sorted(found["ward"]["categories"]) == ["large", "own"]


def test_a_device_without_rules_also_censors_its_errors(sites: Sites) -> None:
    seen = sites.run(statistics(types={"patient": "number"}), {})
    assert "has '…' in the column 'patient', which is not a number" in seen.error
    assert "zq" not in repr([seen.error, seen.sent])


def test_a_device_judges_its_runs_again_when_a_rule_changes(sites: Sites) -> None:
    (sites.folder / "study.yaml").write_text(yaml.safe_dump(statistics()))
    run, packed = Assignment(1, "alice", "t"), read_submission(sites.folder / "study.yaml").pack()
    answers = {
        "check-in": asdict(Orders(runs=[run])),
        "read-submission": {"piece": packed, "total": len(packed)},
    }
    settings = Mock(return_value=sites.settings("north", {"min_count": 5}))
    device = Device(settings, Mock(paused=str, activities=dict, sending=dict, crashes={}))
    device.call = lambda _, channel, __: answers[channel]
    device._check_in()
    assert device._verdicts == {"t": ""}
    settings.return_value = sites.settings("north", {"min_count": 6})
    device._check_in()
    assert device._verdicts["t"].startswith("its rule 'min_count' is 6")


@pytest.mark.check
def test_a_device_keeps_its_floors_if_the_hub_asks_for_more(sites: Sites) -> None:
    study = statistics(min_count=1, quantiles=[], rename={"patient": "id"})
    seen = sites.run(statistics(min_count=1, columns=["disease"]), {"min_count": 5}, judges=False)
    assert "its rule 'min_count'" in seen.error
    assert ("'flu'" in repr(seen.asked), "zqrare" in repr(seen.asked)) == (True, False)
    assert list(result_of(sites, statistics(), ONLY)) == ["age", "readmitted"]
    assert list(result_of(sites, study, {"columns": {"never": ["patient", "income", "note"]}})) == [
        "age",
        "disease",
        "readmitted",
    ]


@pytest.mark.parametrize(
    ("study", "rules", "error"),
    [
        (
            statistics(updates=None),
            {"requires": ["secure-sum"]},
            "its rule 'requires' allows only secure sums",
        ),
        (
            commanded("epoch", "call trainer train2"),
            {"requires": ["secure-sum"]},
            "without the step secure-sum",
        ),
        (statistics(), {"requires": [{"secure-sum": {"sites": 3, "threshold": 2}}]}, "needs 3 sites"),
        (statistics(), {"columns": {"never": ["patent"]}}, "forbids a column that the table does not have"),
    ],
)
@pytest.mark.check
def test_a_device_checks_what_it_sends(sites: Sites, study: Any, rules: Any, error: str) -> None:
    assert error in sites.run(study, rules, judges=False).error


def test_a_run_may_ignore_a_column_that_the_site_has_removed(sites: Sites) -> None:
    assert list(result_of(sites, statistics(ignore=["Patient", "age"]), ONLY)) == ["readmitted"]
    assert "has no column 'agee'" in sites.run(statistics(ignore=["agee"]), ONLY).error


def test_each_leaf_has_min_count_rows(sites: Sites) -> None:
    options = {"min_child_weight": 0, "reg_lambda": 0, "max_depth": 4}
    study = trees(target="income", columns=["age"], model_args=options, test=0, validation=0)
    (tree,) = json.loads((sites.run(study, SAFE_RULES).folder / "model.json").read_text())["learner"][
        "gradient_booster"
    ]["model"]["trees"]
    assert len(tree["sum_hessian"]) > 3
    assert min(tree["sum_hessian"]) >= 5  # in a regression, this is the number of rows


@pytest.mark.parametrize("size", [1, 4, 5, 9, 1001])
@pytest.mark.parametrize("scale", [1e-9, 1, 1e12])
def test_blurred_values_are_round_and_keep_their_ranks(size: int, scale: float) -> None:
    values = np.sort(np.random.default_rng(size).normal(0, scale, size))
    found = blurred(values, 5)
    assert len(found) == size
    assert not np.isin(values, found).any()
    assert np.unique(found, return_counts=True)[1].min() >= min(size, 5)
    assert np.abs(np.searchsorted(values, found) - np.arange(size)).max() <= 9


def test_frequent_values_are_not_blurred() -> None:
    values = np.repeat([0, 36.6, 37.25], [5, 7, 6])
    assert blurred(values, 5).tolist() == values.tolist()


class Silent(EpochTrainer):
    """A subclass, which may have further channels."""


def test_a_role_has_to_declare_each_rule_itself() -> None:
    budget = DeviceSettings(epsilon=Budget(1), min_count=5)
    require_honoured(budget, {"a": EpochTrainer})
    require_honoured(DeviceSettings(environment={"ROLEML_KEYS": "keys"}, max_seconds=5), {"a": Silent})
    for cls, rule in ((Silent, "min_count"), (StatisticsClient, "epsilon")):
        with pytest.raises(ValueError, match=f"its rule '{rule}' may not hold in the role 'a'"):
            require_honoured(budget, {"a": cls})


def test_a_role_without_the_rule_is_refused_at_once_and_again_in_its_process(sites: Sites) -> None:
    run, rules = commanded("gradients", "call trainer compute-gradients"), {"min_count": 5}
    late = sites.run(run, rules, judges=False).reasons[0]
    submission = read_submission(sites.folder / "study.yaml")
    early = refusal_reason(sites.settings("north", rules), Assignment(1, "alice", "t"), submission)
    assert early.startswith("its rule 'min_count' may not hold in the role 'trainer'")
    assert early in late


def test_a_device_says_at_its_start_what_holds() -> None:
    assert "can read every value" in next(describe_rules(DeviceSettings(max_seconds=5)))
    assert list(describe_rules(DeviceSettings(environment={"ROLEML_KEYS": "keys"}, approve=True))) == [
        "this site's rules: a minimum group size of 5 rows (min_count), your approval of each run (approve)"
    ]


def test_the_time_of_a_run_counts_from_its_first_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    part = SimpleNamespace(_folder=tmp_path, _reporter=Mock(leave=Mock(side_effect=SystemExit)))
    monkeypatch.setattr(threading, "Timer", timer := Mock())
    (tmp_path / "began").touch()
    began = (tmp_path / "began").stat().st_mtime
    monkeypatch.setattr(process, "time", Mock(time=Mock(side_effect=[began + 40, began + 61])))
    process.RunProcess._end_after(part, 60)
    assert timer.call_args[0][0] == pytest.approx(20)
    with pytest.raises(SystemExit):
        process.RunProcess._end_after(part, 60)
    assert "its rule 'max_seconds' has ended the run" in part._reporter.leave.call_args[1]["error"]


def test_a_submission_refuses_the_virtual_clock(sites):
    (sites.folder / "study.yaml").write_text(yaml.safe_dump(network_run(clock="virtual", seeded_noise=True)))
    with pytest.raises(CommandError, match="remove 'clock: virtual'"):
        read_submission(sites.folder / "study.yaml")
