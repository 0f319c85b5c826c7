"""The observer of peers. It hands out the first weights, and fetches their models only to measure them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.core.actor.meter import restore_caused_bytes
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import MemberChange, MemberHandler, Task
from roleml.core.role.types import Message
from roleml.library.architectures.observer import Observer
from roleml.library.architectures.peer import PEER
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.results.stopping import Progress
from roleml.library.rounds.round import Round
from roleml.shared.accounting.scopes import measuring


class PeerObserver(Observer):
    """The record of the relationship `peer`. It takes no part in the learning."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.peers = ClientPool(self, PEER)
        #: the peers whose models have changed since this role has seen them
        self._unseen: set[RoleInstanceID] = set()

    @MemberHandler(PEER)
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        self.peers.record(peer, change)

    @Task(expand=True, self_contained=True)
    def get_own_model(self, peer: RoleInstanceID) -> Any:
        """Return a peer's last measured model, or else the first model of the run."""
        if self.first_params is None:  # restarted within the first round, which has not begun again yet
            return self.aggregation.sent(self.model().get_params())
        return self.models().get(trainer_of(peer), self.first_params)

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "unseen": sorted(self._unseen)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self._unseen = set(state_dict["unseen"])

    def _joining_args(self) -> dict[str, Any]:
        """Return the values with which a peer joins the run."""
        return {"run": self.runner.run_id, "kinds": self.aggregation.entries.kinds}

    def _training_request(self, this: Round) -> dict[str, Any]:
        """Return the args that a peer needs to train in a round."""
        training = {**self.training_options(this.number), **self.algorithm.options()}
        return {"start": self._joining_args(), "training": training}

    def _record_answer(self, answer: Answer, this: Round) -> None:
        """Note a peer's outcome in the round, and keep its model if the answer has one."""
        client = trainer_of(answer.client)
        this.asked.add(client)
        if answer.lost:
            this.lost.add(client)
        elif answer.error is not None:
            this.first_error = this.first_error or answer.error
            this.failed[client] = str(answer.error)
            self.logger.warning("round %d continues without %s: %s", this.shown, answer.client, answer.error)
        else:
            report = dict(answer.value)
            if self._progress is not None:  # neighbours may get the model even if the round drops this answer
                self._progress.add_epsilons([report])
            if "nbytes" in report:  # the peer has ended a round or turn
                nbytes = report.pop("nbytes")
                restore_caused_bytes(self, answer.client, nbytes, nbytes)
                self._unseen.add(answer.client)
            if "model" in report:
                self._keep_model(answer.client, report.pop("model"))
            if report.get("data_size") == 0:
                self.aggregation.leave_out(client, this)
            elif report:
                this.answers[client] = report
                this.update_counts[client] += 1

    def _keep_model(self, peer: RoleInstanceID, params: Any) -> None:
        self.models()[trainer_of(peer)] = copy_to_disk(params)
        self._unseen.discard(peer)

    def _is_measured(self, rounds_before: int, this: Round) -> bool:
        """Return True if the observer or the clients test the models after this round."""
        if self.evaluate_every and this.shown % self.evaluate_every == 0:
            return True
        return self.goal.is_measurement_due(rounds_before, this.shown, this.cohort.rounds)

    def _fetch_models(self) -> list[Answer]:
        """Fetch the changed models of the peers that are online. Return the rest of their answers."""
        peers = sorted(self._unseen.intersection(self.peers.online()))
        if not peers:
            return []
        messages = dict.fromkeys(peers, Message({"run": self.runner.run_id}, {}))
        answers = []
        with measuring():
            for answer in self.peers.ask("show-model", messages, timeout_s=self._test_timeout_s()):
                if answer.value:
                    self._keep_model(answer.client, answer.value.pop("model"))
                    answers.append(answer)
        return answers

    def _has_model_of(self, this: Round) -> bool:
        assert self._progress is not None
        return not self._unseen or self._is_measured(self._progress.rounds_done, this)

    def _load_last_model(self, progress: Progress) -> None:
        self._fetch_models()
        self._adopt_models(progress)

    def _test_chosen(self, progress: Progress) -> dict[str, Any]:
        tested = super()._test_chosen(progress)
        missing = sorted(peer.actor_name for peer in self._unseen if trainer_of(peer) not in self.models())
        if missing:
            self.logger.warning(
                "the mean model and the scores exclude %d of the peers that trained, such as %s, which was "
                "offline or still in its first turn at every evaluation up to the chosen round",
                len(missing),
                missing[0],
            )
        return tested

    def _leave_best_so_far(self) -> dict[str, Any] | None:
        if not self.models():  # `model` still has the first weights
            return None
        return super()._leave_best_so_far()


def trainer_of(peer: RoleInstanceID) -> RoleInstanceID:
    """Return the trainer on a peer's actor, under whose name the record lists that client."""
    return RoleInstanceID(peer.actor_name, "trainer")
