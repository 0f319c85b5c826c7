"""An actor to run in a process, and the choice of its broker."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.executions import STOP_TIMEOUT_S

if TYPE_CHECKING:
    from roleml.core.builders.actor import BaseActorBuilder
    from roleml.shared.yaml_files import Marks


BROKER_VARIABLE = "ROLEML_BROKER"
DEFAULT_ENTRIES = 1_000_000


@dataclass(frozen=True)
class Profiling:
    """The folder for `profiler-<actor>.json`, and the maximum number of entries that the tracer keeps."""

    folder: Path
    entries: int = DEFAULT_ENTRIES


@dataclass(frozen=True)
class SharedSeed:
    """The seed of a file's section `experiment`, and the configurations of all actors in that file."""

    seed: int
    configs: Sequence[Mapping[str, Any]]


@dataclass(frozen=True)
class Launch:
    """One actor to run in one process. It can be sent to that process if its configuration can."""

    config: Mapping[str, Any]
    marks: Marks | None = None
    """The positions of the configuration in its files."""
    builder_cls: type[BaseActorBuilder[Any]] | None = None
    broker: str | None = None
    """The broker, which overrides the one of the environment or the configuration."""
    profiling: Profiling | None = None
    stop_timeout_s: float = STOP_TIMEOUT_S
    """The time that its handlers have to finish when it is stopped."""
    watches_progress: bool = True
    """False if the parent itself warns of roles that checkpoints cannot continue."""
    start_number: int = 0
    """See `Context.start_number`."""
    seeds_objects: bool = True
    """False if the configuration already has the seeds of its models and datasets."""
    shared_seed: SharedSeed | None = None

    @property
    def name(self) -> str:
        return str(self.config.get("name", "?"))

    @property
    def source(self) -> str:
        """The folder of the application's modules."""
        return str(self.config.get("src") or self.config.get("workdir") or ".")

    def builder(self) -> BaseActorBuilder[Any]:
        """Return a builder with the configuration. Raises ConfigError for errors in its form."""
        from roleml.core.builders.actor import ActorBuilder

        builder = (self.builder_cls or ActorBuilder)()
        builder.load_config(self.config, self.marks)
        builder.start_number = self.start_number
        return builder

    def changed(self, **config: Any) -> Launch:
        """Return a copy with other values for some keys. None leaves a key unchanged."""
        given = {key: value for key, value in config.items() if value is not None}
        return replace(self, config={**self.config, **given})


@contextlib.contextmanager
def broker_chosen(url: str | None) -> Iterator[None]:
    """Make all actors that are built in this context, or in processes started there, use this broker.

    With None, nothing is changed.
    """
    before = os.environ.get(BROKER_VARIABLE)
    if url is not None:
        os.environ[BROKER_VARIABLE] = url
    try:
        yield
    finally:
        if url is not None:
            os.environ.pop(BROKER_VARIABLE)
            if before is not None:
                os.environ[BROKER_VARIABLE] = before


def chosen_broker(url: str | None, configured: str = "embedded://") -> str:
    """Return the broker from the command line, the environment or the configuration, in this order."""
    return url or os.environ.get(BROKER_VARIABLE) or configured
