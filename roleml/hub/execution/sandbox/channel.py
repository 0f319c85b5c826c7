"""The socket between a process in a sandbox and its supervisor.

The process first sends a socket that listens in the sandbox's own network, for the `Relay`. After that, each
line of JSON is a request about the privacy budget, and gets one line as its answer.
"""

from __future__ import annotations

import json
import os
import socket
import threading
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from roleml.hub.common.messages import from_mapping
from roleml.hub.execution.sandbox.relay import Relay
from roleml.hub.site_rules.budget import Account, Payer
from roleml.messaging.rabbitmq.proxy import SANDBOX_RELAY
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.forks import close_in_forks

#: The variable with the number of the process's descriptor for the channel.
CHANNEL = "ROLEML_SANDBOX_CHANNEL"
MOST_REQUEST_BYTES = 1 << 20


@dataclass(frozen=True)
class _State:
    """The form of `Accountant.state_dict`. Any other value could damage the ledger."""

    known: dict[str, float]
    sampled: list[list[float]]


@dataclass(frozen=True)
class _Replacement:
    """The arguments of `Account.replace`."""

    before: dict[str, Any]
    state: _State
    epsilon: float


class SupervisorEnd:
    """The supervisor's end of a channel. It trusts nothing that arrives."""

    def __init__(self, broker: BrokerURL, payer: Payer | None) -> None:
        """`payer` is the run's account in the ledger, if the run adds noise at this site."""
        self._relay = Relay(broker)
        self._payer = payer

    def open(self) -> socket.socket:
        """Begin to serve, until the process ends. Return its end, which the caller must close."""
        ours, theirs = socket.socketpair()
        threading.Thread(target=self._serve, args=[ours], name="roleml-sandbox", daemon=True).start()
        return theirs

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as requests, suppress(OSError):
            try:
                self._start_relay(connection)
                while (request := requests.readline(MOST_REQUEST_BYTES)).endswith(b"\n"):
                    connection.sendall(json.dumps(self._answer(request)).encode() + b"\n")
            finally:
                self._relay.close()

    def _start_relay(self, connection: socket.socket) -> None:
        for descriptor in socket.recv_fds(connection, 1, 1)[1]:
            os.set_inheritable(descriptor, False)
            try:
                listener = socket.socket(fileno=descriptor)
            except OSError:
                os.close(descriptor)
                raise
            threading.Thread(
                target=self._relay.serve, args=[listener], name="roleml-relay", daemon=True
            ).start()

    def _answer(self, request: bytes) -> dict[str, Any]:
        """Answer `null` with the state of the run's account, and a `_Replacement` after it is on the disk."""
        if self._payer is None:
            return {"error": "the run has announced no noise, so it has no account in the budget"}
        try:
            asked = json.loads(request)
            if asked is None:
                return {"value": self._payer.state()}
            change = from_mapping(_Replacement, asked)
            return {"value": self._payer.replace(change.before, asdict(change.state), float(change.epsilon))}
        except (OSError, ValueError, TypeError, OverflowError, RecursionError) as error:
            return {"error": str(error)}


class ProcessEnd(Account):
    """The end of a channel in the sandbox. As an `Account`, it asks the supervisor. Thread-safe."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._answers = connection.makefile("rb")
        self._lock = threading.Lock()

    @staticmethod
    def open() -> ProcessEnd | None:
        """Open the way to the broker, and return the channel. Outside of a sandbox, return None."""
        if CHANNEL not in os.environ:
            return None
        connection = socket.socket(fileno=int(os.environ.pop(CHANNEL)))
        connection.set_inheritable(False)
        close_in_forks(connection)
        with socket.create_server((SANDBOX_RELAY.host, SANDBOX_RELAY.port)) as listener:
            socket.send_fds(connection, [b"\n"], [listener.fileno()])
        return ProcessEnd(connection)

    def state(self) -> dict[str, Any]:
        return dict(self._ask(None))

    def replace(self, before: dict[str, Any], state: dict[str, Any], epsilon: float) -> bool:
        return bool(self._ask({"before": before, "state": state, "epsilon": epsilon}))

    def _ask(self, request: object) -> Any:
        with self._lock:
            self._connection.sendall(json.dumps(request).encode() + b"\n")
            line = self._answers.readline()
        if not line:
            raise ConnectionError("the site has ended, so it cannot charge its budget")
        answer = json.loads(line)
        if "error" in answer:
            raise ValueError(answer["error"])
        return answer["value"]
