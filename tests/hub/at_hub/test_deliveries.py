"""The hub delivers a finished run's model to real site roles, in one process. No run gets a process."""

from __future__ import annotations

import hashlib
import json
import sys
import time
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import yaml

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import CallerError
from roleml.hub.at_hub.delivery import Delivery, describe_state
from roleml.hub.at_hub.download_turns import MOST_TURNS, STALLED_S, DownloadTurns
from roleml.hub.at_hub.store import Folder, stored_state
from roleml.hub.at_site.device import Device
from roleml.hub.at_user.deliverable import require_deliverable
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.delivery import REFUSED, STORED, Receipt
from roleml.hub.common.messages import HUB_ROLE, Activity, Assignment, SiteModel
from roleml.hub.common.signatures import public_key
from roleml.hub.common.site_use import Use
from roleml.hub.common.status_text import device_table, run_table
from roleml.hub.common.submission import SITES_STORE_MODELS, Study
from roleml.hub.site_rules.caveats import trained_row_caveats
from roleml.hub.site_rules.policy import judge_run
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.owner_pages import confirmation_page, site_page
from roleml.hub.ui.record_tables import run_details
from roleml.runs.newest_model import newest_model_in
from roleml.shared.importing import importing_from
from roleml.shared.usage import CommandError
from tests.actors import wait_until
from tests.hub.at_hub import test_role

place = test_role.place

TRAINING = {"model": "mlp", "data": "t.csv", "target": "state", "rounds": 1}
SHORT_FORM = {"federated": {"reader": None, "start_from": False}}


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """The folder of a simulated run, which stands for the results of each submitted one."""
    folder = tmp_path_factory.mktemp("trained")
    rows = "".join(f"{n * 7 % 40},{'worn' if n * 7 % 40 > 20 else 'fine'}\n" for n in range(60))
    (folder / "t.csv").write_text("heat,state\n" + rows)
    options = {**TRAINING, "data": str(folder / "t.csv")}
    federated.train(**options, clients=2, output=folder / "run", quiet=True)
    return folder / "run"


def write_run(trained, document=None, **fleet):
    file = trained.with_name("nightly.yaml")
    document = document or {"federated": TRAINING}
    file.write_text(yaml.safe_dump({**document, "fleet": {"deliver_as": "wear", **fleet}}))
    return file


class Nights:
    """Runs that train on the site `north`, which stands for a 1.0.0 site afterwards, and other sites."""

    def __init__(self, place, trained):
        self.place, self.trained = place, trained
        self.settings, self.parts = {}, {}

    def begin(self, submission=None, **fleet):
        place = self.place
        self.submission = submission or read_submission(write_run(self.trained, **fleet))
        number = place.alice.submit(self.submission)

        def has_begun():
            place.accept(place.north)
            return place.alice.view(number).state == "running"

        wait_until(has_begun)
        return number

    def finish(self, number, has_model=True, **forged):
        """End a run with the weights of `trained`, and the description that its server would write."""
        place = self.place
        results = place.folder / "runs" / str(number)
        results.mkdir(parents=True)
        if has_model:
            (weights,) = self.trained.glob("model.*")
            (results / weights.name).write_bytes(weights.read_bytes())
            study = self.submission.study
            description = {**study.predictor, "short_form": study.short, **forged}
            (results / "predictor.json").write_text(json.dumps(description))
            (results / "outcome.json").write_text(json.dumps({"result": {"clients.test_accuracy": 0.9}}))
        (run,) = place.check_in(place.hub.roles["machine"]).runs
        place.check_in(place.hub.roles["machine"], parts={run.token: Activity("finished")})
        wait_until(
            lambda: any(words in self.delivery(number) for words in ("stored on", "cannot", "held back"))
        )
        return number

    def train(self, **fleet):
        return self.finish(self.begin(**fleet))

    def join(self, name, paused="", **settings):
        folder = self.place.folder / name
        folder.mkdir(exist_ok=True)
        data = {"*": str(self.trained.with_name("t.csv"))}
        own = {"name": name, "folder": str(folder), "data": data, "min_free_mb": 0}
        self.settings[name] = DeviceSettings(**own | settings)
        parts = self.parts[name] = test_role.Idle()
        parts.paused = lambda: paused
        record = SiteRecord(folder)
        device = Device(lambda: self.settings[name], parts, record=record)
        actor = self.place.start(name, {"device": device}, relationships={"hub": ["hub/hub"]})
        wait_until(lambda: name in [each.name for each in self.place.alice.overview().devices])
        return record, actor

    def delivery(self, number):
        return self.place.alice.view(number).delivery

    def shows(self, number, text):
        wait_until(lambda: text in self.delivery(number))

    def uses(self, name, number):
        folder = self.place.folder / name / "delivered/alice/wear"
        wait_until(lambda: newest_model_in(folder).name.startswith(f"run-{number}-"))

    def models(self, name):
        files = (self.place.folder / name).glob("delivered/alice/wear/*/model.npz")
        return sorted(int(file.parent.name.split("-")[1]) for file in files)


@pytest.fixture
def study(place, trained, monkeypatch):
    for name in ("BUSY_S", "IDLE_S"):
        monkeypatch.setattr(f"roleml.hub.at_site.device.{name}", 0.03)
    return Nights(place, trained)


def events(record):
    return [line.event for line in record.lines() if line.event != "sites"]


def test_a_site_that_joins_after_a_restart_of_the_hub_predicts_like_the_run(study, place, trained, capsys):
    number = study.train()
    place.restart()
    record, _ = study.join("late")
    place.check_in(place.north)
    study.shows(number, "the model wear is stored on 1 of 2 sites; 1 pending")
    assert "    the model 'wear' is stored on 1 of 2" in "\n".join(run_table(place.alice.overview().runs))
    assert events(record) == ["accepted", "delivered"]
    assert record.find("1").state == "delivered"

    path = record.folder / "delivered" / "alice" / "wear"
    (folder,) = path.glob("run-1-*")
    assert sorted(file.name for file in folder.iterdir()) == ["delivery.json", "model.npz", "predictor.json"]
    description = json.loads((folder / "predictor.json").read_text())
    assert (description["short_form"], "test_checksum" in description) == (SHORT_FORM, False)
    outputs = []
    capsys.readouterr()
    for run in (path, trained):
        assert main(["predict", str(run), str(trained.with_name("t.csv")), "--proba"]) == 0
        outputs.append(capsys.readouterr().out)
    assert outputs[0] == outputs[1]
    assert len(outputs[0].splitlines()) == 61


def test_the_count_includes_offline_sites_after_a_restart_of_the_hub(study, place):
    number = study.train()
    _, actor = study.join("west")
    study.shows(number, "stored on 1 of 2")
    actor.stop()
    wait_until(
        lambda: any("stored" in file.read_text() for file in place.folder.glob("deliveries/*/receipts.jsonl"))
    )
    place.restart()
    study.join("late")
    study.shows(number, "stored on 2 of 3")


def test_the_approval_of_a_run_covers_its_model(study):
    record, _ = study.join("west", approve=True)
    study.submission = read_submission(write_run(study.trained, devices="west"))
    number = study.place.alice.submit(study.submission)
    wait_until(lambda: record.runs())
    assert ("delivers", "the final model, which this site stores as 'wear'") in record.find("1").use.lines()
    record.approve("1")
    wait_until(lambda: study.place.accept() or study.parts["west"].wanted)
    study.shows(study.finish(number), "stored on 1 of 1 site")
    assert events(record) == ["asked", "approved", "began", "ended", "delivered"]


def test_a_late_site_gets_no_weights_until_its_owner_approves(study, capsys):
    number = study.train()
    approving, declining = (study.join(name, approve=True)[0] for name in ("east", "west"))
    study.shows(number, "2 not approved yet")
    assert not list(study.place.folder.glob("*st/**/model.npz"))
    assert main(["runs", str(approving.folder)]) == 0
    assert "no part of it runs here" in capsys.readouterr().out
    page = confirmation_page(approving, approving.find("1"), "approve")
    assert "may then store its model here" in page
    approving.approve("1")
    declining.stop(1)
    study.shows(number, "stored on 1 of 3")
    study.shows(number, "1 refused (its rule 'approve': its owner has said no)")
    assert (study.models("east"), study.models("west")) == ([1], [])
    assert (events(approving), events(declining)) == (
        ["asked", "approved", "delivered"],
        ["asked", "declined"],
    )


def test_the_approval_of_a_model_lets_no_run_begin_and_another_approval_covers_no_model(trained, tmp_path):
    submission = read_submission(write_run(trained))
    settings = DeviceSettings(name="west", data={"*": str(trained.with_name("t.csv"))}, approve=True)
    queued = Assignment(1, "alice", "a")
    use = judge_run(settings, queued, submission)
    assert isinstance(use, Use)
    assert not replace(use, delivers="").covers(use)
    assert not replace(use, delivers="heat").covers(use)
    record = SiteRecord(tmp_path)
    assert record.delivery_verdict(queued, submission, use, asks=True) is None
    record.approve("1")
    assert record.delivery_verdict(queued, submission, use, asks=True) == ""
    assert record.delivery_verdict(replace(queued, number=2), submission, use, asks=True) is None
    assert record.verdict(replace(queued, hosts={"west": "west"}), submission, use, asks=True) is None


def test_an_owner_who_has_not_answered_until_the_end_is_asked_only_about_the_model(trained, tmp_path):
    submission = read_submission(write_run(trained))
    settings = DeviceSettings(name="west", data={"*": str(trained.with_name("t.csv"))}, approve=True)
    queued = Assignment(1, "alice", "a")
    use = judge_run(settings, queued, submission)
    record = SiteRecord(tmp_path)
    assert record.verdict(queued, submission, use, asks=True) is None
    for _ in range(2):
        assert record.delivery_verdict(queued, submission, use, asks=True) is None
    assert record.find("1").use.only_delivers
    assert events(record) == ["asked", "asked"]


@pytest.mark.parametrize(
    "forged",
    [
        {"model": {"class": "pretrained", "arguments": {"name": "stranger/model"}}},
        {"short_form": {"federated": {"reader": "stranger.read"}}},
    ],
)
def test_a_site_stores_no_other_model_than_the_one_that_it_has_judged(study, forged):
    number = study.finish(study.begin(), **forged)
    study.join("late")
    study.shows(number, "1 failed (predictor.json describes a different model from the run's)")
    assert study.models("late") == []


def predictions(capsys, table, run, *flags):
    capsys.readouterr()
    assert main(["predict", str(run), str(table), "--proba", *flags]) == 0
    return capsys.readouterr().out


def simulate(study, folder, model):
    """Let a simulation with this model stand for the results, and return the file of the same run."""
    table = folder / "t.csv"
    table.write_bytes(study.trained.with_name("t.csv").read_bytes())
    study.trained = folder / "simulated"
    options = {**TRAINING, "model": model}
    federated.train(**options | {"data": str(table)}, clients=2, output=study.trained, quiet=True)
    return write_run(study.trained, {"federated": options})


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("model", ["trees", "sklearn.linear_model.LogisticRegression"])
def test_a_late_site_predicts_with_trees_or_an_estimator(study, tmp_path, capsys, model):
    number = study.finish(study.begin(read_submission(simulate(study, tmp_path, model))))
    record, _ = study.join("late")
    study.shows(number, "stored on 1 of 2")
    path, table = record.folder / "delivered/alice/wear", tmp_path / "t.csv"
    assert predictions(capsys, table, path) == predictions(capsys, table, study.trained)
    assert main(["predict", str(path), str(table), "--trust-code"]) == 2
    assert "has no code to trust" in capsys.readouterr().err


def test_only_a_site_that_trusts_the_signer_keeps_the_class_of_a_model(study, tmp_path, capsys):
    home = tmp_path / "of-alice"
    home.mkdir()
    (home / "wear_net.py").write_text(
        "from torch import nn\nclass Net(nn.Linear):\n"
        "    def __init__(self):\n        super().__init__(1, 2)\n"
    )
    key = public_key(home, "alice")
    table = home / "t.csv"
    with importing_from([home]):
        submission = read_submission(simulate(study, home, "wear_net.Net"), key_file=home / "alice.key")
        expected = predictions(capsys, table, study.trained, "--model", "wear_net.Net")
    (home / "wear_net.py").unlink()
    sys.modules.pop("wear_net", None)
    number = study.finish(study.begin(submission))
    study.join("trusting", trusts={"alice": key})
    study.join("wary")
    asking, _ = study.join("asking", ask_to_trust=True)
    study.shows(number, "1 not approved yet")
    asking.approve("1")  # only the model
    study.shows(number, "stored on 2 of 4")
    study.shows(number, "1 refused")
    for name, has_code in [("trusting", True), ("wary", False), ("asking", False)]:
        assert any((study.place.folder / name).rglob("*.py")) == has_code

    path = study.place.folder / "trusting/delivered/alice/wear"
    for folder in (path, *path.glob("run-*")):
        assert main(["predict", str(folder), str(table)]) == 2
        assert "add --trust-code" in capsys.readouterr().err
    assert "wear_net" not in sys.modules
    assert predictions(capsys, table, path, "--trust-code") == expected
    sys.modules.pop("wear_net", None)


def test_the_trusted_code_of_each_model_has_its_reader(trained, tmp_path):
    description = json.loads((trained / "predictor.json").read_text())
    description["short_form"] = {"federated": {"reader": "wear_reader.read"}}
    for heat in (3, 35):  # the submitter has changed the module between two nights
        folder = tmp_path / str(heat)
        (folder / "trusted-code").mkdir(parents=True)
        (folder / "trusted-code/wear_reader.py").write_text(f"def read(path): return {{'heat': [{heat}]}}")
        (folder / "predictor.json").write_text(json.dumps(description))
        (folder / "model.npz").write_bytes((trained / "model.npz").read_bytes())
        with pytest.raises(ValueError, match="pass that again"):
            federated.load(folder).predict(folder)
        scores = federated.load(folder, trust_code=True).predict_proba(folder)
        np.testing.assert_equal(scores, federated.load(trained).predict_proba({"heat": [heat]}))
    sys.modules.pop("wear_reader", None)


@pytest.mark.parametrize("fleet", [{}, {"deliver_as": None, "open": True}])
def test_a_run_that_later_sites_get_names_no_site_of_its_start(trained, monkeypatch, fleet):
    checksums = {"clinic-north": "0a1b", "clinic-south": "2c3d"}
    monkeypatch.setattr("roleml.hub.at_user.packing.earlier_checksums", lambda *_: checksums)
    document = {"federated": {**TRAINING, "start_from": str(trained), "per_round": 2}}
    submission = read_submission(write_run(trained, document, **fleet))
    assert b"clinic-north" not in submission.pack()
    assert trained_row_caveats(submission.study, dict(reversed(checksums.items()))) == []
    assert trained_row_caveats(submission.study, {**checksums, "clinic-south": "4e5f"}) != []


def test_a_site_applies_its_rules_and_follows_their_change(study):
    number = study.train()
    study.join("west", signed_only=True)
    study.join("of-bob", works_for=["bob"])
    study.join("asleep", paused="it works sat-sun")
    study.shows(number, "stored on 0 of 3")
    study.shows(number, "1 refused (it only takes signed runs")
    study.settings["west"] = replace(study.settings["west"], signed_only=False)
    study.shows(number, "stored on 1 of 3")
    assert [study.models(name) for name in ("west", "of-bob", "asleep")] == [[1], [], []]


def test_a_damaged_model_or_a_full_disk_stores_nothing_until_it_is_fixed(study, place, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_site.model_receiver.RETRY_S", 0.2)
    number = study.train()
    (file,) = place.folder.glob("deliveries/*/model.npz")
    content = file.read_bytes()
    file.write_bytes(content[::-1])
    study.join("west", min_free_mb=10**12)
    study.shows(number, "1 failed (its disk has no room for")
    study.settings["west"] = replace(study.settings["west"], min_free_mb=0)
    study.shows(number, "1 failed (model.npz does not match its digest)")
    assert study.models("west") == []
    file.write_bytes(content)
    study.shows(number, "stored on 1 of 2")


def test_sites_download_in_turns_and_pieces(study, trained, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_hub.download_turns.MOST_TURNS", 1)
    for name in ("FIRST_PIECE_BYTES", "CHUNK_BYTES"):
        monkeypatch.setattr(f"roleml.hub.at_site.model_receiver.{name}", 1000)
    number = study.begin()
    records = [study.join(name)[0] for name in ("a", "b", "c")]
    study.shows(study.finish(number), "stored on 3 of 4")
    for record in records:
        delivered = federated.load(record.folder / "delivered/alice/wear").model.get_params()
        np.testing.assert_equal(delivered, federated.load(trained).model.get_params())


def test_only_some_of_a_thousand_sites_download_at_a_time_and_each_gets_its_turn():
    turns, names = DownloadTurns(), [f"d{number}" for number in range(1000)]
    downloading = [name for name in names if turns.request(name, 0)]
    served, now = [], 0
    while downloading:
        assert len(downloading) <= MOST_TURNS
        assert turns.advance(lambda _: True, now) == []
        served += downloading
        for name in downloading[1:]:  # the first one stalls
            turns.release(name)
        now += STALLED_S
        downloading = turns.advance(lambda name: name != "d500", now)
    assert served == [name for name in names if name != "d500"]


def test_the_hub_keeps_only_the_newest_model_of_a_name_and_a_few_names(study, place, monkeypatch):
    def offered():
        return sorted(int(folder.name.split("-")[1]) for folder in place.folder.glob("deliveries/*"))

    monkeypatch.setattr("roleml.hub.at_hub.deliveries.MOST_DELIVERIES", 2)
    study.train()
    study.train()
    study.shows(1, "the hub no longer offers it")
    study.train(deliver_as="heat", devices="north")
    study.join("late")
    study.shows(2, "stored on 1 of 2")
    assert (study.models("late"), offered()) == ([2], [2, 3])
    assert not (place.folder / "late/delivered/alice/heat").exists()
    study.train(deliver_as="noise", devices="north")
    wait_until(lambda: offered() == [3, 4])
    place.check_in(place.hub.roles["machine"])
    place.carol.delete_run(4)
    assert offered() == [3]
    place.settings = replace(place.settings, users=["bob"])
    wait_until(lambda: offered() == [])
    assert study.models("late") == [2]


def test_a_site_reads_only_the_files_of_its_own_offers(study, place):
    study.train(devices="north")
    (offer,) = place.check_in(place.north, receipts={}).offers

    def read(role, name, offset=0):
        return role.call(
            HUB_ROLE, "read-delivery", {"key": offer.key, "name": name, "offset": offset, "nbytes": 2}
        )

    assert place.check_in(place.dave, receipts={}).offers == []
    assert read(place.north, "model.npz") == b"PK"
    assert [read(place.north, "receipts.json"), read(place.dave, "model.npz")] == [None, None]
    with pytest.raises(CallerError, match="must not be negative"):
        read(place.north, "model.npz", -1)


def test_a_run_without_a_model_says_so(study):
    number = study.finish(study.begin(), has_model=False)
    assert (
        study.delivery(number)
        == "the model cannot be delivered: the run has stored no model that can predict"
    )


@pytest.mark.parametrize(
    "model",
    [
        {"class": "planted.Model", "arguments": {}},
        {"class": "torch-module", "arguments": {"module": "planted.Model"}},
        {"class": "mlp", "arguments": {"n_features": "planted.Model"}},
    ],
)
def test_predict_imports_no_code_that_a_delivered_model_names(trained, tmp_path, monkeypatch, capsys, model):
    folder = tmp_path / "run-1-0123abcd"
    folder.mkdir()
    (tmp_path / "newest.txt").write_text(folder.name)
    description = json.loads((trained / "predictor.json").read_text())
    (folder / "predictor.json").write_text(json.dumps({**description, "model": model}))
    (folder / "model.npz").write_bytes((trained / "model.npz").read_bytes())
    (tmp_path / "planted.py").write_text("class Model: ...\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert main(["predict", str(tmp_path), str(trained.with_name("t.csv"))]) == 2
    assert "planted" not in sys.modules
    assert "planted" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("document", "fleet", "error"),
    [
        ({"statistics": {"data": "t.csv"}}, {}, "this run trains no model"),
        ({"federated": {**TRAINING, "architecture": "local"}}, {}, "each site trains alone"),
        (None, {"deliver_as": "../wear"}, "cannot name a model's folder"),
    ],
)
def test_a_run_that_cannot_deliver_is_rejected(trained, document, fleet, error):
    with pytest.raises((CommandError, ConfigError), match=error):
        read_submission(write_run(trained, document, **fleet))


@pytest.mark.parametrize("fact", [{"partial": True}, {SITES_STORE_MODELS: False}])
def test_a_run_with_personal_models_is_rejected(fact):
    study = Study("nightly", {"fleet": {"deliver_as": "wear"}}, [], predictor=fact)
    with pytest.raises(CommandError, match="each site gets a personal model"):
        require_deliverable(study, ())


def test_a_long_reason_is_cut_after_a_word():
    assert describe_state(Receipt(REFUSED, "because " * 40)).endswith(" because because ...)")


def in_use(user, name="wear", devices=".*", labels=()):
    offer = user.get_model_in_use(name, devices, list(labels))
    return offer and offer.number


def test_the_model_in_use_is_the_submitters_own_for_those_sites_and_follows_a_rollback(study, place, trained):
    assert in_use(place.alice) is None
    study.train()
    study.train()
    study.join("west")
    study.train(devices="north")
    assert [in_use(place.alice, devices=each) for each in (".*", "west", "north", "n.*")] == [2, 2, 3, 3]
    assert [in_use(place.bob), in_use(place.carol), in_use(place.alice, "heat")] == [None] * 3
    place.alice.deliver_run(1)
    place.restart()
    assert [in_use(place.alice, devices=each) for each in (".*", "north")] == [1, 1]
    checksum = hashlib.sha256((trained / "model.npz").read_bytes()).hexdigest()
    assert place.alice.get_model_in_use("wear", ".*", []).checksum == checksum


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("is_deleted", [False, True])
def test_not_worse_replaces_no_model_that_it_has_not_compared(study, place, is_deleted):
    study.join("west")
    study.train(devices=".*" if is_deleted else "north", deliver_if="not-worse")
    if is_deleted:
        study.shows(1, "stored on 1 of 2")
        place.check_in(place.hub.roles["machine"])
        place.carol.delete_run(1)
    assert in_use(place.alice) is None
    study.train(deliver_if="not-worse")
    site = "west" if is_deleted else "north"
    assert f"held back: it cannot be compared with the model of {site}, from run 1" in study.delivery(2)
    study.shows(study.train(deliver_as="heat", deliver_if="not-worse"), "stored on 1 of 2")
    place.alice.deliver_run(2)
    study.uses("west", 2)


def test_a_rollback_reaches_sites_that_have_the_model_that_are_off_and_that_are_new(study, place):
    study.train()
    record, _ = study.join("west")
    _, actor = study.join("east")
    study.shows(1, "stored on 2 of 3")
    study.shows(study.train(), "stored on 2 of 3")
    actor.stop()
    place.alice.deliver_run(1)
    study.uses("west", 1)
    study.uses("east", 2)
    place.restart()
    for name in ("east", "late"):
        study.join(name)
        study.uses(name, 1)
    study.shows(1, "the model wear is stored on 3 of 4 sites; 1 ")
    assert [each.number for each in record.lines() if each.event == "delivered"] == [1, 2, 1]
    folder = record.folder / "delivered/alice/wear"
    (replaced,) = folder.glob("run-2-*")
    stored = [dict(run_details(record, run))["stored in"] for run in record.runs()]
    assert stored == [f"{folder} (in use)", f"{replaced} (not in use)"]
    assert site_page(record).count("model in use") == 1
    study.uses("west", study.train())


def test_the_hub_names_the_model_of_each_site_to_its_submitter_and_to_admins(study, place):
    def models(user):
        return {each.name: each.models for each in user.overview().devices if each.name != "north"}

    study.train()
    study.join("west")
    _, actor = study.join("east")
    study.shows(1, "stored on 2 of 3")
    actor.stop()
    study.shows(study.train(), "stored on 1 of 3")
    expected = {
        "east": [SiteModel("alice", "wear", 1, 2, "pending")],
        "west": [SiteModel("alice", "wear", 2, 2)],
    }
    assert models(place.alice) == expected
    place.alice.stop_run(2)  # which stores all
    place.restart()
    wait_until(lambda: models(place.alice) == models(place.carol) == expected)
    assert models(place.bob) == {"east": [], "west": []}
    assert [user.overview().models_in_use for user in (place.alice, place.bob)] == [[2], []]
    lines = device_table(place.alice.overview().devices, details=True)
    assert "    model        'alice/wear' from run 1; update to run 2: pending" in lines


def test_a_receipt_looks_at_no_other_site_and_stores_no_queue(study, place, monkeypatch):
    study.train()
    (offer,) = place.check_in(place.dave, receipts={}).offers
    place.alice.stop_run(1)  # which stores all
    revision = stored_state(Folder(place.folder / "queue")).revision
    looked_at = set()
    is_for = Delivery.is_for
    monkeypatch.setattr(Delivery, "is_for", lambda *args: looked_at.add(args[1]) or is_for(*args))
    place.check_in(place.dave, receipts={offer.key: Receipt(STORED, in_use=offer.key)})
    study.shows(1, "stored on 1 of 2")
    wait_until(lambda: any("dave" in file.read_text() for file in place.folder.glob("deliveries/*/*.jsonl")))
    assert (looked_at, stored_state(Folder(place.folder / "queue")).revision) == ({"dave"}, revision)


def test_a_site_judges_a_stored_model_again(study, place):
    study.train()
    record, _ = study.join("west")
    study.uses("west", 1)
    study.uses("west", study.train())
    study.settings["west"] = replace(study.settings["west"], signed_only=True)
    place.alice.deliver_run(1)
    study.shows(1, "1 refused (it only takes signed runs")
    study.settings["west"] = replace(study.settings["west"], signed_only=False, approve=True)
    study.shows(1, "1 not approved yet")
    study.uses("west", 2)
    record.approve("1")
    study.uses("west", 1)


def test_only_a_finished_run_with_an_intact_model_is_delivered_by_its_submitter_or_an_admin(study, place):
    def refusal(user, number):
        with pytest.raises(CommandError) as caught:
            user.deliver_run(number)
        return str(caught.value)

    for _ in range(3):
        study.train()
    (place.folder / "runs/1/model.npz").write_bytes(b"other")
    assert "model.npz in the run's folder at the hub has changed" in refusal(place.alice, 1)
    assert refusal(place.bob, 2) == "bob has no run 2"
    assert "its state is: running" in refusal(place.alice, study.begin())
    assert in_use(place.alice) == 3
    place.check_in(place.hub.roles["machine"])
    place.carol.delete_run(1)
    assert sorted(file.stem for file in place.folder.glob("deliverable/*")) == ["2", "3"]
    place.settings = replace(place.settings, users=["bob"])
    assert "its submitter alice was removed" in refusal(place.carol, 2)


def test_a_later_model_wins_after_a_night_with_a_clock_that_was_ahead(study, place, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("roleml.hub.at_hub.role.time", SimpleNamespace(time=lambda: time.time() + 30 * 86400))
        place.restart()
        study.train()
        (first,) = place.check_in(place.north, receipts={}).offers
        study.join("west")
        study.uses("west", 1)
        place.check_in(place.hub.roles["machine"])
        place.carol.delete_run(1)  # so that only the hub's memory of the time remains
    place.restart()
    study.uses("west", study.train())
    (second,) = place.check_in(place.north, receipts={}).offers
    assert second.submitted > first.submitted


@pytest.mark.parametrize("name", ["model.npz", "predictor.json", "delivery.json"])
def test_a_site_fetches_a_damaged_model_again_when_it_starts(study, place, name):
    study.train()
    _, actor = study.join("west")
    study.shows(1, "stored on 1 of 2")
    actor.stop()
    (file,) = place.folder.glob(f"west/delivered/alice/wear/*/{name}")
    content = file.read_bytes()
    file.write_bytes(content[: len(content) // 2])
    study.join("west")
    wait_until(lambda: file.read_bytes() == content)


@pytest.mark.parametrize("name", ["model.npz", "model.safetensors"])
def test_predict_names_weights_that_are_cut_short(trained, tmp_path, capsys, name):
    (tmp_path / "predictor.json").write_bytes((trained / "predictor.json").read_bytes())
    (tmp_path / name).write_bytes((trained / "model.npz").read_bytes()[:300])
    assert main(["predict", str(tmp_path), str(trained.with_name("t.csv"))]) == 2
    assert f"{name} is damaged" in capsys.readouterr().err


def test_a_delivery_that_1_1_0_has_stored_keeps_its_receipts_and_can_be_returned_to(study, place):
    study.train()
    place.check_in(place.dave, receipts={})
    wait_until(lambda: "dave" in stored_state(Folder(place.folder / "queue")).devices)
    place.hub.stop()
    (folder,) = place.folder.glob("deliveries/*")
    (folder / "receipts.jsonl").unlink(missing_ok=True)
    (folder / "receipts.json").write_text('{"dave": {"state": "stored", "reason": ""}}')
    (place.folder / "deliverable/1.submission").unlink()
    place.start_hub()
    study.shows(1, "the model wear is stored on 1 of 2 sites; 1 ")
    study.train()
    place.alice.deliver_run(1)
    study.join("late")
    study.uses("late", 1)


def test_a_run_that_was_submitted_before_a_rollback_is_held_back_until_it_is_released(study, place):
    study.train()
    study.train()
    number = study.begin()
    place.alice.deliver_run(1)
    study.finish(number)
    place.restart()
    assert study.delivery(3) == (
        "the model wear is held back: the model of run 1 was put into use after this run's submission; to "
        "deliver it anyway, run 'roleml deliver 3'"
    )
    assert in_use(place.alice) == 1
    place.carol.deliver_run(3)
    assert (in_use(place.alice), place.alice.view(3).held_back) == (3, "")
    lines = [each for each in place.alice.get_record()[0] if each.event in ("held back", "delivered")]
    assert [(each.event, each.number, each.by) for each in lines] == [
        ("delivered", 1, "alice"),
        ("held back", 3, ""),
        ("delivered", 3, "carol"),
    ]
