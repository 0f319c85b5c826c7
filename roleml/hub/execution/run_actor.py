"""An actor of a submitted run, which stays reachable until the run has ended."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor.actor import Actor, take_last_step
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.actor.elements import ElementInstance
from roleml.core.actor.last_steps import Closing, Look
from roleml.core.context import Context
from roleml.core.role.types import Stateful
from roleml.core.run_methods import failed_run
from roleml.core.status import StatusError
from roleml.experiments.experiment import CONDUCTOR
from roleml.shared.deadline import Deadline
from roleml.shared.paths import exists

logger = logging.getLogger("roleml.hub")

_LOST_IN_RESTART = "its process has restarted, and no checkpoint had the element"


class RunActor(Actor):
    """An actor whose `stop()` only ends the application's roles. The run's process ends it with `leave`.

    So the server still learns of its tasks, its failures and its elements, after a role has stopped it.
    """

    def __init__(self, context: Context, **options: Any) -> None:
        super().__init__(context, **options)
        self._has_stopped = False
        self._is_ending_roles = False
        #: `LastSteps` forgets a failed `run()` once its role is removed, and a run with commands has no book
        self._failed_runs: list[str] = []
        #: the elements with a destination whose objects an earlier process has constructed
        self._earlier_elements: list[ElementInstance[Any]] = []
        self.when_returned(self._record_end)

    def track_elements(self, folder: Path) -> None:
        """Mark in `folder` each element that is due at the end, so that a later process notices its loss."""
        for element in self._parts.elements.with_destination():
            mark = folder / f"{self.profile.name}.{element.name}.constructed"
            if exists(mark):
                self._earlier_elements.append(element)
            else:
                element.on_construction = partial(_leave_mark, mark)

    def discard_saved_generators(self) -> None:
        """Leave the global random generators as they are when the roles continue from the checkpoint."""
        self._parts.checkpoints.discard_generators()

    def _record_end(self, role: str, error: BaseException | None) -> None:
        if error is not None:
            self._failed_runs.append(str(failed_run(self.profile.name, role, error)))

    def stop(self, timeout_s: float | None = None) -> bool:
        """End the application's roles in reverse order, which writes their elements. See `BaseActor.stop`."""
        if self.killed or self._stopping or self._belongs_to_parent:
            return super().stop(timeout_s)
        if self._executes_here():
            raise StatusError(
                f"actor {self.profile.name} cannot be stopped by its own handler, as it would wait for "
                "that handler; stop it from another thread"
            )
        with self.management_lock:
            if self._has_stopped:
                return True
            self._is_ending_roles = True
            self._has_stopped = True
        try:
            return self._end_roles(timeout_s)
        finally:
            self._is_ending_roles = False

    def _end_roles(self, timeout_s: float | None) -> bool:
        kept = set(self._last_steps.own_roles)
        if self.profile.name == CONDUCTOR:  # the server asks the sites through this role
            kept.add(CONDUCTOR)
        names = [name for name in reversed(list(self.roles)) if name not in kept]
        deadline = Deadline(timeout_s)
        runnables = self._parts.runnables
        self._parts.starting.release(names)
        with self.ctx.activate():
            late = [name for name in names if not runnables.stop(name, deadline)]
        for name in names:
            self.save_last_state(name)
            if timeout_s is None:
                self.stop_role(name)
            else:
                self._control(name).terminate_within(max(0.0, timeout_s - deadline.waited_s))
        return not (late or deadline.exhausted)

    def save_last_state(self, name: str) -> None:
        """Save a checkpoint of a role whose work is done, so that a restarted process has its state."""
        role = self.roles.get(name)
        if role is None or not (isinstance(role, Stateful) or type(role).elements):
            return
        try:
            with self.ctx.activate():
                self.save_checkpoint(name)
        except (CheckpointError, OSError) as error:
            logger.warning("the last state of %s/%s is not saved: %s", self.profile.name, name, error)

    def leave(self, timeout_s: float) -> None:
        """End all roles, and disconnect from the broker."""
        super().stop(timeout_s)

    def look(self, *arguments: Any) -> Look:
        """Work like `LastSteps.look`, and count a stop of the roles as work."""
        look: Look = take_last_step(self, "look", *arguments)
        if self._is_ending_roles:
            look = look._replace(awaited=[*look.awaited, f"the stop of {self.profile.name}"])
        return look._replace(has_stopped=self._has_stopped)

    def close(self) -> Closing:
        """Work like `LastSteps.close`, and also report the `run()` of an ended role, and lost elements."""
        closing: Closing = take_last_step(self, "close")
        lost = [
            f"element {self.profile.name}/{each.name} is not saved: {_LOST_IN_RESTART}"
            for each in self._earlier_elements
            if not each.saves_at_end and each.destination and not exists(each.destination)
        ]
        return closing._replace(failed_runs=list(self._failed_runs), unwritten=[*closing.unwritten, *lost])


def _leave_mark(file: Path) -> None:
    with suppress(OSError):  # a full disk must not fail the element's construction
        file.touch()
