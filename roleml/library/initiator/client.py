"""The client's side of the registration."""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from typing import Any, ClassVar

from roleml.core.actor.actor import BaseActor, is_stopping
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, MemberHandlerProperties
from roleml.core.role.exceptions import ChannelNotFoundError, RoleInteractionError
from roleml.core.status import Status
from roleml.library.initiator.server import HAS_REGISTERED, REGISTER_AGAIN
from roleml.shared.deadline import CHECK_S, Deadline
from roleml.shared.executors import waiting
from roleml.shared.interfaces import Runnable

#: the pause before a repeated registration that has failed is tried again
RETRY_S = 10.0


class ClientInitiator(Role, Runnable):
    """A role that registers a role instance of this actor at the server, as soon as both actors run.

    It registers again if the server restarts. After a lost connection, it registers again unless the server
    has answered that it keeps offline clients. Deploy it as the last role of the client: the server may call
    the registered role from then on.
    """

    #: the relationship that contains the server's initiator
    RELATIONSHIP_NAME: ClassVar[str] = "server"

    _transient_attributes: ClassVar[tuple[str, ...]] = (
        "_ClientInitiator__last_error",
        "_ClientInitiator__lasting",
    )
    __last_error = ""

    def __init_subclass__(cls, **options: Any) -> None:
        """Follow the relationship that the subclass names."""
        super().__init_subclass__(**options)
        changes = cls.member_handlers["on_server"].changes
        cls.member_handlers["on_server"] = MemberHandlerProperties(
            cls.RELATIONSHIP_NAME, changes, reconnections=True
        )

    def __init__(self, rep_instance_name: str = "trainer") -> None:
        """``rep_instance_name`` is the role that represents this client."""
        super().__init__()
        self.rep_instance_name = rep_instance_name
        self._registered = threading.Event()
        #: the servers at which the registration outlasts a lost connection
        self.__lasting: set[RoleInstanceID] = set()

    def run(self) -> None:
        """Wait for the first registration. So with ``--exit-when-done``, an actor does not end before it."""
        with waiting(self.__describe_wait):
            self._registered.wait()

    def __describe_wait(self) -> str:
        reason = f"{self.rep_instance_name} is not registered yet"
        if self.__last_error:
            return f"{reason}: {self.__last_error}"
        servers = ", ".join(sorted(map(str, self.ctx.members(self.RELATIONSHIP_NAME))))
        if not servers:
            return f"{reason}; add the server's initiator to the relationship {self.RELATIONSHIP_NAME!r}"
        return f"{reason}; start {servers}"

    def stop(self) -> None:
        self._registered.set()

    @MemberHandler(RELATIONSHIP_NAME, "joined", "back", reconnections=True)
    def on_server(self, server: RoleInstanceID, change: MemberChange) -> None:
        """Register. If the server is not in service, this is called again when it is."""
        if change == "joined":
            self.__lasting.discard(server)
        is_renewal = self._registered.is_set()
        if self.__register(server) or not is_renewal:  # `run` shows the reason of the first wait
            return
        with waiting(self.__describe_wait):
            while self.__pause_before_retry(server):
                if self.__register(server):
                    return

    def __register(self, server: RoleInstanceID) -> bool:
        """Try to register once, and return True on success."""
        try:
            if server in self.__lasting and self.__is_known_to(server):
                return True
            answer = self.call(server, "register", args={"instance_name": self.rep_instance_name})
        except RoleInteractionError as error:
            self.__last_error = str(error).partition("\n")[0]
            self.logger.info("%s is not registered yet: %s", self.rep_instance_name, error)
            return False
        if isinstance(answer, Mapping) and answer.get(REGISTER_AGAIN) is False:
            self.__lasting.add(server)
        else:
            self.__lasting.discard(server)
        self.logger.info("%s is registered", self.rep_instance_name)
        self._registered.set()
        return True

    def __is_known_to(self, server: RoleInstanceID) -> bool:
        """Ask the server whether it still has the registration, which a restart would have erased."""
        try:
            return bool(self.call(server, HAS_REGISTERED, args={"instance_name": self.rep_instance_name}))
        except ChannelNotFoundError:  # it has restarted with other code
            return False

    def __pause_before_retry(self, server: RoleInstanceID) -> bool:
        """Wait for `RETRY_S`. Return False as soon as the server or this role is out of service."""
        pause = Deadline(RETRY_S)
        while self.__is_in_service() and self.__is_online(server):
            if pause.exhausted:
                return True
            time.sleep(CHECK_S)
        return False

    def __is_in_service(self) -> bool:
        if not isinstance(self.base, BaseActor) or is_stopping(self.base):
            return False
        control = self.base.role_status_manager.ctrls.get(self.name)
        return control is not None and control.status is Status.READY

    def __is_online(self, server: RoleInstanceID) -> bool:
        offline = self.base.unconfirmed(self.name, self.RELATIONSHIP_NAME)
        return server in self.ctx.members(self.RELATIONSHIP_NAME) and server not in offline
