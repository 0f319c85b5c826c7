"""The server's way through the ending of a run: see `roleml.core.ending`. It asks the sites' journals."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any

from roleml.core.actor.last_steps import Closing, Look
from roleml.core.context import RoleInstanceID
from roleml.core.ending import Verdict, Way, end_run, first_failures
from roleml.core.role.base import Role
from roleml.core.run_methods import RunEndedError
from roleml.hub.common.messages import INCOMPLETE
from roleml.hub.execution.journal import closings_of, looks_of
from roleml.hub.execution.run_actor import RunActor
from roleml.library.rounds.clients.presence import CLIENT
from roleml.names import SHORT_NAMES
from roleml.runs.config_reader import class_of
from roleml.runs.settings import settings as values_in
from roleml.shared.overlapping import in_background
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.hub")

#: The steps are repeated if a site leaves while it writes, or is given up. A site may fail there each time.
MOST_ATTEMPTS = 3
#: The time for an absent site to return. Without a limit, a site that is switched off would block the hub.
MOST_ABSENCE_S = 60.0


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
        self._has_closed = False
        #: by awaited actor: the time of the first of the looks that it has missed in a row
        self._absent_since_s: dict[str, float] = {}

    def end(
        self,
        on_sites: Callable[[], Collection[str]],
        close: Callable[[list[str]], object],
        timeout_s: float,
        *,
        expects_absence: Callable[[], bool],
        awaited: Callable[[], Mapping[str, str]] = dict,
    ) -> Verdict:
        """Finish the work of all actors that are there or awaited, and write their elements.

        The hub may give up a site meanwhile, which changes the answers of the functions.

        Args:
            on_sites: returns the actors on sites that may be there.
            close: gets those that are there, and calls `close_sites`. It may send further requests meanwhile.
            timeout_s: the time after which a silent site counts as absent.
            awaited: returns the site of each actor for whose return the ending waits, for `MOST_ABSENCE_S`.
        """

        def due() -> dict[str, str]:
            """Return the site of each actor that has yet to close, and for which there is still time."""
            now_s = time.monotonic()
            return {
                name: site
                for name, site in awaited().items()
                if name not in self._closings
                and now_s - self._absent_since_s.get(name, now_s) < MOST_ABSENCE_S
            }

        def ask(step: str, *arguments: Any) -> Mapping[str, Any]:
            if step == "look":
                looks = self._look(on_sites(), timeout_s, *arguments)
                absent = awaited().keys() - looks.keys()
                now_s = time.monotonic()
                self._absent_since_s = {name: self._absent_since_s.get(name, now_s) for name in absent}
                return {name: _look_at_absent(site) for name, site in due().items()} | looks
            closed = in_background(self._close_remaining if self._has_closed else close, self._online)
            self._has_closed = True
            here = {name: actor.close() for name, actor in self._actors.items()}
            closed.result()
            return self._closings | here

        how_to_stop = f"'roleml stop {self._number}'"
        verdict = Verdict()
        try:
            for _ in range(MOST_ATTEMPTS):
                way = Way(
                    ask=ask, expects_absence=expects_absence(), show=self._show_work, how_to_stop=how_to_stop
                )
                earlier_s = verdict.work_s
                verdict = end_run(way)
                verdict = replace(verdict, work_s=earlier_s + verdict.work_s)
                if not due() and way.expects_absence == expects_absence():
                    break
        finally:
            self._show("")
        return verdict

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

    def _close_remaining(self, online: list[str]) -> None:
        self.close_sites([name for name in online if name not in self._closings])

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
        self,
        verdict: Verdict,
        hosts: Mapping[str, str],
        configs: Mapping[str, Any],
        awaited: Collection[str],
        *,
        waits: bool,
    ) -> Verdict:
        """Add the sites that have not closed although they are there, or have elements to write.

        Only warn of such a site if the run neither `waits` nor has `awaited` it. Also warn of an awaited site
        that is away and saves nothing.
        """
        unwritten = list(verdict.unwritten)
        tolerated: list[str] = []
        for name, site in hosts.items():
            if name in self._closings:
                continue
            is_there = name in awaited and name not in self._absent_since_s
            if is_there or saves_elements(configs[name]):
                text = f"{site} has not confirmed that the elements of {name} are saved"
                (unwritten if waits or name in awaited else tolerated).append(text)
            elif name in awaited:
                tolerated.append(f"{site} is away, so it cannot tell whether a handler of {name} has failed")
        warn_of_failures(tolerated)
        return replace(verdict, unwritten=unwritten)


def _look_at_absent(site: str) -> Look:
    """Return the look of an actor that does not answer. Its return is the work that the ending awaits."""
    text = f"the site {site}"
    return Look(awaited=[text], later=(), stored=(), stuck=(), progress=-1, last=text, sent={}, arrived={})


def actors_that_only_serve_rounds(
    configs: Mapping[str, Any], clients: Collection[RoleInstanceID]
) -> set[str]:
    """Return the actors whose absence only the library's rounds need to judge, by their quorums.

    Such an actor saves no element, and each of its roles is a client or a class of the library.

    Args:
        clients: the clients of the hub's roles. An aggregator on a site may have further ones.
    """
    clients = set(clients).union(*(config["relationships"].get(CLIENT, ()) for config in configs.values()))
    return {
        name
        for name, config in configs.items()
        if not saves_elements(config)
        and all(
            RoleInstanceID(name, role) in clients or _is_of_library(class_of(spec))
            for role, spec in config["roles"].items()
        )
    }


def _is_of_library(class_name: str) -> bool:
    return class_name in SHORT_NAMES or class_name.startswith("roleml.")


def warn_of_failures(failures: Collection[str]) -> None:
    """Turn the failures that a run tolerates into its warnings."""
    for text in first_failures(list(failures)):
        logger.warning("%s", text)


def require_success(verdict: Verdict, *, strict: bool) -> None:
    """Raise RunEndedError unless a run has succeeded. It has `INCOMPLETE`, and a line for each failure."""
    if causes := verdict.causes_of_failure(strict=strict):
        logger.error("%s", "\n".join(causes))
        raise RunEndedError("\n".join([INCOMPLETE, *(text.partition("\n")[0] for text in causes)]))


def saves_elements(config: Mapping[str, Any]) -> bool:
    """Return True if an actor's configuration gives an element a destination."""
    return any(each.path[-1:] == ("serializer_destination",) and each.value for each in values_in(config))
