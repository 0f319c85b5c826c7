"""The commands of the README for newcomers, in a fresh copy of the repository, and those with a broker."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from roleml.cli.progress.live import SPARKS
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import DEADLINE_S, wait_until
from tests.cli.test_broker_up import port_for_both
from tests.manual import (
    DOCS,
    command_lines,
    commands_to_run,
    prepare,
    type_in,
    write_named_blocks,
)
from tests.namespaces import Network
from tests.programs import ROOT, Program
from tests.shown_output import assert_output_of, examples_of, first_missing_line

README = ROOT / "README.md"
ACTORS = {"server", "conductor", *(f"client{number}" for number in range(1, 6))}
#: Options that the README advertises, and whose packages `make demo` must therefore install.
OPTIONS_OF_THE_DEMO = (
    "--architecture gossip",
    "--devices phone --clock virtual",
    "--updates secure-sum",
    "--clients 100 --epochs 5 --epsilon 8",
)


def commands(name: str) -> list[str]:
    """Return the commands of a marked code block in the README."""
    text = README.read_text(encoding="utf-8")
    block = re.search(rf"<!-- newcomer: {name} -->\n```console\n(.*?)```", text, flags=re.DOTALL)
    assert block is not None
    return [line.removeprefix("$ ").split("  #")[0].strip() for line in block[1].splitlines()]


def test_the_first_screen_of_the_readme_has_the_demo_and_the_tests() -> None:
    assert commands("a fresh clone") == ["make demo", "make unit"]
    assert any(line.startswith("$ make unit") for line in README.read_text("utf-8").splitlines()[:20])


def test_each_time_in_the_table_of_costs_is_in_the_measurements_that_its_row_links_to() -> None:
    page = (DOCS / "reference/measurements.md").read_text("utf-8")
    sections = {text.splitlines()[0].lower().replace(" ", "-"): text for text in re.split(r"\n#+ ", page)}
    rows = re.findall(r"(?m)^\| \[.*measurements\.md#([\w-]+)\) (.*)", README.read_text("utf-8"))
    assert rows
    seconds = re.compile(r"[\d.]+ s\b")
    for anchor, cells in rows:
        shown = set(seconds.findall(cells))
        assert shown
        assert shown <= set(seconds.findall(sections[anchor])), anchor


class Terminal:
    """A shell on a terminal of normal width. ``text`` has all its output."""

    def __init__(self, folder: Path, script: str, **environment: str) -> None:
        master, slave = os.openpty()
        self.text = ""
        self._process = subprocess.Popen(
            ["bash", "--norc", "-e", "-c", script],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            cwd=folder,
            env={**os.environ, "TERM": "xterm", "COLUMNS": "110", "LINES": "40", **environment},
            start_new_session=True,
        )
        os.close(slave)
        self._reader = threading.Thread(target=self._read, args=(master,), daemon=True)
        self._reader.start()

    def _read(self, master: int) -> None:
        with suppress(OSError):  # Linux raises this when all processes have closed the terminal
            while chunk := os.read(master, 65536):
                self.text += chunk.decode("utf-8", "replace")
        os.close(master)

    def wait_for(self, pattern: str) -> None:
        wait_until(lambda: re.search(pattern, self.text) or self._process.poll() is not None, DEADLINE_S)
        assert re.search(pattern, self.text), self.text[-3000:]

    def press_ctrl_c(self) -> int:
        """Interrupt the foreground program, and wait for its end."""
        os.killpg(self._process.pid, signal.SIGINT)
        return self._process.wait(DEADLINE_S)

    def end(self) -> int:
        """Wait for the end of the script and of its output, and return the exit code."""
        self._reader.join()
        return self._process.wait()

    def close(self) -> None:
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


def copy_repository(folder: Path) -> Path:
    """Copy the repository without its results and caches into a new folder, and return that folder."""
    caches = (".*", "__pycache__")
    others = ("runs", "results", "_build", "*.egg-info", "node_modules")
    shutil.copytree(ROOT, folder, ignore=shutil.ignore_patterns(*caches, *others))
    # The package has source folders with the names `runs` and `results`.
    shutil.copytree(
        ROOT / "roleml", folder / "roleml", ignore=shutil.ignore_patterns(*caches), dirs_exist_ok=True
    )
    return folder


@pytest.mark.slow
@pytest.mark.cold_starts
def test_the_examples_of_the_readme_run_with_only_what_make_demo_installs(tmp_path: Path) -> None:
    """This test installs from the package index, as a newcomer does. test_release.py runs the first call."""
    clone = copy_repository(tmp_path / "clone")
    write_named_blocks(clone, README)
    demo, _ = commands("a fresh clone")
    clean = "unset PYTHONPATH PYTHONDONTWRITEBYTECODE ROLEML_BROKER VENV VERSIONS ARGS MAKEFLAGS"
    with closing(Terminal(clone, f"{clean}\n{demo}", PYTHON=sys.executable)) as terminal:
        assert terminal.end() == 0, terminal.text[-3000:]
    assert "round 30/30" in terminal.text
    assert len(set(re.findall(f"[{SPARKS}]", terminal.text))) > 3, "the curve was not drawn"
    assert "test accuracy 0.9" in terminal.text
    assert "Traceback" not in terminal.text
    (run,) = (clone / "runs").iterdir()
    assert (run / "metrics.png").stat().st_size > 10_000
    rounds = [json.loads(line) for line in (run / "metrics.jsonl").read_text("utf-8").splitlines()]
    assert len(rounds) == 30
    assert rounds[-1]["accuracy"] >= 0.95, "the accuracy that the README shows"

    script = [clean, "source .venv/bin/activate"]
    script += commands_to_run(README)
    script += [f"roleml train digits --model mlp --rounds 2 {options}" for options in OPTIONS_OF_THE_DEMO]
    # Without a broker, a site can only print its service. Its signing keys need the same package as a user's.
    script += ["roleml join --broker amqp://north@broker.example/study --systemd", "roleml key alice"]
    said = type_in(clone, script)
    assert not list(clone.glob(".venv/lib/*/site-packages/torch"))
    assert f"ExecStart={clone}/.venv/" in said
    assert_output_of(README, "roleml simulate hello.yaml", said)
    assert "epsilon 8 spent" in said


@pytest.fixture
def data(tmp_path: Path, broker_server: Server) -> Iterator[Path]:
    """The data folder of the broker in the README. The broker is deleted after the test."""
    # A server with its own root directory cannot see files outside of it.
    data = tmp_path / "data" if broker_server.root is None else broker_server.root / f"tmp/{tmp_path.name}"
    yield data
    type_in(tmp_path, ["roleml broker down --delete"], XDG_DATA_HOME=str(data))


def on_a_free_port(command: str, server: Server) -> str:
    """Return a command with `broker up` for a test, which needs a free port, and perhaps another server."""
    here = f"broker up --port {port_for_both()}"
    if server != Server.installed():
        here += f" --server {server.root or server.programs}"
    return command.replace("broker up", here)


@pytest.mark.broker
def test_the_commands_of_the_readme_and_the_manual_run_on_a_private_broker(
    tmp_path: Path, data: Path, broker_server: Server
) -> None:
    """The pages share one broker and one long demo, since both are slow to start."""
    prepare(tmp_path, README)
    up, hello, long_demo, down = commands("on RabbitMQ")
    manual_up, simulate, manual_down = command_lines(DOCS / "deploy/processes.md", with_broker=True)[:3]
    assert (manual_up, manual_down) == (up, down)
    script = [on_a_free_port(up, broker_server), 'echo "URL $ROLEML_BROKER"', hello, simulate]
    said = type_in(tmp_path, script, XDG_DATA_HOME=str(data))
    assert "laptop/trainer has the loss 16.0" in said
    assert "round 15/15" in said
    (url,) = re.findall(r"^URL (amqp://\S+)", said, re.MULTILINE)
    ((address, user, password),) = re.findall(r"management: http://(\S+), user (\S+), password (\S+)", said)

    # The demo has no warm start, so that Ctrl-C reaches all its processes, as on a real terminal.
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]])
    terminal = Terminal(tmp_path, long_demo, PATH=path, PYTHONPATH=str(ROOT), ROLEML_BROKER=url)
    with closing(terminal):
        terminal.wait_for(r"round ([2-9]|\d\d+)/5000")  # the display leaves out rounds that are fast
        follow_the_page_on_monitoring(tmp_path, url)
        api = ManagementAPI(f"http://{user}:{password}@{address}")
        wait_until(lambda: {name.split()[0] for name in connections(api)} >= ACTORS, DEADLINE_S)
        queues = {queue["name"] for queue in api.get("queues")}
        assert {f"q.client{number}.trainer.tasks" for number in range(1, 6)} <= queues
        wait_until(lambda: any(rate > 0 for rate in rates(api)), DEADLINE_S)
        assert terminal.press_ctrl_c() in (130, -signal.SIGINT)

    follow_the_page_on_security(tmp_path, f"{user}@{address}", password)
    type_in(tmp_path, [down], XDG_DATA_HOME=str(data))


def follow_the_page_on_monitoring(folder: Path, url: str) -> None:
    status, *others = examples_of(DOCS / "deploy/monitoring.md", with_broker=True)

    def is_as_shown() -> bool:
        """On a busy machine, one survey may lack an actor's answer, or the broker's counts."""
        said = type_in(folder, [status.command], ROLEML_BROKER=url, COLUMNS="120")
        return first_missing_line(status.lines, said) is None

    wait_until(is_as_shown, DEADLINE_S)
    type_in(folder, [each.command for each in others], ROLEML_BROKER=url)
    assert (folder / "runs" / "live" / "record.jsonl").stat().st_size > 0


def follow_the_page_on_security(folder: Path, administrator: str, password: str) -> None:
    """Run the page's commands as `administrator`, which has the form `user@host:port`."""
    lines = [
        line.replace("=...", f"={password}").replace("admin@localhost:15672", administrator)
        for line in commands_to_run(DOCS / "deploy/security.md")
    ]
    assert not any("localhost" in line for line in lines)
    assert "users in vhost 'app'" in type_in(folder, lines)
    assert len((folder / "pickle.key").read_text(encoding="utf-8").strip()) == 64


def broker_commands(page: str) -> list[str]:
    """Return the commands of a page that use a broker, without those that start, name and stop it."""
    lines = command_lines(DOCS / page, with_broker=True)
    return [line for line in lines if not re.search("roleml broker|ROLEML_BROKER=", line)]


@pytest.mark.broker
def test_the_architectures_of_the_manual_run_over_rabbitmq(tmp_path: Path, broker_url: str) -> None:
    prepare(tmp_path, DOCS / "write-roles/first-roles.md")
    config = tmp_path / "screening.yaml"
    config.write_text(config.read_text("utf-8").replace("count: 8", "count: 4"), encoding="utf-8")
    alone = type_in(tmp_path, ["roleml simulate screening.yaml"])
    said = type_in(tmp_path, broker_commands("write-roles/first-roles.md"), ROLEML_BROKER=broker_url)
    assert "rejected: client4/client\n" in said
    assert re.findall(r"(?m)^  result: val_accuracy 0\.9.*\n", alone)[0] in said
    assert "worker2/worker wants 3" in said


@pytest.mark.broker
def test_a_conductor_deploys_to_the_machines_of_the_manual(tmp_path: Path, broker_url: str) -> None:
    prepare(tmp_path, DOCS / "deploy/processes.md")
    write_named_blocks(tmp_path, DOCS / "reference/files.md")
    config = tmp_path / "experiment.yaml"
    config.write_text(config.read_text("utf-8").replace("count: 20", "count: 2"), encoding="utf-8")
    _simulate, machine, conductor = broker_commands("deploy/processes.md")
    typed = re.findall(r"^RoleML> (.+\n)", (DOCS / "deploy/processes.md").read_text("utf-8"), re.MULTILINE)
    (tmp_path / "typed").write_text("".join(typed), encoding="utf-8")
    with ExitStack() as stack:
        for name in ("server", "client1", "client2"):
            words = machine.replace("client1", name).split()
            stack.enter_context(Program(tmp_path, *words, ROLEML_BROKER=broker_url)).line_with("is READY")
        said = type_in(tmp_path, [f"{conductor} < typed"], ROLEML_BROKER=broker_url)
    assert re.search(r"'accuracy': 0\.[5-9]", said), said


@pytest.mark.broker
@pytest.mark.one_try("reconnection")
def test_the_stuck_run_of_the_page_about_the_broker_continues(tmp_path: Path, broker_url: str) -> None:
    shutil.copytree(ROOT / "examples" / "tour", tmp_path / "examples" / "tour")
    roles = tmp_path / "examples" / "tour" / "tour.py"
    source = roles.read_text("utf-8").replace("TRAINING_S = 0.2", "import os\nTRAINING_S = 0")
    kill = "if number == 60 and self.target == 4 and not os.environ.get('AGAIN'): os.kill(os.getpid(), 9)"
    roles.write_text(source.replace("time.sleep(TRAINING_S)", kill), encoding="utf-8")
    everybody, client2 = broker_commands("deploy/broker.md")
    with Program(tmp_path, *everybody.split(), ROLEML_BROKER=broker_url) as run:
        run.line_with("client2/trainer has finished round 50")
        run.line_with("SIGKILL")
        with Program(tmp_path, *client2.split(), ROLEML_BROKER=broker_url, AGAIN="yes"):
            run.line_with("client1/trainer has finished round 100")
    assert "round 51" not in run.text


#: A signed run from Python, in place of the tutorial's file.
AT_SITES = """
from sklearn.neural_network import MLPClassifier

from roleml import federated

model = MLPClassifier([16], learning_rate_init=0.05)
sites = dict(hub="study/alice.invitation", sign="keys/alice.key", updates="secure-sum")
federated.train(model, "patients", target="diagnosis", rounds=5, **sites)
"""


def wait_for_offer(site: Path, number: int) -> None:
    record = SiteRecord(site / f"roleml-{site.name}")
    wait_until(lambda: number in [run.number for run in record.runs()], DEADLINE_S)


@pytest.mark.broker
@pytest.mark.one_try("privacy")
@pytest.mark.check
@pytest.mark.cold_starts
@pytest.mark.timeout(400)
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has network namespaces")
def test_the_manual_trains_a_signed_model_at_three_sites(tmp_path: Path) -> None:
    """The commands are unchanged. Each machine is a network namespace, whose user has no privileges."""
    lines = command_lines(DOCS / "get-started/tutorial.md", with_broker=True)
    *_, up, init, hub, join = lines
    key, trust = (line for line in lines if "trust.yaml" in line)
    with Network(tmp_path) as network:
        laptop = network.add_hub()
        assert laptop.run("id -u") == "1000\n"
        (laptop.home / "at_sites.py").write_text(AT_SITES, encoding="utf-8")
        for line in (up, init, key, trust):
            assert "warning" not in laptop.run(line)
        laptop.start(hub)

        sites = {name: network.add_site(name) for name in ("north", "south", "west")}
        for name, site in sites.items():
            shutil.move(laptop.home / f"study/{name}.invitation", site.home)
            shutil.copy(ROOT / f"examples/standing/{name}/patients.csv", site.home)
            site.start(join.replace("north", name))
        keys = [site.home / f"roleml-{name}/keys/public.txt" for name, site in sites.items()]
        wait_until(
            lambda: all(file.exists() and file.read_text().count(":") == 3 for file in keys), DEADLINE_S
        )

        call = laptop.start("python at_sites.py")
        for number in (1, 2):
            for name, site in sites.items():
                wait_for_offer(site.home, number)
                site.run(f"roleml runs {name}.invitation --approve {number}")
        assert call.wait() == 0

    (file,) = laptop.home.glob("runs/*/run.json")
    result = json.loads(file.read_text("utf-8"))["result"]
    assert result["clients.test_accuracy"] > 0.8
    assert result["clients.test_accuracy.count"] == 3


def connections(api: ManagementAPI) -> list[str]:
    """Return the names on the page of connections."""
    told = [connection.get("client_properties") or {} for connection in api.get("connections")]
    return [str(each.get("connection_name", "?")) for each in told]


def rates(api: ManagementAPI) -> list[float]:
    """Return the message rates that the page of queues shows for the tasks of trainers."""
    shown = [
        queue.get("message_stats", {}).get("publish_details", {}).get("rate", 0.0)
        for queue in api.get("queues")
        if queue["name"].endswith("trainer.tasks")
    ]
    return [float(rate) for rate in shown]
