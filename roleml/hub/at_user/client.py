"""A user's side of the hub: submit, watch, stop and fetch runs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Literal

from roleml.core.actor.actor import BaseActor
from roleml.core.actor.reports import transfers_in
from roleml.core.context import ActorProfile, Context
from roleml.core.role.base import Role
from roleml.core.role.exceptions import (
    CallerError,
    ChannelNotFoundError,
    HandlerError,
    TaskResultTimeoutError,
)
from roleml.hub.common.login import user_login
from roleml.hub.common.messages import HUB_ROLE, OPEN, Overview, RunView, from_mapping
from roleml.hub.common.record import Line
from roleml.hub.common.submission import Submission
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.observers import OBSERVER_ROLE, new_session
from roleml.messaging.progress import TransferProgress
from roleml.shared.usage import CommandError

POLL_S = 0.5
#: The interval of checks that the hub is online, while it has not answered a task.
CHECK_S = 2.0
#: The remote types of errors if the hub is away, or is just starting or stopping.
_OF_ABSENCE = ("", None, "HandlerError", "NotTakenError", "StatusError")


class HubClient(Role):
    """The calls of one user. Thread-safe.

    All methods raise CommandError if the hub refuses, and MsgConnectionError if it is offline.
    """

    def submit(self, submission: Submission) -> int | None:
        """Queue a run, and return its number. None means that the broker stores it for an offline hub."""
        return self._send_order("submit", packed=submission.pack())

    def get_refusal(self, submission: Submission) -> str:
        """Return why the hub itself would refuse a run, or "" if it would not, or is too old to tell."""
        try:
            return str(self.ask("get-refusal", packed=submission.pack()))
        except CommandError as error:
            if not isinstance(error.__cause__, ChannelNotFoundError):
                raise
            return ""

    def stop_run(self, number: int) -> bool:
        """Stop a run. False means that the broker stores the order for an offline hub."""
        return self._send_order("stop-run", number=number) is not None

    def delete_run(self, number: int) -> None:
        """Delete an ended run with its files. Only admins may."""
        self.ask("delete-run", number=number)

    def get_record(self) -> tuple[list[Line], list[str]]:
        """Return the lines of the hub's record that this user may see, and the faults of its file."""
        found = self.ask("get-record")
        return [from_mapping(Line, each) for each in found["lines"]], found["faults"]

    def overview(self) -> Overview:
        """Return the hub's sites, and the runs that this user may see."""
        return from_mapping(Overview, self.ask("overview"))

    def view(self, number: int) -> RunView:
        """Return the current state of one run."""
        return from_mapping(Overview, self.ask("overview", number=number)).runs[0]

    def follow(self, number: int) -> Iterator[RunView | None]:
        """Yield the state of a run again and again, until it has ended. None while the hub is offline."""
        while True:
            try:
                view = self.view(number)
            except MsgConnectionError:
                view = None
            yield view
            if view is not None and view.state not in OPEN:
                return
            time.sleep(POLL_S)

    def wait(self, number: int, until: Callable[[RunView], object], timeout_s: float) -> RunView:
        """Return the state of a run when it meets a condition, or else after the timeout."""
        end_s = time.monotonic() + timeout_s
        while not until(view := self.view(number)) and time.monotonic() < end_s:
            time.sleep(POLL_S)
        return view

    def get_transfers(self, direction: Literal["arriving", "leaving"]) -> list[TransferProgress]:
        """Return the large payloads that are on their way to or from this user, without asking the hub."""
        assert isinstance(self.base, BaseActor)
        return transfers_in(self.base.report(), direction)

    def ask(self, service: str, **args: Any) -> Any:
        """Call a service of `roleml.hub.at_hub.role.Hub`."""
        with _translate_hub_errors():
            return self.call(HUB_ROLE, service, args)

    def _send_order(self, channel: str, **args: Any) -> int | None:
        """Call a task of the hub, and return the run's number. Return None if the hub is offline."""
        with _translate_hub_errors():
            task = self.call_task(HUB_ROLE, channel, args)
            while True:
                try:
                    return int(task.result(CHECK_S))
                except TaskResultTimeoutError:
                    try:
                        self.overview()
                    except MsgConnectionError:
                        return None


@contextmanager
def _translate_hub_errors() -> Iterator[None]:
    """Turn a refusal by the hub into CommandError, and its absence into MsgConnectionError."""
    try:
        yield
    except CallerError as error:
        raise CommandError(str(error)) from error
    except ChannelNotFoundError as error:
        raise CommandError(f"{error}; the hub needs a later release of RoleML for this") from error
    except HandlerError as error:
        if error.remote_type not in _OF_ABSENCE:
            raise
        raise MsgConnectionError("the hub is offline; it is started with: roleml hub") from error


@contextmanager
def connect(broker: str | None = None, name: str | None = None) -> Iterator[HubClient]:
    """Connect to the broker of a hub. `user_login` describes the arguments."""
    user, url = user_login(broker, name)
    actor = BaseActor(Context.build(ActorProfile(new_session(user))), broker=url)
    client = HubClient()
    try:
        actor.add_role(OBSERVER_ROLE, client)
        actor.start()
        yield client
    finally:
        actor.stop(CHECK_S)
