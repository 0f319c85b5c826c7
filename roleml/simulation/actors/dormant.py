"""Simulated clients that are made when they get their first message.

Until then, such an actor is only a name that counts as in service. That is possible if nothing of it runs
without a message. The first actor of each kind is made at once, so errors of the configuration come early.
"""

from __future__ import annotations

import contextvars
import logging
import threading
from collections.abc import Callable, Collection, Mapping
from typing import Any

from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import ConfigError
from roleml.core.context import check_name
from roleml.experiments.configs import DeployedConfigs
from roleml.experiments.experiment import Experiment
from roleml.simulation.actors.feed import starting
from roleml.simulation.actors.restartable import SimulatedProcess
from roleml.simulation.groups.choice import is_passive_role
from roleml.simulation.simulated_devices.device import device_of

logger = logging.getLogger("roleml.simulation")

#: Up to this number, all actors of a kind are made at once. The report of the run then lists all of them.
FEW = 200


def choose_dormant(experiment: Experiment, configs: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    """Choose the actors that need not be built before their first message.

    Return a mapping from the name of each to that of the first actor with the same roles, which is built at
    once.
    """
    chosen: dict[str, str] = {}
    if not isinstance(configs, DeployedConfigs):
        return chosen

    def is_always_reachable(name: str) -> bool:
        """Return True if the actor's device neither delays messages nor crashes."""
        device = device_of(name, experiment.devices, experiment.seed)
        return not (device.delays_messages or device.crashes)

    for names in configs.alike():
        if experiment.devices:
            names = list(filter(is_always_reachable, names))
        if len(names) > FEW and _is_passive(configs[names[0]]):
            chosen |= {check_name("actor", name): names[0] for name in names[1:]}
    return chosen


def _is_passive(config: Mapping[str, Any]) -> bool:
    """Tell whether the start and the end of an actor have no effect outside of it."""
    builder = ActorBuilder()
    try:
        builder.load_config(config)
        builder.check()
    except ConfigError:  # raised again when the actor is built
        return False
    if builder.checkpoint is not None or builder.log_file_path or builder.handshakes or builder.handwaves:
        return False
    return builder.seed != -1 and all(map(is_passive_role, builder.roles.values()))


class DormantActors:
    """The dormant actors of an experiment, for its embedded broker.

    Args:
        chosen: the result of `choose_dormant`.
        first: the processes of the first actors, by name.
        make: builds the actor of a name, given the first one of its kind.
    """

    def __init__(
        self,
        chosen: Mapping[str, str],
        first: Mapping[str, SimulatedProcess],
        make: Callable[[str, SimulatedProcess], SimulatedProcess],
    ) -> None:
        self._first = first
        self._make = make
        self._roles = {name: first[name].actor.roles.keys() for name in set(chosen.values())}
        self._lock = threading.RLock()
        #: the actors that are still dormant, each with the first one of its kind
        self.waiting = dict(chosen)
        self.woken: dict[str, SimulatedProcess] = {}

    def roles_of(self, name: str) -> Collection[str]:
        """Return the names of the roles that a dormant actor will have, or nothing for any other actor."""
        first = self.waiting.get(name)
        if first is None:
            return ()
        return self._roles[first]

    def wake(self, name: str) -> None:
        """Build and start an actor if it is dormant. Return when it can receive messages."""
        if name not in self.waiting:
            return
        with self._lock:
            if name in self.waiting:
                contextvars.Context().run(self._build_and_start, name)  # not as a part of the sender's task
                self.waiting.pop(name, None)  # only now: other senders wait until it is in service

    def close(self, timeout_s: float) -> None:
        """Wake no more actors. One that takes longer than the timeout to build does not start."""
        has_lock = self._lock.acquire(timeout=timeout_s)
        self.waiting = {}
        if has_lock:
            self._lock.release()

    def _build_and_start(self, name: str) -> None:
        """Build and start a dormant actor. An error is logged, not raised."""
        starting.set(True)
        try:
            process = self.woken[name] = self._make(name, self._first[self.waiting[name]])
            if name not in self.waiting:  # `close` has given up waiting for it
                process.actor.kill()
                return
            with process.actor.ctx.activate():
                process.start()
        except Exception:  # the sender learns that it cannot reach this actor
            logger.exception("%s cannot start", name)
