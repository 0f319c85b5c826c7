"""A private RabbitMQ in a container, for machines with Docker but without an installed server."""

from __future__ import annotations

import shutil
import subprocess
import time

from roleml.messaging.rabbitmq.private.broker import (
    ADMIN,
    MANAGEMENT_OFFSET,
    BrokerNotUpError,
    PrivateBroker,
    Running,
    url_of,
)
from roleml.messaging.rabbitmq.private.node import HERE, speaks_amqp

#: A tested minor version. The Compose files and brokers/make-env.sh name the same one.
IMAGE = "rabbitmq:4.3-management"

START_TIMEOUT_S = 180.0
DOCKER_TIMEOUT_S = 600.0
"""The timeout for one call of docker. The first call downloads the image."""


class ContainerBroker:
    """A container for a `PrivateBroker`, whose folder has its password. Its data is in a volume."""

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

        The port of the management pages is 10,000 above `port`.

        Raises:
            BrokerNotUpError: Docker reported an error, or the broker ended or took longer than three minutes.
        """
        password = self._broker.password()
        self._broker.folder.chmod(0o700)
        environment = self._environment
        environment.touch(0o600)  # not on the command line, which other users can read
        environment.write_text(f"RABBITMQ_DEFAULT_USER={ADMIN}\nRABBITMQ_DEFAULT_PASS={password}\n")
        management = port + MANAGEMENT_OFFSET
        self._docker("rm", "--force", self._name)
        self._docker(
            "run", "--detach", "--name", self._name, "--hostname", self._name, "--env-file", str(environment),
            "--publish", f"{HERE}:{port}:5672", "--publish", f"{HERE}:{management}:15672",
            "--volume", f"{self._name}:/var/lib/rabbitmq", image,
        )  # fmt: skip
        end = time.monotonic() + START_TIMEOUT_S
        while not speaks_amqp(port):
            problem = "ended while starting" if not self._is_up() else ""
            if time.monotonic() > end:
                problem = f"did not become ready within {START_TIMEOUT_S:g} s"
            if problem:
                said = self._docker("logs", "--tail", "30", self._name)
                self._docker("rm", "--force", self._name)
                raise BrokerNotUpError(f"the container {self._name} {problem}\n{said}")
            time.sleep(0.2)
        url = url_of(password, [port])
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
        if not self._environment.exists() or shutil.which("docker") is None:
            return
        if self._broker.record.exists():  # the container has crashed, and still holds the volume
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
