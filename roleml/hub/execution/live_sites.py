"""The sites of a live run, as one of its processes follows them."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection
from pathlib import Path

from roleml.core.actor.actor import Actor
from roleml.hub.common.messages import Assignment
from roleml.hub.common.order_changes import is_same_assignment
from roleml.hub.execution.job import read_assignment
from roleml.hub.execution.network import Network
from roleml.messaging.exceptions import InvocationAbortError, MsgConnectionError

logger = logging.getLogger("roleml.hub")

#: The interval at which the supervisor's file is read, and at which a refusing actor is asked again.
POLL_S = 0.2
#: The longest time for other sites to learn of this one.
NEWS_S = 60.0


class LiveSites:
    """A context in which a thread passes each new assignment of the supervisor on to the run's network.

    Args:
        actors: those of the run that need a site, and that run in other processes.
    """

    def __init__(self, folder: Path, first: Assignment, network: Network, actors: Collection[str]) -> None:
        self._folder = folder
        self._network = network
        self._actors = actors
        #: the last assignment that the network has taken
        self.assignment = first
        #: is called with each new assignment, before the network takes it
        self.on_change: Callable[[Assignment], object] = lambda _: None
        self._has_ended = threading.Event()
        network.follow(first, actors)

    def __enter__(self) -> LiveSites:
        threading.Thread(target=self._follow, name="roleml-assignment", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()

    def lacks_site(self, actor: str) -> bool:
        """Return True if an actor needs a site and has none, or has one that the hub has given up."""
        return actor in self._actors and not self.assignment.has_site_for(actor)

    def await_acceptance(self, asker: Actor, others: Collection[str]) -> None:
        """Wait until none of the `others` refuses an actor of this site, which may be new to them."""
        end_s = time.monotonic() + NEWS_S
        refusing = [name for name in others if name in self._actors]
        while refusing and time.monotonic() < end_s:
            answers = asker.reports_of(refusing)
            refusing = [name for name, answer in answers.items() if isinstance(answer, InvocationAbortError)]
            if refusing:
                time.sleep(POLL_S)

    def _follow(self) -> None:
        while not self._has_ended.wait(POLL_S):
            try:
                assignment = read_assignment(self._folder)
                if not is_same_assignment(assignment, self.assignment):
                    self.on_change(assignment)
                    self._network.follow(assignment, self._actors)
                    self.assignment = assignment
            except (OSError, MsgConnectionError) as error:
                logger.debug("the run's sites cannot be followed yet: %s", error)
