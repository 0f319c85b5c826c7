"""The statuses of the roles of one actor."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from roleml.core.role.exceptions import NoSuchRoleError
from roleml.core.status import Status, StatusControl, StatusError
from roleml.shared.suggestions import did_you_mean

RoleStatusCallback = Callable[[str, Status], Any]

_IN_SERVICE = Status.READY | Status.PAUSING | Status.PAUSED | Status.RESUMING


class RoleStatusManager:
    """The status controls of an actor's roles. Each exists from the role's addition to its termination.

    Do not keep a control after its role has ended: another role may get its name.
    """

    def __init__(self, host: str = "this actor") -> None:
        self._host = host  # for error messages, which other actors may see
        self._lock = threading.Lock()
        # Each change replaces the whole mapping. So readers need no lock, and see no change while iterating.
        self._controls: Mapping[str, StatusControl] = MappingProxyType({})
        self._callbacks: tuple[tuple[Status, RoleStatusCallback], ...] = ()

    @property
    def ctrls(self) -> Mapping[str, StatusControl]:
        """The current controls by role name, in the order added."""
        return self._controls

    def ctrl(self, name: str) -> StatusControl:
        """Return the control of this role. Raises `NoSuchRoleError` if there is no such role (any more)."""
        control = self._controls.get(name)
        if control is None:
            hint = did_you_mean(name, self._controls)
            raise NoSuchRoleError(f"{self._host} has no role instance {name!r}{hint}")
        return control

    def is_in_service(self, name: str) -> bool:
        """Return True if a role has started, and is not ending."""
        control = self._controls.get(name)
        return control is not None and control.status in _IN_SERVICE

    def check_takes_part(self, name: str) -> None:
        """Check that this role may currently subscribe to events and be subscribed to.

        The status may change right after this. Locking it could deadlock: two roles that subscribe to each
        other while both are starting would wait for each other.

        Raises:
            NoSuchRoleError, StatusError: the role does not exist, or is not open.
        """
        status = self.ctrl(name).status
        if status not in Status.DECLARED_COMPATIBLE | Status.RESUMING:
            raise StatusError(
                f"role {name!r} is {status.name}: it can neither subscribe nor be subscribed to"
            )

    def add_role(self, name: str) -> StatusControl:
        """Add a role, with the status DECLARING. Raises `RuntimeError` if the name is taken."""
        control = StatusControl(name)
        with self._lock:
            if name in self._controls:
                raise RuntimeError(f"{self._host} has a role instance {name!r} already")
            for status, callback in self._callbacks:
                self._attach(control, status, callback)
            control.add_listener(lambda *_: self._forget_if_terminated(control))
            self._controls = MappingProxyType({**self._controls, name: control})
        return control

    def add_callback(self, status: Status, callback: RoleStatusCallback) -> None:
        """Call `callback(instance_name, old_status)` when any role, present or future, enters `status`."""
        with self._lock:
            self._callbacks = (*self._callbacks, (status, callback))
            for control in self._controls.values():
                self._attach(control, status, callback)

    def _attach(self, control: StatusControl, status: Status, callback: RoleStatusCallback) -> None:
        def call(old: Status) -> None:
            # Terminating a role again after it has ended must not affect a new role of the same name.
            if self._controls.get(control.name) is control:
                callback(control.name, old)

        control.add_callback(status, call)

    def _forget_if_terminated(self, control: StatusControl) -> None:
        # A listener, not a callback: callbacks of TERMINATED can still find the role.
        if control.is_terminated:
            with self._lock:
                remaining = {name: each for name, each in self._controls.items() if each is not control}
                self._controls = MappingProxyType(remaining)
