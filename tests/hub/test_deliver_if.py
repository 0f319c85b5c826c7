"""`deliver_if`, `start_from: {delivered: NAME}` and `start_within_s`, with a hub and sites as threads."""

from __future__ import annotations

import html
import json
import os
import shutil
import sys
from argparse import Namespace
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
import yaml
from scipy import stats

from roleml import federated
from roleml.cli.hub.submit import _watch_until_result
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_hub.holding_back import unmet_conditions
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_user.comparison import may_know_test_set, with_comparison
from roleml.hub.at_user.delivered_model import DeliveredModel
from roleml.hub.at_user.downloads import fetch
from roleml.hub.at_user.packing import Draft, read_submission
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.gate import ComparedModel
from roleml.hub.common.messages import Activity, Assignment
from roleml.hub.common.signatures import public_key
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.policy import judge_run
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.caveats import CaveatKind
from roleml.library.conductor.fleet import FleetOptions
from roleml.library.floors import FLOORS
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.reading.reader import Run
from roleml.shared.named import as_plain
from roleml.shared.usage import CommandError
from tests.actors import wait_until
from tests.hub import open_sites
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_schedule import Fleet
from tests.hub.sites import NAMES, Sites, schema

place = test_role.place

ROWS = 300
#: the first row of each site's test set
CUT = 240
STATE = {"target": "state", "columns": ["heat", "shake"], "time_column": "hour"}
LIFE = {**STATE, "target": "life", "task": "regression"}
#: options with which a model of `LIFE` is far worse than a constant
RUINOUS = {"scale_target": False, "rounds": 1}
QUEUED = Assignment(2, "alice", "none")
NET = """
from sklearn.linear_model import SGDRegressor

class Net(SGDRegressor):
    def predict(self, x):
        return super().predict(x) + {}
"""


def readings(seed):
    random = np.random.default_rng(seed)
    hours = np.arange(ROWS)
    heat = 55 + 30 * np.sin(hours / 3 + seed) + random.normal(0, 2, ROWS)
    shake = random.uniform(10, 40, ROWS)
    return pd.DataFrame(
        {
            "hour": hours,
            "heat": heat,
            "shake": shake,
            "state": np.where(heat + shake > 80, "worn", "fine"),
            "life": 900 - 4 * (heat + shake),
            "fault": (hours >= 280).astype(int),
        }
    )


class Nights:
    """Runs that a real hub queues and judges. Their processes are threads, at the sites `NAMES`."""

    def __init__(self, place, folder, patch, *, keys):
        self.place, self.folder = place, folder
        self.sites = Sites(folder, patch, *NAMES, keys=keys)
        self.updates = {"updates": "secure-sum"} if keys else {}
        self.tables = {name: readings(seed) for seed, name in enumerate(NAMES)}
        for name, table in self.tables.items():
            table.to_csv(folder / f"{name}.csv", index=False)
        self.said = []
        for role in self._probes():
            place.check_in(role)

    def _probes(self):
        """Return the roles that check in at the hub in place of the sites."""
        return self.place.north, self.place.dave

    def draft(self, options, key_file=None, **fleet):
        training = {"model": "mlp", "data": "north.csv", "rounds": 2, "epochs": 3, **self.updates, **options}
        fleet = {"data": "patients", "deliver_as": "wear", "deliver_if": "not-worse", **fleet}
        return Draft(self.folder / "nightly.yaml", {"federated": training}, key_file=key_file).with_fleet(
            fleet
        )

    def prepare(self, options, key_file=None, user="alice", **fleet):
        os.environ[FLOORS] = ""
        draft = self.draft(options, key_file, **fleet)
        preparation = Preparation(draft, ShownNotes(lambda *lines: self.said.extend(lines)))
        preparation.check()
        return preparation.complete(getattr(self.place, user))

    def run(self, options, rules=None, key_file=None, **fleet):
        """Make a run, and return its `view` at the hub, its stored `run`, and all that was `seen`."""
        place = self.place
        submission = self.prepare(options, key_file, **fleet)
        number = place.alice.submit(submission)
        wait_until(lambda: place.accept(*self._probes()) or place.alice.view(number).state == "running")
        seen = self.sites.run(submission, rules or {})
        os.environ[FLOORS] = ""
        assert (seen.reasons, seen.error) == ([], "")
        folder = shutil.copytree(seen.folder, place.folder / "runs" / str(number))
        machine = place.hub.roles["machine"]
        place.check_in(machine, parts={place.check_in(machine).runs[0].token: Activity("finished")})
        wait_until(lambda: any(word in place.alice.view(number).delivery for word in ("stored", "held")))
        return SimpleNamespace(view=place.alice.view(number), run=Run.read(folder), seen=seen)

    def in_use(self):
        offer = self.place.alice.get_model_in_use("wear", ".*", [])
        return offer and offer.number

    def values(self, night, target):
        """Return for each test sample of the sites how a run's model does on it, with `predict` alone."""
        values = []
        for table in self.tables.values():
            if target is False:
                model = federated.load(night.run.folder, reference=table[:CUT])
                scales = {
                    name: [table[name][:210].mean(), table[name][:210].std(ddof=0)]
                    for name in STATE["columns"]
                }
                model.calibrations = {
                    key: replace(each, scales=scales) for key, each in model.calibrations.items()
                }
                values += [each["score"] for each in model.predict(table) if CUT <= each["row"] < 280]
                continue
            answers = federated.load(night.run.folder).predict(table)
            if not isinstance(answers[0], dict):
                answers = [{"row": row, "prediction": each} for row, each in enumerate(answers)]
            for answer in answers:
                row, predicted = answer["row"], answer["prediction"]
                if isinstance(predicted, list):
                    if CUT - 1 <= row < ROWS - len(predicted):
                        values.append(abs(table[target][row + 1 : row + 3] - predicted).mean())
                elif row >= CUT:
                    true = table[target][row]
                    values.append(float(predicted == true) if target == "state" else abs(predicted - true))
        return np.array(values)


@pytest.fixture
def nights(place, tmp_path, monkeypatch):
    return Nights(place, tmp_path, monkeypatch, keys=True)


@pytest.fixture
def plain_nights(place, tmp_path, monkeypatch):
    return Nights(place, tmp_path, monkeypatch, keys=False)


def kinds_of(night):
    return {caveat.kind for caveat in night.run.caveats}


def test_a_ruinous_model_is_held_back_with_both_scores_and_its_own_exit_code(nights, place, capsys):
    no_login = Namespace(broker=None, name=None)
    first = nights.run(LIFE)
    assert (first.view.held_back, _watch_until_result(place.alice, 1, no_login)) == ("", 0)
    second = nights.run(LIFE | RUINOUS)
    new, in_use = (nights.values(night, "life") for night in (second, first))
    compared = second.run.returned["comparison"]
    assert compared["interval"] == pytest.approx(
        list(stats.ttest_rel(new, in_use).confidence_interval()), 1e-5
    )
    assert compared["new"] == pytest.approx(second.run.returned["clients.test_mae"])
    assert nights.in_use() == 1
    capsys.readouterr()
    assert _watch_until_result(place.alice, 2, no_login) == 4
    shown = " ".join(capsys.readouterr().err.split())
    assert "held back: it is clearly worse than a constant prediction (rmse " in shown
    assert (
        f"worse than the model in use, from run 1; it has mae {new.mean():.3f} against {in_use.mean():.3f}"
        in shown
    )
    assert CaveatKind.COMPARED_ON_TRAINED_ROWS not in kinds_of(second)

    # Both scores are in the one secure sum of the final test, and no message has them in plain.
    values = [getattr(each, "args", each) for each in second.seen.sent]
    answers = [each for each in values if isinstance(each, dict) and each.get("part") == "test"]
    assert [set(each) for each in answers] == [{"part", "receipt"}] * 2
    assert {"paired.mae", "tally.sums"} <= {field.name for field in answers[0]["receipt"].fields}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("old", "changes"),
    [
        ({**STATE, "classes": ["worn", "fine"]}, {"classes": None, "columns": ["shake"]}),
        ({**STATE, "window": 3, "valid": {"shake": [10, 25]}}, {"window": None, "valid": None}),
        pytest.param(
            {**STATE, "target": "heat", "columns": ["shake"], "window": 8, "horizon": 2},
            {"window": 3},
            marks=pytest.mark.long,
        ),
        ({**STATE, "target": False, "window": 4, "anomalies": "fault"}, {"rounds": 1, "epochs": 1}),
        pytest.param(STATE, {"window": 5, "architecture": "hierarchy"}, marks=pytest.mark.long),
        pytest.param(LIFE, {"data": "south.csv", "architecture": "async"}, marks=pytest.mark.long),
    ],
    ids=["table", "windows", "forecast", "reconstruction", "hierarchy", "async"],
)
def test_each_model_is_tested_on_the_same_rows_with_its_own_preprocessing(plain_nights, old, changes):
    first = plain_nights.run(old, deliver_if=None)
    second = plain_nights.run(old | changes)
    new, in_use = (plain_nights.values(night, old["target"]) for night in (second, first))
    compared = second.run.returned["comparison"]
    assert compared["samples"] == len(new) == len(in_use)
    assert (compared["new"], compared["in_use"]) == pytest.approx((new.mean(), in_use.mean()), rel=1e-4)
    assert new.mean() != in_use.mean()
    low, high = compared["interval"]
    is_worse = high < 0 if old["target"] == "state" else low > 0
    assert ("worse than the model in use" in second.view.held_back) == is_worse


@pytest.mark.long
def test_a_run_continues_from_the_model_in_use_without_a_sample_or_a_study(nights, place):
    options = {**STATE, "target": "heat", "columns": ["shake"], "window": 8, "horizon": 2}
    options["start_from"] = {"delivered": "wear"}
    first = nights.run(options)
    assert "starts from scratch" in nights.said[0]
    second = nights.run({**options, "data": "patients"})
    assert (second.view.number, nights.in_use()) == (2, 2)
    sent = next(
        each.payloads["update"] for each in second.seen.asked if "update" in getattr(each, "payloads", ())
    )
    with np.load(first.run.folder / "model.npz") as stored:
        assert all(np.array_equal(stored[name], sent[name]) for name in stored)
    compared = second.run.returned["comparison"]
    assert compared["new"] < compared["in_use"] == pytest.approx(first.run.returned["clients.test_mae"])
    assert CaveatKind.MAY_TEST_ON_TRAINED_ROWS not in kinds_of(second)
    third = nights.prepare({**options, "data": "patients"})
    assert (third.study.in_use.number, len(third.weights), len(third.for_sites().weights)) == (2, 1, 1)
    assert nights.prepare(options, user="bob").study.in_use is None, "the model in use is the user's own"


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"window": 3}, {}),
        ({}, {}),
        ({"window": 3, "latest": 60, "resample": 1}, {"resample": 1}),
    ],
    ids=["as 1.2.0 trained", "single rows", "fewer readings"],
)
def test_both_models_are_read_with_tonights_latest_and_bad_lines(plain_nights, old, new):
    first = plain_nights.run(LIFE | old, deliver_if=None)
    for name, table in plain_nights.tables.items():
        lines = table.to_csv(index=False).splitlines(keepends=True)
        lines[250:250] = [lines[250][:9] + lines[250]]
        (plain_nights.folder / f"{name}.csv").write_text("".join(lines) + "300,5")
    second = plain_nights.run(LIFE | {"window": 4, "latest": 100, "bad_lines": "skip", **new})
    compared = second.run.returned["comparison"]
    errors = [plain_nights.values(night, "life").reshape(2, -1)[:, -20:] for night in (second, first)]
    assert compared["samples"] == 40
    assert (compared["new"], compared["in_use"]) == pytest.approx([each.mean() for each in errors], rel=1e-4)
    assert (CaveatKind.COMPARED_ON_TRAINED_ROWS in kinds_of(second)) == ("latest" in old)


@pytest.mark.long
def test_a_class_that_has_left_the_latest_rows_holds_a_model_back_and_its_report_says_so(
    nights, place, tmp_path
):
    def report():
        _, run = fetch(place.alice, 2, tmp_path / "fetched")
        return html.unescape((run.folder / "report.html").read_text("utf-8"))

    def report_at_hub(number):
        page = tmp_path / "at-hub.html"
        assert main(["report", str(place.folder / "runs" / str(number)), "--output", str(page)]) == 0
        return html.unescape(page.read_text("utf-8"))

    options = {**STATE, "window": 3, "start_from": {"delivered": "wear"}}
    first = nights.run(options | {"latest": 200}, deliver_if="all-classes")
    assert (first.view.held_back, CaveatKind.CLASSES_NOT_TESTED in kinds_of(first)) == ("", False)
    for name, table in nights.tables.items():
        table.loc[100:, "state"] = "fine"
        table.to_csv(nights.folder / f"{name}.csv", index=False)
    second = nights.run(options | {"data": "patients"}, deliver_if="all-classes")  # it inherits `latest`
    assert (second.view.held_back, second.view.held_back_codes) == (FORGOTTEN, ["classes-not-tested"])
    (caveat,) = [each for each in second.run.caveats if each.kind is CaveatKind.CLASSES_NOT_TESTED]
    assert "no samples of 'worn'" in str(caveat)
    assert "With 'latest', a model forgets" in str(caveat)
    assert nights.in_use() == 1

    place.check_in(place.hub.roles["machine"])
    assert f"the model 'wear' is held back: {FORGOTTEN}; to deliver it anyway" in report()
    assert f"is held back: {FORGOTTEN}; to deliver it anyway, run 'roleml deliver 2'" in report_at_hub(2)
    assert "held back" not in report_at_hub(1)
    place.alice.deliver_run(2)
    assert "held back" not in report() + report_at_hub(2)


@pytest.mark.parametrize("secure", [False, True])
def test_a_class_whose_count_is_hidden_is_not_absent(place, tmp_path, monkeypatch, secure):
    nights = Nights(place, tmp_path, monkeypatch, keys=secure)
    for name, table in nights.tables.items():
        table.loc[CUT:, "state"] = "fine"
        table.loc[ROWS - 1, "state"] = "worn"
        table.to_csv(tmp_path / f"{name}.csv", index=False)
    night = nights.run(STATE, {"min_count": 5}, deliver_if="all-classes")
    assert CaveatKind.SMALL_TOTALS_HIDDEN in kinds_of(night)
    assert (night.view.held_back, nights.in_use()) == ("", 1)


@pytest.mark.parametrize("latest", [None, 200])
def test_only_a_simulation_with_latest_warns_of_forgetting(tmp_path, latest):
    table = readings(0)
    table.loc[100:, "state"] = "fine"
    options = {**STATE, "window": 3, "classes": ["fine", "worn"], "latest": latest, "rounds": 1}
    run = federated.train("mlp", table, **options, clients=2, output=tmp_path / "run", quiet=True)
    (caveat,) = [each for each in run.caveats if each.kind is CaveatKind.CLASSES_NOT_TESTED]
    assert (caveat.names, "forgets" in str(caveat)) == (("worn",), bool(latest))


@pytest.mark.long
def test_a_night_inherits_the_options_for_logs_and_cannot_compare_another_step(plain_nights):
    options = {**LIFE, "window": 3, "data": "patients", "start_from": {"delivered": "wear"}}
    live = {"resample": 1, "latest": 200, "bad_lines": "skip"}
    plain_nights.run({**options, "data": "north.csv", **live})

    def judged(**changes):
        submission = plain_nights.prepare(options | changes)
        site = DeviceSettings(name="north", data={"patients": "north.csv"})
        return submission.study, judge_run(site, QUEUED, submission)

    study, use = judged()
    assert study.in_use.obstacle == ""
    assert dict(use.lines())["rows"] == (
        "averaged in steps of 1 (resample); only the latest 200 of each series (latest); torn lines are "
        "skipped (bad_lines)"
    )
    assert use.covers(judged()[1])
    for change in ({"latest": 0}, {"latest": 199}, {"resample": 2}, {"bad_lines": "error"}):
        assert not use.covers(judged(**change)[1]), change
    study, _ = judged(resample=0, latest=0, bad_lines="error")
    assert study.in_use.obstacle == "that model has 'resample: 1', and the new one has no 'resample'"
    assert "resample" not in study.predictor["schema"]


def test_an_open_run_adds_up_the_comparisons_of_its_groups(tmp_path, monkeypatch):
    sites = open_sites.OpenSites(tmp_path, monkeypatch, keys=True)
    training = {"data": "patients", "model": "mlp", "schema": schema(), "per_round": 2, "rounds": 1}
    training["updates"] = "secure-sum"
    first, _ = sites.run_open({"federated": {**training, "epochs": 30}}, deliver_as="wear")
    in_use = DeliveredModel(
        SimpleNamespace(number=1, checksum=""),
        read_submission(tmp_path / "study.yaml"),
        json.loads((first.folder / "predictor.json").read_text()),
        "model.npz",
        (first.folder / "model.npz").read_bytes(),
    )
    monkeypatch.setattr(
        open_sites, "read_submission", lambda file: with_comparison(read_submission(file), in_use, None)
    )
    second, _ = sites.run_open(
        {"federated": {**training, "lr": 1e-6}}, deliver_as="wear", deliver_if="not-worse"
    )
    compared = second.returned["comparison"]
    assert second.returned["clients.test_accuracy.count"] == 8
    assert compared["new"] == pytest.approx(second.returned["clients.test_accuracy"])
    assert compared["in_use"] == pytest.approx(first.returned["clients.test_accuracy"])
    assert CaveatKind.COMPARED_ON_TRAINED_ROWS in {caveat.kind for caveat in second.caveats}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("fixture", ["plain_nights", "nights"])
def test_by_default_a_model_that_is_clearly_worse_is_held_back(fixture, request):
    nights = request.getfixturevalue(fixture)
    first = nights.run(STATE, deliver_if=None)
    second = nights.run(STATE | {"rounds": 1, "lr": 1e-6}, deliver_if=None)
    paired_test = stats.ttest_rel(nights.values(second, "state"), nights.values(first, "state"))
    assert paired_test.confidence_interval().high < 0
    assert "it is worse than the model in use, from run 1" in second.view.held_back
    assert nights.in_use() == 1
    nights.run(STATE, deliver_if=None)
    assert nights.in_use() == 3


def test_by_default_a_model_that_is_worse_than_the_baseline_is_held_back(plain_nights):
    night = plain_nights.run(LIFE | RUINOUS, deliver_if=None)
    assert "clearly worse than a constant prediction" in night.view.held_back
    assert plain_nights.in_use() is None


def test_always_delivers_a_bad_model_without_a_comparison(plain_nights):
    plain_nights.run(LIFE)
    night = plain_nights.run(LIFE | RUINOUS, deliver_if="always")
    assert plain_nights.in_use() == 2
    assert "comparison" not in night.run.returned


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (STATE, "that model predicts life"),
        (LIFE | {"test": 0}, "cannot compare models without a final test"),
        (LIFE | {"architecture": "gossip"}, "cannot compare the models of gossip"),
        (LIFE | {"model": "trees", "epochs": None}, "cannot compare boosted trees"),
    ],
)
def test_by_default_a_model_that_cannot_be_compared_is_delivered(plain_nights, options, reason):
    plain_nights.run(LIFE)
    plain_nights.run(options, deliver_if=None)
    assert plain_nights.in_use() == 2
    assert any("delivered without a comparison" in line and reason in line for line in plain_nights.said)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("fixture", "lacking"), [("plain_nights", NAMES), ("nights", NAMES), ("nights", NAMES[:1])]
)
def test_by_default_sites_that_lack_a_column_of_the_model_in_use_test_the_new_one(fixture, lacking, request):
    nights = request.getfixturevalue(fixture)
    nights.run(LIFE)
    for name in lacking:
        nights.tables[name].drop(columns="shake").to_csv(nights.folder / f"{name}.csv", index=False)
    night = nights.run(LIFE | {"columns": ["heat"]}, deliver_if=None)
    assert night.run.returned["clients.test_mae"] == pytest.approx(nights.values(night, "life").mean(), 1e-4)
    assert "comparison" not in night.run.returned  # beside the sum of all tests, it would reveal a site's
    assert nights.in_use() == 2


def test_by_default_a_site_that_forbids_a_column_of_the_model_in_use_takes_part(plain_nights):
    nights = plain_nights
    nights.run(LIFE)
    rules = {"columns": {"patients": {"never": ["shake"]}}}
    options = LIFE | {"columns": ["heat"]}
    use = judge_run(nights.sites.settings("north", rules), QUEUED, nights.prepare(options, deliver_if=None))
    assert "shake" not in use.columns
    assert not use.compares_with
    night = nights.run(options, rules, deliver_if=None)
    assert night.run.returned["clients.test_mae"] == pytest.approx(nights.values(night, "life").mean(), 1e-4)
    assert "comparison" not in night.run.returned
    assert nights.in_use() == 2


def test_only_the_default_lets_a_run_wait_for_a_hub_that_is_offline(plain_nights, place, monkeypatch):
    def fail(*_):
        raise MsgConnectionError("the hub is offline")

    monkeypatch.setattr(place.alice, "get_model_in_use", fail)
    assert plain_nights.prepare(LIFE, deliver_if=None).study.in_use is None
    assert any("without a comparison" in line and "offline" in line for line in plain_nights.said)
    with pytest.raises(MsgConnectionError):
        plain_nights.prepare(LIFE)


def test_a_model_for_another_target_cannot_be_compared(plain_nights, place):
    plain_nights.run(LIFE)
    night = plain_nights.run(STATE)
    assert (
        "cannot be compared with the model in use, from run 1: that model predicts life"
        in night.view.held_back
    )
    assert any(line.startswith("warning: the new model will be held back") for line in plain_nights.said)
    with pytest.raises(CommandError, match="would not be compared with the model that is in use now"):
        place.alice.submit(plain_nights.draft(LIFE).submission())


def prepared_from_file(nights, options, fleet, settings, **sections):
    """Return the study that `roleml submit` makes of a file and `--set`, and the lines that it prints."""
    file = nights.folder / "nightly.yaml"
    training = {"model": "mlp", "data": "north.csv", "rounds": 2, **STATE, **options}
    fleet = {"data": "patients", "deliver_as": "wear", **fleet}
    file.write_text(yaml.safe_dump({"federated": training, "fleet": fleet, **sections}))
    said = []
    preparation = Preparation(Draft.read(file, None, settings, {}), ShownNotes(lambda *new: said.extend(new)))
    preparation.check()
    study = preparation.complete(nights.place.alice).study
    return replace(study, nonce="", predictor={**study.predictor, "lineage": ""}), said


def test_the_warning_that_a_model_will_be_held_back_follows_set(plain_nights):
    plain_nights.run(LIFE)
    for fleet, settings, is_held_back in [
        ({"deliver_if": "not-worse"}, {"fleet.deliver_if": None}, False),
        ({"deliver_if": "not-worse"}, {"deliver_if": None}, False),
        ({"deliver_if": "not-worse"}, {"deliver_if": "always"}, False),
        ({"deliver_if": "not-worse"}, {"fleet.deliver_as": "other"}, False),
        ({"deliver_if": "manual"}, {"fleet.deliver_if": "not-worse"}, True),
        ({}, {"fleet.deliver_if": "not-worse"}, True),
    ]:
        study, said = prepared_from_file(plain_nights, {}, fleet, settings)
        needs_comparison = study.fleet.deliver_if == "not-worse" and study.in_use is not None
        assert ("will be held back" in "".join(said)) == needs_comparison == is_held_back, settings


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("settings", "options", "fleet"),
    [
        ({"fleet.deliver_if.accuracy": 0.9}, {}, {"deliver_if": {"accuracy": 0.9}}),
        ({"fleet.deliver_if": {"f1": 0.9}}, {}, {"deliver_if": {"f1": 0.9}}),
        ({"fleet.data": "pumps"}, {}, {"data": "pumps"}),
        ({"data": "south.csv"}, {"data": "south.csv"}, {}),
        ({"model_args.hidden": [3]}, {"model_args": {"hidden": [3]}}, {}),
    ],
)
def test_set_submits_the_same_run_as_an_edited_file(plain_nights, settings, options, fleet):
    limit = {"deliver_if": {"accuracy": 0.5}}
    changed = prepared_from_file(plain_nights, {}, limit, settings)
    assert changed == prepared_from_file(plain_nights, options, limit | fleet, {})


@pytest.mark.parametrize("name", ["seed", "experiment.seed"])
def test_a_seed_from_set_replaces_the_one_in_the_file_also_for_the_note_on_draws(plain_nights, name):
    for seed in (5, -1):
        study, said = prepared_from_file(
            plain_nights, {"per_round": 1}, {}, {name: seed}, experiment={"seed": 3}
        )
        is_fixed = study.config["experiment"]["seed"] == 5
        assert is_fixed == ("draws the same sites" in "".join(said)) == (seed == 5)


def test_an_invalid_value_from_set_is_not_blamed_on_the_file(tmp_path):
    file = tmp_path / "nightly.yaml"
    file.write_text("federated: {model: mlp, data: patients}\nfleet: {deliver_as: wear, deliver_if: manual}")
    with pytest.raises(ConfigError, match="deliver_if") as error:
        Draft.read(file, None, {"fleet.deliver_if": "bogus"}, {})
    assert file.name not in str(error.value)


def test_trees_from_set_need_no_study(plain_nights):
    file = plain_nights.folder / "nightly.yaml"
    file.write_text("federated: {model: mlp, data: patients, target: state}")
    preparation = Preparation(Draft.read(file, None, {"model": "trees"}, {}), ShownNotes(print), study=0)
    with pytest.raises(CommandError, match="trees and statistics need none"):
        preparation.check()


def test_a_site_judges_the_columns_of_the_model_in_use_and_its_owner_sees_it(plain_nights):
    nights = plain_nights
    nights.run(LIFE)
    submission = nights.prepare({**LIFE, "columns": ["heat"]})
    settings = nights.sites.settings("north", {})
    use = judge_run(settings, QUEUED, submission)
    assert dict(use.lines())["also tests"] == "the model in use (mlp, from run 1), on the same test set"
    assert "shake" in use.columns
    assert not replace(use, compares_with="").covers(use)

    strict = nights.sites.settings("north", {"columns": {"patients": {"never": ["shake"]}}})
    refusal = judge_run(strict, QUEUED, submission)
    assert (
        "cannot test the model in use, from run 1: its rule 'columns' forbids the column 'shake'" in refusal
    )
    assert judge_run(strict, QUEUED, submission.without_comparison()).delivers == "wear"


def test_the_model_in_use_keeps_its_own_code_if_the_site_trusts_it(plain_nights):
    nights = plain_nights
    trust = {"trusts": {"alice": public_key(nights.folder / "user-keys", "alice")}}
    key = nights.folder / "user-keys" / "alice.key"
    options = {**LIFE, "model": "nightly_net.Net"}
    (nights.folder / "nightly_net.py").write_text(NET.format("0"))
    first = nights.run(options, trust, key)

    unsigned = nights.prepare(LIFE)
    refusal = judge_run(nights.sites.settings("north", trust), QUEUED, unsigned)
    assert "cannot test the model in use, from run 1: nightly_net.Net is not allowed here" in refusal
    by_default = nights.prepare(LIFE, deliver_if=None)
    assert judge_run(nights.sites.settings("north", trust), QUEUED, by_default).delivers == "wear"
    signed = nights.prepare(LIFE, key)
    assert "it has no key of alice" in judge_run(nights.sites.settings("north", {}), QUEUED, signed)
    public_key(nights.folder / "user-keys", "other")
    with_other_key = nights.prepare(LIFE, key.with_stem("other")).study
    assert "not signed with this run's key" in with_other_key.in_use.obstacle
    assert not with_other_key.files

    (nights.folder / "nightly_net.py").write_text(NET.format("500"))
    sys.modules.pop("nightly_net", None)
    second = nights.run(options, trust, key)
    compared = second.run.returned["comparison"]
    assert compared["in_use"] == pytest.approx(first.run.returned["clients.test_mae"])
    assert compared["new"] > 5 * compared["in_use"]
    assert nights.in_use() == 1


@pytest.mark.long
@pytest.mark.parametrize("is_object", [False, True])
def test_a_torch_model_in_use_is_built_from_its_class_or_from_the_new_object(plain_nights, is_object):
    import torch

    nights = plain_nights
    trust = {"trusts": {"alice": public_key(nights.folder / "user-keys", "alice")}}
    key = nights.folder / "user-keys" / "alice.key"
    model = {"model": "torch.nn.Linear"}
    if is_object:
        model = {"model": as_plain(torch.nn.Sequential(torch.nn.Linear(2, 4), torch.nn.Linear(4, 1)))}
    first = nights.run(LIFE | model, trust, key if is_object else None, deliver_if=None)
    second = nights.run(LIFE | model | {"lr": 1e-6}, trust, key if is_object else None)
    compared = second.run.returned["comparison"]
    assert compared["in_use"] == pytest.approx(first.run.returned["clients.test_mae"], rel=1e-5)
    assert compared["new"] == pytest.approx(second.run.returned["clients.test_mae"], rel=1e-5)
    assert "worse than the model in use" in second.view.held_back


def test_min_count_hides_the_few_windows_that_the_model_in_use_cannot_predict(nights):
    for name, table in nights.tables.items():
        table["hour"] += 50 * (table["hour"] >= 270)  # after this gap, a longer window begins one row later
        table.to_csv(nights.folder / f"{name}.csv", index=False)
    nights.run({**LIFE, "window": 4}, {"min_count": 5}, deliver_if=None)
    second = nights.run({**LIFE, "window": 3}, {"min_count": 5})
    assert second.run.returned["comparison"]["samples"] == 2 * (58 - 5)


@pytest.mark.long
def test_a_site_that_cannot_test_the_model_in_use_is_in_neither_score(plain_nights):
    plain_nights.run(LIFE)
    plain_nights.tables["south"].drop(columns="shake").to_csv(plain_nights.folder / "south.csv", index=False)
    result = plain_nights.run({**LIFE, "columns": ["heat"]}).run.returned
    assert (result["clients.test_loss.count"], result["comparison"]["samples"]) == (1, 60)
    assert result["comparison"]["new"] == pytest.approx(result["clients.test_mae"])


TESTED = {"clients.test_accuracy": 0.85, "clients.test_loss": 0.4, "clients.test_f1": "nan"}
PAIRED = {"metric": "accuracy", "samples": 99, "new": 0.85, "in_use": 0.87}
FORECAST = (("", 9.0), (".baseline", 2.0))
IN_USE = ComparedModel(1, "")
FORGOTTEN = "its test has no samples of 'worn', which the model may have forgotten"


@pytest.mark.parametrize(
    ("deliver_if", "in_use", "result", "reason"),
    [
        (None, None, None, ""),
        ("manual", None, None, "'deliver_if' asks for a manual release"),
        ("Manual", None, None, "'deliver_if' asks for a manual release"),
        ("Not-Worse", None, None, "the hub cannot read its scores"),
        ({"accuracy": 0.85, "loss": 0.4}, None, TESTED, ""),
        ({"accuracy": 0.9}, None, TESTED, "its accuracy is 0.85, below the limit 0.9"),
        (["Not-Worse", {"loss": 0.3}], None, TESTED, "its loss is 0.4, above the limit 0.3"),
        ([{"loss": 0.5}, {"accuracy": 0.9}], None, TESTED, "its accuracy is 0.85, below the limit 0.9"),
        ({"loss": 0.5, "accuracy": 0.9}, None, TESTED, "its accuracy is 0.85, below the limit 0.9"),
        ([{"accuracy": 0.8}, "manual"], None, TESTED, "'deliver_if' asks for a manual release"),
        ({"f1": 0.1}, None, TESTED, "its test has no value for f1"),
        ({"accuracy": 0.1}, None, {"clients.val_accuracy": 0.99}, "its final test has failed"),
        ("not-worse", None, None, "the hub cannot read its scores"),
        ("not-worse", None, TESTED, ""),
        ("not-found-worse", IN_USE, None, ""),
        ("not-found-worse", IN_USE, {}, ""),
        ("not-found-worse", IN_USE, TESTED, ""),
        (["not-found-worse", {"accuracy": 0.5}], IN_USE, TESTED, ""),
        (["not-found-worse", {"accuracy": 0.5}], None, None, "the hub cannot read its scores"),
        ("always", None, {**TESTED, "clients.test_loss": float("nan")}, ""),
        (None, None, {**TESTED, "clients.test_loss": float("nan")}, ""),  # as a stored run has it
        (
            "not-found-worse",
            None,
            {**TESTED, "clients.test_loss": float("nan")},
            "its loss is nan, so it cannot be compared with the baseline",
        ),
        ("all-classes", None, TESTED, "its test has not counted the classes"),
        *(
            ("all-classes", None, {**TESTED, "clients.test_confusion": confusion}, reason)
            for confusion, reason in [
                ([[80, 10], [1, 0]], ""),
                (None, ""),
                ([None, None, [0, 0, 0]], ""),  # the third output is not a class
                ([[80, 10], [0, 0]], FORGOTTEN),
                ([None, [0, 0]], FORGOTTEN),
                ([[[5, 0], [0, 5]], [[9, 1], [0, 0]]], FORGOTTEN),
            ]
        ),
        (
            "not-worse",
            None,
            {**TESTED, "clients.test_loss": "nan"},
            "its loss is nan, so it cannot be compared with the baseline",
        ),
        (
            "not-worse",
            None,
            {"clients.test_mae": 1e30, "clients.test_rmse": "inf", "clients.test_r2": "-inf"},
            "its rmse is inf, so it cannot be compared with the baseline",
        ),
        (
            "not-worse",
            None,
            {"clients.test_accuracy": 0.1, "clients.test_confusion": [[0, 90], [0, 10]]},
            "it is clearly worse than a constant prediction (accuracy 0.100 against 0.900)",
        ),
        (
            "not-worse",
            None,
            {f"clients.test_{name}{end}": value for name in ("mae", "rmse") for end, value in FORECAST},
            "it is clearly worse than repeating the last value (rmse 9.000 against 2.000)",
        ),
        ("not-worse", IN_USE, {**TESTED, "comparison": {**PAIRED, "interval": [-0.05, 0.01]}}, ""),
        (
            "not-worse",
            IN_USE,
            {**TESTED, "comparison": {**PAIRED, "interval": [-0.03, -0.01]}},
            "it is worse than the model in use, from run 1; it has accuracy 0.850 against 0.870 for the "
            "model in use, on 99 samples (95% interval of the difference: -0.030 to -0.010)",
        ),
        (
            "not-worse",
            IN_USE,
            {**TESTED, "comparison": PAIRED},
            "it cannot be compared with the model in use, from run 1: an interval needs more than one group "
            "of test samples; it has accuracy 0.850 against 0.870 for the model in use, on 99 samples",
        ),
        (
            "not-worse",
            IN_USE,
            TESTED,
            "it cannot be compared with the model in use, from run 1: the sites have not tested both",
        ),
    ],
)
def test_the_hub_holds_a_model_back_unless_all_conditions_are_met(
    tmp_path, deliver_if, in_use, result, reason
):
    (tmp_path / "predictor.json").write_text(json.dumps({"schema": {"classes": ["fine", "worn"]}}))
    if result is not None:
        (tmp_path / "outcome.json").write_text(json.dumps({"result": result}))
    fleet = FleetOptions(deliver_as="wear", deliver_if=deliver_if)
    ticket = Ticket(2, "alice", "", "", fleet, [], in_use=in_use)
    ticket.hold_back(unmet_conditions(ticket, tmp_path))
    assert (ticket.held_back, bool(ticket.held_back_codes)) == (reason, bool(reason))


@pytest.fixture
def submission_of(tmp_path):
    readings(0).to_csv(tmp_path / "t.csv", index=False)

    def read(options, **fleet):
        document = {"federated": {"model": "mlp", "data": "t.csv", **STATE, **options}}
        (tmp_path / "run.yaml").write_text(
            yaml.safe_dump({**document, "fleet": {"deliver_as": "wear", **fleet}})
        )
        return read_submission(tmp_path / "run.yaml")

    return read


NOISE = {"updates": [{"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]}


@pytest.mark.parametrize(
    ("options", "fleet", "error"),
    [
        (NOISE, {"deliver_if": "not-worse"}, "needs a final test"),
        ({"test": 0}, {"deliver_if": ["manual", {"accuracy": 0.9}]}, "write 'deliver_if: manual'"),
        ({}, {"deliver_if": "manual", "deliver_as": None}, "add 'deliver_as: NAME'"),
        ({}, {"deliver_if": "notworse"}, "not-worse"),
        (LIFE, {"deliver_if": "all-classes"}, "needs a target with classes"),
        ({"model": "trees"}, {"deliver_if": "all-classes"}, "cannot check boosted trees"),
        ({"test": 0}, {"deliver_if": "all-classes"}, "needs a final test"),
        ({}, {"deliver_if": []}, "is empty"),
        ({}, {"deliver_if": ["always", "manual"]}, "always"),
        ({}, {"deliver_if": {"accuracy": "high"}}, "expected a number"),
        ({}, {"deliver_if": {"accuracy": 90}}, "from 0 to 1"),
        ({}, {"deliver_if": {"mae": 3}}, "has only loss, accuracy"),
        ({"model": "trees"}, {"deliver_if": "not-worse"}, "cannot compare boosted trees"),
        ({"architecture": "gossip"}, {"deliver_if": "not-worse"}, "cannot compare the models of gossip"),
        ({"start_from": {"deliverd": "wear"}}, {}, "unknown key 'deliverd'"),
        ({"start_from": {"delivered": "wear"}}, {}, "which only a hub knows"),
        ({}, {"start_within_s": 0}, "above 0"),
    ],
)
def test_a_condition_that_a_run_cannot_meet_is_rejected(submission_of, options, fleet, error):
    with pytest.raises((CommandError, ConfigError), match=error):
        submission_of(options, **fleet)


def test_a_private_run_may_be_manual_and_a_limit_adds_its_score(submission_of):
    assert (
        Submission.unpack(submission_of(NOISE, deliver_if="manual").pack()).study.fleet.deliver_if == "manual"
    )
    study = submission_of({}, deliver_if={"f1": 0.8}).study
    assert "f1" in study.config["roles"]["server"]["coordinator"]["options"]["scores"]


@pytest.mark.first_rows(4)
@pytest.mark.parametrize(
    ("before", "now", "may_know"),
    [
        ({}, {"window": 3}, False),
        ({}, {"time_column": None}, True),
        ({"time_column": None}, {}, True),
        ({}, {"test": 0.5}, True),
        ({"window": 3}, {"window": 3, "latest": 100}, False),
        ({"window": 3, "latest": 100}, {"window": 3, "latest": 100}, False),
        ({"window": 3, "latest": 100}, {"window": 3, "latest": 101}, True),
        ({"window": 3, "latest": 100}, {"window": 3, "latest": 0}, True),
        ({"window": 3, "resample": 1}, {"window": 3, "resample": 2}, True),
        ({"time_column": None}, {"test": "held-out"}, False),
    ],
)
def test_only_a_split_by_time_or_separate_data_avoid_the_caveat(submission_of, before, now, may_know):
    known = {"schema": submission_of({}).study.predictor["schema"]} if "window" not in now else {}
    assert may_know_test_set(submission_of(before).study, submission_of(known | now).study) is may_know


@pytest.mark.parametrize("is_open", [False, True])
def test_a_run_that_is_still_queued_after_start_within_s_is_stopped(is_open):
    fleet = Fleet()
    for name in ("lab1", "lab2", "lab10"):
        fleet.tell(name)
    running = fleet.add(start_within_s=60, open=is_open)
    queued = fleet.add(start_within_s=60, at_least=4, open=is_open)
    running.submitted = queued.submitted = 0.0
    assert fleet.after(59) == ["running", "queued"]
    assert fleet.after(2) == ["running", "stopped"]
    assert queued.reason.startswith("it has not started within 60 s, since it needs 4 sites, and has ")


def test_start_within_s_also_limits_the_study_before_a_run(tmp_path):
    fleet = {"deliver_as": "wear", "deliver_if": "manual", "start_within_s": 9}
    draft = Draft(tmp_path / "run.yaml", {"federated": {"model": "mlp", "data": "readings"}}).with_fleet(
        fleet
    )
    assert draft.as_study({"data": "readings"}).submission().study.fleet == FleetOptions(
        data="readings", start_within_s=9
    )
