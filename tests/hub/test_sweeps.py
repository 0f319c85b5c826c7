"""`roleml sweep --broker` on real processes: its table, its interruptions, and a restart of the hub."""

from __future__ import annotations

import csv
import json

import pytest

from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import PASSWORD
from tests.broker.test_tls import certificates, encrypted  # noqa: F401  # fixtures
from tests.hub.world import world_on, write
from tests.programs import run_program

pytestmark = pytest.mark.extra  # signatures and plots

SITES = ["pi1", "pi2"]
ROLES = """
import os, time
import roleml.essentials as rml

class Centre(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        for step in (1, 2):
            self.metrics.log(step, loss=self.call("worker", "work") / step)

class Worker(rml.Role):
    def __init__(self, x, site="", gate=""):
        super().__init__()
        self.x, self.site, self.gate = x, site, gate

    @rml.Service(expand=True)
    def work(self, _):
        while os.path.exists(f"{self.gate}{self.ctx.seed}"):
            time.sleep(0.05)
        return 2 * self.x + self.ctx.seed if self.site in os.getcwd() else -1
"""


def write_app(folder, **options):
    (folder / "app.py").write_text(ROLES)
    worker = {"class": "app.Worker", "options": {"x": 0, **options}}
    profiles = [
        {"name": "centre", "roles": {"centre": "app.Centre"}, "relationships": {"worker": ["w1/worker"]}},
        {"name": "w1", "roles": {"worker": worker}},
    ]
    write(folder / "app.yaml", {"wait_for_members_s": 60, "profiles": profiles})


def sweep(world, *words):
    return world.command("alice", "sweep", *words, "--sign", "keys/alice.key")


def finish(program):
    assert program.end() == 0, program.text
    return program.text


def table(file):
    """Return the rows of a table, without the ids of the runs."""
    with file.open() as opened:
        rows = list(csv.DictReader(opened))
    return [{name: row[name] for name in row if name != "ids"} for row in rows]


@pytest.fixture
def world(broker_node, tmp_path):
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, SITES) as world:
        yield world


@pytest.mark.long
def test_a_sweep_has_the_values_of_a_site_and_submits_nothing_when_it_is_repeated(world):
    write_app(world.folder, site="pi1")
    world.start_all("hub", "pi1")
    for _ in range(2):
        finish(sweep(world, "app.yaml", "--set", "x=1,2", "--csv", "table.csv"))
        rows = table(world.folder / "table.csv")
        assert [float(row["loss"]) for row in rows] == [1, 2]
    assert [run.values for run in world.client().overview().runs] == ["x=1, seed=0", "x=2, seed=0"]
    commands = [json.loads(file.read_text())["command"] for file in world.folder.glob("runs/*/x=*/run.json")]
    assert ["sweep app.yaml" in command for command in commands] == [True, True]


@pytest.mark.long
def test_six_runs_over_tls_survive_a_killed_submitter_and_a_restart_of_the_hub(encrypted, tmp_path):  # noqa: F811
    with vhost_on(encrypted.node) as vhost, world_on(encrypted.node, vhost, tmp_path, SITES) as world:
        for name in world.urls:
            world.urls[name] = encrypted.url(name, login=PASSWORD + name).replace("/app?", f"/{vhost}?")
        write_app(tmp_path, gate=str(tmp_path / "gate"))
        words = ["app.yaml", "--set", "x=1,5", "--seeds", "3"]
        code, text = run_program(tmp_path, "roleml", "sweep", *words, "--csv", "simulated.csv")
        assert code == 0, text

        world.start_all("hub", "pi1")
        (tmp_path / "gate1").touch()
        killed = sweep(world, *words, "--csv", "real.csv")
        killed.line_with("2/6 ")
        killed.kill()
        killed.end()
        (tmp_path / "app.py").write_text(ROLES.replace("2 * self.x", "1000"))
        world.seen(3, lambda view: view.awaited_runs)

        second = sweep(world, *words, "--csv", "real.csv")
        second.line_with("the hub has 4 unfinished runs")
        world.end("hub")
        second.line_with("the hub is offline")
        world.start_all("hub")
        (tmp_path / "gate1").unlink()
        assert "warning: app.py changed after the sweep began" in finish(second)

        assert [run.state for run in world.client().overview().runs] == ["finished"] * 6
    rows = table(tmp_path / "real.csv")
    assert rows == table(tmp_path / "simulated.csv")
    assert [float(row["loss"]) for row in rows] == [1.5, 5.5]
    simulated, real = (tmp_path / "runs" / name for name in ("sweep-app", "sweep-app-at-hub"))
    assert {path.name for path in real.iterdir()} == {
        "hub-sweep.json",
        *(each.name for each in simulated.iterdir()),
    }
    code, text = run_program(tmp_path, "roleml", "compare", str(simulated), str(real), "--csv", "both.csv")
    assert code == 0, text
    both = {(row["x"], row["place"]): (row["loss"], row["runs"]) for row in table(tmp_path / "both.csv")}
    losses = {"1": "1.5", "5": "5.5"}
    assert both == {(x, place): (losses[x], "3") for x in losses for place in ("local", "hub")}


@pytest.mark.long
def test_trainings_share_one_study_and_wait_for_the_approval_of_a_site(world):
    folder = world.folder
    for shift, site in enumerate(SITES):
        rows = "".join(f"{n % 7 + shift},{n % 3},{'xy'[n % 7 > 3]}\n" for n in range(200))
        (folder / f"{site}.csv").write_text(f"a,b,label\n{rows}")
        world.configure(site, data={"t.csv": str(folder / f"{site}.csv")}, approve=site == "pi1")
    options = {"model": "mlp", "data": "t.csv", "target": "label", "rounds": 2, "seed": 4}
    write(folder / "train.yaml", {"federated": options, "fleet": {"at_least": 2}})
    world.start_all("hub", *SITES)
    words = ["train.yaml", "--set", "lr=0.01,0.3", "--seeds", "2", "--purpose", "tuning", "--csv", "t.out"]

    def approve(number):
        world.until(lambda: any(number in site.unapproved_runs for site in world.client().overview().devices))
        code, text = run_program(folder, "roleml", "runs", "pi1.yaml", "--approve", str(number))
        assert code == 0, text

    killed = sweep(world, *words)
    killed.line_with("run 1 first studies their data")
    killed.kill()
    killed.end()
    second = sweep(world, *words)
    second.line_with("run 1 first studies their data")
    approve(1)
    second.line_with("waiting for run 2, train (lr=0.01, seed=4)")
    assert "pi1" in second.line_with("approv")
    for number in (2, 3, 4, 5):
        approve(number)
    assert finish(second).count("studied pi1, pi2") == 1

    assert [run.name for run in world.client().overview().runs] == ["train-schema", *["train"] * 4]
    for lr, seed in ((0.01, 4), (0.3, 4), (0.01, 5), (0.3, 5)):
        run = json.loads((folder / f"runs/sweep-train-at-hub/lr={lr},seed={seed}/run.json").read_text())
        assert (run["state"], run["seed"], run["details"]["options"]["lr"]) == ("complete", seed, lr)
    assert [row["lr"] for row in table(folder / "t.out")] == ["0.01", "0.3"]
    assert "4 of 4 runs are complete already" in finish(sweep(world, *words))
