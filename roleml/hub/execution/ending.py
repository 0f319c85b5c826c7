"""The server's way through the ending of a run: see `roleml.core.ending`. It asks the sites' journals."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any

from roleml.core.actor.last_steps import Closing, Look
from roleml.core.ending import Verdict, Way, end_run, first_failures
from roleml.core.role.base import Role
from roleml.hub.execution.journal import closings_of, looks_of
from roleml.hub.execution.run_actor import RunActor
from roleml.runs.settings import settings as values_in
from roleml.shared.overlapping import in_background
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.hub")


class Ending:
    """Steps 2 and 3 of the ending, for the hub's actors and for those on sites.

    Args:
        number: the run's number at the hub.
        asker: the Conductor, to which the journals answer.
        show: gets a text with the work that is awaited, which is empty without any.
    """

    def __init__(
        self, number: int, actors: Mapping[str, RunActor], asker: Role, show: Callable[[str], object]
    ) -> None:
        self._number = number
        self._actors = actors
        self._asker = asker
        self._show = show
        #: the actors whose earlier processes may have left tasks, which count where they run
        self.restarted: Collection[str] = ()
        #: the actors on sites that have answered the last look, and those that have let it time out
        self._online: list[str] = []
        self._silent: set[str] = set()
        self._closings: dict[str, Closing] = {}

    def end(
        self,
        on_sites: Callable[[], Collection[str]],
        close: Callable[[list[str]], object],
        timeout_s: float,
        *,
        expects_absence: bool,
    ) -> Verdict:
        """Finish the work of all actors that are there, and write their elements.

        Args:
            on_sites: returns the actors on sites that may be there.
            close: gets those that are there, and calls `close_sites`. It may send further requests meanwhile.
            timeout_s: the time after which a silent site counts as absent.
        """

        def ask(step: str, *arguments: Any) -> Mapping[str, Any]:
            if step == "look":
                return self._look(on_sites(), timeout_s, *arguments)
            closed = in_background(close, self._online)
            here = {name: actor.close() for name, actor in self._actors.items()}
            closed.result()
            return self._closings | here

        how_to_stop = f"'roleml stop {self._number}'"
        way = Way(ask=ask, expects_absence=expects_absence, show=self._show_work, how_to_stop=how_to_stop)
        try:
            return end_run(way)
        finally:
            self._show("")

    def _look(
        self, on_sites: Collection[str], timeout_s: float, begins_generation: bool, stopped: Collection[str]
    ) -> dict[str, Look]:
        arguments = (begins_generation, [*stopped, *self.restarted])
        asked = [name for name in on_sites if name not in self._silent]
        looks, silent = looks_of(self._asker, asked, arguments, timeout_s)
        self._online = list(looks)
        self._silent |= silent
        return looks | {name: actor.look(*arguments) for name, actor in self._actors.items()}

    def _show_work(self, work: list[str]) -> None:
        if work:  # the run waits anyway, and a silent site may just be busy with this work
            self._silent.clear()
        self._show(some_of(work) if work else "")

    def close_sites(self, actors: Collection[str]) -> None:
        """Let these actors write their elements, however long that takes, and keep their failures.

        A site of an open run does so each time that it goes to rest.
        """
        for name, closing in closings_of(self._asker, actors).items():
            earlier = self._closings.get(name, Closing([]))
            self._closings[name] = Closing(
                [*earlier.failures, *filter(any, closing.failures)],
                earlier.failed_runs or closing.failed_runs,
                closing.unwritten,
            )

    def with_unconfirmed(
        self, verdict: Verdict, hosts: Mapping[str, str], configs: Mapping[str, Any], *, waits: bool
    ) -> Verdict:
        """Add the absent sites that have elements to write. Only warn of them unless the run `waits`."""
        texts = [
            f"{site} has not confirmed that the elements of {name} are saved"
            for name, site in hosts.items()
            if name not in self._closings and saves_elements(configs[name])
        ]
        if waits:
            return replace(verdict, unwritten=[*verdict.unwritten, *texts])
        warn_of_failures(texts)
        return verdict


def warn_of_failures(failures: Collection[str]) -> None:
    """Turn the failures that a run tolerates into its warnings."""
    for text in first_failures(list(failures)):
        logger.warning("%s", text)


def saves_elements(config: Mapping[str, Any]) -> bool:
    """Return True if an actor's configuration gives an element a destination."""
    return any(each.path[-1:] == ("serializer_destination",) and each.value for each in values_in(config))
