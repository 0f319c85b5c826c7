"""A private RabbitMQ in a container, for machines with Docker but without an installed server."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from roleml.messaging.rabbitmq.private.broker import (
    ADMIN,
    MANAGEMENT_OFFSET,
    BrokerNotUpError,
    PrivateBroker,
    Running,
    url_of,
)
from roleml.messaging.rabbitmq.private.endpoint import Endpoint
from roleml.messaging.rabbitmq.private.node import HERE, raise_open_files_limit, speaks_amqp
from roleml.messaging.rabbitmq.private.server import Server
from roleml.shared.paths import exists

#: A tested minor version. The Compose files and brokers/make-env.sh name the same one.
IMAGE = "rabbitmq:4.3-management"

START_TIMEOUT_S = 180.0
DOCKER_TIMEOUT_S = 600.0
"""The timeout for one call of docker. The first call downloads the image."""


class ContainerBroker:
    """A container for a `PrivateBroker`, whose folder has its password."""

    def __init__(self, broker: PrivateBroker) -> None:
        self._broker = broker
        self._name = broker.label
        self._environment = broker.folder / "environment"

    @staticmethod
    def possible() -> bool:
        """Tell whether Docker is installed and its engine responds."""
        if shutil.which("docker") is None:
            return False
        return (
            subprocess.run(["docker", "info"], capture_output=True, timeout=60, check=False).returncode == 0
        )

    def running(self) -> Running | None:
        """Return the running broker, or None."""
        running = Running.read(self._broker.record)
        if running is None or running.container is None or not self._is_up():
            return None
        return running

    def start(self, port: int, image: str = IMAGE) -> Running:
        """Start the container, and return when it accepts connections.

        The port of the management pages is 10,000 above `port`. The data are in a volume.

        Raises:
            BrokerNotUpError: Docker reported an error, or the broker ended or took longer than three minutes.
        """
        password = self._broker.password()
        variables = {"RABBITMQ_DEFAULT_USER": ADMIN, "RABBITMQ_DEFAULT_PASS": password}
        options = [
            "--publish", f"{HERE}:{port}:5672", "--publish", f"{HERE}:{port + MANAGEMENT_OFFSET}:15672",
            "--hostname", self._name, "--volume", f"{self._name}:/var/lib/rabbitmq", image,
        ]  # fmt: skip
        return self._run_container(options, variables, port, url_of(password, [port]))

    def start_with_tls(self, image: str, endpoint: Endpoint, configuration: str = "") -> Running:
        """Start a container for other machines, whose data are in the broker's folder. Raises as `start`.

        It runs as this user, who alone can read the keys. It shares this machine's network: behind a
        published port, RabbitMQ could not tell whether the administrator logs in from this machine.
        """
        engine = self._docker("info", "--format", "{{.OperatingSystem}} {{.SecurityOptions}}")
        if sys.platform != "linux" or "Docker Desktop" in engine or "rootless" in engine:
            raise BrokerNotUpError(
                "--host needs a container in this machine's network, which Docker Desktop and rootless "
                "Docker do not offer; install RabbitMQ, or Docker Engine on Linux"
            )
        folder = self._broker.folder
        node = self._broker.tls_node(Server(Path()), endpoint, configuration)
        node.write()
        variables = node.environment()
        del variables["PATH"]  # only the image knows where its programs are
        options = [
            "--network", "host", "--user", f"{os.getuid()}:{os.getgid()}", "--volume", f"{folder}:{folder}:z",
            "--tmpfs", "/var/lib/rabbitmq",  # otherwise, each start leaves an unused volume behind
            "--ulimit", f"nofile={raise_open_files_limit()}", "--entrypoint", "rabbitmq-server", image,
        ]  # fmt: skip
        return self._run_container(options, variables, endpoint.port, self._broker.tls_url(endpoint))

    def _run_container(self, options: list[str], variables: dict[str, str], port: int, url: str) -> Running:
        """Call `docker run`, wait until the broker answers at `port`, and record it with its `url`."""
        self._broker.folder.chmod(0o700)
        self._environment.touch(0o600)  # not on the command line, which other users can read
        self._environment.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
        self._docker("rm", "--force", self._name)
        self._docker("run", "--detach", "--name", self._name, "--env-file", str(self._environment), *options)
        end = time.monotonic() + START_TIMEOUT_S
        while not speaks_amqp(port, tls=url.startswith("amqps:")):
            problem = "ended while starting" if not self._is_up() else ""
            if time.monotonic() > end:
                problem = f"did not become ready within {START_TIMEOUT_S:g} s"
            if problem:
                said = self._docker("logs", "--tail", "30", self._name)
                self._docker("rm", "--force", self._name)
                raise BrokerNotUpError(f"the container {self._name} {problem}\n{said}")
            time.sleep(0.2)
        management = port + MANAGEMENT_OFFSET
        running = Running(
            url, f"http://{HERE}:{management}", str(self._broker.folder), {}, container=self._name
        )
        running.write(self._broker.record)
        return running

    def stop(self) -> bool:
        """Stop and remove the container, but keep its volume. Return whether it was running."""
        if self.running() is None:
            return False
        self._docker("stop", self._name)
        self._docker("rm", "--force", self._name)
        self._broker.record.unlink()
        return True

    def delete(self) -> None:
        """Remove the volume, if this folder has had a container. It has the password of the folder."""
        if not exists(self._environment) or shutil.which("docker") is None:
            return
        if exists(self._broker.record):  # the container has crashed, and still holds the volume
            self._docker("rm", "--force", self._name)
        self._docker("volume", "rm", "--force", self._name)

    def _is_up(self) -> bool:
        command = ["docker", "inspect", "--format", "{{.State.Running}}", self._name]
        found = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return found.stdout.strip() == "true"

    def _docker(self, *arguments: str) -> str:
        done = subprocess.run(
            ["docker", *arguments], capture_output=True, text=True, timeout=DOCKER_TIMEOUT_S, check=False
        )
        if done.returncode != 0 and arguments[0] == "run":
            raise BrokerNotUpError(f"docker {arguments[0]} failed: {done.stderr.strip()}")
        return done.stdout + done.stderr
