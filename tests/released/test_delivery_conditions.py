"""Sites of earlier releases accept runs and models with later options that only the hub needs."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from roleml.hub.at_user.comparison import with_comparison
from roleml.hub.at_user.delivered_model import DeliveredModel
from roleml.hub.at_user.packing import Draft
from roleml.hub.common.delivery import Offer, OfferedFile

#: the steps with which a site of that release judges a delivery
JUDGE = """
import pathlib
from roleml.hub.messages import Assignment
from roleml.hub.settings import DeviceSettings
from roleml.hub.site_rules.policy import judge_run
from roleml.hub.submission import Submission

submission = Submission.unpack(pathlib.Path("packed").read_bytes(), has_weights=False)
site = DeviceSettings(name="north", data={"*": "north.csv"})
print(judge_run(site, Assignment(2, "alice", "none"), submission).delivers)
"""


@pytest.mark.slow
def test_a_site_of_1_1_0_accepts_a_model_that_was_compared_without_it(package_of, tmp_path):
    (tmp_path / "t.csv").write_text("a,label\n" + "".join(f"{n % 7},{'xy'[n % 2]}\n" for n in range(60)))
    draft = Draft(tmp_path / "run.yaml", {"federated": {"model": "mlp", "data": "t.csv"}})
    fleet = {"deliver_as": "wear", "deliver_if": ["not-worse", {"accuracy": 0.9}], "start_within_s": 60}
    submission = draft.with_fleet(fleet).submission()
    offer = Offer(1, "alice", "wear", submission.digest, 0.0, {"model.npz": OfferedFile(0, "")})
    description = {**submission.study.predictor, "short_form": submission.study.short, "fingerprint": None}
    compared = with_comparison(
        submission, DeliveredModel(offer, submission, description, "model.npz", b""), None
    )
    assert compared.study.in_use_elements
    (tmp_path / "packed").write_bytes(compared.without_weights().pack())
    environment = {**os.environ, "PYTHONPATH": package_of("5bfe1437")}
    assert subprocess.check_output([sys.executable, "-c", JUDGE], cwd=tmp_path, env=environment) == b"wear\n"


@pytest.mark.slow
def test_all_classes_suits_a_site_of_1_2_0_and_a_hub_of_1_2_0_cannot_overlook_it(package_of, tmp_path):
    (tmp_path / "t.csv").write_text("a,label\n" + "".join(f"{n % 7},{'xy'[n % 2]}\n" for n in range(60)))
    draft = Draft(tmp_path / "run.yaml", {"federated": {"model": "mlp", "data": "t.csv"}})
    conditions = ["not-worse", "all-classes"]
    submission = draft.with_fleet({"deliver_as": "wear", "deliver_if": conditions}).submission()
    assert (submission.study.fleet.deliver_if, submission.study.hub_keys) == (conditions, {})
    (tmp_path / "packed").write_bytes(submission.pack())
    environment = {**os.environ, "PYTHONPATH": package_of("5f2fac48")}
    program = JUDGE + "print(*submission.study.hub_keys)"  # its hub rejects a run with any that remain
    output = subprocess.check_output(
        [sys.executable, "-c", program], cwd=tmp_path, env=environment, text=True
    )
    assert output.splitlines() == ["wear", "'deliver_if: all-classes' (version 1.3.0)"]
