"""One run of the Compose demo, while its clients come and go: `make compose`. It needs Docker Compose v2.

The services are those of docker-compose.yml. The project has its own name and free ports, and is removed at
the end. Its run has more rounds, which are slow until the last step, so that it outlasts the scenario.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from tests.compose.stack import FILES, ROOT, load
from tests.compose.standing import IMAGE, docker, print_steps
from tests.hub.world import write

ROUNDS = 500
#: An undisturbed demo reaches about 0.96. Its clients' data depend on their random host names.
USUAL_ACCURACY = 0.93
DEADLINE_S = 300.0
SLOW_TRAINER = """

class SlowTrainer(RatingTrainer):
    def _take_part(self, request):
        if Path("slow").exists():
            threading.Event().wait(3)
        return super()._take_part(request)
"""


class Demo(contextlib.ExitStack):
    """A copy of the demo in a folder."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self._files = folder / "examples/compose"
        self._password = secrets.token_hex(16)
        #: the names of all clients so far. Some versions of Compose also replace clients when they scale.
        self.clients: set[str] = set()

    def start(self) -> None:
        """Build the image, and start all services."""
        docker("build", "--tag", IMAGE, str(ROOT))
        self._copy_files()
        self.callback(self.compose, "down", "--volumes", "--timeout", "5")
        self._up()

    def _up(self, *options: str) -> None:
        self.compose("up", "--detach", *options)
        self.clients.update(f"client-{each}" for each in self.containers("client"))

    def _copy_files(self) -> None:
        self.folder.chmod(0o755)
        shutil.copytree(ROOT / "brokers", self.folder / "brokers")
        shutil.copytree(ROOT / "examples/compose", self._files)
        self._change("server.yaml", "rounds: 50", f"rounds: {ROUNDS}")
        self._change("client.yaml", "RatingTrainer", "SlowTrainer")
        with (self._files / "federation.py").open("a", encoding="utf-8") as module:
            module.write(SLOW_TRAINER)
        (self._files / "slow").touch()

        # Like brokers/make-env.sh: containers write as the user, but never as root.
        user, group = (os.getuid(), os.getgid()) if os.getuid() else (10001, 10001)
        (self.folder / "results").mkdir()
        os.chown(self.folder / "results", user, group)
        variables = f"ROLEML_BROKER_PASSWORD={self._password}\nROLEML_UID={user}\nROLEML_GID={group}\n"
        (self.folder / ".env").write_text(variables, encoding="utf-8")

        document = load(FILES[0]) | {"name": f"{IMAGE}-{secrets.token_hex(3)}"}
        for name, service in document["services"].items():
            service.pop("build", None)
            if name == "broker":
                service["ports"] = ["127.0.0.1::15672"]
            else:
                service["image"] = IMAGE
        write(self.folder / "compose.yaml", document)

    def _change(self, name: str, old: str, new: str) -> None:
        text = (self._files / name).read_text(encoding="utf-8")
        assert old in text
        (self._files / name).write_text(text.replace(old, new), encoding="utf-8")

    def compose(self, *words: str) -> str:
        return docker("compose", "--file", str(self.folder / "compose.yaml"), *words)

    def scale(self, clients: int, *options: str) -> None:
        self._up("--no-deps", "--scale", f"client={clients}", *options, "client")

    def speed_up(self) -> None:
        (self._files / "slow").unlink()

    def containers(self, service: str) -> list[str]:
        """Return the short ids of a service's running containers, which are also their host names."""
        return [each[:12] for each in self.compose("ps", "--quiet", service).split()]

    def log(self, service: str) -> str:
        return docker("logs", self.compose("ps", "--all", "--quiet", service).strip())

    def status(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Run `roleml status` in the server's container."""
        command = ["docker", "exec", *self.containers("server"), "roleml", "status", *options]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def management(self) -> ManagementAPI:
        address = self.compose("port", "broker", "15672").strip()
        return ManagementAPI(f"http://roleml:{self._password}@{address}")

    def cohort_sizes(self) -> list[int]:
        """Return the number of clients that have answered in each round so far."""
        return [int(each) for each in re.findall(r"(?m)^round .*, (\d+) clients$", self.log("conductor"))]

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Poll slowly, since each look starts a program."""
        end_s = time.monotonic() + DEADLINE_S
        while not condition():
            assert time.monotonic() < end_s, f"out of time: {what}\n{self.log('server')[-3000:]}"
            time.sleep(2)

    def wait_for_rounds_with(self, clients: int) -> None:
        """Wait for two further rounds in which this number of clients has answered."""
        before = len(self.cohort_sizes())
        self.wait_until(f"rounds with {clients}", lambda: self.cohort_sizes()[before:].count(clients) >= 2)

    def wait_for_strict_status(self) -> None:
        self.wait_until("status --strict passes", lambda: self.status("--strict").returncode == 0)

    def wait_for_health(self, container: str, health: str) -> None:
        command = ("inspect", "--format", "{{.State.Health.Status}}", container)
        self.wait_until(health, lambda: docker(*command).strip() == health)


def come_and_go(demo: Demo) -> Iterator[str]:
    """Run the scenario, and yield a line after each step."""
    demo.start()
    yield "the image is built, and the services have started"

    demo.wait_for_rounds_with(3)
    where = f"x.client-{demo.containers('client')[0]}.trainer.epoch-rated.where"
    bindings = demo.management().get("exchanges", "roleml", where, "bindings", "source")
    assert {"x-match": "all", "a.poor": "n:1"} in [each["arguments"] for each in bindings], bindings
    assert "had a poor epoch" in demo.log("server")
    yield "three clients train, and the broker filters their events"

    for clients in (10, 3):
        demo.scale(clients)
        demo.wait_for_rounds_with(clients)
        yield f"scaled to {clients} clients"

    for number in (1, 2, 3):
        before = demo.containers("client")
        demo.scale(3, "--force-recreate")
        assert set(before).isdisjoint(demo.containers("client"))
        demo.wait_for_rounds_with(3)
        yield f"replaced all clients ({number} of 3)"
    demo.wait_for_strict_status()
    yield "status --strict finds nothing"

    frozen = demo.containers("client")[0]
    pid = json.loads(demo.status("--json").stdout)[f"client-{frozen}"]["report"]["pid"]
    for signal, health in (("STOP", "unhealthy"), ("CONT", "healthy")):
        docker("exec", frozen, "sh", "-c", f"kill -{signal} {pid}")
        demo.wait_for_health(frozen, health)
    demo.wait_for_rounds_with(3)
    yield "a frozen client was unhealthy, and trains again"

    demo.scale(2)
    cause = re.compile(r"round \d+ needs 3 clients, and 2 of \d+ are online.*")
    demo.wait_until("status names the cause", lambda: cause.search(demo.status().stdout))
    yield f"with two clients, status says: {cause.findall(demo.status().stdout)[0]}"
    demo.wait_until("--strict names the cause", lambda: cause.search(demo.status("--strict").stderr))
    assert demo.status("--strict").returncode == 1
    yield "status --strict fails for that cause"

    demo.scale(3)
    demo.wait_for_rounds_with(3)
    demo.wait_for_strict_status()
    yield "the run continues with a third client"

    demo.speed_up()
    demo.wait_until("the run ends", lambda: not demo.containers("conductor"))
    summary = json.loads((demo.folder / "results/summary.json").read_text(encoding="utf-8"))
    assert summary["rounds"] == len(demo.cohort_sizes()) == ROUNDS, summary
    assert summary["accuracy"] >= USUAL_ACCURACY, summary
    assert set(summary["clients"]) == demo.clients, summary
    yield f"accuracy {summary['accuracy']:.4f} after {ROUNDS} rounds with {len(summary['clients'])} clients"


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="roleml-") as folder, Demo(Path(folder).resolve()) as demo:
        print_steps(come_and_go(demo))


if __name__ == "__main__":
    main()
