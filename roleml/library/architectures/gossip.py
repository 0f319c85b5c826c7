"""Peers without a server. Each trains its own model, and merges it with the models of its neighbours.

In rounds, this is local decentralised SGD: Koloskova et al., "A Unified Theory of Decentralized SGD with
Changing Topology and Local Updates", ICML 2020 (arXiv:2003.10422). Without rounds, it is gossip learning:
Ormandi et al., "Gossip Learning with Linear Models on Fully Distributed Data", 2013 (arXiv:1109.1396).
"""

from __future__ import annotations

import math
import random
import threading
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Literal

from roleml.core.actor.meter import counting, restore_caused_bytes
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Service, Task
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError, RoleInteractionError
from roleml.core.role.types import ErrorHandlingStrategy, Message, TaskInvocation
from roleml.library.architectures.base import Architecture, RoundShape
from roleml.library.architectures.graphs import check_graph, neighbours_in
from roleml.library.architectures.neighbourhoods import NeighbourQuorum
from roleml.library.architectures.observer import Observer
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.architectures.turns import Turns
from roleml.library.mergers.robust import least_models, merger_factory
from roleml.library.models.entries import Entries
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.answers import Answer, messages_for
from roleml.library.rounds.participation import Participation, answers_needed
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.quorum import AnswerCount
from roleml.library.rounds.round import Round
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Stage
from roleml.shared.accounting.scopes import measuring
from roleml.shared.errors import option_error
from roleml.shared.options import Option
from roleml.shared.units import counted

PEER = "peer"


class Peer(Role):
    """A peer. The role `trainer` of its actor trains its model. The relationship `peer` has the others."""

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "send-offer"), ("peer", "deliver"))

    honours = ("min_count", "columns", "requires", "epsilon")
    """All rules of a site: a peer reads no data, and gets only what its trainer sends to any other caller."""

    def __init__(
        self, updates: Sequence[Any] = (), merger: Any = None, graph: Mapping[str, Any] | None = None
    ) -> None:
        """
        Args:
            updates: the steps between two peers.
            merger: a robust merger: see `merger_factory`.
            graph: the arguments of `neighbours_in`, if the relationship has all peers, and not only the
                neighbours.
        """
        super().__init__()
        self.graph = graph
        self.pool = ClientPool(self, PEER)
        self.merging = Aggregation(self, self.pool, merger=merger_factory(merger))
        self.steps = Pipeline(updates, merges=False)
        #: the own model, and the run that it belongs to
        self.params: Any = None
        self.run = ""
        #: the number of the last round of training, and its model as the neighbours get it
        self.offer: tuple[int, Any] = (-1, None)
        #: the last round in which this peer has averaged, and the bytes that it has received for that
        self.mixed = (-1, 0)
        self._mixing = threading.Lock()
        #: a round, and the neighbours' offers for it that have arrived while this peer waits for others
        self._received: tuple[int, dict[RoleInstanceID, Any]] = (-1, {})
        #: without rounds: each neighbour's latest model, and this peer's last push to each neighbour
        self.inbox: dict[RoleInstanceID, Any] = {}
        self._pushes: dict[RoleInstanceID, TaskInvocation] = {}

    @MemberHandler(PEER)
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        self.pool.record(peer, change)

    def neighbours(self) -> list[RoleInstanceID]:
        """Return this peer's neighbours in the graph, including those that are offline."""
        if self.graph is None:
            return sorted(self.pool.all())
        me = self.id.actor_name
        names = sorted({me, *(each.actor_name for each in self.pool.all())})
        return [RoleInstanceID(name, self.name) for name in neighbours_in(peers=names, **self.graph)[me]]

    # in rounds

    @Task(expand=True, checkpoint=True)
    def train(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Train the own model, and offer it to the neighbours. Return the rest of the trainer's answer."""
        self._join_run(observer, **start)
        answer = self._train(**request)
        self.offer = (number, self.steps.pack(self.params, self.params, self)[0])
        self.mixed = (-1, 0)
        return answer

    @Service(expand=True)
    def get_offer(self, _: RoleInstanceID, number: int) -> dict[str, Any] | None:
        """Return this peer's trained model of round `number` and its degree, or None if it has none."""
        offered, update = self.offer
        if offered == number:
            return {"update": update, "degree": len(self.neighbours())}
        return None

    @Task(expand=True)
    def send_offer(self, caller: RoleInstanceID, number: int) -> dict[str, Any] | None:
        """Answer like the service `get-offer`, as a task, which its caller can give up at a deadline."""
        return self.get_offer(caller, number)

    @Task(expand=True, checkpoint=True)
    def mix(
        self,
        observer: RoleInstanceID,
        number: int,
        start: Any,
        absent: Collection[RoleInstanceID],
        waits: bool,
        deadline_s: float | None = None,
        at_least: int | float = 0,
    ) -> dict[str, Any] | None:
        """Average with the neighbours. Return the new model, to be measured, and the bytes received.

        Two neighbours give each other the same (Metropolis) weight, so the mean of all models stays the same.
        The weight of a neighbour without an offer stays with this peer. If the round `waits` for a neighbour
        that is offline, the answer is None, and the observer asks again. A peer averages once in a round.
        It waits up to `deadline_s` for the offers, and keeps its model if it has fewer than `at_least`.
        """
        self._join_run(observer, **start)
        if self.mixed[0] != number:
            neighbours = self.neighbours()
            with counting(self) as cost:
                offers = self._fetch_offers(number, sorted(set(neighbours) - set(absent)), waits, deadline_s)
            if offers is None:
                return None
            updates = {peer: each["update"] for peer, each in offers.items()}
            weights = {peer: 1 / (1 + max(len(neighbours), each["degree"])) for peer, each in offers.items()}
            with self._mixing:  # a restarted observer asks again, and the later task may have finished first
                if self.mixed[0] != number and self.offer[0] <= number:
                    if len(offers) >= answers_needed(at_least, len(neighbours)):
                        self._merge(number, updates, weights, 1 - math.fsum(weights.values()))
                    self.mixed = number, cost.nbytes
        return {"model": self.params, "nbytes": self.mixed[1]}

    def _fetch_offers(
        self, number: int, neighbours: list[RoleInstanceID], waits: bool, deadline_s: float | None
    ) -> dict[RoleInstanceID, Any] | None:
        """Return the neighbours' offers for a round, or None if it `waits` for one that is unreachable."""
        if deadline_s is not None:
            messages = dict.fromkeys(neighbours, Message({"number": number}, {}))
            answers = self.pool.ask("send-offer", messages, timeout_s=deadline_s, waits=waits)
            return {answer.client: answer.value for answer in answers if answer.value is not None}
        # Offers outlast an attempt and a restart, since all neighbours may never be online at the same time.
        received_in, received = self._received
        if received_in == number:
            offers = dict(received)
        else:
            offers = {}
        missing = [peer for peer in neighbours if peer not in offers]
        replies = self.call_group(
            missing, "get-offer", {"number": number}, on_error=ErrorHandlingStrategy.KEEP
        )
        offers |= {peer: reply for peer, reply in replies if isinstance(reply, Mapping)}
        if waits and any(_is_unreachable(reply) for _, reply in replies):
            self._received = (number, offers)
            return None
        self._received = (-1, {})
        return offers

    # without rounds

    @Task(expand=True, checkpoint=True)
    def take_turn(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Merge the models that have arrived, train, and pass the result to a random neighbour."""
        self._join_run(observer, **start)
        arrived = {peer: self.inbox.pop(peer) for peer in list(self.inbox)}
        self._merge(number, arrived, dict.fromkeys(arrived, 1.0), 1.0)
        answer = self._train(**request)
        online = sorted(set(self.neighbours()) - self.pool.away())
        with counting(self) as cost:  # an observer of an earlier release needs the bytes
            if online:
                peer = random.Random(f"{self.ctx.seed}/{self.id}/{number}").choice(online)
                self._push(peer, self.steps.pack(self.params, self.params, self)[0])
        return {**answer, "model": self.params, "nbytes": cost.nbytes}

    def _push(self, peer: RoleInstanceID, update: Any) -> None:
        """Send a model to a neighbour without waiting. It replaces an earlier one that has not arrived."""
        if peer in self._pushes:
            self._pushes.pop(peer).cancel()
        push = self._pushes[peer] = self.call_task(peer, "deliver", payloads={"update": update}, wait=False)
        push.add_done_callback(partial(self._check_push, peer, update))

    def _check_push(self, peer: RoleInstanceID, update: Any, push: TaskInvocation) -> None:
        """Log a push that has failed. A peer of an earlier release gets the model by its service instead."""
        try:
            if isinstance(push.exception(), ChannelNotFoundError):
                self.call(peer, "receive", payloads={"update": update})
            else:
                push.result()
        except RoleInteractionError as error:
            self.logger.info("%s has not taken the model: %s", peer, error)

    @Task(expand=True)
    def deliver(self, caller: RoleInstanceID, update: Any) -> None:
        """Work like the service `receive`, as a task, for which its caller need not wait."""
        self.receive(caller, update)

    @Service(expand=True)
    def receive(self, caller: RoleInstanceID, update: Any) -> None:
        """Keep a neighbour's latest model for the next turn."""
        self.inbox[caller] = update

    # in both modes

    def _join_run(self, observer: RoleInstanceID, run: str, kinds: Mapping[str, Any]) -> None:
        """Fetch this peer's parameters from the observer, if the `run` is new or a restart has lost them."""
        self.merging.entries = Entries(kinds)
        if run != self.run:
            with measuring():  # peers can make the first weights from a common seed
                self.params = self.call_task(observer, "get-own-model").result()  # a task outlasts a restart
            self.run = run
            self.offer = (-1, None)
            self.mixed = (-1, 0)
            self._received = (-1, {})
        self.steps.request(self.merging.entries.untrained(self.params))

    def _train(self, training: Mapping[str, Any], key: str) -> dict[str, Any]:
        """Let the actor's trainer train this peer's parameters. Return its answer without the update."""
        task = self.call_task("trainer", "train2", training, {"update": self.params}, key=key)
        answer = dict(task.result())
        self.params = self.merging.trained_params(answer, self.params, "gossip")
        del answer["update"]
        return answer

    def _merge(
        self,
        number: int,
        updates: Mapping[RoleInstanceID, Any],
        weights: Mapping[RoleInstanceID, float],
        own_weight: float,
    ) -> None:
        """Replace the own model by its weighted mean with the neighbours' packed models, `updates`."""
        models = {self.id: self.params}
        for peer, update in sorted(updates.items()):
            try:
                models[peer] = self.steps.unpack(update, self.params, self, peer)
            except ValueError as error:
                self.logger.warning("round %d continues without %s: %s", number + 1, peer, error)
        self.params = self.merging.average(self.params, models, {**weights, self.id: own_weight}, number)

    def state_dict(self) -> dict[str, Any]:
        own = {"params": self.params, "run": self.run, "offer": self.offer, "mixed": self.mixed}
        return {**own, "received": self._received, "steps": self.steps.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.params, self.run, self.offer = (state_dict[name] for name in ("params", "run", "offer"))
        self.mixed = state_dict["mixed"]
        self._received = state_dict.get("received", (-1, {}))
        self.steps.load_state_dict(state_dict["steps"])


class GossipObserver(Observer):
    """The clock and the record of the relationship `peer`. It takes no part in the learning."""

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "train"), ("peer", "mix"), ("peer", "take-turn"))

    def __init__(
        self,
        in_rounds: bool = True,
        limits_turns: bool = False,
        graph: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> None:
        """
        Args:
            in_rounds: False for `mode: push`.
            limits_turns: see `BufferedServer`.
            graph: the arguments of `neighbours_in`, which `enough` and `at_least` need. By default, its
                `peers` are those of the relationship.
        """
        super().__init__(**options)
        if graph is None and (options.get("enough") or options.get("at_least")):
            raise option_error(
                "graph", "is missing; write 'enough' and 'at_least' in the section 'federated'"
            )
        self.in_rounds = in_rounds
        self._graph = graph
        self.peers = ClientPool(self, PEER)
        self.turns = Turns(self, "take-turn", limited=limits_turns, pool=self.peers)

    @MemberHandler(PEER)
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        self.peers.record(peer, change)

    @Task(expand=True)
    def get_own_model(self, peer: RoleInstanceID) -> Any:
        """Return the last model that a peer has reported, or else the first model of the run."""
        if self.first_params is None:  # restarted within the first round, which has not begun again yet
            return self.aggregation.sent(self.model().get_params())
        return self.models().get(_trainer_of(peer), self.first_params)

    @measuring(messages_only=True)
    def train_round(self, this: Round) -> None:
        """Let all peers train and then average, or with `mode: push` let them take a round's turns."""
        start = {"run": self.runner.run_id, "kinds": self.aggregation.entries.kinds}
        training = {**self.training_options(this.number), **self.algorithm.options()}
        if self.in_rounds:
            args = {"number": this.number, "start": start}
            self._mix_peers(this, args, self._train_peers(this, {**args, "training": training}))
        else:
            self._take_turns(this, {"start": start, "training": training, "key": ""})

    def _train_peers(self, this: Round, args: Mapping[str, Any]) -> list[RoleInstanceID]:
        """Let the available peers train their own models. Return those that are neither lost nor late."""
        peers = self.runner.available(self.peers)
        if not peers:
            this.lost.update(map(_trainer_of, self.peers.all()))
        neighbours = {}
        if self._graph is not None:
            names = sorted(peer.actor_name for peer in self.peers.all())
            neighbours = neighbours_in(**{"peers": names, **self._graph})
        quorum = NeighbourQuorum(neighbours, [peer.actor_name for peer in peers], self.runner.participation)
        messages = dict.fromkeys(peers, Message(args, {}))
        this.asked.update(map(_trainer_of, peers))
        for answer in self.runner.ask(
            this, "train", messages, pool=self.peers, quorum=quorum, replay="nested"
        ):
            self._record_answer(answer, this)
        return [peer for peer in peers if peer not in this.late and _trainer_of(peer) not in this.lost]

    def _mix_peers(self, this: Round, args: Mapping[str, Any], peers: list[RoleInstanceID]) -> None:
        """Let each of these peers average with its neighbours among them, and report its new model."""
        runner = self.runner
        limits = {"deadline_s": runner.deadline.seconds, "at_least": runner.participation.at_least}
        args = {**args, **{name: value for name, value in limits.items() if value}}
        message = Message(
            {**args, "absent": sorted(self.peers.all() - set(peers)), "waits": runner.waits}, {}
        )
        mixed = set()
        while peers:
            arrivals = self.peers.arrivals
            messages = dict.fromkeys(peers, message)
            everyone = AnswerCount(len(peers), at_least=1)
            peers = []  # those that wait for a neighbour
            # a peer may itself wait until the deadline
            for answer in runner.ask(
                this, "mix", messages, pool=self.peers, quorum=everyone, deadlines=2, replay="never"
            ):
                if answer.error is None and answer.value is None:
                    peers.append(answer.client)
                    continue
                self._record_answer(answer, this)
                if answer.error is None:
                    mixed.add(_trainer_of(answer.client))
            if peers:
                peers.sort()
                self.peers.wait_for_return(arrivals)
        this.late = set(map(_trainer_of, this.late))
        # the training of the other peers has not reached the result
        this.answers = {client: answer for client, answer in this.answers.items() if client in mixed}
        this.update_counts.clear()

    def _take_turns(self, this: Round, args: Mapping[str, Any]) -> None:
        """Let each peer begin a turn as soon as its last one has ended. A round has a turn per peer."""
        self.turns.begin_round(this)
        remaining = len(self.peers.all())
        while remaining:
            turns = {peer: {**args, "number": self.turns.taken[peer]} for peer in self.turns.idle()}
            answer = self.turns.next(messages_for(turns, {}))
            if answer is not None:
                remaining -= 1
                self._record_answer(answer, this)
                if _trainer_of(answer.client) in this.failed:
                    self.turns.exclude(answer.client)
            elif self.turns.is_stalled():
                break

    def _record_answer(self, answer: Answer, this: Round) -> None:
        """Note a peer's outcome in the round, and keep its model if the answer has one."""
        client = _trainer_of(answer.client)
        this.asked.add(client)
        if answer.lost:
            this.lost.add(client)
        elif answer.error is not None:
            this.first_error = this.first_error or answer.error
            this.failed[client] = str(answer.error)
            self.logger.warning("round %d continues without %s: %s", this.shown, answer.client, answer.error)
        else:
            report = dict(answer.value)
            if "model" in report:
                self.models()[client] = report.pop("model")
                nbytes = report.pop("nbytes")
                restore_caused_bytes(self, answer.client, nbytes, nbytes)
            if report.get("data_size") == 0:
                self.aggregation.leave_out(client, this)
            elif report:
                this.answers[client] = report
                this.update_counts[client] += 1

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "turns": dict(self.turns.taken)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.turns.taken.update(state_dict["turns"])


@dataclass(frozen=True)
class Gossip(Architecture):
    """Peers on a graph."""

    graph: Annotated[
        Any, Option("ring, torus, complete, random, or a list of edges, each of which is a pair of clients")
    ] = "ring"
    degree: Annotated[
        int | None, Option("the number of neighbours in a random graph; by default 4", minimum=2)
    ] = None
    mode: Annotated[
        Literal["rounds", "push"],
        Option(
            "with 'push', no peer waits: each trains at its own pace, and passes its model to one neighbour"
        ),
    ] = "rounds"

    supports = frozenset({"client-algorithm", "merger", "rounding", "records"})
    reasons = {
        **dict.fromkeys(("server-algorithm", "optimizer", "noise", "script"), "it needs a server"),
        **dict.fromkeys(("selection", "clip"), "it is for changes of a common model, and peers have none"),
        "secure-sum": "a peer has too few neighbours to hide one in their sum",
        "per-round": "each peer trains in each round",
    }
    sends_changes = False

    def __post_init__(self) -> None:
        check_graph(self.graph)
        super().__post_init__()
        if self.degree is not None and self.graph != "random":
            raise option_error("degree", "needs 'graph: random'")

    def round_shape(self) -> RoundShape:
        return "turns" if self.mode == "push" else "neighbours"

    def build(self, setup: Setup) -> dict[str, Any]:
        updates = setup.options.get("updates")
        merger = setup.options.get("merger")
        actors = setup.clients.actors
        if any(spec.cls.stage == Stage.CHANGE for spec in Pipeline(updates or [], merges=False).specs):
            raise ValueError(
                "the step delta is for changes of a common model, and peers have none; remove it"
            )
        if merger is not None and self.mode == "push":
            raise ValueError("with 'mode: push', a peer has too few models for a robust merger; use rounds")
        graph = self._graph(setup)
        least = least_models(merger)
        if actors is None:
            near = {}
        else:
            near = checked_neighbours(actors, graph, merger)
        if actors is None and least > 3 and self.graph != "complete" and graph["degree"] < least - 1:
            raise ValueError(
                f"the run's merger needs {least - 1} neighbours; use a random graph of that degree"
            )
        role = setup.role(Peer, updates=updates, merger=merger, graph=None if near else graph)
        own = {"in_rounds": self.mode == "rounds", "limits_turns": "records" in setup.uses or None}
        self._check_participation(setup, near, least)
        observed_graph = None
        if "quorum" in setup.uses:
            if actors is None:
                observed_graph = graph
            else:
                observed_graph = {**graph, "peers": list(actors)}
        observer = GossipObserver.configured(setup, updates=None, merger=None, graph=observed_graph, **own)
        peers = f"{ClientNames.ALL}/{PEER}"
        return {
            "profiles": [{"name": "observer"}],
            "roles": {
                ClientNames.ALL: {
                    "trainer": setup.trainer("observer"),
                    PEER: {**role, "callers": ["observer", peers]},
                },
                "observer": {"coordinator": {**observer, "callers": [peers]}},
            },
            "relationships": {name: {PEER: [f"{each}/{PEER}" for each in near[name]]} for name in near},
            "relationship_rules": {
                "observer": {"client": f"{ClientNames.ALL}/trainer", PEER: peers},
                **({} if near else {ClientNames.ALL: {PEER: peers}}),
            },
            "fleet": {"at_least": max(least, 2, graph["degree"] + 1 if self.graph == "random" else 0)},
        }

    def describe(self, setup: Setup) -> str:
        shape = {"complete": "the complete graph", "random": f"a random graph of degree {self.degree or 4}"}
        if isinstance(self.graph, str):
            where = shape.get(self.graph, f"a {self.graph}")
        else:
            where = "the given edges"
        if self.mode == "rounds":
            does = "averages with its neighbours"
        else:
            does = "passes its model to a neighbour"
        return f"peers on {where}; each trains, and {does}; the result is their mean model"

    def _check_participation(self, setup: Setup, neighbours: Mapping[str, list[str]], least: int) -> None:
        """Raise ValueError for a quorum or deadline that does not fit the mode, the graph or the merger.

        `least` is the number of models that the merger needs, which includes a peer's own.
        """
        for name in ("enough", "at_least", "deadline_s", "wait_for_lost"):
            if self.mode == "push" and setup.options.get(name):
                raise ValueError(
                    f"with 'mode: push', no peer waits for another; remove {name!r}, or use rounds"
                )
        if neighbours:
            degree = min(map(len, neighbours.values()))
            Participation.from_options(setup.options).require_possible(degree, least - 1, "a neighbourhood")

    def _graph(self, setup: Setup) -> dict[str, Any]:
        """Return the arguments of `neighbours_in`, except for the peers."""
        graph = self.graph
        if not isinstance(graph, str):
            graph = [[setup.clients.actor_of(end) for end in edge] for edge in graph]
        return {
            "graph": graph,
            "degree": self.degree or (4 if graph in ("random", "torus") else 2),
            "seed": setup.seed,
        }


def checked_neighbours(peers: Sequence[str], graph: Mapping[str, Any], merger: Any) -> dict[str, list[str]]:
    """Work like `neighbours_in`. Also raise ValueError if a peer has too few neighbours for the merger."""
    near = neighbours_in(peers=peers, **graph)
    least = max(least_models(merger) - 1, 1)
    for peer in (peer for peer, each in near.items() if len(each) < least):
        if merger:
            needs = "the run's merger needs"
        else:
            needs = "gossip needs"
        raise ValueError(f"{peer} has {counted(len(near[peer]), 'neighbour')}, and {needs} {least}")
    return near


def _is_unreachable(answer: Any) -> bool:
    """Tell whether a call has failed because the neighbour is offline, stopping or starting."""
    return isinstance(answer, Exception) and not isinstance(answer, CallerError | ChannelNotFoundError)


def _trainer_of(peer: RoleInstanceID) -> RoleInstanceID:
    """Return the trainer on a peer's actor, under whose name the record lists that client."""
    return RoleInstanceID(peer.actor_name, "trainer")
