"""Peers that train and exchange their models in rounds, and the observer that is their clock."""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from roleml.core.actor.meter import counting
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Service, Task
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError
from roleml.core.role.types import ErrorHandlingStrategy, Message
from roleml.library.architectures.graphs import neighbours_in
from roleml.library.architectures.neighbourhoods import NeighbourQuorum
from roleml.library.architectures.peer import BasePeer, GraphPeer, PeerModels
from roleml.library.architectures.peer_observer import PeerObserver, trainer_of
from roleml.library.declarations import declared
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.rounds.clients.answers import messages_for
from roleml.library.rounds.clients.participation import answers_needed
from roleml.library.rounds.quorum import AnswerCount
from roleml.library.rounds.round import Round
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting_in_run


class OfferingPeer(GraphPeer):
    """A peer that offers its trained model in each round, and fetches the offers of its neighbours.

    `ReleasedPeer` inherits from this class, so it must gain no public name.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        #: the number of the last round of training, and its model as the neighbours get it
        self.offer: tuple[int, Any] = (-1, None)
        #: the last round in which this peer has merged, and the bytes that it has received for that
        self.mixed = (-1, 0)
        self._mixing = threading.Lock()
        #: a round, and the neighbours' offers for it that have arrived while this peer waits for others
        self._received: tuple[int, dict[RoleInstanceID, Any]] = (-1, {})

    @Service(expand=True)
    def get_offer(self, _: RoleInstanceID, number: int) -> dict[str, Any] | None:
        """Return this peer's trained model of round `number` and its degree, or None if it has none."""
        offered, update = self.offer
        if offered == number:
            return {"update": update, "degree": len(self.neighbours())}
        return None

    @Task(expand=True, self_contained=True)
    def send_offer(self, caller: RoleInstanceID, number: int) -> dict[str, Any] | None:
        """Answer like the service `get-offer`, as a task, which its caller can give up at a deadline."""
        return self.get_offer(caller, number)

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

    def _forget_run(self) -> None:
        super()._forget_run()
        self.offer = (-1, None)
        self.mixed = (-1, 0)
        self._received = (-1, {})

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "offer": self.offer, "mixed": self.mixed, "received": self._received}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.offer = state_dict["offer"]
        self.mixed = state_dict["mixed"]
        self._received = state_dict.get("received", (-1, {}))


class RoundPeer(BasePeer, OfferingPeer):
    """A peer that trains in each round, gives its model to its `receivers`, and calls `merge`.

    This class applies the run's compression, merger, quorum, deadline and checkpoints.
    """

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "send-offer"),)

    _sends_to_all_neighbours = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.degree = 0
        """During `merge`, the number of neighbours that have trained in this round."""
        self._offered_details: dict[str, Any] = {}

    def receivers(self) -> Collection[RoleInstanceID]:
        """Return the neighbours that get the model which this peer has just trained; by default all."""
        return self.neighbours()

    def merge(self, models: PeerModels) -> None:
        """Merge the models that this peer has got in a round. By default, take the plain mean.

        Each model also has its sender's "degree".
        """
        self.average(models)

    @Task(expand=True, checkpoint=True, self_contained=True)
    def train(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Train this peer's model for the observer's round `number`, and offer it to the receivers."""
        self._join_run(observer, **start)
        self._begin_step(number)
        answer = self._train(**request)
        neighbours = set(self.neighbours())
        # The default would call `neighbours` again, in which a subclass may draw other peers each time.
        receivers = neighbours if declared(self, "_sends_to_all_neighbours") else set(self.receivers())
        if not receivers <= neighbours:
            raise ValueError(
                f"the method 'receivers' has returned {min(receivers - neighbours)}, which is not a neighbour"
            )
        self._offered_details = self.details()
        self.offer = (number, copy_to_disk(self._packed_params()))
        self.mixed = (-1, 0)
        return {**answer, "neighbours": sorted(neighbours), "receivers": sorted(receivers)}

    @Service(expand=True)
    def get_offer(self, _: RoleInstanceID, number: int) -> dict[str, Any] | None:
        """Give a neighbour this peer's trained model of round `number`, or None if it has none."""
        offer = super().get_offer(_, number)
        return offer and {**self._offered_details, **offer}

    @Task(expand=True, checkpoint=True, self_contained=True)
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
        """Fetch the offers of the neighbours that are not `absent`, and call `merge` once in this round.

        If the round `waits` for a neighbour that is offline, the answer is None, and the observer asks again.
        A peer waits up to `deadline_s` for the offers, and keeps its model if it has fewer than `at_least`.
        """
        self._join_run(observer, **start)
        if self.mixed[0] != number:
            neighbours = self.neighbours()
            with counting(self) as cost:
                offers = self._fetch_offers(number, sorted(set(neighbours) - set(absent)), waits, deadline_s)
            if offers is None:
                return None
            with self._mixing:  # a restarted observer asks again, and the later task may have finished first
                if self.mixed[0] != number and self.offer[0] <= number:
                    if len(offers) >= answers_needed(at_least, len(neighbours)):
                        self._merge_offers(number, offers, start.get("degrees", {}))
                    self.mixed = number, cost.nbytes
        if start.get("is_measured", True):
            return {"model": self.params, "nbytes": self.mixed[1]}
        return {"nbytes": self.mixed[1]}

    def _merge_offers(self, number: int, offers: PeerModels, degrees: Mapping[RoleInstanceID, int]) -> None:
        """Call `merge`. `degrees` has those peers that lack some of their neighbours in this round."""
        self._begin_step(number, "/merge")
        self.degree = max(degrees.get(self.id, len(self.neighbours())), len(offers))
        self.merge(
            {
                peer: {**each, "degree": degrees.get(peer, each["degree"])}
                for peer, each in sorted(offers.items())
            }
        )

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "details": self._offered_details}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self._offered_details = state_dict["details"]


class RoundObserver(PeerObserver):
    """The clock of some `RoundPeer` roles. It tells them when to train, and who has trained."""

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "train"), ("peer", "mix"))

    def __init__(self, graph: Mapping[str, Any] | None = None, **options: Any) -> None:
        """
        Args:
            graph: the arguments of `neighbours_in`, which `enough` and `at_least` need. By default, its
                `peers` are those of the relationship.
        """
        super().__init__(**options)
        if graph is None and (options.get("enough") or options.get("at_least")):
            raise option_error(
                "graph", "is missing; write 'enough' and 'at_least' in the section 'federated'"
            )
        self._graph = graph
        #: the clients of all attempts at the current round, which is repeated until a peer has merged
        self.__asked: set[RoleInstanceID] = set()

    @measuring(messages_only=True)
    def train_round(self, this: Round) -> None:
        """Let all peers train, and then merge."""
        trained = self._train_peers(this)
        self._mix_peers(this, self._mix_requests(this, trained))
        self.__asked |= this.asked
        if this.answers:
            this.lost |= self.__asked - this.asked
            this.asked |= self.__asked
            self.__asked.clear()
        if self._is_measured(this.number, this):
            self._fetch_models()  # of the peers that have only taken part in earlier rounds

    def _train_peers(self, this: Round) -> dict[RoleInstanceID, Mapping[str, Any]]:
        """Let the available peers train. Return the answers of those that are neither lost nor late."""
        peers = self.runner.available(self.peers)
        if not peers:
            this.lost.update(map(trainer_of, self.peers.all()))
        neighbours = {}
        if self._graph is not None:
            names = sorted(peer.actor_name for peer in self.peers.all())
            neighbours = neighbours_in(**{"peers": names, **self._graph})
        quorum = NeighbourQuorum(neighbours, [peer.actor_name for peer in peers], self.runner.participation)
        messages = dict.fromkeys(peers, Message({"number": this.number, **self._training_request(this)}, {}))
        this.asked.update(map(trainer_of, peers))
        answers = {}
        for answer in self.runner.ask(
            this, "train", messages, pool=self.peers, quorum=quorum, replay="nested"
        ):
            self._record_answer(answer, this)
            answers[answer.client] = answer.value
        present = [peer for peer in peers if peer not in this.late and trainer_of(peer) not in this.lost]
        return {peer: answers.get(peer) or {} for peer in present}

    def _mix_requests(
        self, this: Round, trained: Mapping[RoleInstanceID, Mapping[str, Any]]
    ) -> dict[RoleInstanceID, dict[str, Any]]:
        """Return the args of `mix` for each present peer, given their answers to `train`."""
        limits = {"deadline_s": self.runner.deadline.seconds, "at_least": self.runner.participation.at_least}
        absent = sorted(self.peers.all() - trained.keys())
        common = {
            "number": this.number,
            "start": self._joining_args(),
            "absent": absent,
            "waits": self.runner.waits,
        }
        common |= {name: value for name, value in limits.items() if value}
        requests: dict[RoleInstanceID, dict[str, Any]] = {peer: dict(common) for peer in trained}
        # A peer that has failed names no neighbours and gets only these args.
        graph = {
            peer: set(answer["neighbours"]) for peer, answer in trained.items() if "neighbours" in answer
        }
        failed = {peer for peer in trained if trainer_of(peer) in this.failed}
        degrees = self._reduced_degrees(graph, failed.union(absent))
        start = {
            **self._joining_args(),
            "degrees": degrees,
            "is_measured": self._is_measured(this.number, this),
        }
        for peer, neighbours in graph.items():
            requests[peer]["start"] = start
            for other in neighbours.difference(trained[peer]["receivers"]).intersection(trained):
                requests[other]["absent"] = [*requests[other]["absent"], peer]
        return requests

    def _reduced_degrees(
        self, graph: Mapping[RoleInstanceID, set[RoleInstanceID]], absent: set[RoleInstanceID]
    ) -> dict[RoleInstanceID, int]:
        """Return the number of present neighbours of each peer that has `absent` ones."""
        return {peer: len(neighbours - absent) for peer, neighbours in graph.items() if neighbours & absent}

    def _mix_peers(self, this: Round, requests: Mapping[RoleInstanceID, Mapping[str, Any]]) -> None:
        """Call `mix` of these peers, and again for those that wait for a neighbour."""
        peers = list(requests)
        mixed = set()
        stall: Deadline | None = None
        while peers:
            arrivals = self.peers.arrivals
            messages = messages_for({peer: requests[peer] for peer in peers}, {})
            everyone = AnswerCount(len(peers), at_least=1)
            peers = []  # those that wait for a neighbour
            # a peer may itself wait until the deadline
            for answer in self.runner.ask(
                this, "mix", messages, pool=self.peers, quorum=everyone, deadlines=2, replay="never"
            ):
                if answer.error is None and answer.value is None:
                    peers.append(answer.client)
                    continue
                self._record_answer(answer, this)
                if answer.error is None:
                    mixed.add(trainer_of(answer.client))
            if peers:
                peers.sort()
                stall = stall or Deadline()
                reason = (
                    f"round {this.shown} needs all peers, and {self.peers.describe_presence()}; "
                    "start the others, or set 'wait_for_lost: false'"
                )
                with waiting_in_run(reason, stall.waited_s):
                    self.peers.wait_for_return(arrivals)
        this.late = set(map(trainer_of, this.late))
        # the training of the other peers has not reached the result
        this.answers = {client: answer for client, answer in this.answers.items() if client in mixed}
        this.update_counts.clear()


def _is_unreachable(answer: Any) -> bool:
    """Tell whether a call has failed because the neighbour is offline, stopping or starting."""
    return isinstance(answer, Exception) and not isinstance(answer, CallerError | ChannelNotFoundError)
