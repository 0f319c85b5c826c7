"""The examples of `WorkerPool` and `LatestValue` at a hub, with the files and roles that they simulate."""

from __future__ import annotations

import json
import shlex
import shutil
import signal
import statistics
from contextlib import ExitStack

import pytest

from examples.tools import grpo_plot, rl_plot
from examples.tools.table import EXAMPLES_FOLDER
from roleml.hub.at_user.client import connect
from roleml.library.recorder.entries import RECORD, RecordReader
from roleml.shared.yaml_files import load_yaml
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.cli.test_broker_up import port_for_both
from tests.examples.test_grpo import write_example
from tests.examples.tiny_llama import save_tiny_llama
from tests.hub.live_world import logs_of, stored_run
from tests.hub.world import world_on, write
from tests.manual import DOCS, command_lines, write_named_blocks
from tests.programs import ROOT, Program, run_program
from tests.shown_output import assert_output_of

pytestmark = [pytest.mark.long, pytest.mark.extra]

PAGE = DOCS / "deploy" / "own-machines.md"
SIGNED = ["--broker", "lab/me.invitation", "--sign", "lab/keys/me.key"]


class Lab(ExitStack):
    """A folder in which the commands of the manual's page run, with a broker that has TLS."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.environment = {"XDG_DATA_HOME": str(folder / "data")}
        self.programs = {}

    def command(self, beginning):
        """Return the words of the page's first command that begins like this."""
        line = next(line for line in command_lines(PAGE) if line.startswith(beginning))
        return shlex.split(line.replace("hub.lab.example", "localhost"))

    def run(self, *words):
        code, output = run_program(self.folder, *words, **self.environment)
        assert code == 0, output
        return output

    def set_up(self):
        self.callback(self.run, "roleml", "broker", "down", "--host", "localhost", "--delete")
        self.run(*self.command("roleml broker up"), "--port", str(port_for_both()))
        self.run(*self.command("roleml hub init"))

    def start(self, name, *words):
        words = words or ["roleml", "join", f"lab/{name}.invitation"]
        if name == "hub":
            words = self.command("roleml hub lab")
        self.programs[name] = self.enter_context(Program(self.folder, *words, **self.environment))
        self.programs[name].line_with("stands by")

    def kill(self, name):
        self.programs[name].kill()
        assert self.programs[name].end() == -signal.SIGKILL


@pytest.mark.broker
@pytest.mark.timeout(600)
def test_the_commands_of_the_page_give_the_output_that_it_shows(tmp_path):
    write_named_blocks(tmp_path, PAGE)
    with Lab(tmp_path) as lab:
        lab.set_up()
        lab.start("hub")
        for name, readings in {"pi1": "1 2 3", "pi2": "5 6 7"}.items():
            (tmp_path / f"{name}.txt").write_text(readings)
            shutil.move(tmp_path / f"lab/{name}.invitation", tmp_path)
            lab.start(name, *lab.command(f"roleml join {name}"))
        assert_output_of(PAGE, "roleml hub lab", lab.programs["hub"].text)
        assert_output_of(PAGE, "roleml join", lab.programs["pi1"].text)
        for command in ("roleml submit", "roleml logs", "roleml sweep"):
            assert_output_of(PAGE, command, lab.run(*lab.command(command)))
        lab.run(*lab.command("roleml fetch"))
        _, fetched = lab.command("cat ")
        assert_output_of(PAGE, "cat ", (tmp_path / fetched).read_text())


@pytest.mark.broker
@pytest.mark.timeout(1200)
def test_the_learner_reaches_its_goal_with_a_late_site_a_replaced_one_and_a_killed_hub(tmp_path):
    shutil.copytree(EXAMPLES_FOLDER / "rl", tmp_path / "examples" / "rl")
    with Lab(tmp_path) as lab:
        lab.set_up()
        lab.run("roleml", "hub", "init", "lab", "--sites", "pi3")
        assert "amqps://" in (tmp_path / "lab/pi1.invitation").read_text()
        for name in ("hub", "pi1", "pi2", "pi3"):
            lab.start(name)
        client = lab.enter_context(connect(str(tmp_path / "lab/me.invitation")))
        # Slower steps leave time for the faults, and the spare site does not wait for half a minute.
        settings = ["--set", "step_s=0.004", "--set", "fleet.wait_s=2"]
        submit = ["roleml", "submit", "examples/rl/config.yaml", *SIGNED]
        assert "actors at the hub: center" in lab.run(*submit, *settings)

        def recorded(name):
            files = list(tmp_path.glob(f"**/runs/1/{RECORD}"))
            entries = [entry for file in files for entry in RecordReader(file).new()]
            return [entry.step for entry in entries if name in entry.values]

        wait_until(lambda: recorded("mean_return"))
        (vacant,) = {"fast1", "fast2", "killed", "slow"} - client.view(1).hosts.keys()
        lab.run("roleml", "hub", "init", "lab", "--sites", "pi4")
        lab.start("pi4")
        wait_until(lambda: recorded(f"lag_{vacant}"))

        lab.run("roleml", "hub", "init", "lab", "--sites", "pi5")
        lab.start("pi5")
        (replaced,) = [actor for actor, site in client.view(1).hosts.items() if site == "pi1"]
        lab.kill("pi1")
        wait_until(lambda: client.view(1).hosts[replaced] == "pi5")
        episodes = len(recorded(f"lag_{replaced}"))
        wait_until(lambda: len(recorded(f"lag_{replaced}")) > episodes)

        version_at_kill = max(recorded("mean_return"))
        assert client.view(1).awaited_runs
        lab.kill("hub")
        lab.start("hub")
        watched = lab.run("roleml", "watch", "1", "--broker", "lab/me.invitation")
        assert "waiting for run() of center/learner" in watched
        lab.run("roleml", "fetch", "1", "--broker", "lab/me.invitation")

        write_named_blocks(tmp_path, ROOT / "README.md")
        assert "finished" in lab.run(
            "roleml", "submit", "hello.yaml", "--set", "fleet.actors=laptop", *SIGNED, "--watch"
        )

    (folder,) = [file.parent for file in tmp_path.glob("runs/*rl*/run.json")]
    result = json.loads((folder / "run.json").read_text())["result"]
    assert result["mean_return"] >= 475
    versions = [entry.step for entry in RecordReader(folder / RECORD).new() if "mean_return" in entry.values]
    assert max(versions) == result["episodes"] / 8 > version_at_kill
    # The kill may come between a step's entry and its checkpoint, or before the entry is recorded.
    assert abs(len(versions) - max(versions)) <= 1
    assert versions == sorted(versions)
    assert versions[0] == 1
    curve = rl_plot.read_curves(folder / "record.csv")["mean_return"]
    assert curve[-1][1] == pytest.approx(result["mean_return"])
    assert "mean_return" in (folder / "report.html").read_text(encoding="utf-8")


def test_grpo_learns_with_its_workers_on_sites_and_sends_them_only_changes(broker_node, tmp_path):
    config = write_example(tmp_path, save_tiny_llama(tmp_path / "llama"), steps=10)
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["pi1", "pi2"]) as world:
        world.start_all("hub", "pi1", "pi2")
        number = world.submit(tmp_path / config)
        result = stored_run(world, number)["result"]
        whole, *changes = grpo_plot.bytes_of_versions(world.result(number) / "record.csv")
    assert result["chance_after"] > result["chance_before"]
    assert statistics.median(changes) < whole / 4


@pytest.mark.timeout(600)
@pytest.mark.parametrize("returns", [True, False])
def test_gossip_goes_on_when_a_site_is_killed(broker_node, tmp_path, returns):
    sites = ["pi1", "pi2", "pi3"]
    shutil.copy(EXAMPLES_FOLDER / "gossip/gossip.py", tmp_path)
    config = load_yaml(EXAMPLES_FOLDER / "gossip/config.yaml")
    config["profiles"] = [{"name": "peer", "count": len(sites)}]
    config["relationship_rules"] = {
        "peer1": {"peer": "peer[23]/aggregator"},
        "peer2": {"peer": "peer[13]/aggregator"},
        "peer3": {"peer": "peer[12]/aggregator"},
        "conductor": config["relationship_rules"]["conductor"],
    }
    config["experiment"]["commands"] = ["start --num_rounds 300"]
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, sites) as world:
        world.start_all("hub", *sites)
        number = world.submit(write(tmp_path / "config.yaml", config))
        world.until(lambda: any("round 2 test" in log.read_text() for log in tmp_path.rglob("logs.jsonl")))
        if returns:
            world.kill("pi2", *world.processes("pi2", number))
        else:
            world.end("pi2")
        result = stored_run(world, number)["result"]
        assert returns or "the result lacks the peers that were lost: peer2" in logs_of(world, number)
    assert result["accuracy"] > 0.85
