"""The typed result of a run, against its data and its released keys."""

from __future__ import annotations

import json
from collections import Counter
from html import unescape
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.library.caveats import Caveat, CaveatKind, read_caveats
from roleml.library.recorder.entries import RECORD, Entry
from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.folder import SCORE_CACHE
from roleml.runs.notes import add_notes
from roleml.runs.reading.reader import Reader
from roleml.runs.reading.scores import Basis, Score, Scores
from roleml.runs.run import Run

SITES = ("north", "south", "west")


@pytest.fixture(autouse=True)
def rows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    dose, noise = np.random.default_rng(0).normal(size=(2, 180))
    table = pd.DataFrame({"site": SITES * 60, "dose": dose, "outcome": np.where(dose > noise, "ill", "well")})
    table.to_csv("rows.csv", index=False)
    return table


def train(model="mlp", **options):
    return federated.train(model, "rows.csv", **{"by": "site", "rounds": 2, "quiet": True, **options})


def result_in(folder):
    return Reader(Path(folder)).read().result


def stored_on_sites(returned, *logged):
    """Write a run at a hub whose coordinator has logged these pairs of a step and values, and read it."""
    with Run.begin(Path("run")) as run:
        run.result = returned
        run.details = {"options": {"model": "mlp"}, "hub": {"devices": {site: site for site in SITES}}}
    entries = [Entry(1.0, RoleInstanceID("server", "coordinator"), *each) for each in logged]
    (run.folder / RECORD).write_text("".join(entry.to_json() + "\n" for entry in entries))
    return result_in("run")


def test_the_result_has_the_numbers_of_the_released_keys():
    run = train()
    result = result_in(run)
    assert result.chosen_round == run.result["round"] + 1
    assert result.scores.basis == Basis("test", "server")
    interval = run.result["test_loss.ci_low"], run.result["test_loss.ci_high"]
    assert result.scores.headline.numbers["loss"] == Score(run.result["test_loss"], interval)
    at_clients = result.scores.on(Basis("test", "clients")).numbers["loss"]
    assert (at_clients.clients, at_clients.worst) == (3, run.result["clients.test_loss.worst"])
    assert at_clients.worst_client in SITES
    assert result.contributions == dict.fromkeys(SITES, 2)
    assert result.cost.learning_bytes == sum(row["bytes"] for row in run.metrics)
    assert (result.caveats, result.privacy, result.sites) == ([], None, [])


@pytest.mark.first_rows(2)
@pytest.mark.extra
@pytest.mark.parametrize("options", [{}, {"updates": "secure-sum"}, {"architecture": "gossip"}], ids=str)
def test_a_client_that_never_answers_is_named_everywhere(options):
    devices = {"west": {"latency_ms": 1000, "online": [[0, 0.5]]}}
    run = train(devices=devices, clock="virtual", deadline_s=10, **options)
    caveat = Caveat(CaveatKind.SITES_NOT_TESTED, sites=("west",))
    assert result_in(run).contributions == {"north": 2, "south": 2, "west": 0}
    assert run.caveats == [caveat]
    for shown in (str(run), unescape((run.folder / "report.html").read_text()), unescape(run._repr_html_())):
        assert (shown.count(str(caveat)), shown.count("no update from west")) == (1, 1)
    assert compare([read_run(run.folder)]).warnings == [f"in {run.folder.name}, {caveat}"]


@pytest.mark.extra
def test_the_scores_of_trees_name_a_client_that_has_left():
    devices = {"west": {"latency_ms": 1000, "running": [[0, 0.5]]}}
    run = train("trees", devices=devices, clock="virtual")
    assert run.caveats == [Caveat(CaveatKind.SITES_NOT_TESTED, sites=("west",))]


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_test_without_one_of_the_classes_has_a_caveat(model, rows, caplog):
    rows[rows.outcome == "well"].to_csv("well.csv", index=False)
    caveat = Caveat(CaveatKind.CLASSES_NOT_TESTED, ("ill",))
    run = train(model, test="well.csv")
    assert caveat in run.caveats
    assert caplog.messages.count(str(caveat)) == 1
    assert caveat in federated.evaluate(run, "well.csv", by="site", quiet=True).caveats
    assert caplog.messages.count(str(caveat)) == 2
    assert federated.evaluate(run, "rows.csv", by="site", quiet=True).caveats == []


def test_a_continued_model_with_another_test_part_has_a_caveat_unless_its_rows_are_known(caplog):
    first = train()
    assert train(start_from=first).caveats == []
    assert train(start_from=first, test=0.4, metric="loss").caveats == []
    (first.folder / "known-rows.npz").unlink()
    caveat = Caveat(CaveatKind.MAY_TEST_ON_TRAINED_ROWS)
    assert train(start_from=first, test=0.4, metric="loss").caveats == [caveat]
    assert caplog.messages.count(str(caveat)) == 1


@pytest.mark.parametrize(
    ("stored", "absent"),
    [
        ({"confusion": [[0, 0], [3, 4]]}, [0]),
        ({"confusion": [[[0, 0], [1, 4]], [[3, 2], [0, 0]]]}, [1]),
        ({"per_class": {"samples": [2, 0, 0]}}, [1, 2]),
        ({"confusion": None, "per_class": None}, []),
    ],
)
def test_the_totals_tell_which_classes_have_no_samples(stored, absent):
    assert Scores.of(stored).classes_without_samples() == absent


def test_only_the_last_test_of_the_chosen_model_tells_which_sites_are_missing():
    rounds = [
        (1, {"clients.val_loss": 1.0, "untested": ["west"]}),
        (2, {"clients.val_loss": 2.0, "untested": ["south"]}),
    ]
    assert stored_on_sites({"round": 0}, *rounds).caveats == [
        Caveat(CaveatKind.SITES_NOT_TESTED, sites=("west",))
    ]
    assert (
        stored_on_sites({"round": 0}, *rounds, (2, {"clients.test_loss": 1.0, "chosen_step": 1})).caveats
        == []
    )


@pytest.mark.parametrize(("count", "caveats"), [(2, [Caveat(CaveatKind.SITES_NOT_TESTED)]), (3, [])])
def test_a_count_shows_that_an_unnamed_site_is_missing(count, caveats):
    assert stored_on_sites({"clients.test_loss": 1.0, "clients.test_loss.count": count}).caveats == caveats


def test_the_caveats_of_the_hub_and_of_the_submitter_are_merged():
    north, west = (Caveat(CaveatKind.RARE_ROWS_LEFT_OUT, sites=(site,)) for site in ("north", "west"))
    stored_on_sites({})
    add_notes(Path("run"), (), [north])
    add_notes(Path("run"), (), [west, north])
    assert result_in("run").caveats == [Caveat(CaveatKind.RARE_ROWS_LEFT_OUT, sites=("north", "west"))]


@pytest.mark.parametrize("kind", CaveatKind)
def test_each_kind_has_a_sentence_and_is_read_among_unknown_values(kind):
    caveat = Caveat(kind, ("dose",), ("west",))
    stored = json.dumps([{"kind": "of-a-later-release"}, {"kind": []}, "text", caveat.to_plain()])
    assert read_caveats(json.loads(stored)) == [caveat]
    assert "{" not in str(caveat)


def test_each_command_reads_the_record_once(monkeypatch):
    parsed = Counter()
    parse = Entry.of_json
    monkeypatch.setattr(Entry, "of_json", lambda line: (parsed.update([line]), parse(line))[1])
    training = "train rows.csv --model mlp --by site --rounds 2 -o runs/a"
    for command in (training, "report runs/a", "compare runs", "runs", "simulate runs/a/config.yaml -o b"):
        Path("runs/a", SCORE_CACHE).unlink(missing_ok=True)  # with it, lists and comparisons read no line
        assert main(command.split()) == 0
        assert set(parsed.values()) == {1}, command
        parsed.clear()
    federated.evaluate(train(quiet=False), "rows.csv", by="site")
    assert set(parsed.values()) == {1}
