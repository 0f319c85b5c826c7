"""A private RabbitMQ node with its own ports, name, folder, plugins and configuration."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.parse import quote

from roleml.messaging.rabbitmq.connection import first_host
from roleml.messaging.rabbitmq.private.node import HERE, NodeFiles, Ports, speaks_amqp
from roleml.messaging.rabbitmq.private.server import Server
from tests.broker.administration import Administration
from tests.broker.console import SOURCE, Console
from tests.broker.ports import ports_of_this_process

START_DEADLINE_S = 90.0
STOP_DEADLINE_S = 20.0
COOKIE = "roleml-tests"
#: Each minute, this monitor would start another Erlang VM. That takes two thirds of an idle node's time.
PAUSE_EPMD_MONITOR = "catch sys:suspend(rabbit_epmd_monitor), ok"

INSTALL_HINT = (
    "no RabbitMQ for the tests: run `sudo brokers/install-debian.sh` (apt-get install rabbitmq-server), "
    "or start Docker, "
    "or set ROLEML_TEST_BROKER to amqp://user:password@host or to the folder of a server"
)

_numbers = itertools.count(1)


class NodeError(RuntimeError):
    """The node did not start, or one of its programs failed. The message ends with its output."""


class NoDiskError(NodeError):
    """The node cannot get a disk of its own for its data."""


class Node(Administration):
    """A private RabbitMQ node, which only this machine can reach. A context manager.

    Nothing starts before `start` or ``with``.

    Args:
        server: The installation; by default, the one of this machine.
        plugins: The plugins. They take time: rabbitmq_management adds 2 s to a start.
        settings: Lines for rabbitmq.conf, which override those of `NodeFiles`.
        more_lines: Text that is added to rabbitmq.conf.
        data_bytes: The size of a separate disk for the data (a tmpfs, which needs root).
        epmd_port: The port of a running port mapper, instead of a new one. The nodes of a cluster share one.
    """

    def __init__(
        self,
        server: Server | None = None,
        *,
        plugins: Sequence[str] = (),
        settings: Mapping[str, str] | None = None,
        more_lines: str = "",
        data_bytes: int | None = None,
        epmd_port: int | None = None,
    ) -> None:
        found = server or Server.installed()
        if found is None:
            raise NodeError(INSTALL_HINT)
        self.server: Server = found
        self.plugins = tuple(plugins)
        self.extra_settings = dict(settings or {})
        self.more_lines = more_lines
        self.data_bytes = data_bytes
        self.port, self.distribution_port, self.management_port, own_epmd_port = ports_of_this_process(4)
        self.epmd_port = epmd_port or own_epmd_port
        self.name = f"roleml-{os.getpid()}-{next(_numbers)}@localhost"
        self.folder: Path | None = None
        #: the other nodes of its cluster
        self.others: tuple[Node, ...] = ()
        self._starts_epmd = epmd_port is None
        self._epmd: subprocess.Popen[bytes] | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._console: Console | None = None

    def __enter__(self) -> Node:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    # ---- life

    def start(self, deadline_s: float = START_DEADLINE_S) -> None:
        """Start or restart the node, and return when it accepts AMQP connections.

        Raises:
            NodeError: The node ended, or took too long. The message ends with its log.
        """
        if self._process is not None:
            raise NodeError(f"{self.name} is running already")
        fresh = self.folder is None
        try:
            self._prepare()
            self._launch()
            self._wait_until_ready(time.monotonic() + deadline_s)
            self.evaluate(PAUSE_EPMD_MONITOR)
        except BaseException:
            self._end_process(signal.SIGKILL)
            if fresh:
                self.stop()
            raise

    def stop(self) -> None:
        """Stop the node and delete all its files. It may be called in any state, even twice."""
        # SIGKILL, since the data is not needed. A clean stop takes a second, with the management plugin five.
        self._end_process(signal.SIGKILL)
        if self._epmd is not None:
            self._epmd.kill()
            self._epmd.wait()
            self._epmd = None
        if self.folder is not None:
            if self.data_bytes is not None:
                subprocess.run(["umount", str(self.folder / "data")], capture_output=True, check=False)
            shutil.rmtree(self.folder, ignore_errors=True)
            self.folder = None

    def terminate(self) -> None:
        """Stop the node cleanly. It keeps its data for the next `start`."""
        self._end_process(signal.SIGTERM)

    def kill(self) -> None:
        """Stop the node like a power cut. It keeps its data for the next `start`."""
        self._end_process(signal.SIGKILL)

    def restart(self) -> None:
        self.terminate()
        self.start()

    def pause(self) -> None:
        """Freeze the node. Its connections stay open, but it does not answer."""
        os.kill(self.pid, signal.SIGSTOP)
        threads = Path(f"/proc/{self.pid}/task")
        while any(") T" not in (each / "stat").read_text() for each in threads.iterdir()):
            time.sleep(0.001)  # a thread stops only when it is scheduled

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def raise_alarm(self, resource: str = "memory") -> None:
        """Make the node block all publishers, as if it were low on ``memory`` or ``disk``.

        The alarm is active when this returns, since the node lists its alarms only after it has set this one.
        """
        self.evaluate(
            f"rabbit_alarm:set_alarm({{{{resource_limit, {resource}, node()}}, []}}),"
            " rabbit_alarm:get_alarms(), ok"
        )

    def clear_alarms(self) -> None:
        self.evaluate(
            "[rabbit_alarm:clear_alarm(Alarm) || {Alarm, []} <- rabbit_alarm:get_alarms()],"
            " rabbit_alarm:get_alarms(), ok"
        )

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The process id of the Erlang VM, which is also its process group."""
        if self._process is None:
            raise NodeError(f"{self.name} is not running")
        return self._process.pid

    @property
    def epmd_pid(self) -> int | None:
        """The process id of the port mapper, if this node started one."""
        return None if self._epmd is None else self._epmd.pid

    # ---- use

    def url(
        self,
        user: str | None = None,
        password: str | None = None,
        vhost: str = "/",
        *,
        first: int = 0,
        actor: str | None = None,
    ) -> str:
        """Return the URL for clients. In a cluster, it begins with node number ``first``.

        Given an ``actor``, the hosts are in an order that makes this actor begin with that node.
        """
        if user is None:
            user = password = self.admin
        credentials = f"{quote(user, safe='')}:{quote(password or '', safe='')}"
        nodes = (self, *self.others)
        if actor is not None:
            first = (first - first_host(actor)) % len(nodes)
        hosts = ",".join(f"{HERE}:{node.port}" for node in nodes[first:] + nodes[:first])
        return f"amqp://{credentials}@{hosts}/{quote(vhost, safe='')}"

    def evaluate(self, expressions: str, timeout_s: float = 20.0) -> Any:
        """Evaluate an Erlang expression in the node: see `Console.evaluate`."""
        if self._console is None:
            raise NodeError(f"{self.name} is not running")
        return self._console.evaluate(expressions, timeout_s)

    def ctl(self, *arguments: str, program: str = "rabbitmqctl", timeout_s: float = 60.0) -> str:
        """Return the output of rabbitmqctl. This takes a second; `evaluate` takes a millisecond."""
        command = self.server.command(program, "--quiet", *arguments)
        done = subprocess.run(
            command, env=self._environment(), cwd="/", stdin=subprocess.DEVNULL, capture_output=True,
            text=True, timeout=timeout_s, check=False,
        )  # fmt: skip
        if done.returncode != 0:
            raise NodeError(f"{' '.join(command)} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def log(self, lines: int = 100) -> str:
        """Return the last lines of the node's output and of its log."""
        return "" if self.folder is None else self._files().said(lines)

    # ---- internals

    def _files(self) -> NodeFiles:
        assert self.folder is not None
        settings: dict[str, str] = {}
        if self.server.version >= (4, 2):
            # Debian's build permits these features, and the original refuses them. Older versions would check
            # the settings against a database that is not loaded yet, and then some restarts fail.
            for feature in ("transient_nonexcl_queues", "global_qos"):
                settings[f"deprecated_features.permit.{feature}"] = "false"
        ports = Ports(self.port, self.distribution_port, self.management_port, self.epmd_port)
        return NodeFiles(
            self.server, self.folder, self.name, ports, COOKIE, self.plugins, settings | self.extra_settings,
            self.more_lines,
        )  # fmt: skip

    def _environment(self) -> dict[str, str]:
        """Return the environment of the node's programs, without /etc/rabbitmq and our own variables."""
        assert self.folder is not None
        folder = self.server.inside(self.folder)
        last_will = [f"kill {self.epmd_pid}"] if self._epmd else []
        if self.data_bytes is not None:
            last_will.append(f"umount --lazy {folder}/data")
        return {
            **self._files().environment(),
            "ROLEML_CONSOLE_FOLDER": str(folder),
            "ROLEML_CONSOLE_PATIENCE_MS": str(round(1000 * START_DEADLINE_S)),
            "ROLEML_CONSOLE_LAST_WILL": "; ".join(last_will) or "true",
        }

    def _prepare(self) -> None:
        if self.folder is None:
            if self.server.root is not None and os.geteuid() != 0:
                raise NodeError(f"the server in {self.server.root} is run with chroot, which needs root")
            self.folder = Path(tempfile.mkdtemp(prefix="roleml-broker-", dir=self.server.scratch))
            (self.folder / "console.erl").write_text(SOURCE.read_text())
            if self.data_bytes is not None:
                self._mount(self.folder / "data", self.data_bytes)
        self._files().write()
        (self.folder / "console").unlink(missing_ok=True)
        if self._starts_epmd and self._epmd is None:
            # Otherwise, Erlang starts a daemon that outlives the node.
            self._epmd = self._spawn(self._files().epmd_command(), self._environment())

    def _mount(self, folder: Path, size_bytes: int) -> None:
        folder.mkdir()
        command = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(folder)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise NoDiskError(f"no disk for {self.name}: {done.stderr.strip()}")

    def _launch(self) -> None:
        assert self.folder is not None
        environment = self._environment() | self._files().quick_environment()
        # The start script splits this at spaces, so the Erlang code is in a file.
        console = self.server.inside(self.folder) / "console.erl"
        environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] += f' -eval file:eval("{console}")'
        self._process = self._spawn(self.server.command("rabbitmq-server"), environment)

    def _spawn(self, command: list[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
        assert self.folder is not None
        with (self.folder / "output").open("ab") as output:
            try:
                return subprocess.Popen(
                    command, env=environment, cwd="/", stdin=subprocess.DEVNULL, stdout=output,
                    stderr=subprocess.STDOUT, start_new_session=True,
                )  # fmt: skip
            except OSError as e:
                raise NodeError(f"cannot run {' '.join(command)}: {e}") from e

    def _wait_until_ready(self, deadline: float) -> None:
        while not self._ready():
            assert self._process is not None
            if (code := self._process.poll()) is not None:
                raise NodeError(f"{self.name} ended with {code} while starting\n{self.log()}")
            if time.monotonic() > deadline:
                raise NodeError(f"{self.name} does not accept connections yet\n{self.log()}")
            time.sleep(0.02)

    def _ready(self) -> bool:
        assert self.folder is not None
        if self._console is None:
            with contextlib.suppress(OSError):
                self._console = Console(self.folder / "console")
        return self._console is not None and speaks_amqp(self.port)

    def _end_process(self, how: signal.Signals) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        if process.poll() is None:
            process.send_signal(how)
            process.send_signal(signal.SIGCONT)  # a paused process would not notice the signal
            try:
                process.wait(STOP_DEADLINE_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        # The helper programs of Erlang end by themselves. Until then, the id of the group is not reused.
        deadline = time.monotonic() + 2.0
        with contextlib.suppress(ProcessLookupError):
            while True:
                os.killpg(process.pid, 0 if time.monotonic() < deadline else signal.SIGKILL)
                time.sleep(0.005)
        if self._console is not None:
            self._console.close()
            self._console = None
