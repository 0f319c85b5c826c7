"""The clients of remote workers, as the main process knows them. If a worker is lost, they move to others.

Each reply of a remote group has the states of its clients, which are stored here before their answers count.
A client that moves continues from that state, and gets the tasks again whose answers are missing.

Clients that are separate actors send their checkpoints, or else their `ActorStates`, before they answer.
Another worker restarts them from these, and the broker delivers their unanswered tasks again. In this module,
the separate actors of one process also count as a group, which has the name of the first one.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.context import RoleInstanceID
from roleml.experiments.experiment import Experiment
from roleml.shared.paths import exists
from roleml.shared.replacing import replacing
from roleml.shared.system_errors import explain
from roleml.shared.waiting import Milestone
from roleml.simulation.actors.host import Host
from roleml.simulation.groups.choice import Grouping
from roleml.simulation.groups.division import divide
from roleml.simulation.groups.lifeline import Lifeline
from roleml.simulation.groups.roster import Configs
from roleml.simulation.groups.states import checkpoint_of
from roleml.simulation.groups.trainer import ROLE
from roleml.simulation.worker_processes.handles import Answer, BaseWorker, WorkerEndedError
from roleml.simulation.worker_processes.remote import RemoteWorker

logger = logging.getLogger("roleml.simulation")

#: Checkpoints travel to a worker in messages of this size, of which two are on their way at a time.
MESSAGE_BYTES = 16_000_000


class Rescue:
    """The failover for remote workers: it stores their clients' states, and moves clients after a loss.

    Args:
        shares: the names of the actors that each worker hosts at the start.
        every: the configurations of all clients.
        end: gets the error if the run cannot continue.
    """

    def __init__(
        self,
        experiment: Experiment,
        grouping: Grouping,
        shares: Sequence[list[str]],
        every: Configs,
        here: Host,
        end: Callable[[WorkerEndedError], object],
    ) -> None:
        self._experiment = experiment
        self._configs = every
        self._fail_run = end
        self._folder = experiment.checkpoint_folder(None)
        self._placement = grouping.trainers
        self._members = dict(grouping.members)
        self._moves_actors = bool(grouping.movable_actors)
        if self._moves_actors:
            self._members = {names[0]: names for names in shares}
        #: False if the workers host actors that can never move
        self.has_clients = bool(self._members)
        #: the place of each group that has not moved
        self._hosts: dict[str, Host | BaseWorker] = dict.fromkeys(self._members, here)
        self._lifelines: dict[str, Lifeline] = {}
        self._ends: dict[BaseWorker, tuple[Lifeline, Milestone]] = {}
        #: by client: its last state if there are no checkpoints, and why it cannot move
        self._states: dict[str, bytes] = {}
        self._objections: dict[str, str] = {}
        self._moving = threading.Lock()
        #: Clients move only in this time. Before it, the loss of a worker ends the run.
        self.is_running = False

    def add(self, group: str, worker: BaseWorker) -> None:
        """Record the worker of a group, before it is built. A remote one gets its clients' checkpoints."""
        self._hosts[group] = worker
        if isinstance(worker, RemoteWorker):
            lifeline = self._lifelines[group] = Lifeline(
                self._store_states, partial(self._drop_failed_worker, group, worker)
            )
            self._placement.lifelines[RoleInstanceID(group, ROLE)] = lifeline
            self._ends[worker] = lifeline, Milestone()
            self._send_checkpoints(worker, self._members[group])
            if self._moves_actors and self._folder is None:
                worker.ask("send_actor_states").get()

    def handle_loss(self, group: str, error: WorkerEndedError) -> None:
        """Begin to move the clients of a lost group to others. Unless `is_running`, fail the run."""
        if not self.is_running or not self.has_clients:
            self._fail_run(error)
        elif self._lifelines[group].cut():
            threading.Thread(
                target=self._move_clients_or_fail, args=(group, error), name="roleml-move", daemon=True
            ).start()

    def has_moved(self, worker: BaseWorker) -> bool:
        """Tell whether other groups have the clients of a worker that has ended. Wait until that is known."""
        if worker not in self._ends:
            return False
        lifeline, settled = self._ends[worker]
        if self.is_running:
            settled.wait()
        return bool(lifeline.has_moved)

    def _drop_failed_worker(self, group: str, worker: RemoteWorker, error: Exception) -> None:
        """Treat a worker as lost because its group cannot answer, for example while it is being stopped."""
        if self.is_running:
            self.handle_loss(group, WorkerEndedError(f"{worker} has failed: {error}"))
            worker.disconnect()
        else:
            self._lifelines[group].end(has_moved=False)

    def store_actor_states(self, group_and_states: tuple[str, Mapping[str, Any]]) -> None:
        """Keep the states of a group's separate actors. Raises CheckpointError if its worker was given up."""
        group, states = group_and_states
        if not self._lifelines[group].store_unless_cut(states):
            raise CheckpointError(f"the checkpoint of {', '.join(states)} comes from a worker that was lost")

    def _store_states(self, states: Mapping[str, Any]) -> None:
        """Keep the client states of a remote reply: in checkpoint files if the run has them, or in memory.

        `states` maps each client to its serialised state, and to the reason why it cannot move, if any.
        """
        for name, (content, objection) in states.items():
            if objection:
                self._objections[name] = objection
            if content is not None and self._folder is None:
                self._states[name] = content
            elif content is not None and self._folder is not None:
                try:
                    self._folder.mkdir(parents=True, exist_ok=True)
                    with replacing(checkpoint_of(self._folder, name), only_writer=True) as draft:
                        draft.write_bytes(content)
                except OSError as error:
                    text = f"the checkpoint of actor {name} cannot be written: {explain(error)}"
                    raise CheckpointError(text) from error

    def _move_clients_or_fail(self, group: str, error: WorkerEndedError) -> None:
        """Move a lost group's clients, or end the run if that is impossible. Then wake the waiting calls."""
        with self._moving:
            worker = self._hosts.pop(group)
            names = self._members.pop(group)
            assert isinstance(worker, BaseWorker)
            reason = next(
                (f"{name} {self._objections[name]}" for name in names if name in self._objections), ""
            )
            if not reason and not self._hosts:
                reason = "no other worker remains"
            try:
                if not reason:
                    logger.warning("%s; the others take over its clients", str(error).partition(";")[0])
                    self._distribute_clients(names)
            except Exception as failure:  # noqa: BLE001  # of a user's code, which the run's error then names
                reason = f"another worker cannot make them: {type(failure).__name__}: {failure}"
        if reason:
            self._fail_run(WorkerEndedError(f"{error}. Its clients cannot continue elsewhere: {reason}"))
        lifeline, settled = self._ends[worker]
        lifeline.end(has_moved=not reason)
        settled.reach()

    def _distribute_clients(self, names: Sequence[str]) -> None:
        """Divide these clients among the remaining groups, which continue from the stored states."""
        shares = divide(names, len(self._hosts), self._experiment.description.samples)
        resume = {"resume": True} if self._folder else {}
        for (group, host), share in zip(self._hosts.items(), shares, strict=True):
            configs = {name: {**self._configs[name], **resume} for name in share}
            states = {name: self._states[name] for name in share if name in self._states}
            if isinstance(host, Host):
                with rng_state.preserved():  # a checkpoint has the generators of its process
                    host.adopt(group, configs, states)
            else:
                with contextlib.suppress(WorkerEndedError):  # it is lost too, and they will move again
                    if isinstance(host, RemoteWorker):
                        self._send_checkpoints(host, share)
                    host.ask("adopt", group, configs, states).get()
            self._members[group] = [*self._members[group], *share]
            if not self._moves_actors:
                self._placement.update(dict.fromkeys(share, RoleInstanceID(group, ROLE)))

    def _send_checkpoints(self, worker: RemoteWorker, names: Iterable[str]) -> None:
        """Send a worker the checkpoints of these clients. Raises CheckpointError if one cannot be read."""
        if self._folder is None:
            return
        sent = deque[Answer]()
        files = dict[str, bytes]()
        nbytes = 0
        for name in names:
            if exists(path := checkpoint_of(self._folder, name)):
                files[name] = _read_checkpoint(path)
                nbytes += len(files[name])
            if nbytes >= MESSAGE_BYTES:
                sent.append(worker.ask("put_checkpoints", files))
                files = {}
                nbytes = 0
            if len(sent) > 1:
                sent.popleft().get()
        for answer in (*sent, worker.ask("put_checkpoints", files)):
            answer.get()


def _read_checkpoint(path: Path) -> bytes:
    """Return the content of a checkpoint file, or raise CheckpointError."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise CheckpointError(f"the checkpoint {path} cannot be read: {error}") from error
