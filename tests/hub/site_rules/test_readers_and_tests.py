"""A site's rules hold for a reader, for sent weights, and for the test of a finished model."""

from __future__ import annotations

import importlib
import json
import runpy
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.experiments.short_form.earlier.sample_format import SampleFormat
from roleml.federated.training import experiment_of
from roleml.hub.at_hub.chunked import Chunked
from roleml.hub.at_hub.store import Folder
from roleml.hub.at_user.fetched_result import summary_lines
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.reader_format import common_format, survey_submission
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import Assignment, DeviceView, Overview
from roleml.hub.common.signatures import public_key
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.policy import Allowed, refusal_reason
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.hub.site_rules.tracebacks import first_error_in
from roleml.library.data import read
from roleml.library.data.batching.batches import _join_small_batches
from roleml.library.models.sent_weights import WEIGHTS_FOLDER, WithSentWeights
from roleml.library.prediction.saved import model_element
from roleml.runs.reading.reader import Reader
from roleml.runs.result_lines import as_table
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from tests.hub.site_rules.test_planted_values import found_in, leaves_of
from tests.hub.sites import NAMES, Sites, commanded, network_run, rows_of, schema, statistics, write_tables

READERS = """
import csv
from pathlib import Path
import numpy as np

def columns(path, *names):
    with open(path) as file:
        return np.array([[row[name] for name in names] for row in csv.DictReader(file)])

def readmissions(path):
    return columns(path, "age").astype(float) / 60, (columns(path, "readmitted")[:, 0] == "yes").astype(int)

def diseases(path):
    return columns(path, "age").astype(float), columns(path, "disease")[:, 0]

def incomes(path):
    return columns(path, "age").astype(float), columns(path, "income")[:, 0].astype(float)

def stages(path):
    ages = columns(path, "age").astype(float) / 60
    return ages, np.resize([1, 2] if "north" in path else [2, 3, 17], len(ages))

def rare_stage(path):
    ages, labels = stages(path)
    labels[0] = 13
    return ages, labels

class Scans:
    def __init__(self, path):
        self.files = sorted(Path(path).with_suffix(".scans").iterdir())
    def __len__(self):
        return len(self.files)
    def __getitem__(self, at):
        return np.array([1 / len(self.files[at].read_text())]), at % 2

def all_scans(path):
    return [1 / len(file.read_text()) for file in Scans(path).files]

def broken(path):
    return columns(path, "patient").astype(float)
"""


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> Any:
    folder = tmp_path_factory.mktemp("trained")
    rows = [{"age": age, "readmitted": "yes" if age > 60 else "no"} for age in range(30, 90)]
    return federated.train("mlp", rows, clients=1, rounds=8, lr=0.3, output=folder / "run", quiet=True)


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sites]:
    write_tables(tmp_path)
    (tmp_path / "readers.py").write_text(READERS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv(WEIGHTS_FOLDER, "")
    yield Sites(tmp_path, monkeypatch, *NAMES)
    sys.modules.pop("readers", None)


def draft_of(**options: Any) -> Draft:
    experiment = experiment_of(**{"model": "mlp", "data": "patients", **options})
    public_key(Path("signing"), "alice")
    return Draft(
        experiment.path, experiment.short, None, Path("signing/alice.key"), from_python=True
    ).with_fleet({})


def trusting(**rules: Any) -> dict[str, Any]:
    return {**SAFE_RULES, "trusts": {"alice": public_key(Path("signing"), "alice")}, **rules}


def evaluation(trained: Any) -> dict[str, Any]:
    return {"federated": {"data": "patients", "start_from": str(trained.folder), "test_only": True}}


@pytest.mark.parametrize("reason", ["keys", "rule"])
def test_a_test_is_only_answered_in_a_sum(sites: Sites, trained: Any, monkeypatch: Any, reason: str) -> None:
    if reason == "rule":
        monkeypatch.delenv("ROLEML_KEYS")
    seen = sites.run(evaluation(trained), SAFE_RULES if reason == "rule" else {})
    assert (seen.reasons, seen.error, found_in(seen, sites.folder)) == ([], "", set())
    hits = {
        name: np.array(trained.predict(sites.folder / f"{name}.csv")) == [row[-1] for row in rows_of(name)]
        for name in NAMES
    }
    result = Run.read(seen.folder).result
    assert result["test_accuracy"] == pytest.approx(np.mean(list(hits.values())))
    assert result["by_client"] == dict.fromkeys(NAMES)
    own = json.loads((sites.folder / "north/scores/run-1.json").read_text())
    assert own["accuracy"] == pytest.approx(hits["north"].mean())
    sent = [np.ravel(each) for each in leaves_of(seen.sent) if isinstance(each, float | np.ndarray)]
    assert not np.isin([own["loss"], 60 * own["loss"]], np.concatenate(sent)).any()


def test_a_tester_with_keys_gives_no_plain_answer(sites: Sites) -> None:
    seen = sites.run(commanded("tester", "call trainer answer secure=false", columns=["age"]), SAFE_RULES)
    assert "only in secure sums" in seen.error


@pytest.mark.parametrize(
    ("rules", "told"),
    [
        ({"epsilon": 8}, "its rule 'epsilon' allows no exact scores"),
        ({"requires": ["noise"]}, "its rule 'requires' allows no exact scores"),
        ({"requires": [{"secure-sum": {"sites": 3}}]}, "needs 3 sites"),
        ({"columns": {"never": ["age"]}}, "its rule 'columns'"),
        ({"min_count": 50}, "its rule 'min_count'"),
    ],
)
def test_the_rules_hold_for_a_test(sites: Sites, trained: Any, rules: Any, told: str) -> None:
    seen = sites.run(evaluation(trained), rules)
    assert told in " ".join([*seen.reasons, seen.error])
    assert found_in(seen, sites.folder) == set()


def test_a_continued_run_needs_neither_a_sample_nor_a_signature(sites: Sites, trained: Any) -> None:
    seen = sites.run(network_run(schema=None, start_from=str(trained.folder), lr=1e-9), SAFE_RULES)
    assert (seen.reasons, seen.error, found_in(seen, sites.folder)) == ([], "", set())
    continued = federated.load(seen.folder).predict_proba(sites.folder / "north.csv")
    assert continued == pytest.approx(trained.predict_proba(sites.folder / "north.csv"), abs=1e-3)
    summary = as_table(summary_lines(Reader(seen.folder).read()))
    assert "by always predicting the most common class" in summary
    assert "south used 'patients'" in summary
    assert ".count" not in summary


@pytest.mark.parametrize(
    ("reader", "options", "told"),
    [
        ("readmissions", {}, ""),
        ("incomes", {"scale_target": False}, ""),
        ("incomes", {}, "the mean of the target stays at this site"),
        ("readmissions", {"normalize": True}, "needs the means or categories"),
        ("diseases", {}, "the names of the classes stay at this site"),
        ("stages", {}, ""),
        ("rare_stage", {}, ""),
        ("broken", {}, "ValueError"),
    ],
)
def test_a_survey_tells_no_value(sites: Sites, reader: str, options: Any, told: str) -> None:
    seen = sites.run(survey_submission(draft_of(reader=f"readers.{reader}", **options)), trusting())
    assert (seen.reasons, found_in(seen, sites.folder)) == ([], set())
    assert told in seen.error
    if not told:
        formats = Run.read(seen.folder).result["formats"]
        assert formats["north"] == formats["south"]  # so it does not depend on their rows
        assert common_format(formats).schema["shape"] == [1]
        formats["north"]["options"]["transforms"] = ["readers.broken"]
        with pytest.raises(CommandError, match="is not RoleML's"):
            common_format(formats)


@pytest.mark.parametrize("reason", ["keys", "rule", "run", "none"])
def test_a_survey_finds_the_classes_of_a_simulation_in_a_sum(
    sites: Sites, monkeypatch: Any, reason: str
) -> None:
    if reason != "keys":
        monkeypatch.delenv("ROLEML_KEYS")
    simulated = read(["north.csv", "south.csv"], reader="readers.stages").schema.classes
    draft = draft_of(reader="readers.stages", updates="secure-sum" if reason == "run" else None)
    seen = sites.run(survey_submission(draft), trusting(requires=["secure-sum"] if reason == "rule" else []))
    assert common_format(Run.read(seen.folder).result["formats"]).schema["classes"] == simulated
    arrays = [each for each in leaves_of(seen.sent) if isinstance(each, np.ndarray)]
    assert any(np.count_nonzero(each) == 3 for each in arrays) == (reason == "none")


def test_a_survey_keeps_the_least_number_of_sites(sites: Sites) -> None:
    survey = survey_submission(draft_of(reader="readers.stages"))
    assert "needs 3 sites" in sites.run(survey, trusting(requires=[{"secure-sum": {"sites": 3}}])).reasons[0]


def test_a_sample_suffices_if_only_the_sites_have_the_data_for_testing(sites: Sites) -> None:
    draft = replace(draft_of(reader="readers.stages", test="later-patients"), sample=["north.csv"])
    assert "$data:later-patients" in draft.submission().study.texts


@pytest.mark.parametrize(
    ("rules", "told"),
    [
        ({}, ""),
        ({"trusts": {}, "allow": ["readers.readmissions"]}, ""),
        ({"trusts": {}}, "the reader readers.readmissions is not allowed here"),
        ({"columns": {"never": ["patient"]}}, "would see the whole file"),
        ({"min_count": 30}, "its rule 'min_count' needs 30 rows"),
    ],
)
def test_the_rules_hold_for_a_reader(sites: Sites, rules: Any, told: str) -> None:
    reader = importlib.import_module("readers").readmissions
    draft = draft_of(reader=reader, updates="secure-sum", rounds=1, batch_size=45)
    seen = sites.run(replace(draft, sample="north.csv").submission(), trusting(**rules))
    said = " ".join([*seen.reasons, seen.error]).strip()
    assert told in said if told else not said
    assert found_in(seen, sites.folder) == set()


@pytest.mark.parametrize("rules", [{}, {"min_count": 5}])
@pytest.mark.parametrize("reader", ["Scans", "all_scans"])
def test_only_the_owner_learns_which_file_is_broken(
    sites: Sites, monkeypatch: Any, reader: str, rules: Any
) -> None:
    monkeypatch.delenv("ROLEML_KEYS")
    sites.names = NAMES[:1]
    Path("north.scans").mkdir()
    for number in range(40):
        Path(f"north.scans/zqpatient{number:02}").write_text("" if number == 31 else "scan")
    with pytest.raises(ZeroDivisionError) as raised:
        read("north.csv", reader=f"readers.{reader}")
    assert "north.scans/zqpatient31" in raised.value.__notes__[-1]
    submission = replace(
        draft_of(reader=f"readers.{reader}"), surveyed=SampleFormat(schema() | {"inputs": []})
    ).submission()
    seen = sites.run(submission, {"trusts": trusting()["trusts"], **rules})
    told = f"{seen.reasons}{seen.error}{seen.sent}"
    assert "ZeroDivisionError" in told
    assert "zq" not in told
    assert "index 31" not in told
    assert "zqpatient31" in first_error_in(next(sites.folder.rglob("errors.log")))


def test_the_submitter_is_warned_of_leaving_out_the_reader_of_a_model(sites: Sites) -> None:
    draft = draft_of(reader="readers.readmissions", updates="secure-sum", rounds=1)
    seen = sites.run(replace(draft, sample="north.csv").submission(), trusting())
    said = []
    Preparation(draft_of(start_from=seen.folder, test_only=True), ShownNotes(said.append)).check()
    assert "was trained with the reader readers.readmissions" in said[-1]


def test_the_advice_about_min_count_gives_the_weights_of_the_simulation(sites: Sites) -> None:
    options = {
        "reader": "readers.readmissions",
        "updates": "secure-sum",
        "rounds": 1,
        "batch_size": 7,
        "model_args": {"hidden": []},
        "test": 0,
        "validation": 0,
    }
    said = []
    client = Mock(overview=lambda: Overview("alice", [], [DeviceView("north", "free", min_count=5)]))
    Preparation(draft_of(**options), ShownNotes(lambda *lines: said.extend(lines))).note_min_count(client)
    assert "'min_count' of north" in said[0]
    assert "replaces a site's rare yes/no values" in said[2]
    assert "a hidden unit learns nothing" in said[-2]
    assert "drop_last=True" in said[-1]
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("ROLEML_KEYS")
        simulated = federated.train("mlp", ["north.csv", "south.csv"], drop_last=True, quiet=True, **options)
    seen = sites.run(
        replace(draft_of(drop_last=True, **options), sample="north.csv").submission(), trusting()
    )
    ages = np.array([[0.5], [1.5]])
    assert federated.load(seen.folder).scores(ages) == pytest.approx(simulated.scores(ages), abs=1e-5)


def test_an_unsigned_run_cannot_use_the_library_as_a_reader(sites: Sites) -> None:
    assert "the reader table is not allowed" in sites.run(network_run(reader="table"), {}).reasons[0]


def test_a_column_may_be_called_reader(sites: Sites) -> None:
    (sites.folder / "study.yaml").write_text(json.dumps(statistics(ranges={"reader": [0, 4.5]})))
    submission = Draft.read(sites.folder / "study.yaml", None, {}, {}).submission()
    assert refusal_reason(sites.settings("north", {}), Assignment(1, "alice", "a"), submission) == ""


def test_a_wildcard_allows_the_public_names_that_it_matches() -> None:
    allowed = Allowed(["roleml.library.recorder.Metrics*"])
    allowed("roleml.library.recorder.MetricsRecorder")
    allowed("roleml.library.recorder.base.MetricsRecorder")
    with pytest.raises(ValueError, match="is not allowed"):
        allowed("roleml.library.recorder.recording.Recording")


def test_sent_weights_are_only_data_and_a_folder_of_them_needs_trust(sites: Sites, trained: Any) -> None:
    study = draft_of(start_from=trained).submission().study
    for ending in (".py", ".pkl", "/pytorch_model.bin", "/modeling.py"):
        with pytest.raises(ValueError, match="is not data"):
            Submission.unpack(Submission.of(study, weights={"0" * 32 + ending: b""}).pack())
    with_folder = Submission.of(study, weights={"0" * 32 + "/config.json": b"{}"})
    assert "could name any file or code" in sites.run(with_folder, {"allow": ["pretrained"]}).reasons[0]


def test_a_downloaded_model_cannot_name_code_for_its_submitter_to_run_and_sign() -> None:
    stored = {"class": "torch-module", "arguments": {"trial": {"loss": "readers.broken"}}}
    with pytest.raises(ValueError, match="names code as its default loss"):
        model_element(stored, "torch.nn.Identity", {})


def test_a_sampler_cannot_fill_a_batch_with_one_row() -> None:
    batches = [[1, 1, 1], [2, 3, 3], [4, 5, 6], [7, 7, 8]]
    assert _join_small_batches(batches, 3) == [[1, 1, 1, 2, 3, 3], [4, 5, 6, 7, 7, 8]]


@pytest.mark.parametrize("data", [np.zeros((9, 2)), np.zeros, "readers.readmissions"])
def test_an_object_as_data_is_refused_before_the_hub_is_asked(sites: Sites, data: Any) -> None:
    with pytest.raises(ConfigError, match="as 'reader' your class"):
        federated.train("mlp", data, hub="missing.invitation")


@pytest.mark.parametrize("start", [lambda name: runpy.run_module(name, run_name="__main__"), __import__])
def test_the_calling_script_never_travels(sites: Sites, start: Any) -> None:
    call = "federated.train('mlp', 'north.csv', reader=readmissions, hub='missing.invitation')"
    Path("calling.py").write_text(f"from roleml import federated\n{READERS}\n{call}")
    importlib.invalidate_caches()
    with pytest.raises(CommandError, match="never runs at a site"):
        start("calling")


def test_weights_are_covered_by_the_signature_and_named_without_paths(sites: Sites, trained: Any) -> None:
    submission = draft_of(start_from=trained).submission()
    assert Submission.unpack(submission.pack()).weights == submission.weights
    with pytest.raises(ValueError, match="the weights differ from the submitted ones"):
        Submission.unpack(replace(submission, weights=dict.fromkeys(submission.weights, b"other")).pack())
    with pytest.raises(ValueError, match="outside of its folder"):
        Submission.unpack(Submission.of(submission.study, weights={"../model.npz": b""}).pack())
    with pytest.raises(ValueError, match="have not come with a submitted run"):
        WithSentWeights(dict, str(trained.folder / "model.npz"))()
    with pytest.raises(ValueError, match="needs a later RoleML for teleport"):
        Submission.unpack(
            Submission.of(replace(submission.study, needs=["teleport (version 99.1.0)"])).pack()
        )


def test_the_hub_stores_large_submissions_in_chunks(tmp_path: Path) -> None:
    place, value = Chunked(Folder(tmp_path), chunk_bytes=100), bytes(range(250))
    place.put("large", value)
    assert max(file.stat().st_size for file in tmp_path.iterdir()) == 100
    assert place.get("large") == value
    (tmp_path / "large-1").unlink()
    assert place.get("large") is None
    place.delete("large")
    assert not list(tmp_path.iterdir())
