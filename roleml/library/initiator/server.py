"""The server's side of the registration."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from functools import partial
from typing import ClassVar

from roleml.core.actor.actor import is_stopping
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role, RoleHost
from roleml.core.role.channels import MemberChange, MemberHandler, Service
from roleml.shared.clock import shared_clock
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting
from roleml.shared.interfaces import Runnable
from roleml.shared.units import counted

#: the key of the flag in the answer to `register`
REGISTER_AGAIN = "register_again"
#: the service by which a client tells a restart of the server from a lost connection
HAS_REGISTERED = "has-registered"


class ServerInitiator(Role, Runnable):
    """A role that starts a run when enough clients have registered, or when a time limit has passed.

    Registered role instances become members of a relationship of this actor. For that, this role must be in
    the actor's relationship ``manager``. Subclasses override :meth:`start_impl`, and optionally
    :meth:`register_impl`.
    """

    #: no checkpoint needs these, since clients register again at a resumed server
    _transient_attributes: ClassVar[tuple[str, ...]] = (
        "_registered",
        "_stopped",
        "_ServerInitiator__countdowns",
    )
    __remove_after_s: float | None = None

    def __init__(
        self,
        min_clients: int = 10,
        max_seconds: float = 86400,
        relationship_name: str = "trainer",
        *,
        remove_after_s: float | None = None,
    ) -> None:
        """
        Args:
            min_clients: the run starts when this many clients are registered.
            max_seconds: after this time, the run starts with the clients that have registered so far.
            relationship_name: the relationship that gets the registered clients.
            remove_after_s: remove a registered client that has been offline for this long, and cancel its
                tasks. By default, clients stay members forever.

        Raises:
            ValueError: `remove_after_s` is not a positive number.
        """
        super().__init__()
        if remove_after_s is not None and not _is_duration(remove_after_s):
            raise option_error("remove_after_s", f"is {remove_after_s!r}; write a positive number of seconds")
        self.min_clients = min_clients
        self.max_seconds = max_seconds
        self.relationship_name = relationship_name
        self._lock = threading.Lock()
        self._registered: set[RoleInstanceID] = set()
        self._enough = threading.Event()
        self._stopped = False
        self.__remove_after_s = remove_after_s
        #: held while a client is added or removed, so that a removal cannot undo a later registration
        self.__changing = threading.RLock()
        #: for each offline client, its countdown and the function that cancels it
        self.__countdowns: dict[RoleInstanceID, tuple[object, Callable[[], None]]] = {}

    def attach(self, name: str, base: RoleHost) -> None:
        """Attach the role to its actor. With `remove_after_s`, also follow the presence of the clients."""
        super().attach(name, base)
        if self.__remove_after_s is not None:  # a decorator cannot name a relationship that is an option
            follows = {"_on_registered_client": MemberHandler(self.relationship_name).properties}
            vars(self)["member_handlers"] = {**self.member_handlers, **follows}

    @Service(expand=True)
    def register(self, caller: RoleInstanceID, instance_name: str | None = None) -> dict[str, bool]:
        """Register a client: the caller itself, or another role instance of its actor.

        The answer tells the client whether to register again after a lost connection.
        """
        instance = RoleInstanceID(caller.actor_name, instance_name or caller.instance_name)
        self.register_impl(instance)
        with self.__changing:
            self.__update_relationship("add", instance)
            if instance in self.__countdowns:  # "back" will end it, unless the registered role is missing
                self.__start_countdown(instance)
            with self._lock:
                self._registered.add(instance)
                count = len(self._registered)
        if count <= self.min_clients:
            self.logger.info("%s is registered (%d of %d)", instance, count, self.min_clients)
        else:
            self.logger.info("%s is registered (%d in all)", instance, count)
        if count >= self.min_clients:
            self._enough.set()
        return {REGISTER_AGAIN: self.__remove_after_s is not None}

    @Service(HAS_REGISTERED, expand=True)
    def __has_registered(self, caller: RoleInstanceID, instance_name: str) -> bool:
        """Return True if a client has registered since this role's start, even if it was expelled later."""
        with self._lock:
            return RoleInstanceID(caller.actor_name, instance_name) in self._registered

    def run(self) -> None:
        with waiting(self.__describe_wait):
            has_enough = self._enough.wait(self.max_seconds)
        if not has_enough:
            self.logger.warning(
                "starting after %g s with %d of %d clients",
                self.max_seconds,
                len(self._registered),
                self.min_clients,
            )
        if not self._stopped:
            self.start_impl()

    def __describe_wait(self) -> str:
        return (
            f"the run needs {counted(self.min_clients, 'registered client')} to begin, and has "
            f"{len(self._registered)}; start more, or lower 'min_clients'"
        )

    def stop(self) -> None:
        """Prevent the start, if it has not happened yet."""
        self._stopped = True
        self._enough.set()

    def register_impl(self, instance: RoleInstanceID) -> None:
        """Accept a client, or raise an error to reject it. Subclasses override this."""

    def start_impl(self) -> None:
        """Start the run. Subclasses override this; it is called once."""

    def _on_registered_client(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Count down to the removal of a client while it is offline."""
        with self.__changing:
            self.__cancel_countdown(client)
            if change == "lost" and client in self._registered:
                self.__start_countdown(client)

    def __start_countdown(self, client: RoleInstanceID) -> None:
        assert self.__remove_after_s is not None
        self.__cancel_countdown(client)
        countdown = object()
        cancel = shared_clock().after(self.__remove_after_s, partial(self.__remove, client, countdown))
        self.__countdowns[client] = countdown, cancel

    def __cancel_countdown(self, client: RoleInstanceID) -> None:
        if client in self.__countdowns:
            _, cancel = self.__countdowns.pop(client)
            cancel()

    def __remove(self, client: RoleInstanceID, countdown: object) -> None:
        """Remove a client whose countdown has ended, unless it has just returned, or this role has ended."""
        with self.ctx.activate(), self.__changing:
            if client not in self.__countdowns or self.__countdowns[client][0] is not countdown:
                return
            del self.__countdowns[client]
            offline = self.base.unconfirmed(self.name, self.relationship_name)
            if client not in offline or is_stopping(self.base):
                return
            with self._lock:
                self._registered.discard(client)
            self.__update_relationship("forget", client)
            self.logger.info(
                "%s is removed, since it has been offline for %g s", client, self.__remove_after_s
            )

    def __update_relationship(self, op: str, client: RoleInstanceID) -> None:
        change = {"relationship_name": self.relationship_name, "op": op, "instances": [client]}
        self.call("/", "update-relationship", args=change)


def _is_duration(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 < value < math.inf
