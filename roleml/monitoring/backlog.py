"""The tasks that wait on the broker for the actors of a run. They end with the run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any

from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.units import counted


class RunTasks:
    """The tasks for the actors of one run. Use it as a context manager around the run.

    RabbitMQ keeps tasks for actors that are offline. That is right for a service. In an experiment, however,
    the next run would also handle the tasks that an interrupted run has left. Tasks therefore end with their
    run, and callers that still wait for them get an error.

    Tasks are kept if `keep` is set, and for a run that can be resumed. Other brokers keep no tasks, so this
    does nothing there.
    """

    def __init__(
        self,
        actors: Iterable[tuple[Mapping[str, Any], str]],
        report: Callable[[str], object],
        *,
        keep: bool = False,
    ) -> None:
        """``actors`` are configurations with their broker's URL. ``report`` is called with lines to show."""
        from roleml.core.actor.native import NATIVE_ROLE_NAME  # not needed by `roleml --help`

        known = [(config, url) for config, url in actors if url.startswith(("amqp:", "amqps:"))]
        self._urls = {str(config["name"]): url for config, url in known}
        self._roles = {
            str(config["name"]): {NATIVE_ROLE_NAME, *(config.get("roles") or ())} for config, _ in known
        }
        self._keep_old = keep or any(config.get("resume") for config, _ in known)
        self._keep_new = keep or any(config.get("checkpoint") for config, _ in known)
        self._report = report

    def __enter__(self) -> RunTasks:
        self.begin()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.end()

    def begin(self) -> None:
        """Delete or report the tasks that an earlier run left. Call this before the first actor starts."""
        if self._keep_old:
            self._tell("running tasks from an earlier run ({})", self._count, "message")
        else:
            self._tell("deleted the backlog of an earlier run ({})", self._delete, "task")

    def end(self, deployed: Mapping[str, Iterable[str]] | None = None) -> None:
        """Delete or report the remaining tasks. Call this after the last actor has stopped.

        ``deployed`` has the names of roles that actors got during the run.
        """
        for actor, names in (deployed or {}).items():
            if actor in self._roles:
                self._roles[actor].update(names)
        if self._keep_new:
            self._tell("tasks remain on the broker for the next run ({})", self._count, "message")
        else:
            self._tell("deleted unfinished tasks of this run ({})", self._delete, "task")

    def _tell(self, text: str, question: Callable[[], Counter[str]], noun: str) -> None:
        try:
            found = question()
        except MsgConnectionError as error:
            self._report(f"cannot check the backlog on the broker: {error}")
            self._urls = {}  # report this only once
            return
        if found:
            each = [f"{counted(number, noun)} for {role}" for role, number in sorted(found.items())]
            self._report(text.format(", ".join(each)))

    def _count(self) -> Counter[str]:
        from roleml.messaging.rabbitmq.admin.cleanup import count_tasks

        return self._ask(count_tasks)

    def _delete(self) -> Counter[str]:
        from roleml.messaging.rabbitmq.admin.cleanup import give_up_tasks

        return self._ask(lambda url, roles: give_up_tasks(url, roles, "the run of its actor has ended"))

    def _ask(self, question: Callable[[Any, Mapping[str, Iterable[str]]], Counter[str]]) -> Counter[str]:
        from roleml.messaging.rabbitmq.url import BrokerURL

        found: Counter[str] = Counter()
        for url, actors in self._logins().items():
            roles = {actor: self._roles[actor] for actor in actors}
            found += question(BrokerURL.parse(url, actors[0]), roles)
        return found

    def _logins(self) -> Mapping[str, Sequence[str]]:
        """Return the actors by URL, since each may have its own broker user."""
        from roleml.messaging.rabbitmq.url import BrokerURL

        actors: dict[str, list[str]] = {}
        for actor, url in self._urls.items():
            actors.setdefault(BrokerURL.of_actor(url, actor), []).append(actor)
        return actors
