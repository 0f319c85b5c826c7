"""Architectures on sites, without a signature."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import replace
from html import unescape
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import HUB, Assignment
from roleml.hub.site_rules.budget import Ledger
from roleml.hub.site_rules.policy import refusal_reason
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.architectures import active_peer
from roleml.library.updates.sender import Sender
from roleml.runs.account.stored import StoredAccount
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.reading.reader import Reader
from roleml.runs.run import Run
from tests.broker.broker import Broker
from tests.broker.fixtures import vhost_on
from tests.hub.sites import Sites, schema
from tests.hub.world import World, world_on, write

pytestmark = pytest.mark.extra

LONG = bool(os.environ.get("ROLEML_FAULTS"))
NAMES = ["east-1", "east-2", "west-1", "west-2"]
BY_LABEL = {"east": {"label": "east"}, "west": {"label": "west"}}
TRIMMED = {"type": "trimmed-mean", "options": {"beta": 0.25}}
GOSSIP, SUM = {"architecture": "gossip"}, {"updates": "secure-sum"}


def write_tables(folder: Path) -> None:
    for number, name in enumerate(["patients", *NAMES], 2):
        lines = [f"{n % 2 * 10 + n % 7},{'ab'[n % 2]}\n" for n in range(50 * number)]
        (folder / f"{name}.csv").write_text("".join(["size,label\n", *lines]), encoding="utf-8")


def study(**options: Any) -> dict[str, Any]:
    given = {"data": "patients.csv", "model": "mlp", "rounds": 2, "lr": 0.5, **options}
    return {"federated": given, "fleet": {"data": "patients"}}


def architecture(name: str, **options: Any) -> dict[str, Any]:
    return {"architecture": {"type": name, "options": options}}


@pytest.fixture(autouse=True)
def hub_without_floors(monkeypatch: pytest.MonkeyPatch) -> None:
    """In `Sites`, the hub's aggregators are threads, which would see the floors of the sites."""

    def sender(role: Any) -> Sender:
        (made := Sender(role)).required.clear()
        return made

    monkeypatch.setattr("roleml.library.architectures.base_aggregator.Sender", sender)


@pytest.fixture(scope="module")
def world(broker_node: Broker, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    write_tables(folder := tmp_path_factory.mktemp("architectures"))
    names = NAMES[:3]
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, folder, names) as world:
        for name in names:
            world.configure(name, data=f"{name}.csv", labels=[name[:4]] * (name != "east-2"), min_count=5)
        world.start_all("hub", *names)
        yield world


def submitted(world: World, capsys: pytest.CaptureFixture[str], **options: Any) -> tuple[Run, list[str]]:
    """Return the fetched run, and the texts of `submit --watch` and of `fetch`."""
    file, login = write(world.folder / "study.yaml", study(**options)), ["--broker", world.urls["bob"]]
    code, (number, watched) = main(["submit", str(file), "--watch", *login]), capsys.readouterr()
    assert code == 0, watched
    folder = world.folder / number.strip()
    assert main(["fetch", folder.name, "--output", str(folder), *login]) == 0
    return Run.read(folder), [watched, capsys.readouterr().err]


def test_peers_call_each_other_with_the_logins_of_their_devices(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    run, texts = submitted(world, capsys, **GOSSIP, baselines=True, clients=7)
    with np.load(run.folder / "own-models.npz") as saved:
        assert {name.partition("/")[0] for name in saved} == set(NAMES[:3])
    assert run.result["distance"] < 1e-6  # a ring of three is complete
    assert run.result["clients.test_accuracy"] > 0.9
    for text in texts:
        assert "client  samples  local  federated\n" in text
        assert "  west-1       50  " in text
    notes = dict(re.findall(r"(?m)^(note|baseline):? +(.*)", texts[0]))
    page = unescape((run.folder / "report.html").read_text(encoding="utf-8"))
    assert [label for label, note in notes.items() if note in page] == ["note", "baseline"]
    account = StoredAccount.read(run.folder)
    steps = [step for period in (*account.rounds, *account.samples) for step in period.steps]
    assert {step.phase for step in steps if step.actor in NAMES} <= {"answering", "without an answer"}
    assert sum(account.links.values()) == read_run(run.folder).curves["total_bytes"][2]


def test_aggregators_get_the_devices_with_their_label_and_the_others_say_why_they_stay_out(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    run, (watched, _) = submitted(world, capsys, **architecture("hierarchy", aggregators=BY_LABEL))
    assert list(run.details["hub"]["devices"]) == ["east-1", "west-1"]
    assert "east-2: it is in no group of the run's 'aggregators'" in watched
    assert run.result["clients.test_accuracy"] > 0.9


@pytest.mark.long
def test_a_run_that_waits_for_no_lost_site_starts_without_one(world: World) -> None:
    run = study(wait_for_lost=False, deadline_s=60)
    run["fleet"] |= {"wait_s": 3600, "at_least": 2}
    number = world.submit(write(world.folder / "study.yaml", run), signed=False)
    world.until(lambda: world.processes("west-1", number))
    world.kill("west-1", *world.processes("west-1", number))
    world.end("west-1")
    view = world.ended(number)
    world.start_all("west-1")
    assert view.state == "finished"
    assert Reader(world.result(number)).read().result.contributions["east-1"] == 2


if LONG:  # each takes a minute, so only `make faults` has them

    @pytest.mark.parametrize("name", ["hierarchy", "gossip", "async", "local"])
    def test_a_run_goes_on_without_a_device_that_stays_away(world: World, name: str) -> None:
        run = study(architecture=name, rounds=60)
        run["fleet"] |= {"wait_s": 1, "at_least": 2}
        number = world.submit(write(world.folder / "study.yaml", run), signed=False)
        world.seen(number, lambda view: view.metrics)
        world.end("west-1")
        view = world.ended(number)
        world.start_all("west-1")
        assert (view.state, view.reason) == ("finished", "it went on without west-1")
        assert Run.read(world.result(number)).result["clients.test_accuracy"] > 0.9


@pytest.mark.parametrize(
    ("options", "rules"),
    [
        ({"architecture": "async", "baselines": True}, {"min_count": 5}),
        ({"architecture": "local"}, {}),
        ({**architecture("gossip", mode="push"), "updates": "int8"}, {"columns": ["size", "label"]}),
        ({"architecture": "hierarchy", **SUM}, SAFE_RULES),
        ({**architecture("gossip", graph="complete"), "algorithm": "median"}, {}),
        ({**architecture("hierarchy", aggregators=1, steps=2), "algorithm": TRIMMED}, {}),
        ({**architecture("hierarchy", aggregators=[2, 1]), "updates": "small"}, {}),
    ],
)
@pytest.mark.first_rows(4)
def test_all_devices_train(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: Any, rules: Any) -> None:
    write_tables(tmp_path)
    seen = Sites(tmp_path, monkeypatch, *NAMES, keys=rules is SAFE_RULES).run(study(**options), rules)
    assert (seen.reasons, seen.error) == ([], "")
    assert Run.read(seen.folder).result["clients.test_accuracy"] > 0.8


@pytest.mark.parametrize("mode", ["rounds", "push"])
def test_peers_on_sites_test_their_own_models_in_each_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    monkeypatch.setattr(active_peer, "PACE_S", 3600)  # on a busy machine, too, a peer waits to be counted
    write_tables(tmp_path)
    gossip = study(**architecture("gossip", mode=mode), lr=0.01)
    seen = Sites(tmp_path, monkeypatch, *NAMES[:3], keys=False).run(gossip, {})
    curves = read_run(seen.folder).curves
    assert list(curves["total_bytes"]) == [1, 2]
    if mode == "rounds":  # a ring of three is complete, so each peer has the mean model
        assert curves["val_own_loss"] == pytest.approx(curves["clients.val_loss"], rel=1e-4)
    else:
        assert curves["val_own_loss"][2] != curves["clients.val_loss"][2]


def test_a_group_that_is_too_small_for_a_site_gets_nothing_even_if_the_device_did_not_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_tables(tmp_path)
    sites, rules = Sites(tmp_path, monkeypatch, *NAMES), {"requires": [{"secure-sum": {"sites": 3}}]}
    run = study(architecture="hierarchy", **SUM)
    assert "needs 3 sites, and its group has 2; use fewer 'aggregators'" in sites.run(run, rules).reasons[0]
    assert "its rule 'requires' needs 3 sites in a secure sum" in sites.run(run, rules, judges=False).error


@pytest.mark.parametrize(
    "gossip", [GOSSIP, architecture("gossip", mode="push", by_age=True)], ids=["rounds", "push"]
)
def test_peers_that_protect_their_records_pay_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gossip: dict[str, Any]
) -> None:
    pytest.importorskip("opacus")
    write_tables(tmp_path)
    model = {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2}}
    sites, public = Sites(tmp_path, monkeypatch, *NAMES[:2], keys=False), schema("ab", "label", size="number")
    assert "needs noise" in sites.run(study(**GOSSIP, **model, schema=public), {"epsilon": 9}).reasons[0]
    run = study(**gossip, **model, schema=public, epsilon=2, of="records", batch_size=400, rounds=1)
    seen = sites.run(run, {"epsilon": 9})
    assert (seen.reasons, seen.error) == ([], "")
    assert Ledger(tmp_path / NAMES[1]).charges()  # threads share the payer of the last site


@pytest.mark.parametrize("name", ["gossip", "local", "async"])
def test_a_device_with_keys_sends_no_model_of_its_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    write_tables(tmp_path)
    sites = Sites(tmp_path, monkeypatch, *NAMES[:2])
    assert "its rule 'requires' needs" in sites.run(study(architecture=name), SAFE_RULES).reasons[0]
    seen = sites.run(study(architecture=name), {})
    assert "signing keys" in "".join([seen.error, *seen.reasons])


@pytest.mark.parametrize(
    ("options", "machine", "devices", "reason"),
    [
        (GOSSIP, "observer", [], "another actor named observer"),
        ({"architecture": "hierarchy"}, "aggregator1", [], "another actor named aggregator1"),
        (architecture("hierarchy", aggregators={"a": ["oslo"]}), "riga", [], "it is in no group"),
        (architecture("hierarchy", aggregators=BY_LABEL), "riga", [], "in the groups of aggregator-east and"),
        (architecture("hierarchy", aggregators={"a": ["oslo"], "b": ["rigga"]}), HUB, ["oslo"],
         "aggregator-b needs 1 site, and has 0"),
        ({"architecture": "hierarchy", **SUM}, HUB, NAMES[:3], "aggregator1 needs 2 sites, and has 1"),
        (architecture("gossip", graph=[["oslo", "cork"]]), "riga", [], "no edge"),
        (architecture("gossip", graph=[["a", "b"], ["b", "c"]]), HUB, ["a", "c"], "no path from a to c"),
        (architecture("gossip", graph="torus"), HUB, NAMES[:3], "3 peers do not fill rows and columns"),
    ],
)  # fmt: skip
def test_devices_that_do_not_fit_the_architecture_are_refused(
    tmp_path: Path, options: Any, machine: str, devices: list[str], reason: str
) -> None:
    write_tables(tmp_path)
    submission = read_submission(write(tmp_path / "study.yaml", study(**options)))
    settings = replace(DeviceSettings(), name=machine, labels=["east", "west"], data={"patients": "here.csv"})
    assert reason in refusal_reason(
        settings, Assignment(1, "bob", "t", {each: each for each in devices}), submission
    )


def test_a_run_needs_the_devices_of_its_architecture_and_none_has_all_data(tmp_path: Path) -> None:
    write_tables(tmp_path)
    file = write(tmp_path / "study.yaml", study(**architecture("hierarchy", aggregators=3), **SUM))
    assert [read_submission(file, at_least=n).study.fleet.at_least for n in (None, 2, 9)] == [6, 6, 9]
    with pytest.raises(ConfigError, match="sites keep theirs"):
        read_submission(write(file, study(architecture="pooled")))
