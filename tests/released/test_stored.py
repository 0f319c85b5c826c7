"""Data that released versions stored: it opens, and the work continues with the right numbers.

Runs and checkpoints are in `stored/`. Samples with keys or passwords are kept outside the repository, and
their tests are skipped without them.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import ROOT, Program, run_program
from tests.released.federation import ALL_STATES, run
from tests.released.samples import FOLDERS, SAMPLES, SAMPLES_WITH_SECRETS, needs_samples_with_secrets

STORED = Path(__file__).parent / "stored"


@pytest.mark.parametrize(("version", "options"), [("33384f8", {}), ("f6580d3", ALL_STATES)])
def test_an_interrupted_federation_continues_to_the_same_result(
    version: str, options: dict[str, str], tmp_path: Path
) -> None:
    shutil.copytree(STORED / version, tmp_path / "folder")
    result = run(tmp_path / "folder", **options)
    assert result == pytest.approx(json.loads((STORED / version / "result.json").read_text()))


class TestSamples:
    """The samples of the first two releases, with the results that these releases gave."""

    @pytest.fixture(params=FOLDERS[:2])
    def samples(self, request: pytest.FixtureRequest, tmp_path: Path) -> Path:
        """Return a copy of the samples of a version, since a resumed run replaces its checkpoints."""
        return shutil.copytree(SAMPLES / request.param, tmp_path / request.param)

    def test_a_role_continues(self, samples: Path) -> None:
        arguments = ("roleml", "run", "actor.yaml", "--checkpoint", ".", "--resume")
        # Only with a buffer does the sample's `print` write its line at once, beside the log.
        with Program(samples / "checkpoint-counter", *arguments, PYTHONUNBUFFERED="") as program:
            assert program.line_with("count 3") == "count 3"

    def test_a_federation_continues(self, samples: Path) -> None:
        if samples.name == "33384f8":
            config, saved = ROOT / "examples/fedavg/config.yaml", "killed-in-round"
            command, right = "start --num_rounds 40 --select_ratio 0.5", {"loss": 0.16030220592942201}
        else:
            config, saved = samples / "fedavg/config.yaml", "saved"
            command, right = "call coordinator run num_rounds=5", {"accuracy": 0.7611111111111111}
        code, output = run_program(
            config.parent, "roleml", "simulate", config.name, "-c", command,
            "--checkpoint", str(samples / "fedavg" / saved), "--resume", "--json",
        )  # fmt: skip
        assert code == 0, output
        result = json.loads(output.splitlines()[-1])["result"]
        assert {name: result[name] for name in right} == pytest.approx(right)

    def test_a_recorded_run_has_a_report(self, samples: Path) -> None:
        runs = samples / "fedavg"
        folder, accuracy = ("run", "0.8194") if samples.name == "33384f8" else ("runs/1", "0.5667")
        assert run_program(runs, "roleml", "report", folder)[0] == 0
        code, output = run_program(runs, "roleml", "compare", folder)
        assert (code, accuracy in output) == (0, True)

    def test_a_pickled_model_can_be_trained(self, samples: Path) -> None:
        folder = samples / "pickled-model"
        done = subprocess.run(
            [sys.executable, "use.py"], cwd=folder, capture_output=True, text=True, check=True
        )
        assert done.stdout.startswith("weights sum")


#: The samples that the program `open.py` of each release checks. Those of one row share a process.
OPENED = [
    ("5c1518a", "table images trees statistics listing"),
    ("5c1518a", "scaffold private sweep"),
    ("a1609ed", "groups regression hierarchy gossip local pooled"),
    ("a1609ed", "async virtual"),
    ("a1609ed", "table peers private listing sweep"),
    ("8cd27e4", "schedules cohorts quorum deadline own reader"),
    ("8cd27e4", "decisions lightning keras predictors"),
    ("8cd27e4", "account evaluation listing"),
    ("2fab5f2", "linear steps stateless ages push streams precision"),
    ("2fab5f2", "lightning keras predictors"),
    ("2fab5f2", "caveats sites listing"),
    ("bb80bcb", "downloads groups nesterov solver lasso"),
    ("bb80bcb", "fedper ditto stored jittered"),
    ("bb80bcb", "predictors answers caveats listing"),
    ("5bfe143", "growing slow lasso personal last"),
    ("5bfe143", "empty answers predictors caveats listing delivered"),
    ("5f2fac4", "forecast detector layers own"),
    ("5f2fac4", "predictors continued reports listing delivered"),
    ("701e8d1", "live machines tuned momentum"),
    ("701e8d1", "predictors continued exports reports listing delivered"),
    ("de07fb4", "marked registered failures"),
    ("de07fb4", "predictors pickles export keras reports delivered"),
    ("155d746", "results paused sweep module conductor delivered"),
    ("a060bcd", "values conductor paused known_rows listing sweep"),
]
OPENED_WITH_SECRETS = [
    ("5c1518a", "keys"),
    ("a1609ed", "records"),
    ("8cd27e4", "records"),
    ("bb80bcb", "endpoint"),
    ("5bfe143", "audit_logs"),
    ("5f2fac4", "audit_logs"),
    ("701e8d1", "audit_logs"),
    ("155d746", "audits"),
]
#: the releases that have the sample `hub`, which starts a broker, a hub and its sites
WITH_HUB = [version for version in FOLDERS[2:] if version != "2fab5f2"]


@pytest.mark.slow
@pytest.mark.extra
@pytest.mark.parametrize(("version", "names"), OPENED)
def test_the_runs_and_checkpoints_of_a_release_give_their_values(version: str, names: str) -> None:
    check_samples(SAMPLES / version, names)


@needs_samples_with_secrets
@pytest.mark.broker
@pytest.mark.extra
@pytest.mark.parametrize(("version", "names"), OPENED_WITH_SECRETS)
def test_the_keys_and_records_of_a_release_give_their_values(version: str, names: str) -> None:
    check_samples(SAMPLES_WITH_SECRETS / version, names)


@needs_samples_with_secrets
@pytest.mark.broker
@pytest.mark.extra
@pytest.mark.parametrize("version", WITH_HUB[::-1])
@pytest.mark.first_rows(2)
def test_the_hub_and_the_sites_of_a_release_give_their_values(version: str) -> None:
    check_samples(SAMPLES_WITH_SECRETS / version, "hub")


def check_samples(folder: Path, names: str) -> None:
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, folder / "open.py", *names.split()]
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    expected = [f"{name}: right" for name in names.split()]
    assert done.stdout.strip().splitlines() == expected, done.stdout + done.stderr


@pytest.mark.parametrize("version", FOLDERS[2:])
def test_no_sample_of_a_release_is_left_out(version: str) -> None:
    opened = {
        name for each, names in OPENED + OPENED_WITH_SECRETS if each == version for name in names.split()
    }
    if version in WITH_HUB:
        opened.add("hub")
    assert opened == set(json.loads((SAMPLES / version / "expected.json").read_text()))


def test_the_samples_in_the_repository_have_no_keys_or_passwords() -> None:
    for file in filter(Path.is_file, SAMPLES.rglob("*")):
        assert file.suffix not in (".key", ".invitation"), file
        assert not re.search(rb"PRIVATE KEY|password_hash|amqps?://\w+:[^@\s]+@", file.read_bytes()), file
