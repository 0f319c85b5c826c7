"""A new detector ignores marked rows and calibrates each series. An earlier run keeps its settings."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import yaml

from roleml import federated
from roleml.cli.main import main
from roleml.experiments import detectors
from roleml.experiments.short_form.looking import look
from roleml.hub.at_user.packing import read_submission
from roleml.hub.site_rules.proposal import readings_in
from roleml.library.data import read
from tests.federated.test_marked_thresholds import normal_ends, with_fault
from tests.federated.test_series_scores import TEST, VALIDATION, pump
from tests.hub.sites import commanded

pytestmark = [pytest.mark.slow, pytest.mark.extra]

READING = {"target": False, "window": 5, "anomalies": "fault", "series": "pump"}
EARLIER = {"threshold_without_anomalies": False, "calibrate": "client"}
LOGS = {
    "small": with_fault(pump(0), range(360, 366)).assign(pump="small"),
    "large": with_fault(pump(1, size=50), range(380, 390), 200).assign(pump="large"),
}


@pytest.fixture(autouse=True)
def _log(in_own_folder):
    pd.concat(LOGS.values()).to_csv("log.csv", index=False)


def train(rounds=1, **options):
    return federated.train("mlp", "log.csv", clients=1, rounds=rounds, quiet=True, **READING | options)


def thresholds_of(model):
    return [model.predict(table)[0]["threshold"] for table in LOGS.values()]


def thresholds_with_reference(run):
    return thresholds_of(federated.load(run, reference="log.csv"))


def assert_new_defaults(model):
    for table in LOGS.values():
        answers = pd.DataFrame(model.predict(table)).set_index("row")
        normal = answers["score"][normal_ends(table, range(VALIDATION, TEST))]
        assert answers["threshold"].iloc[0] == pytest.approx(np.quantile(normal, 0.99), rel=1e-3)


def simulate_handwritten(rounds, output):
    """Train the roles of a short form without the options that it has added, and return the thresholds."""
    config = yaml.safe_load((train(rounds).folder / "config.yaml").read_text())
    for reading in readings_in(config["roles"]):
        for name in EARLIER:
            del reading[name]
    config["experiment"]["actor"] = {"checkpoint": str(Path("saved").absolute()), "resume": True}
    Path("roles.yaml").write_text(yaml.safe_dump(config))
    assert main(["simulate", "roles.yaml", "--output", output]) == 0
    return thresholds_with_reference(output)


def test_the_result_of_read_gets_the_defaults():
    assert_new_defaults(federated.train("mlp", read("log.csv", clients=1, **READING), rounds=1, quiet=True))


def test_a_resumed_run_keeps_the_defaults():
    begun = train(1, checkpoint="saved", resume=True)
    continued = train(2, checkpoint="saved", resume=True)
    assert continued.folder == begun.folder
    assert_new_defaults(continued)


def test_a_run_that_began_without_the_defaults_resumes_without_them(monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(look, "detector_defaults", lambda _: {})
        train(1, checkpoint="saved", resume=True)
    continued = train(2, checkpoint="saved", resume=True)
    assert thresholds_of(continued) == pytest.approx(thresholds_of(train(2, **EARLIER)))


@pytest.mark.long
def test_handwritten_roles_get_the_defaults_and_keep_them():
    for rounds in (1, 2):
        assert simulate_handwritten(rounds, "out") == pytest.approx(thresholds_with_reference(train(rounds)))


def test_handwritten_roles_that_began_without_the_defaults_resume_without_them(monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(detectors, "detector_defaults", lambda _: {})
        simulate_handwritten(1, "out")
    continued = simulate_handwritten(2, "out")
    assert continued == pytest.approx(thresholds_with_reference(train(2, **EARLIER)))


@pytest.mark.parametrize("calibrate", ["series", "client", None])
def test_start_from_keeps_the_earlier_calibration(calibrate, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(look, "detector_defaults", lambda _: {})
        earlier = train(calibrate=calibrate)
    small, large = thresholds_of(train(start_from=earlier.folder))
    assert (small != large) == (calibrate == "series")


@pytest.mark.parametrize(
    "study",
    [
        {"federated": {"model": "mlp", "data": "log.csv", **READING}},
        commanded("epoch", "call trainer test", **READING),
    ],
    ids=["short form", "handwritten"],
)
def test_a_submission_has_the_defaults_written_out(study):
    Path("study.yaml").write_text(yaml.safe_dump(study))
    readings = readings_in(read_submission(Path("study.yaml")).study.config["roles"])
    assert {(each["threshold_without_anomalies"], each["calibrate"]) for each in readings} == {
        (True, "series")
    }
