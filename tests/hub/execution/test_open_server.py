"""Open runs from the submission to the summary, with the real server and sites as threads."""

from __future__ import annotations

import html
import json
import time

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from roleml.core.actor.elements import Elements
from roleml.core.run_methods import RunEndedError
from roleml.hub.at_user.fetched_result import summary_lines
from roleml.hub.at_user.schema_study import schema_from_study
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.common.availability import Availability
from roleml.hub.common.messages import ANY_SITE
from roleml.hub.common.submission import Study
from roleml.hub.execution.fleet_facts import MOST_WARNINGS, FleetFacts
from roleml.hub.execution.open_server import _abridged
from roleml.library.caveats import CaveatKind
from roleml.library.recorder.accounts import Period
from roleml.runs.account.activity import activity_of
from roleml.runs.account.stored import StoredAccount
from roleml.runs.report.page import write_page
from roleml.runs.result_lines import as_table
from roleml.shared.accounting.notes import OFFLINE
from tests.hub.open_sites import NAMES, OpenSites, rows_of
from tests.hub.sites import schema

LINEAR = {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2}}


def training(**options):
    return {"federated": {"data": "patients", "model": "mlp", "schema": schema(), "per_round": 2, **options}}


def cohorts_of(run):
    rounds = [entry.participants for entry in run.entries if entry.participants]
    return [[client.actor_name for client in cohort] for cohort in rounds]


def test_the_recorded_cohorts_give_the_weights_in_a_plain_loop(tmp_path, monkeypatch):
    options = training(**LINEAR, rounds=6, lr=0.5, batch_size=200, validation=0, test=0)
    run, seen = OpenSites(tmp_path, monkeypatch, keys=False).run_open(options)
    cohorts = cohorts_of(run)
    assert [len(cohort) for cohort in cohorts] == [2] * 6

    weights = next(
        each.payloads["update"] for each in seen.asked if "update" in getattr(each, "payloads", ())
    )
    for cohort in cohorts:
        sizes = [len(rows_of(name)[0]) for name in cohort]
        trained = []
        for name in cohort:
            ages, labels = rows_of(name)
            model = torch.nn.Linear(1, 2)
            model.load_state_dict(weights)
            inputs = torch.tensor((ages[:, None] - 60) / 17, dtype=torch.float32)
            torch.nn.functional.cross_entropy(model(inputs), torch.tensor(labels).long()).backward()
            trained.append({key: each.detach() - 0.5 * each.grad for key, each in model.named_parameters()})
        weights = {
            key: sum(size * each[key] for size, each in zip(sizes, trained, strict=True)) / sum(sizes)
            for key in weights
        }
    torch.testing.assert_close(load_file(run.folder / "model.safetensors"), weights)
    assert run.result.fleet.trained == len({name for cohort in cohorts for name in cohort})
    assert run.result.fleet.tested == 0


def test_the_timeline_marks_the_site_that_has_died_and_the_hub_gets_the_final_test(tmp_path, monkeypatch):
    monkeypatch.setattr("roleml.hub.execution.open_fleet.FRESH_S", 0)
    sites = OpenSites(tmp_path, monkeypatch, keys=False)
    dead = []

    def switch_off_the_first(name):
        if not dead:
            dead.append(name)
            (part,) = tmp_path.glob("hub/parts/*")
            Availability([each for each in NAMES if each != name]).write(part)

    sites.on_rest = switch_off_the_first
    run, seen = sites.run_open(training(**LINEAR, rounds=8), sample_size=3)
    activity = activity_of(run.account, NAMES, 500)
    assert [name for name, cells in activity.items() if OFFLINE in cells] == dead
    assert activity[dead[0]][-1] == OFFLINE
    (tested,) = [entry.values for entry in run.entries if "chosen_step" in entry.values]
    assert list(seen.activity["metrics"].items()) == [
        (name, tested[name]) for name in ("clients.test_accuracy", "clients.test_loss")
    ]


def write_weights(model, file):
    time.sleep(0.2)
    file.write(b"weights")


def write_on_full_disk(model, file):
    raise OSError(28, "No space left on device")


def with_saved_models(serializer):
    model = {
        "serializer": f"{__name__}.{serializer}",
        "serializer_destination": "own.bin",
        "serializer_mode": "binary",
    }
    options = training(**LINEAR, rounds=3, validation=0, test=0)
    return {**options, "roles": {"client.*": {"trainer": {"impl": {"model": model}}}}}


def test_each_site_writes_its_elements_before_it_rests(tmp_path, monkeypatch):
    finalize = Elements.finalize

    def finalize_only_at_hub(elements, role, *arguments, **options):  # a site may be killed before that
        if role != "trainer":
            finalize(elements, role, *arguments, **options)

    monkeypatch.setattr(Elements, "finalize", finalize_only_at_hub)
    run, _ = OpenSites(tmp_path, monkeypatch, keys=False).run_open(with_saved_models("write_weights"))
    saved = {file.relative_to(tmp_path).parts[0]: file.read_bytes() for file in tmp_path.rglob("own.bin")}
    assert saved == {name: b"weights" for cohort in cohorts_of(run) for name in cohort}


def test_a_site_that_cannot_write_its_element_fails_the_run(tmp_path, monkeypatch):
    with pytest.raises(RunEndedError, match=r"is not saved: .* free some space"):
        OpenSites(tmp_path, monkeypatch, keys=False).run_open(with_saved_models("write_on_full_disk"))


def test_only_an_outage_that_cuts_a_call_short_counts_in_an_open_run():
    answered = Period("call", 0, 1, target="pi1/trainer")
    cut_short = Period("call", 0, 3, target="pi2/trainer", answered=False)
    rest, outage = (Period("outage", 2, 5, target=name) for name in ("pi1", "pi2"))
    account = StoredAccount(samples=[answered, cut_short, rest, outage])
    assert account.without_rests([]).samples == [answered, cut_short, outage]


def test_the_recorded_draw_seed_decides_the_cohorts(tmp_path, monkeypatch):
    sites = OpenSites(tmp_path, monkeypatch, keys=False)
    options = training(**LINEAR, rounds=2, validation=0, test=0)
    first, other = (sites.run_open(options, draw_seed=seed)[0] for seed in (1, 2))
    settings = json.loads((first.folder / "run.json").read_bytes())["settings"]
    repeated, _ = sites.run_open(options, draw_seed=settings["fleet"]["draw_seed"])
    assert cohorts_of(first) == cohorts_of(repeated) != cohorts_of(other)


def test_a_table_is_described_trained_and_tested_in_secure_sums(tmp_path, monkeypatch):
    sites = OpenSites(tmp_path, monkeypatch, keys=True)
    described, _ = sites.run_open(
        {"statistics": {"data": "patients", "target": "readmitted", "updates": "secure-sum"}}, sample_size=3
    )
    study = described.statistics.study
    ages = np.concatenate([rows_of(name)[0] for name in study["clients"]])
    assert study["columns"]["age"]["all"]["mean"] == pytest.approx(ages.mean())
    assert "These figures are from a sample: 3 of 8 sites" in repr(described.statistics)

    notes = ShownNotes(print)
    found = schema_from_study({**study, "incomplete": {"odd": ["age"]}}, {"target": "readmitted"}, notes)
    assert notes.lines[0][1].startswith("the study ignores 1 site (odd) without values in columns")
    options = training(schema=found, rounds=2, updates="secure-sum", scores=["f1"], algorithm="fedadam")
    run, _ = sites.run_open(
        options,
        sample_size=5,
        absent={"offline": 990, "RoleML older than 1.1.0": 2},
        min_counts={ANY_SITE: 2},
    )
    by_class = [
        name for entry in run.entries for name in entry.values if name.endswith(("_f1", "_confusion"))
    ]
    assert sorted(by_class) == ["clients.test_confusion", "clients.test_f1"]
    assert sum("clients.val_loss" in entry.values for entry in run.entries) == 2
    assert run.result.chosen_round is None
    assert not run.gaps

    summary = " ".join(as_table(summary_lines(run)).split())
    assert "on the sites' test sets (last model)" in summary
    assert "1,000 in the fleet; 4 trained, and 5 evaluated the model (a sample of up to 5;" in summary
    assert "sites that are often online have more influence" in summary
    assert "990 offline; 2 with RoleML older than 1.1.0" in summary
    assert "each site used 'patients'" in summary
    assert "the privacy rule 'min_count' of some sites" in summary
    assert not {caveat.kind for caveat in run.caveats} & {
        CaveatKind.SITES_NOT_TESTED,
        CaveatKind.PARTIAL_SUMS_HIDDEN,
    }
    page = html.unescape(write_page(run).read_text(encoding="utf-8"))
    assert "1,000 in the fleet" in page
    assert "1000 sites in the fleet" in page
    assert "on the validation data of only this round's sites" in page
    assert not any(name in (run.folder / "run.json").read_text(encoding="utf-8") for name in NAMES)


def test_a_result_without_a_final_test_says_whose_scores_it_has(tmp_path, monkeypatch):
    run, _ = OpenSites(tmp_path, monkeypatch, keys=False).run_open(training(rounds=1, test=0))
    summary = " ".join(as_table(summary_lines(run)).split())
    assert "on the validation sets of only the last round's sites (last model)" in summary
    assert "2 trained, and 0 evaluated" in summary


def test_async_with_record_level_dp_gets_no_scores(tmp_path, monkeypatch):
    options = training(**LINEAR, rounds=3, architecture="async", epsilon=8, of="records")
    run, seen = OpenSites(tmp_path, monkeypatch, keys=False).run_open(options)
    assert sum(run.result.contributions.values()) == 6
    assert 0 < run.result.privacy.epsilon <= 8
    assert run.result.fleet.tested == 0
    assert not any("clients." in name for entry in run.entries for name in entry.values)
    assert not any(each.get("metrics") for each in seen.sent if isinstance(each, dict))


def test_compressed_changes_reach_sites_that_have_rested_and_changed_their_data(tmp_path, monkeypatch):
    sites = OpenSites(tmp_path, monkeypatch, keys=False)

    def add_a_row(name):
        with (tmp_path / f"{name}.csv").open("a") as file:
            file.write("88,yes\n")

    sites.on_rest = add_a_row
    run, _ = sites.run_open(training(rounds=5, updates="small", downloads="small"))
    assert not any("downloads" in text for text in run.warnings)
    assert sum(run.result.contributions.values()) == 10
    assert run.result.fleet.tested == 8
    assert run.result.scores.headline.main["accuracy"].value > 0.7
    (caveat,) = [each for each in run.caveats if each.kind is CaveatKind.MAY_TEST_ON_TRAINED_ROWS]
    assert caveat.sites
    assert set(caveat.sites) <= run.result.contributions.keys()


def test_the_facts_of_a_thousand_sites_stay_readable_and_outlast_the_server(tmp_path):
    logged = []
    facts = FleetFacts(tmp_path / "facts.jsonl", None, logged.extend)
    told = {"kind": CaveatKind.FIRST_ITEMS_TESTED.value}
    for number in range(1000):
        warnings = {"the same everywhere": "roleml.data", f"only at {number}": "roleml.data"}
        facts.add({f"pi{number}": {"data_sets": ["readings"], "caveats": [told], "warnings": warnings}})
    assert len(logged) == len({line.text for line in logged}) == MOST_WARNINGS
    with (tmp_path / "facts.jsonl").open("a") as file:
        file.write(json.dumps({"site": "killed"})[:9])

    restarted = FleetFacts(tmp_path / "facts.jsonl", None, logged.extend)
    assert restarted.count_data_sets() == {"readings": 1000}
    (caveat,) = restarted.caveats_about_data(Study("run", {"roles": {}}, []), None)
    assert len(caveat.sites) == 1000


def test_the_outcome_keeps_the_first_and_the_last_warnings():
    abridged = _abridged([f"warning {number}" for number in range(100)])
    assert (abridged[0], abridged[-2]) == ("warning 0", "warning 99")
    assert abridged[-1] == "the run's log has 90 further warnings: roleml logs"
