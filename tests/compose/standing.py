"""The scenario of `tests.hub.scenario` in containers: `make compose`. It needs Docker with Compose v2.

The services are those of docker-compose.yml, but each site has its own container, folder and broker user.
The project has its own name and free ports, and is removed at the end.
"""

from __future__ import annotations

import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from roleml.messaging.rabbitmq.admin.passwords import read_passwords
from tests.compose.stack import ROOT, services
from tests.hub.scenario import CUT, DEVICES, five_runs
from tests.hub.world import ADMIN, USERS, World, write
from tests.programs import run_program

IMAGE, VHOST = "roleml-scenario", "study"
#: The scenario starts the services itself, and waits for their logs. Checks of health would only slow it.
LEFT_OUT = ("profiles", "depends_on", "deploy", "healthcheck")


def docker(*words: str, check: bool = True) -> str:
    """Run a command of Docker, and return all its output."""
    done = subprocess.run(
        ["docker", *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    assert not (check and done.returncode), f"docker {' '.join(words)}\n{done.stdout}"
    return done.stdout


class Containers(World):
    """A world whose machines are containers. It is also the `Line`, which it cuts without a goodbye."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, {})
        self._project = f"{IMAGE}-{secrets.token_hex(3)}"
        self._password = secrets.token_hex(16)
        # Like brokers/make-env.sh: containers write as the user, but never as root.
        self._owner = (os.getuid(), os.getgid()) if os.getuid() else (10001, 10001)

    def build(self) -> None:
        """Build the image, start the broker, and give each name its user."""
        docker("build", "--tag", IMAGE, str(ROOT))
        self.folder.chmod(0o755)
        self.configure("hub", devices=DEVICES, users=USERS, admins=[ADMIN])
        (self.folder / ".env").write_text(f"ROLEML_BROKER_PASSWORD={self._password}\n", encoding="utf-8")
        self._describe({})
        self.callback(self._compose, "down", "--volumes", "--timeout", "5")
        self._compose("up", "--detach", "--wait", "broker")
        code, text = run_program(
            self.folder,
            *f"roleml broker provision hub.yaml --vhost {VHOST} --apply".split(),
            f"http://roleml@{self._address('broker', 15672)}",
            ROLEML_BROKER_ADMIN_PASSWORD=self._password,
        )
        assert code == 0, text
        outside = self._address("broker", 5672)
        for user, password in read_passwords(self.folder / "roleml-users.txt").items():
            name = user.removeprefix(f"{VHOST}.")
            self.urls[name] = f"amqp://{name}:{password}@{outside}/{VHOST}"
        self._describe({name: url.replace(outside, "broker") for name, url in self.urls.items()})

    def _describe(self, urls: dict[str, str]) -> None:
        """Write the compose file. Without ``urls``, it only has the broker."""
        given, folder = services(), str(self.folder)

        def like(service: str, login: str, **changes: Any) -> dict[str, Any]:
            kept = {key: value for key, value in given[service].items() if key not in LEFT_OUT}
            return kept | {"image": IMAGE, "environment": {"ROLEML_BROKER": urls[login]}, **changes}

        volumes = [each.replace("./", f"{ROOT}/") for each in given["broker"]["volumes"]]
        ports = ["127.0.0.1::5672", "127.0.0.1::15672"]
        # On a busy machine, an equal share among all containers is too small for the broker to answer.
        found = {"broker": given["broker"] | {"volumes": volumes, "ports": ports, "cpu_shares": 8192}}
        if urls:
            for name in ("hub", *DEVICES):
                found[name] = like(
                    "hub" if name == "hub" else "north",
                    name,
                    command=["hub" if name == "hub" else "join", f"{name}.yaml"],
                    user="{}:{}".format(*self._owner),
                    working_dir=folder,  # the same path as here, for the gates of the runs
                    volumes=[f"{folder}:{folder}:ro", f"{folder}/roleml-{name}:{folder}/roleml-{name}"],
                )
        document = {"name": self._project, "services": found, "volumes": {"broker-data": None}}
        write(self.folder / "compose.yaml", document)

    def start(self, name: str, **environment: str) -> None:
        if not (self.folder / f"{name}.yaml").exists():
            self.configure(name)
        (self.folder / f"roleml-{name}").mkdir(exist_ok=True)
        os.chown(self.folder / f"roleml-{name}", *self._owner)
        self._compose("up", "--detach", name)

    def end(self, name: str, how: int = signal.SIGKILL) -> int:
        docker("kill", "--signal", str(int(how)), self._container(name))
        return int(docker("wait", self._container(name)))

    def kill(self, name: str, pid: int) -> None:
        docker("exec", self._container(name), "sh", "-c", f"kill -KILL {pid}")

    def is_running(self, name: str, pid: int) -> bool:
        command = docker("exec", self._container(name), "cat", f"/proc/{pid}/cmdline", check=False)
        return "roleml.hub.execution.process" in command

    def log(self, name: str) -> str:
        return docker("logs", self._container(name), check=False)

    def cut(self) -> None:
        for name in CUT:
            docker("network", "disconnect", f"{self._project}_default", self._container(name))

    def mend(self) -> None:
        for name in CUT:
            docker("network", "connect", f"{self._project}_default", self._container(name))

    def queues(self) -> list[str]:
        return self._compose(
            "exec", "broker", "rabbitmqctl", "-q", "list_queues", "-p", VHOST, "name"
        ).split()

    def _compose(self, *words: str) -> str:
        return docker("compose", "--file", str(self.folder / "compose.yaml"), *words)

    def _container(self, name: str) -> str:
        return f"{self._project}-{name}-1"

    def _address(self, name: str, port: int) -> str:
        return docker("port", self._container(name), str(port)).strip()


def print_steps(steps: Iterable[str]) -> None:
    """Run a scenario, and print each step with the time since its beginning."""
    began_s = time.monotonic()
    for text in steps:
        print(f"{time.monotonic() - began_s:4.0f} s  {text}", flush=True)


def main() -> None:
    with (
        tempfile.TemporaryDirectory(prefix="roleml-") as folder,
        Containers(Path(folder).resolve()) as world,
    ):
        print("building the image, and starting the broker", file=sys.stderr)
        world.build()
        print_steps(five_runs(world, world, world.queues))


if __name__ == "__main__":
    main()
