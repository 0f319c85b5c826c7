"""The base class of a hierarchy's aggregators: requests, deadlines, compression, cost and restarts."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.core.actor.meter import counting
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Task
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.declarations import may_be_edited
from roleml.library.mergers.robust import merger_factory
from roleml.library.models.entries import Entries
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.library.rounds.runner import RoundRunner
from roleml.library.rounds.server_downloads import downloads_for
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.library.rounds.transfers.model_version import pass_changes_on
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.updates.downloads import Lost, with_lost
from roleml.library.updates.sender import Sender
from roleml.library.updates.step import Cohort
from roleml.shared.executors import waiting

AGGREGATOR = "aggregator"
_SECURE_PHASES = 4


def deadlines_for(rounds: int, levels: int, *, secure: bool) -> int:
    """Return the most deadlines that `levels` of aggregators need for so many rounds of their clients.

    In each round, a group may wait for its cohort, for the replacements, and for the phases of secure sums.
    """
    waits_per_selection = 1 + _SECURE_PHASES * secure
    return rounds * (RoundRunner.MOST_SELECTIONS * waits_per_selection + levels)


def training_request(coordinator: Coordinator, first: int, rounds: int) -> dict[str, Any]:
    """Return the args with which a coordinator asks aggregators for so many rounds, from round `first`."""
    training: dict[str, Any] = {"num_epochs": coordinator.epochs}
    by_round = {str(number): coordinator.training_options(number) for number in range(first, first + rounds)}
    if any(options != training for options in by_round.values()):
        training["by_round"] = by_round
    training |= coordinator.algorithm.options()
    kinds = coordinator.aggregation.entries.kinds
    return {"first": first, "rounds": rounds, "kinds": kinds, "training": training}


class BaseAggregator(Role):
    """A role that takes some steps with its members, and then answers like one trainer.

    A subclass says what a step is, in `_train_step`. After a restart, a task continues with its next step.
    """

    indirect_calls: Sequence[tuple[str, str]] = (("client", "train2"),)

    def __init__(
        self,
        every: int | None = None,
        updates: Sequence[Any] = (),
        merger: Any = None,
        at_least: int = 1,
        participation: Mapping[str, Any] | None = None,
        deadlines: int = 1,
        *,
        downloads: Sequence[Any] = (),
    ) -> None:
        """
        Args:
            every: if the members are aggregators, the clients' rounds for each of their answers.
            updates: the steps between the members and this role.
            merger: a robust merger: see `merger_factory`.
            at_least: the number of members that the merger or the secure sums need.
            participation: the arguments of `Participation`, for each step of this group.
            deadlines: if the members are aggregators, their time limit as a multiple of `deadline_s`.
            downloads: the steps that compress the changes of the group's model, for several steps in a task.
                That model then follows the caller's by such a change, too.
        """
        super().__init__()
        self.at_least = at_least
        self.wait_for_lost: bool | None = None
        """If False, not even a task from before a restart waits for members that are offline."""
        self._training = threading.Lock()
        self.every = every
        self.is_robust = merger is not None
        self.pool = ClientPool(self, "client" if every is None else AGGREGATOR)
        self.aggregation = Aggregation(self, self.pool, updates=updates, merger=merger_factory(merger))
        self.aggregation._models_may_change = may_be_edited(type(self))
        self._runner = RoundRunner(self.aggregation, Participation(**(participation or {})))
        self._deadlines = deadlines
        self.upwards = Sender(self)
        self._compressed_downloads = downloads_for(downloads, self.aggregation, self.pool)
        if not self._compressed_downloads:
            pass_changes_on(self, self.pool._kept_models)
        #: with `downloads`, the parameters that the members were last asked to train
        self.__members_model: Any = None
        #: the steps of the current task that are done, from which a restart continues
        self.done: dict[str, Any] = {}

    @staticmethod
    def why_single_clients(options: Mapping[str, Any], elements: Mapping[str, Any]) -> str:
        """Return why a simulation needs an actor for each client with these options of the role, or ""."""
        return Coordinator.why_single_clients(options.get("participation") or {}, elements)

    @MemberHandler("client")
    def on_client(self, client: RoleInstanceID, change: MemberChange) -> None:
        self.pool.record(client, change)

    @MemberHandler(AGGREGATOR)
    def on_aggregator(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.pool.record(member, change)

    @Task(expand=True, checkpoint=True, self_contained=True)
    def train2(
        self,
        caller: RoleInstanceID,
        update: Any,
        first: int,
        rounds: int,
        kinds: Mapping[str, Any],
        training: Mapping[str, Any],
        key: str,
        waits: bool,
        updates: Sequence[Mapping[str, Any]] | None = None,
        retry: Mapping[str, int] | None = None,
        kept_models: Mapping[str, str] | None = None,
    ) -> dict[str, Any]:
        """Train the model `update` for `rounds` of the clients, from round `first`. Answer like a trainer.

        `training` has the clients' options, and `kinds` describes the model's entries. The answer also has
        the record of the clients, as `below`. If no client has answered, its `update` is None. The
        caller's `RoundRunner` adds `key`, `waits` and `retry`, which are for the runner of this role, and
        `kept_models`, the hashes of the models that clients have from the server's test.
        """
        is_possible = len(self.pool.all()) >= self.at_least or self.pool.is_depleted(self.at_least)
        self.require(is_possible, f"{self.id} needs {self.at_least} members")
        waits = waits and self.wait_for_lost is not False
        with waiting():  # the task of a caller that was restarted may still be running
            self._training.acquire()
        try:
            self.__forget_former_members()
            self.upwards.prepare(caller, updates)
            kept = self.pool._kept_models
            if not kept.sends_changes:
                kept.digests.clear()
                kept.digests.update(kept_models or {})
            self.aggregation.entries = Entries(kinds)
            done = {"key": key, "rounds": 0, "params": update, "weight": 0.0, "below": {}}
            if key and self.done.get("key") == key:
                done = self.done
            elif self._compressed_downloads and first and self.__members_model is not None:
                # The last answer had all that was lost, so the caller's model is the whole way to go.
                done = self.done = done | self.__compressed(self.__members_model, update, {}, first)
            while done["rounds"] < rounds:
                number = first + done["rounds"]
                self._runner.begin_round(number, key and f"{key}/{number}", waits=waits, **(retry or {}))
                done = self.done = self._take_step(done, number, first + rounds, training)
                if key and done["rounds"] < rounds:
                    self.save_checkpoint()
            self.done = {}
            if done["weight"]:
                packed = self.upwards.pack(done["params"], update)
            else:
                packed = None
        finally:
            self._training.release()
        return {"update": packed, "data_size": done["weight"], "below": done["below"], **kept.hand_back()}

    def __forget_former_members(self) -> None:
        """Drop all that is known of removed members, except for the privacy that they have spent."""
        if self.pool.has_former_clients():
            self.pool.forget_former_clients()
            self.aggregation.keep_only(self.pool.all())

    def _take_step(
        self, done: Mapping[str, Any], number: int, end: int, training: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Take the step that begins with round `number`, and return the task's new progress.

        `done` is the progress so far, with the group's model as `params`. The task ends before round `end`.
        """
        members = self._runner.planned_members()
        rounds = min(self.every or 1, end - number)
        this = Round(number, None, None, Cohort(self, members, members, 1, end), members)
        this.include(done["below"])
        nbytes, update_nbytes = this.nbytes, this.update_nbytes
        if self._compressed_downloads:
            self.__members_model = done["params"]
        with counting(self) as cost:
            params, weight = self._train_step(done["params"], this, rounds, training)
        # an answer from a checkpoint must still tell its cost
        this.nbytes = nbytes + cost.nbytes
        this.update_nbytes = update_nbytes + cost.update_bytes
        progress = {
            "key": done["key"],
            "rounds": done["rounds"] + rounds,
            "params": params,
            "weight": weight or done["weight"],
            "below": this.record(),
        }
        if not self._compressed_downloads:
            return progress
        lost = done.get("lost", {})
        if number + rounds < end:
            return progress | self.__compressed(done["params"], params, lost, number + rounds)
        # no member downloads the result of the last step
        return progress | {"params": with_lost(params, lost, self.aggregation.entries)}

    def __compressed(self, model: Any, proposed: Any, lost: Lost, number: int) -> dict[str, Any]:
        """Return the `params` that the members train in round `number`, and the numbers `lost` on the way."""
        assert self._compressed_downloads
        params, lost = self._compressed_downloads.next_model(
            model, proposed, lost, self.aggregation.entries, number
        )
        return {"params": params, "lost": lost}

    def _train_step(
        self, params: Any, this: Round, rounds: int, training: Mapping[str, Any]
    ) -> tuple[Any, float]:
        """Return the group's model after so many `rounds` of its clients, and its weight for the caller."""
        raise NotImplementedError

    def _ask_aggregators(
        self, params: Any, this: Round, rounds: int, training: Mapping[str, Any]
    ) -> PartialSum:
        """Let the aggregators below this one train a model for so many rounds. Return their sum."""
        kinds = self.aggregation.entries.kinds
        request = {"first": this.number, "rounds": rounds, "kinds": kinds, "training": training}
        return self._runner.delegate(this, self.aggregation, params, self._deadlines, **request)

    def _ask_clients(self, params: Any, this: Round, training: Mapping[str, Any]) -> PartialSum:
        """Let this group's clients train a model. Return their sum, which is empty if too few are there."""
        options = dict(training)
        by_round = options.pop("by_round", {})  # the options that follow a schedule
        options |= by_round.get(str(this.number), {})
        groups = [(params, self._runner.available())]
        try:
            return self.aggregation._collect_with(self._runner, groups, this, options, may_skip=True)[0]
        except TooFewClientsError as error:
            if not (self.pool.away() or self.pool.is_depleted(self.aggregation.secure_threshold)):
                raise
            self.logger.warning("round %d continues without this group: %s", this.shown, error)
            this.lost |= self.pool.away()
            return self.aggregation.collect([(params, ())], this)[0]

    def state_dict(self) -> dict[str, Any]:
        # read before `done`, which a running task sets first
        sent = {"members_model": self.__members_model} if self._compressed_downloads else {}
        return {
            **self.aggregation.state_dict(),
            "upwards": self.upwards.state_dict(),
            "done": self.done,
            **sent,
        }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.aggregation.load_state_dict(state_dict)
        self.upwards.load_state_dict(state_dict["upwards"])
        self.done = state_dict["done"]
        self.__members_model = state_dict.get("members_model")
