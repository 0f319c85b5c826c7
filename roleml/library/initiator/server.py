"""The server's side of the registration."""

from __future__ import annotations

import threading

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service
from roleml.shared.interfaces import Runnable


class ServerInitiator(Role, Runnable):
    """A role that starts a run when enough clients have registered, or when a time limit has passed.

    Registered role instances become members of a relationship of this actor. For that, this role must be in
    the actor's relationship ``manager``. Subclasses override :meth:`start_impl`, and optionally
    :meth:`register_impl`.
    """

    def __init__(
        self, min_clients: int = 10, max_seconds: float = 86400, relationship_name: str = "trainer"
    ) -> None:
        """After ``max_seconds``, the run starts with the clients that have registered so far."""
        super().__init__()
        self.min_clients = min_clients
        self.max_seconds = max_seconds
        self.relationship_name = relationship_name
        self._lock = threading.Lock()
        self._registered: set[RoleInstanceID] = set()
        self._enough = threading.Event()
        self._stopped = False

    @Service(expand=True)
    def register(self, caller: RoleInstanceID, instance_name: str | None = None) -> None:
        """Register a client: the caller itself, or another role instance of its actor."""
        instance = RoleInstanceID(caller.actor_name, instance_name or caller.instance_name)
        self.register_impl(instance)
        change = {"relationship_name": self.relationship_name, "op": "add", "instances": [instance]}
        self.call("/", "update-relationship", args=change)
        with self._lock:
            self._registered.add(instance)
            enough = len(self._registered) >= self.min_clients
        self.logger.info("%s is registered (%d of %d)", instance, len(self._registered), self.min_clients)
        if enough:
            self._enough.set()

    def run(self) -> None:
        if not self._enough.wait(self.max_seconds):
            self.logger.warning(
                "starting after %g s with %d of %d clients",
                self.max_seconds,
                len(self._registered),
                self.min_clients,
            )
        if not self._stopped:
            self.start_impl()

    def stop(self) -> None:
        """Prevent the start, if it has not happened yet."""
        self._stopped = True
        self._enough.set()

    def register_impl(self, instance: RoleInstanceID) -> None:
        """Accept a client, or raise an error to reject it. Subclasses override this."""

    def start_impl(self) -> None:
        """Start the run. Subclasses override this; it is called once."""
