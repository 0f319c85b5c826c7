"""The processes of simulated actors, which may crash and be restarted."""

from __future__ import annotations

import logging
import math
import os
import queue
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from roleml.core.actor import rng_state
from roleml.core.actor.actor import Actor, mailbox_of, when_pickled
from roleml.core.actor.reports import Report
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.value_types import without_empty
from roleml.core.context import ActorProfile, Contacts, Context, Relationships, RoleInstanceID, as_instance
from roleml.core.role.metrics import METRICS
from roleml.core.role.types import Message, as_message
from roleml.library.conductor.base import Conductor
from roleml.library.recorder.entries import Entry
from roleml.messaging.account import Account
from roleml.messaging.server import Pace, Request
from roleml.messaging.stats import Sent
from roleml.messaging.transport import Transport, wrapped_transports
from roleml.shared.executors import shared_pool
from roleml.shared.waiting import is_clock_virtual, take
from roleml.simulation.actors.feed import Feed
from roleml.simulation.actors.idle_models import IdleModels
from roleml.simulation.actors.pickle_warnings import PickleWarnings
from roleml.simulation.groups.trainer import CLIENTS, GROUPS, ROLE, GroupTrainer
from roleml.simulation.simulated_devices.device import Device
from roleml.simulation.simulated_devices.network import SimulatedTransport
from roleml.simulation.simulated_devices.pacing import Pacer
from roleml.simulation.simulated_devices.timeline import Timeline

if TYPE_CHECKING:
    from roleml.simulation.groups.training import ClientTraining

logger = logging.getLogger("roleml.simulation")

#: the number of outages of a device that one survey records
_MOST_OUTAGES = 200

Listener = Callable[[str, BaseException | None], None]


class SimulatedProcess:
    """The process of one actor, on its device. After a crash, `actor` is a new object.

    A new process has the same configuration, and continues from the last checkpoint if there is one.

    An actor that is made during the run needs the context of one that is `like` it.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        broker: str,
        device: Device,
        timeline: Timeline,
        idle: IdleModels,
        feed: Feed | None = None,
        like: Context | None = None,
    ) -> None:
        self._like = like
        self._config = config
        self._broker = broker
        self.device = device
        self._timeline = timeline
        self._idle = idle
        self._feed = feed or Feed()
        self._lock = threading.Lock()  # held while the process starts or ends
        self._stopped = False
        self._running = True
        self._sent = Sent(0, 0)  # sent by earlier processes
        self._listener: Listener = lambda role, error: None
        self._transport: SimulatedTransport | None = None
        self._pacer: Pacer | None = None
        self._logged: list[Entry] = []
        self._last_report: Report = {}
        #: the channels whose handlers have run, in any process, if the device slows them
        self.paced: set[str] = set()
        #: the role that stands for clients, if this is the actor of a group
        self.group: GroupTrainer | None = None
        self._crashes_not_awaited = 0
        #: for each crash, whether a restart has followed
        self._restarts: queue.SimpleQueue[bool] = queue.SimpleQueue()
        #: the accounts of the processes that have not been exported since their end, if the run is recorded
        self._accounts: list[Account] = []
        self._outages_until_s = 0.0
        self.actor = self._build(config)

    @property
    def sent(self) -> Sent:
        """The number of messages and bytes that all processes of this actor have sent through the broker."""
        messages, nbytes = self.actor.sent if self._running else (0, 0)
        return Sent(self._sent.messages + messages, self._sent.nbytes + nbytes)

    @property
    def metrics(self) -> list[Entry]:
        """The metrics that the roles of this actor have logged, in all of its processes."""
        return list(self._logged)

    def report(self) -> Report:
        """Return the report of the actor. While it is down, this is the one from before its crash."""
        return self.actor.report() if self._running else self._last_report

    def reports(self) -> dict[str, Report]:
        """Return the report of the actor by its name, or those of the clients that it stands for."""
        report = self.report()
        return {self._config["name"]: report} if self.group is None else self.group.client_reports(report)

    def accounts(self, known: Mapping[str, int]) -> list[dict[str, Any]]:
        """Export the account of each process of this actor, with the outages of its device so far."""
        accounts = list(self._accounts)
        if not accounts:
            return []
        del self._accounts[: len(accounts) - 1]
        log = accounts[-1].start_log(self._feed.recorded_actors)
        now_s = self._timeline.now_s
        offset_s = time.monotonic() - now_s
        for availability in (self.device.online, self.device.running):
            outages = list(islice(availability.outages(self._outages_until_s, now_s), _MOST_OUTAGES))
            with accounts[-1].lock:
                for down_s, up_s in outages:
                    log.add_outage(self._config["name"], offset_s + down_s, offset_s + up_s)
        self._outages_until_s = now_s
        return [account.export(known) for account in accounts]

    def when_returned(self, listener: Listener) -> None:
        """See `BaseActor.when_returned`. After a final crash, all roles count as returned."""
        self._listener = listener

    def start(self) -> None:
        """Start the actor, unless it has crashed already."""
        with self._lock:
            if self._running:
                self.actor.start()

    def begin(self) -> None:
        """Begin to crash and restart the process at the times of its device."""
        for role in self.actor.roles.values():
            if isinstance(role, Conductor):
                Conductor.await_restart.put(role, self._timeline.await_restart)
        if self.device.crashes and self._config.get("checkpoint") is not None:
            self._timeline.restarts[self._config["name"]] = self._await_restart
        now_s = self._timeline.now_s if is_clock_virtual() else 0.0  # a resumed run keeps its virtual time
        begin_s, end_s = self.device.running.interval(now_s)
        self._at(now_s if begin_s > now_s else end_s, self._crash)

    def stop(self, timeout_s: float) -> None:
        """Stop the actor permanently."""
        with self._lock:
            self._stopped = True
        self.actor.stop(timeout_s)
        if self.group is not None:
            self.group.close(timeout_s)

    def _await_restart(self) -> bool:
        if not self._crashes_not_awaited:
            return False
        self._crashes_not_awaited -= 1
        return take(self._restarts)

    def _at(self, time_s: float, action: Callable[[float], None]) -> None:
        """Run an action at this time, in a thread that may block, unless the simulation has ended."""
        if time_s < math.inf:
            self._timeline.at(time_s, lambda: shared_pool().submit(partial(self._act, action, time_s)))

    def _act(self, action: Callable[[float], None], time_s: float) -> None:
        with self._lock:
            if self._timeline.runs and not self._stopped:
                action(time_s)

    def _crash(self, time_s: float) -> None:
        name = self.actor.profile.name
        logger.info("%s crashes", name)
        self._last_report = self.actor.report()
        self._sent, self._running = self.sent, False
        self._crashes_not_awaited += 1
        if self._transport is not None:
            self._transport.crash()
        roles = list(self.actor.roles)
        self.actor.kill()
        begin_s, _ = self.device.running.interval(time_s)
        self._at(begin_s, self._start_again)
        if begin_s == math.inf:
            self._restarts.put(False)
            for told in self._last_report["roles"].values():
                told.pop("run", None)
            for role in roles:
                self._listener(role, None)

    def _start_again(self, time_s: float) -> None:
        resume = self._config.get("checkpoint") is not None
        with _beside_others():
            self.actor = self._build({**self._config, "resume": resume})
            self.actor.start()
        self._running = True
        self._restarts.put(True)
        logger.info("restarting %s", self.actor.profile.name)
        _, end_s = self.device.running.interval(time_s)
        self._at(end_s, self._crash)

    def _build(self, config: Mapping[str, Any]) -> Actor:
        if self.device.slows_handlers:
            self._pacer = Pacer(self.device, self._timeline, self.paced)
        builder = _Builder(self._broker) if self._like is None else _LateBuilder(self._broker, self._like)
        builder.group_trainers = config.get(GROUPS, {})
        own = {key: each for key, each in config.items() if key not in (CLIENTS, GROUPS)}
        if GROUPS in config:  # its members are parsed already, and may be a million
            builder.relationships |= own.pop("relationships")
        builder.load_config(own)
        with wrapped_transports(self._wrap):
            actor = builder.build()
        if self._feed.recorded_actors and CLIENTS not in config:
            self._accounts.append(mailbox_of(actor).account)
            self._accounts[-1].start_log(self._feed.recorded_actors)
        if CLIENTS in config:
            self._add_group(actor, config[CLIENTS])
        else:
            actor.pace_with(partial(self._pace, actor))
        actor.when_returned(partial(self._returned, actor))
        actor.when_emitted(lambda role, *event: self._emitted(RoleInstanceID(config["name"], role), *event))
        if builder.allow_pickle is None:  # only the embedded broker allows them by default
            when_pickled(actor, PickleWarnings())
        return actor

    def _add_group(self, actor: Actor, clients: Mapping[str, Mapping[str, Any]]) -> None:
        self.group = GroupTrainer(clients, self._mark_client_busy, self._log_client_metrics)
        with ExitStack() as unless_failed:
            unless_failed.callback(actor.stop)
            actor.add_role(ROLE, self.group)
            self.group.prepare()
            unless_failed.pop_all()

    @contextmanager
    def _mark_client_busy(self, training: ClientTraining) -> Iterator[None]:
        """Count a client of the group as busy within a block, and keep its models in memory."""
        use_one_thread_of_torch()
        key = self._feed.begin_client_task(training.workload.profile.name)
        self._idle.begin_use(training)
        try:
            yield
            self._feed.work_done += 1
        finally:
            self._idle.end_use(training, training.workload.used_elements.copy())
            self._feed.end_client_task(key)

    def _log_client_metrics(self, client: RoleInstanceID, step: int, values: Mapping[str, Any]) -> None:
        self._add_entry(Entry(time.time(), client, step, dict(values)))

    def _pace(self, host: Actor, request: Request, work: Callable[[], Any]) -> Any:
        pace: Pace = partial(in_one_thread, partial(self._idle.pace, host))
        if self._pacer is not None:
            pace = partial(_both, self._pacer, pace)
        return self._feed.pace(pace, request, work)

    def _wrap(self, transport: Transport) -> Transport:
        if not (self.device.delays_messages or self.device.crashes):
            return transport
        self._transport = SimulatedTransport(transport, self.device, self._timeline)
        return self._transport

    def _emitted(self, source: RoleInstanceID, channel: str, message: Message) -> None:
        if channel != METRICS:
            return
        try:
            entry = Entry.of_event(source, as_message(message).args)
        except (KeyError, TypeError, ValueError):  # a role's own event with the same name
            return
        self._add_entry(entry)

    def _add_entry(self, entry: Entry) -> None:
        self._feed.add(entry)
        if self._feed.keeps_metrics:
            self._logged.append(entry)

    def _returned(self, actor: Actor, role: str, error: BaseException | None) -> None:
        if not actor.killed:
            self._listener(role, error)


def use_one_thread_of_torch() -> Callable[[], object]:
    """Let torch use one thread for what this thread computes, and return a function that undoes this.

    Threads that have not used torch yet do the same. The variable OMP_NUM_THREADS takes precedence.
    """
    torch = sys.modules.get("torch")  # another thread may be importing it, and then functions are missing
    used, use = getattr(torch, "get_num_threads", None), getattr(torch, "set_num_threads", None)
    # Asking for the number also makes a new thread adopt it for all of torch.
    if used is None or use is None or (before := used()) == 1 or "OMP_NUM_THREADS" in os.environ:
        return lambda: None
    use(1)
    return partial(use, before)


def in_one_thread(pace: Pace, request: Request, work: Callable[[], Any]) -> Any:
    """Run a handler with one thread of torch.

    `Host.begin` does not reach threads of the pool that have used torch before, and the last bits of a result
    may depend on the number.
    """
    use_one_thread_of_torch()
    return pace(request, work)


def _both(outer: Pace, inner: Pace, request: Request, work: Callable[[], Any]) -> Any:
    return outer(request, partial(inner, request, work))


class _Builder(ActorBuilder):
    """A builder of actors for one broker, regardless of the environment."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url
        self.group_trainers: Mapping[str, RoleInstanceID] = {}

    def broker_url(self) -> str:
        return self._url

    def _build_context(self, profile: ActorProfile) -> Context:
        return super()._build_context(profile)._replace(group_trainers=self.group_trainers)


class _LateBuilder(_Builder):
    """A builder that leaves the folder, the log and the random numbers of this process as they are.

    The first actor of its kind was built from a configuration of the same form, so that is not checked again.
    """

    def __init__(self, url: str, like: Context) -> None:
        super().__init__(url)
        self._ctx = like

    def load_config(self, config: Mapping[str, Any], marks: object = None) -> None:
        self._load_config(without_empty(config))

    def build(self) -> Actor:
        assert self.profile is not None
        members = {name: map(as_instance, each) for name, each in self.relationships.items()}
        self._ctx = self._ctx._replace(
            profile=self.profile,
            contacts=Contacts(*(ActorProfile(*each) for each in self.contacts.items())),
            relationships=Relationships(members, self.relationship_links),
            handwaves=[],
        )
        with self._ctx.activate():
            return super().build()

    def _build_context(self, profile: ActorProfile) -> Context:
        return self._ctx

    def _configure_logging(self, ctx: Context) -> None:
        """Do nothing: the first actor of this kind has done it."""


@contextmanager
def _beside_others() -> Iterator[None]:
    """Preserve the random numbers and the context of this process, because other actors use them."""
    generators, latest = rng_state.capture(), Context.active_context()
    try:
        yield
    finally:
        rng_state.restore(generators)
        Context.set_active_context(latest)
