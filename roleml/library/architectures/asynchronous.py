"""A server that waits for nobody: it steps whenever its buffer has enough updates (FedBuff).

Nguyen et al., "Federated Learning with Buffered Asynchronous Aggregation", AISTATS 2022 (arXiv:2106.06639).
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Annotated, Any, Literal

from roleml.core.context import RoleInstanceID
from roleml.library.architectures.base import Architecture, RoundShape
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.architectures.turns import Turns
from roleml.library.mergers.robust import least_models
from roleml.library.models.arrays import named
from roleml.library.models.parameters import apply_change
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.participation import UnreachableQuorumError
from roleml.library.rounds.clients.rotation import LOOK_S, NO_SAMPLES, Rotation
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.shared.deadline import Deadline
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting_in_run
from roleml.shared.options import Option
from roleml.shared.shares import share_of
from roleml.shared.units import counted


@dataclass(frozen=True)
class Async(Architecture):
    """Asynchronous training. A round ends when the server has merged as many updates as there are clients."""

    buffer: Annotated[
        int | None,
        Option(
            "the number of updates per server step; by default half of 'concurrency', and at most 10",
            minimum=1,
        ),
    ] = None
    concurrency: Annotated[
        int | None,
        Option(
            "the number of clients that train at the same time; by default all, or 'per_round'", minimum=1
        ),
    ] = None
    staleness_power: Annotated[
        float,
        Option("an update that is s steps old has the weight 1 / (1 + s) ** staleness_power", minimum=0),
    ] = 0.5
    max_staleness: Annotated[
        int | None, Option("updates older than this many server steps are dropped", minimum=0)
    ] = None
    rate: Annotated[float, Option("the server's learning rate", above=0)] = 1.0
    next_model: Annotated[
        Literal["at-once", "after-step"],
        Option("when a client whose update is in the buffer may train again"),
    ] = "at-once"

    supports = Architecture.supports | {"optimizer", "per-round"}
    reasons = {
        "server-algorithm": "the algorithm needs updates of the same model",
        "noise": "fast clients send more updates than the noise is calculated for",
        "secure-sum": "a sum would hide the staleness of each update",
        "downloads": "each client starts from another version of the model",
        "quorum": "its server steps after as many updates as its option 'buffer' says",
        "script": "only the architecture 'server' can run scripts",
    }

    def sizes(self, clients: int, per_round: int | float | None, least: int) -> tuple[int, int, int]:
        """Return the updates in a round, the concurrency and the buffer size. The merger needs `least`."""
        if isinstance(per_round, float):
            each = max(1, share_of(clients, per_round))
        else:
            each = per_round or clients
        concurrency = self.concurrency or each
        return each, concurrency, self.buffer or max(least, min(10, concurrency // 2))

    def round_shape(self) -> RoundShape:
        return "turns"

    def build(self, setup: Setup) -> dict[str, Any]:
        least = least_models(setup.options.get("merger"))
        if (self.buffer or least) < least:
            raise option_error("buffer", f"is {self.buffer}, and the run's merger needs {least} updates")
        needed = max(least, self.concurrency or 1, self.buffer or 1)
        if setup.clients.names is not None and needed > len(setup.clients.names):
            known = len(setup.clients.names)
            raise ValueError(f"its buffer and concurrency need {needed} clients, and the run has {known}")
        for step in setup.options.get("updates", ()):
            if named(named(step).get("clip")).get("quantile") is not None:
                raise ValueError(
                    "the step clip with a quantile needs rounds in which all clients train one model"
                )
        own = {"per_round": setup.per_round, "limits_turns": "records" in setup.uses or None}
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(BufferedServer, fedbuff=asdict(self), **own)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
            "fleet": {"at_least": needed},
        }

    def describe(self, setup: Setup) -> str:
        if setup.clients.names is None:
            return "the server updates the model whenever its buffer of client updates is full"
        least = least_models(setup.options.get("merger"))
        each, concurrency, buffer = self.sizes(len(setup.clients.names), setup.per_round, least)
        return (
            f"{counted(concurrency, 'client')} training at a time; the server updates the model after "
            f"every {counted(buffer, 'client update')}, and a round is {counted(each, 'client update')}"
        )


class BufferedServer(Coordinator):
    """FedBuff's server. Clients train on while it steps, and while it tests."""

    indirect_calls: Sequence[tuple[str, str]] = (("client", "train2"),)

    def __init__(
        self,
        fedbuff: Mapping[str, Any] | None = None,
        per_round: int | float | None = None,
        limits_turns: bool = False,
        **options: Any,
    ) -> None:
        """
        Args:
            fedbuff: the options of `Async`.
            per_round: the number of updates in a round, or its share of the clients.
            limits_turns: let no client train more often than there are rounds, as its privacy budget needs.
            options: see `Coordinator`.
        """
        super().__init__(**options)
        self.aggregation.change(self.algorithm, late_answers=True)
        self.aggregation.weighted = False
        self.fedbuff = Async(**(fedbuff or {}))
        self.per_round = per_round
        self.is_robust = options.get("merger") is not None
        self.least = least_models(options.get("merger"))
        self.turns = Turns(self, "train2", limited=limits_turns)
        #: the number of steps so far, and the updates by which the last round has exceeded its number
        self.version = self.surplus = 0
        self._versions: dict[RoleInstanceID, int] = {}

    def train_round(self, this: Round) -> None:
        """Fill the buffer and step, until the round has merged its number of updates."""
        known = max(1, len(self.pool.all() - self.aggregation.empty))
        wanted, concurrency, buffer = self.fedbuff.sizes(known, self.per_round, self.least)
        merged = self.surplus if this.number else 0
        draws = random.Random(f"{self.ctx.seed}/{this.number}")
        self.turns.begin_round(this)
        rotation = self._round_runner.rotation
        while merged < wanted:
            if rotation is None:
                total = self._fill_buffer(this, buffer, concurrency, draws)
            else:
                total = self._fill_buffer_from_fleet(this, buffer, concurrency, rotation)
            this.include(total.round.record())
            if not total.count:
                break
            self.model().set_params(self._apply_rate(total.round.params, total.next_model()))
            self.version += 1
            merged += total.count
        self.surplus = max(0, merged - wanted)

    def _forget_former_clients(self) -> None:
        super()._forget_former_clients()
        former = self.turns.without_turn(self._versions.keys() - self.pool.all())
        for client in former:
            del self._versions[client]
        self.turns.forget_former_clients()

    def _fill_buffer(self, this: Round, size: int, concurrency: int, draws: random.Random) -> PartialSum:
        """Keep `concurrency` clients training until `size` updates have arrived, or nobody else can train."""
        total = self.aggregation.begin(self.model(), this.number)
        self.turns.resume()
        wait = Deadline()
        while total.count < size:
            arrivals = self.pool.arrivals
            chosen = self.turns.draw(concurrency - self.turns.busy, draws)
            self._versions |= dict.fromkeys(chosen, self.version)
            answer = self.turns.next(total.requests(chosen, **self.training_options(this.number)))
            if answer is not None:
                self._add_to_buffer(total, answer, this)
            elif self.turns.is_stalled():
                if not 0 < total.count < self.least:
                    break
                # a robust merger needs further clients
                members = self.pool.all()
                needed = self.least + len(self.aggregation.empty & members)
                if not (self.pool.away() & members or self.pool.is_depleted(needed)):
                    if self.turns._find_idle():  # one has just arrived
                        continue
                    break
                shortage = self.pool.describe_shortage(this.shown, needed, needed)
                absences = self._round_runner.absences
                if absences.is_out_of_time():
                    this.lost |= self.pool.away()
                    this.shortage = shortage
                    total.discard_updates()
                    break
                with waiting_in_run(shortage, wait.waited_s):
                    absences.wait(this.shown, arrivals, wait.waited_s)
        if total.count < self.aggregation.fewest_updates(robustly=False):
            total.discard_updates()
        return total

    def _fill_buffer_from_fleet(
        self, this: Round, size: int, concurrency: int, rotation: Rotation
    ) -> PartialSum:
        """Work like `_fill_buffer` in an open run, where each turn goes to a newly drawn site.

        Raises:
            UnreachableQuorumError: the round has no update, and too many sites have failed, or the run has
                reached `max_seconds`.
        """
        total = self.aggregation.begin(self.model(), this.number)
        self.turns.resume()
        try:
            while total.count < size:
                rotation.require_hope()
                chosen = self.turns.take_from(rotation, concurrency - self.turns.busy)
                self._versions = {each: self._versions.get(each, self.version) for each in rotation.taken()}
                self._versions |= dict.fromkeys(chosen, self.version)
                if chosen or self.turns.busy:
                    requests = total.requests(chosen, **self.training_options(this.number))
                    has_free_turns = self.turns.busy + len(chosen) < concurrency  # for sites that start later
                    answer = self.turns.next(requests, timeout_s=LOOK_S if has_free_turns else None)
                    if answer is not None:
                        self._add_from_fleet(total, answer, this, rotation)
                elif total.count >= self.least and not (rotation.is_paused() or rotation.count_free()):
                    break
                else:
                    self._round_runner.absences.require_time_left(this.shown)
                    rotation.wait()
        except UnreachableQuorumError:
            if not this.contributions:  # otherwise, the record must have the steps of this round
                raise
            total.discard_updates()
        return total

    def _add_from_fleet(self, total: PartialSum, answer: Answer, this: Round, rotation: Rotation) -> None:
        """Add an answer to the buffer, and tell the rotation whether its site has failed."""
        client = answer.client
        record = total.round
        record.failed.pop(client, None)  # a small fleet draws the same site again
        record.empty.discard(client)
        self._add_to_buffer(total, answer, this)
        if client in record.failed or client in record.empty:
            rotation.record_failure(client, record.failed.get(client, NO_SAMPLES))
        elif answer.error is None:
            rotation.record_success([client])

    def _validating_clients(self) -> list[RoleInstanceID]:
        """Return started sites without a turn, so that the validation waits for no training."""
        rotation = self._round_runner.rotation
        if rotation is None:
            return []
        return [*self.turns.without_turn(rotation.taken()), *rotation.spare()][: rotation.sizes.cohort]

    def _add_to_buffer(self, total: PartialSum, answer: Answer, this: Round) -> None:
        """Add an update with the weight of its staleness, or drop it if it is older than `max_staleness`."""
        staleness = self.version - self._versions[answer.client]
        limit = self.fedbuff.max_staleness
        if limit is not None and staleness > limit and answer.error is None:
            this.late.add(answer.client)
        elif staleness or answer.client in total.round.answers:
            total.add(answer, late_weight=(1 + staleness) ** -self.fedbuff.staleness_power)
        else:
            total.add(answer)
        has_one_vote = self.is_robust or self.fedbuff.next_model == "after-step"
        if answer.client in total.round.failed:
            self.turns.exclude(answer.client)
        elif has_one_vote and answer.client in total.round.update_counts:
            self.turns.pause(answer.client)

    def _apply_rate(self, before: Any, mean: Any) -> Any:
        """Return the parameters moved from `before` towards the buffer's `mean`, by the server's rate."""
        if self.fedbuff.rate == 1:
            return mean
        if not isinstance(mean, Mapping):
            return apply_change(before, before, mean, self.fedbuff.rate)
        trained = self.aggregation.entries.trained(before)
        return {**mean, **apply_change(trained, trained, mean, self.fedbuff.rate)}

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "surplus": self.surplus, "turns": dict(self.turns.taken)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.surplus = state_dict["surplus"]
        self.turns.taken.update(state_dict["turns"])
