"""Eight devices follow `docs/deploy/own-devices.md` for ten nights without a person, over RabbitMQ.

The files and commands come from that page. Only the sizes, and the path of the readings, differ.
"""

from __future__ import annotations

import contextlib
import csv
import hashlib
import io
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml

from roleml.cli.main import main
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.hub.world import World, write
from tests.manual import DOCS, code_blocks, command_lines, write_named_blocks
from tests.programs import ROOT, run_program

GUIDE = DOCS / "deploy" / "own-devices.md"
NAMES = [f"sensor{number:03d}" for number in range(1, 9)]
WINDOW = 4
SIZES = {"window": WINDOW, "rounds": 2, "per_round": 3}
ROWS_PER_DAY = 100

SPIKING, DYING, TRAVELLING, REFLASHED = NAMES[1], NAMES[4], NAMES[7], NAMES[0]
#: the rows with a spike. The first is there when the first night fixes the scales
SPIKES = [20, 690]
#: the first row of the third night. From the sixth night on, most of the column is words
FIRST_DEAD_ROW = 3 * ROWS_PER_DAY
NIGHT_OF_KILL, RUINOUS_NIGHT, NIGHTS_AWAY = 2, 5, range(3, 8)
#: only two steps, since more would exceed the limit of the secure sum, and the run would fail before its test
RUINOUS = {"lr": 100, "rounds": 1, "batch_size": 210}
HELD_BACK = 4


def readings(seed: int, rows: int) -> pd.DataFrame:
    """Return a series whose state depends on its last four readings. More rows continue the same series."""
    temp, vibration = np.random.default_rng(seed).normal((60, 20), (10, 5), (rows, 2)).round(2).T
    strain = pd.Series(temp + 2 * vibration).rolling(WINDOW, min_periods=1).mean()
    times = pd.date_range("2026-01-01", periods=rows, freq="min")
    state = np.where(strain > 100, "worn", "fine")
    return pd.DataFrame({"time": times, "temp": temp, "vibration": vibration, "state": state})


def readings_of(name: str, night: int) -> pd.DataFrame:
    """Return all that a device has logged before a night."""
    table = readings(NAMES.index(name), ROWS_PER_DAY * (night + 1)).astype({"temp": object})
    if name == SPIKING:
        table.loc[table.index.isin(SPIKES), "temp"] = 65535
    if name == DYING:
        table.loc[FIRST_DEAD_ROW:, "temp"] = "ERR"
    return table


def plain_predictions(model: Path, table: pd.DataFrame) -> np.ndarray:
    """Return the state that a stored model predicts for each window, without any code of RoleML."""
    schema = json.loads((model / "predictor.json").read_text("utf-8"))["schema"]
    table = table.assign(temp=table.temp.astype(float).where(lambda temp: temp.between(-40, 125)).ffill())
    scaled = np.column_stack(
        [(table[each["name"]] - each["mean"]) / each["std"] for each in schema["inputs"]]
    )
    windows = np.array([scaled[end - WINDOW : end].ravel() for end in range(WINDOW, len(table) + 1)])
    with np.load(model / "model.npz") as weights:
        hidden = np.maximum(windows @ weights["weight_0"] + weights["bias_0"], 0)
        logits = (hidden @ weights["weight_1"] + weights["bias_1"]).ravel()
    return np.where(logits > 0, schema["classes"][1], schema["classes"][0])


def plain_hits(model: Path, table: pd.DataFrame) -> np.ndarray:
    """Return True for each window whose state a stored model predicts correctly."""
    return plain_predictions(model, table) == table.state[WINDOW - 1 :].to_numpy()


def checksum_of(model: Path) -> str:
    return hashlib.sha256((model / "model.npz").read_bytes()).hexdigest()


def guide_command(text: str) -> list[str]:
    """Return the arguments of the guide's first command with this text, without any redirection."""
    line = next(line for line in command_lines(GUIDE) if text in line)
    return shlex.split(line.partition(" > ")[0])[1:]


def cron_command() -> list[str]:
    """Return the arguments of `roleml` in the guide's line for cron."""
    (line,) = [block for block in code_blocks(GUIDE, "text") if block.startswith("0 2 * * *")]
    return shlex.split(line.partition("/roleml ")[2].partition(" >> ")[0])


class Fleet(World):
    """The guide's hub in one folder, and each device in a subfolder with its name."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, dict.fromkeys(["hub", "cron", *NAMES], ""))
        write_named_blocks(folder, GUIDE)
        self.nightly = yaml.safe_load((folder / "nightly.yaml").read_text("utf-8"))
        self.hub_folder = folder / "fleet" / "roleml-hub"
        #: the readings on which each morning scores the models. No device has trained on them
        self.new_readings = readings(seed=99, rows=2000)
        self.new_readings.loc[50, "temp"] = 65535
        self.new_readings.to_csv(folder / "new-readings.csv", index=False)

    def invite(self, broker_url: str, management_url: str) -> None:
        (self.folder / "devices.txt").write_text("\n".join(NAMES), encoding="utf-8")
        self.run(*guide_command("@devices.txt"), "--broker", broker_url, "--management", management_url)

    def flash(self, name: str, night: int) -> None:
        """Give a device an empty disk with its invitation and its readings."""
        home = self.folder / name
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir()
        invitation = (self.folder / "fleet" / f"{name}.invitation").read_text("utf-8")
        (home / f"{name}.invitation").touch(0o600)
        (home / f"{name}.invitation").write_text(invitation.replace("/var/lib/sensor", str(home)), "utf-8")
        self.log_readings(name, night)

    def log_readings(self, name: str, night: int) -> None:
        readings_of(name, night).to_csv(self.folder / name / "readings.csv", index=False)

    def start(self, name: str, **environment: str) -> None:
        """Start the hub, a device, or the job of cron."""
        commands = {"hub": guide_command("fleet/hub.yaml"), "cron": cron_command()}
        with (self.folder / f"{name}.log").open("ab") as log:
            self.programs[name] = subprocess.Popen(
                [sys.executable, "-m", "roleml", *commands.get(name, ["join", f"{name}.invitation"])],
                cwd=self.folder / name if name in NAMES else self.folder,
                stdout=log,
                stderr=log,
                env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
            )
        self.callback(self.end, name)

    def run(self, *arguments: str) -> str:
        """Run a command of alice that must succeed, and return its output."""
        invitation = {} if "init" in arguments else {"ROLEML_INVITATION": "fleet/alice.invitation"}
        code, text = run_program(self.folder, "roleml", *arguments, **invitation)
        assert code == 0, text
        return text

    def online(self) -> list[str]:
        return [name for name in NAMES if self.programs[name].poll() is None]

    def begin_night(self, night: int, **options: Any) -> None:
        for name in NAMES:
            self.log_readings(name, night)
        training = self.nightly["federated"] | SIZES | options
        write(self.folder / "nightly.yaml", self.nightly | {"federated": training})
        (self.folder / "cron.log").write_text("", encoding="utf-8")
        self.start("cron")

    def end_night(self) -> tuple[int, Path]:
        """Wait for the job of cron. Return its exit code, and the hub's folder of the night's run."""
        code = self.programs["cron"].wait()
        return code, max((self.hub_folder / "runs").iterdir(), key=lambda folder: int(folder.name))

    def kill_hub_during_comparison(self) -> None:
        """Kill the hub once a first group of devices has compared the models, and start it again."""
        pattern = "parts/*/**/sampled-test.json"
        earlier = set(self.hub_folder.glob(pattern))
        while not (files := set(self.hub_folder.glob(pattern)) - earlier):
            assert self.programs["cron"].poll() is None, self.log("cron")
            time.sleep(0.02)
        for pid in self.processes("hub"):
            self.kill("hub", pid)
        self.end("hub")
        assert 0 < len(json.loads(files.pop().read_text("utf-8"))["clients"]) < len(NAMES)
        self.start_all("hub")

    def models_of(self, name: str) -> Path:
        return self.folder / name / f"roleml-{name}" / "delivered" / "alice" / "wear"

    def model_in_use(self, name: str) -> Path | None:
        pointer = self.models_of(name) / "newest.txt"
        return pointer.with_name(pointer.read_text("utf-8").strip()) if pointer.exists() else None

    def uses(self, name: str, run: Path) -> bool:
        model = self.model_in_use(name)
        return model is not None and model.name.startswith(f"run-{run.name}-")

    def morning_accuracy(self, run: Path) -> float:
        """Check that each online device gets a run's model and predicts with it. Return its accuracy."""
        self.until(lambda: all(self.uses(name, run) for name in self.online()))
        accuracies = set()
        for name in self.online():
            model = self.model_in_use(name)
            assert checksum_of(model) == checksum_of(run)
            # rounding may decide a window at the border between the states
            assert sum(self.predictions(name) != plain_predictions(model, self.new_readings)) <= 1
            accuracies.add(plain_hits(model, self.new_readings).mean())
        (accuracy,) = accuracies
        return accuracy

    def predictions(self, name: str) -> np.ndarray:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            assert main(["predict", str(self.models_of(name)), str(self.folder / "new-readings.csv")]) == 0
        return np.array([row["prediction"] for row in csv.DictReader(output.getvalue().splitlines())])

    def needing_attention(self) -> set[str]:
        return set(re.findall(r"sensor\d+", self.run(*guide_command("--attention"))))


@pytest.fixture
def fleet(managed_node: Node, tmp_path: Path) -> Iterator[Fleet]:
    with vhost_on(managed_node) as vhost, Fleet(tmp_path) as fleet:
        fleet.invite(managed_node.url(vhost=vhost), f"http://127.0.0.1:{managed_node.management_port}")
        for name in NAMES:
            fleet.flash(name, night=1)
        fleet.start_all("hub", *NAMES)
        yield fleet


def check_comparison(run: Path, in_use: Path, night: int) -> None:
    """Check that a run has scored both models on the latest 20% of each device's rows, and only once."""
    comparison = json.loads((run / "outcome.json").read_text("utf-8"))["result"]["comparison"]
    tables = [readings_of(name, night) for name in NAMES]
    for key, model in (("new", run), ("in_use", in_use)):
        hits = np.concatenate([plain_hits(model, table)[-len(table) // 5 :] for table in tables])
        assert comparison["samples"] == len(hits)
        # `min_count` hides a spike among a few more missing values
        assert comparison[key] == pytest.approx(hits.mean(), abs=3 / len(hits))


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.broker
@pytest.mark.timeout(1800)
def test_a_fleet_passes_ten_nights_without_a_person(fleet: Fleet) -> None:
    delivered: list[Path] = []
    accuracies: list[float] = []
    for night in range(1, 11):
        if night == NIGHTS_AWAY.start:
            fleet.end(TRAVELLING)
        if night == NIGHTS_AWAY.stop:
            assert fleet.needing_attention() == {DYING, TRAVELLING}
            assert not fleet.uses(TRAVELLING, delivered[-1])
            fleet.start_all(TRAVELLING)
            assert fleet.morning_accuracy(delivered[-1]) == accuracies[-1]

        fleet.begin_night(night, **(RUINOUS if night == RUINOUS_NIGHT else {}))
        if night == NIGHT_OF_KILL:
            fleet.kill_hub_during_comparison()
        code, run = fleet.end_night()

        if night == RUINOUS_NIGHT:
            assert code == HELD_BACK, fleet.log("cron")
            assert "it is worse than the model in use" in " ".join(fleet.log("cron").split())
            assert plain_hits(run, fleet.new_readings).mean() < accuracies[0]
            ruinous = run
        elif night <= NIGHT_OF_KILL:
            assert code == 0, fleet.log("cron")
        else:  # the draws are random, so an ordinary night may be a little worse
            assert code in (0, HELD_BACK), fleet.log("cron")
        if night == NIGHT_OF_KILL:
            check_comparison(run, delivered[-1], night)
        if code == 0:
            delivered.append(run)
        assert fleet.online() == [name for name in NAMES if name != TRAVELLING or night not in NIGHTS_AWAY]
        accuracies.append(fleet.morning_accuracy(delivered[-1]))

    assert len(delivered) >= 6
    assert 0.7 < accuracies[0] < accuracies[-1]
    temp = json.loads((delivered[-1] / "predictor.json").read_text("utf-8"))["schema"]["inputs"][0]
    assert (temp["mean"], temp["std"]) == pytest.approx((60, 10), abs=1)  # without the spikes
    assert fleet.needing_attention() == {DYING}
    for name in NAMES:
        audit_log = "".join(file.read_text("utf-8") for file in fleet.folder.glob(f"{name}/*/*.jsonl"))
        assert checksum_of(delivered[-1]) in audit_log
        assert checksum_of(ruinous) not in audit_log

    fleet.run(*guide_command("roleml deliver")[:-1], delivered[0].name)
    assert fleet.morning_accuracy(delivered[0]) == accuracies[0]

    fleet.end(REFLASHED)
    fleet.flash(REFLASHED, night=10)
    fleet.start_all(REFLASHED)
    assert fleet.morning_accuracy(delivered[0]) == accuracies[0]
    assert fleet.online() == NAMES
