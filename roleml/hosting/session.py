"""Functions that run many actors from their configurations, in this process or in separate ones."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from roleml.core.actor.actor import Actor, require_written, unwritten
from roleml.core.builders.actor import ActorBootstrapSpec, ActorBuilder
from roleml.core.executions import STOP_TIMEOUT_S
from roleml.hosting.console import Console
from roleml.hosting.launch import Launch, broker_chosen
from roleml.hosting.processes import ActorProcesses, refuse_unreachable

#: After the time for its handlers, the time for an actor's process to end.
_EXIT_S = 2.0


@contextmanager
def running(
    configs: Sequence[ActorBootstrapSpec],
    broker: str | None = None,
    before_start: Callable[[Mapping[str, Actor]], object] = lambda actors: None,
    *,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> Iterator[Mapping[str, Actor]]:
    """Build all actors, start them in the given order, and yield them by name. On exit, stop them.

    They are stopped in the same order, and have `stop_timeout_s` each. List actors first if others wait for
    them: those others then notice that they are gone, and also end. Errors from building or starting an actor
    are raised after all actors were stopped. `broker` overrides the one of the environment, which overrides
    the configured ones. OSError is raised on exit if an element cannot be written to its destination.
    """
    actors: dict[str, Actor] = {}
    try:
        for config in configs:
            builder = ActorBuilder()
            builder.load_config(config)
            with broker_chosen(broker):
                actors[config["name"]] = builder.build()
        before_start(actors)
        for actor in actors.values():
            actor.start()
        yield actors
    finally:
        for actor in actors.values():
            actor.stop(stop_timeout_s)
    require_written(text for actor in actors.values() for text in unwritten(actor))


@contextmanager
def running_apart(
    configs: Sequence[ActorBootstrapSpec],
    here: str,
    broker: str | None,
    report: Callable[[str], object],
    before_start: Callable[[Mapping[str, Actor]], object] = lambda actors: None,
    *,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> Iterator[Mapping[str, Actor]]:
    """Do the same as `running`, but run each actor except `here` in its own process.

    The actor `here` starts last, and is the only one that is yielded. The output of the other processes
    appears in this one. `report` is called with a line for each process that ends. The caller warns of roles
    that checkpoints cannot continue.

    Raises:
        CommandError: the broker is the embedded one, which does not connect processes.
        EndedTooEarlyError: one of the actors could not start.
    """
    launches = [
        Launch(config, broker=broker, stop_timeout_s=stop_timeout_s, watches_progress=False)
        for config in configs
    ]
    refuse_unreachable(launches)
    others = [launch for launch in launches if launch.name != here]
    console = Console([launch.name for launch in others])
    with ActorProcesses(others, console=console, report=report) as processes:
        processes.start()
        with running(
            [config for config in configs if config["name"] == here],
            broker,
            before_start,
            stop_timeout_s=stop_timeout_s,
        ) as actors:
            try:
                yield actors
            finally:
                # before `here`, which may wait for one of them and then notices its end
                processes.stop(stop_timeout_s + _EXIT_S)
    require_written(text for texts in processes.unwritten.values() for text in texts)
