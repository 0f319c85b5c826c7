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
from collections.abc import Collection, Iterator, Sequence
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
from tests.shown_output import assert_output_of

GUIDE = DOCS / "deploy" / "own-devices.md"
NAMES = [f"sensor{number:03d}" for number in range(1, 9)]
WINDOW = 4
ROWS_PER_DAY = 300
SIZES = {"window": WINDOW, "latest": 3 * ROWS_PER_DAY, "rounds": 2, "epochs": 3, "per_round": 3}

REFLASHED, SPIKING, TORN, DYING, TRAVELLING = (NAMES[index] for index in (0, 1, 2, 4, 7))
#: the devices that do not gain the column `rpm` before the last night
WITHOUT_RPM = {NAMES[3], DYING, NAMES[5]}
#: the rows with a spike. The first is there when the first night fixes the scales
SPIKES = [20, 1690]
#: the first row of the third day. From then on, half of the wear shows as heat, and not as vibration
FIRST_CHANGED_ROW = 3 * ROWS_PER_DAY
#: From the fourth night on, most of the latest readings are words.
FIRST_DEAD_ROW = 3 * ROWS_PER_DAY
TORN_ROW = 1000
NIGHT_OF_KILL, RUINOUS_NIGHT, NIGHT_OF_OVERLAP, NIGHT_OF_RPM = 2, 3, 4, 10
NIGHTS_AWAY = range(3, 8)
#: the night after which the guide shows a prediction
SHOWN_NIGHT = 5
#: In the last of these nights, no device has any wear among its latest readings.
DAYS_WITHOUT_WEAR = range(6, 9)
#: only two steps, since more would exceed the limit of the secure sum, and the run would fail before its test
RUINOUS = {"lr": 50, "rounds": 1, "epochs": 1, "batch_size": 315}
#: a run that learns nothing, so it is as good as the model from which it starts
IDLE = {"lr": 1e-9, "rounds": 1}
WITH_RPM = {"start_from": None, "columns": ["temp", "vibration", "rpm"], "rounds": 4, "epochs": 10}
HELD_BACK = 4
#: the accuracy that a device may lose in a night without being named
TOLERANCE = 0.03


def readings(seed: int, rows: int, *, changed_from: int, without_wear: Sequence[int] = ()) -> pd.DataFrame:
    """Return a machine's readings, with no wear on some days. More rows continue the same series."""
    noise = np.random.default_rng(seed).normal(size=(rows, 5))
    numbers = np.arange(rows)
    is_worn = (noise[:, 3] > 0.25) & ~np.isin(numbers // ROWS_PER_DAY, without_wear)
    is_hot = is_worn & (noise[:, 4] > 0) & (numbers >= changed_from)
    table = {
        "time": pd.date_range("2026-01-01", periods=rows, freq="min"),
        "temp": 60 + 3 * noise[:, 0] + 24 * is_hot,
        "vibration": 20 + 2 * noise[:, 1] + 14 * (is_worn & ~is_hot),
        "rpm": 1400 + 10 * noise[:, 2] - 80 * is_worn,
        "state": np.where(is_worn, "worn", "fine"),
    }
    return pd.DataFrame(table).round({"temp": 2, "vibration": 2, "rpm": 0})


def as_logged(table: pd.DataFrame, name: str, night: int) -> pd.DataFrame:
    """Return a table with the columns that a device has in a night."""
    return table if night >= NIGHT_OF_RPM and name not in WITHOUT_RPM else table.drop(columns="rpm")


def readings_of(name: str, night: int) -> pd.DataFrame:
    """Return all that a device has logged before a night."""
    rows = ROWS_PER_DAY * (night + 1)
    table = readings(NAMES.index(name), rows, changed_from=FIRST_CHANGED_ROW, without_wear=DAYS_WITHOUT_WEAR)
    table = as_logged(table, name, night).astype({"temp": object})
    if name == SPIKING:
        table.loc[table.index.isin(SPIKES), "temp"] = 65535
    if name == DYING:
        table.loc[FIRST_DEAD_ROW:, "temp"] = "ERR"
    return table


def new_readings(night: int) -> pd.DataFrame:
    """Return rows of a night's process, with wear and a spike. No device has trained on them."""
    has_changed = ROWS_PER_DAY * night >= FIRST_CHANGED_ROW
    table = readings(seed=99, rows=2000, changed_from=0 if has_changed else 2000)
    table.loc[50, "temp"] = 65535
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


def accuracies_of(model: Path, table: pd.DataFrame) -> np.ndarray:
    """Return a stored model's accuracy on all windows, and on those with wear."""
    hits = plain_hits(model, table)
    return np.array([hits.mean(), hits[table.state[WINDOW - 1 :] == "worn"].mean()])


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
        super().__init__(folder, dict.fromkeys(["hub", "cron", "second", *NAMES], ""))
        write_named_blocks(folder, GUIDE)
        self.nightly = yaml.safe_load((folder / "nightly.yaml").read_text("utf-8"))
        (conditions,) = re.findall(r"`(deliver_if: .*?all-classes.*?)`", GUIDE.read_text("utf-8"))
        self.nightly["fleet"] |= yaml.safe_load(conditions)
        self.hub_folder = folder / "fleet" / "roleml-hub"
        #: the hub's folder of the run whose model each device had at its last `check_morning`
        self.previous: dict[str, Path] = {}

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
        lines = readings_of(name, night).to_csv(index=False, lineterminator="\n").splitlines(keepends=True)
        if name == TORN and len(lines) > TORN_ROW:  # one power cut was some time ago, and one just now
            lines[TORN_ROW] = lines[TORN_ROW][:23]
            lines.append(lines[-1][:13])
        (self.folder / name / "readings.csv").write_text("".join(lines), encoding="utf-8")

    def start(self, name: str, **environment: str) -> None:
        """Start the hub, a device, the job of cron, or a second such job."""
        commands = {"hub": guide_command("fleet/hub.yaml"), "cron": cron_command()}
        commands["second"] = [word.replace("nightly.yaml", "second.yaml") for word in cron_command()]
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
        self._write_run("nightly.yaml", options)
        (self.folder / "cron.log").write_text("", encoding="utf-8")
        self.start("cron")

    def _write_run(self, file: str, options: dict[str, Any]) -> None:
        """Write the guide's run with these options. None removes one."""
        merged = self.nightly["federated"] | SIZES | options
        training = {key: value for key, value in merged.items() if value is not None}
        write(self.folder / file, self.nightly | {"federated": training})

    def run_second_job(self, **options: Any) -> int:
        """Submit another run while that of cron trains, and return its exit code."""
        self._write_run("second.yaml", options)
        self.until(lambda: "submitted as run" in self.log("cron"))
        self.start("second")
        return self.programs["second"].wait()

    def output_of(self, job: str) -> str:
        return " ".join(self.log(job).split())

    def end_night(self) -> tuple[int, Path]:
        """Wait for the job of cron. Return its exit code, and the hub's folder of the night's run."""
        code = self.programs["cron"].wait()
        return code, self.hub_folder / "runs" / re.findall(r"submitted as run (\d+)", self.log("cron"))[-1]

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

    def check_morning(self, night: int, run: Path, keeping: Collection[str] = ()) -> None:
        """Check that each online device predicts with a run's model, and loses little or is named.

        The devices in `keeping` must keep their previous models instead.
        """
        expected = {name: self.previous[name] if name in keeping else run for name in self.online()}
        self.until(lambda: all(self.uses(name, model) for name, model in expected.items()))
        table = new_readings(night)
        for name, model in expected.items():
            assert checksum_of(self.model_in_use(name)) == checksum_of(model)
            assert len(self.predictions(name, "readings.csv", "--latest", "1")) == 1
            as_logged(table, name, night).to_csv(self.folder / name / "new.csv", index=False)
            # rounding may decide a window at the border between the states
            assert sum(self.predictions(name, "new.csv") != plain_predictions(model, table)) <= 1
            losses = accuracies_of(self.previous.get(name, model), table) - accuracies_of(model, table)
            assert max(losses) <= TOLERANCE or name in self.needing_attention(), (night, name, losses)
        self.previous |= expected

    def predictions(self, name: str, file: str, *flags: str) -> np.ndarray:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            assert main(["predict", str(self.models_of(name)), str(self.folder / name / file), *flags]) == 0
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


def pass_night(fleet: Fleet, night: int, in_use: Path | None) -> tuple[Path, bool]:
    """Run a night with its incident, and check its outcome. Return its run, and True if it is delivered."""
    options = {RUINOUS_NIGHT: RUINOUS, NIGHT_OF_OVERLAP: {"rounds": 6}, NIGHT_OF_RPM: WITH_RPM}
    fleet.begin_night(night, **options.get(night, {}))
    if night == NIGHT_OF_KILL:
        fleet.kill_hub_during_comparison()
    if night == NIGHT_OF_OVERLAP:
        assert fleet.run_second_job(**IDLE) == HELD_BACK, fleet.log("second")
    code, run = fleet.end_night()
    output = fleet.output_of("cron")

    if night == RUINOUS_NIGHT:
        assert (code, "it is worse than the model in use" in output) == (HELD_BACK, True), output
    elif night in DAYS_WITHOUT_WEAR:
        assert (code, "its test has no samples of 'worn'" in output) == (HELD_BACK, True), output
        assert "With 'latest', a model forgets a class" in output
    elif night in (1, NIGHT_OF_KILL, NIGHT_OF_OVERLAP, NIGHT_OF_RPM):
        assert code == 0, output
    else:  # the draws are random, so an ordinary night may be a little worse
        assert code in (0, HELD_BACK), output
    if night == DAYS_WITHOUT_WEAR[-1]:  # the held model has really begun to forget
        assert accuracies_of(run, new_readings(night))[1] < accuracies_of(in_use, new_readings(night))[1]
    if night == NIGHT_OF_KILL:
        check_comparison(run, in_use, night)
    if night == NIGHT_OF_OVERLAP:
        reason = f"compared with the model of run {in_use.name}, but that of run {run.name} is in use now"
        assert reason in fleet.output_of("second")
        assert_output_of(GUIDE, "submit nightly.yaml", fleet.log("cron"))
    return run, code == 0


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.broker
@pytest.mark.timeout(2400)
def test_a_fleet_passes_ten_nights_without_a_person(fleet: Fleet) -> None:
    runs: dict[int, Path] = {}
    in_use = None
    for night in range(1, 11):
        if night == NIGHTS_AWAY.start:
            fleet.end(TRAVELLING)
        if night == NIGHTS_AWAY.stop:
            assert fleet.needing_attention() == {DYING, TRAVELLING}
            for command in ("runs --broker", "--attention"):
                assert_output_of(GUIDE, command, fleet.run(*guide_command(command)))
            assert not fleet.uses(TRAVELLING, in_use)
            fleet.start_all(TRAVELLING)
            fleet.check_morning(night - 1, in_use)
        runs[night], is_delivered = pass_night(fleet, night, in_use)
        if is_delivered:
            in_use = runs[night]
        assert fleet.online() == [name for name in NAMES if name != TRAVELLING or night not in NIGHTS_AWAY]
        if night == NIGHT_OF_RPM:
            refusal = f"{len(WITHOUT_RPM)} failed (its table has no column 'rpm'"
            fleet.until(lambda text=refusal: text in " ".join(fleet.run("runs", "--broker").split()))
        fleet.check_morning(night, in_use, keeping=WITHOUT_RPM if night == NIGHT_OF_RPM else ())
        if night == SHOWN_NIGHT:
            files = (str(fleet.models_of(REFLASHED)), f"{REFLASHED}/readings.csv")
            assert_output_of(GUIDE, "roleml predict", fleet.run("predict", *files, "--latest", "1"))

    # The devices that never got `rpm` have learnt the changed process, and still know wear.
    changed = new_readings(night=10)
    assert accuracies_of(runs[NIGHT_OF_KILL], changed)[1] < 0.8
    assert min(accuracies_of(fleet.previous[DYING], changed)) > 0.95
    assert min(accuracies_of(runs[NIGHT_OF_RPM], changed)) > 0.95
    temp = json.loads((fleet.previous[DYING] / "predictor.json").read_text("utf-8"))["schema"]["inputs"][0]
    assert (temp["mean"], temp["std"]) == pytest.approx((60, 3), abs=0.5)  # without the spikes
    assert fleet.needing_attention() == WITHOUT_RPM
    for name in NAMES:
        audit_log = "".join(file.read_text("utf-8") for file in fleet.folder.glob(f"{name}/*/*.jsonl"))
        assert checksum_of(fleet.previous[name]) in audit_log
        assert checksum_of(runs[RUINOUS_NIGHT]) not in audit_log

    fleet.previous = {}  # the owner chooses a worse model
    assert_output_of(GUIDE, "roleml deliver", fleet.run(*guide_command("roleml deliver")[:-1], runs[1].name))
    fleet.check_morning(10, runs[1])

    fleet.end(REFLASHED)
    fleet.flash(REFLASHED, night=10)
    fleet.start_all(REFLASHED)
    fleet.check_morning(10, runs[1])
    assert fleet.online() == NAMES
