"""The partial sum: the checked updates of some clients, with who they are and their metrics."""

from __future__ import annotations

import math
import uuid
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any

from roleml.core.actor.meter import is_metered
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.exceptions import HandlerError, RoleInteractionError
from roleml.core.role.types import Message
from roleml.library.algorithms import Algorithm
from roleml.library.declarations import declared
from roleml.library.models.arrays import is_numeric, is_tensor, named
from roleml.library.models.entries import Entries, digest_of, integers_in
from roleml.library.models.frozen import changed_frozen_error, first_frozen_values
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.library.models.parameters import apply_change, has_nan, is_unchanged, validate_update
from roleml.library.rounds.applied_options import applied_options
from roleml.library.rounds.backend import Summed, backend_of, is_summed
from roleml.library.rounds.clients.answers import Answer, messages_for
from roleml.library.rounds.metrics import as_number, failed_loss, sample_count
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.aggregator import Aggregator, LocalAggregator
from roleml.library.rounds.sums.changed_frozen import CHANGED_FROZEN, mean_of_changed
from roleml.library.rounds.sums.server_step import ServerStep
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.errors import option_error
from roleml.shared.units import some_of


class PartialSum:
    """The weighted sum of the updates for one model. `Aggregation.begin` makes one.

    Within the limits of `mergers/exact.py`, each order and grouping of the same answers gives the same bits.
    Use it in one thread at a time.
    """

    avoids_lost = False
    """True if a round should replace a lost client by another one, even if the first is back."""

    def __init__(self, step: ServerStep, this: Round, aggregator: Aggregator) -> None:
        self.round = this
        """The record of the round: who is in the sum, who is not and why, and the bytes."""
        self._step = step
        self._aggregator = aggregator
        self._role = step.role
        self._entries = step.entries
        self._algorithm = step.algorithm
        self._updates = step.updates
        self.count = 0
        """The number of updates in the sum."""
        #: the late answers that `round.late_answers` lacks, since it has another one of the same client
        self._repeated: list[Mapping[str, Any]] = []
        self._is_closed = self._is_passed_on = False
        #: marks the sums that `from_terms` makes for this one, which saves a checksum of the model
        self._terms_id: str | None = None

    @staticmethod
    def from_terms(role: Role, params: Any, terms: Mapping[str, Any]) -> PartialSum:
        """Return an empty sum for a pool's backend, which checks and weights updates like a server's sum.

        `params` are those in the requests, and `terms` come from the server's `summable`. The server's
        `add_sum` then accepts this sum's `to_message()`.
        """
        step = ServerStep(role, Algorithm(), Pipeline(()), late_answers=False)
        step.entries = Entries(terms["kinds"])
        if terms["max_weight"] is None:
            mean = LocalAggregator(None, None, weighted=False)
        else:
            mean = LocalAggregator(None, None, weighted=True, max_weight=terms["max_weight"])
        total = PartialSum(step, Round(0, params, params, Cohort(role, 1, 1, 1, 1), 1), mean)
        total._fingerprint = [terms["id"]]
        return total

    def begin(self) -> None:
        """Let the aggregator begin a new model. `Aggregation` calls this."""
        given = {
            "mean": self._updates.private,
            "scattered": self._updates.scattered,
            "untrained": sorted(self._entries.untrained(self.round.sent)),
        }
        self._aggregator.begin({name: value for name, value in given.items() if value})

    def requests(
        self, clients: Iterable[RoleInstanceID] | Mapping[RoleInstanceID, Mapping[str, Any]], **options: Any
    ) -> dict[RoleInstanceID, Message]:
        """Return each client's message for the task `train2`, with `options` such as `num_epochs`.

        If `clients` is a mapping, it has further options for each client.
        """
        this = self.round
        if isinstance(clients, Mapping):
            own = clients
        else:
            own = dict.fromkeys(clients, options)
        if not own:
            return {}
        state = self._algorithm.state()
        if state is None:
            payloads = {"update": this.sent}
        else:
            payloads = {"update": this.sent, "state": state}
        common = dict(self._algorithm.options())
        if self._updates:
            applied_options(self._role).add("updates")
            common["updates"] = self._updates.request(self._entries.untrained(this.sent))
        this.asked.update(own)
        count_without_meter(this, payloads, receivers=len(own))
        return messages_for({client: {**options, **own[client], **common} for client in own}, payloads)

    def summable(self, requests: Mapping[RoleInstanceID, Message]) -> Mapping[RoleInstanceID, Message]:
        """Mark training requests so that the pool's backend may add their updates up, which saves bytes.

        The caller must `add` each of their answers, and cannot read its update.
        """
        sent = self.round.sent
        needs_single = self._updates or self._step.late_answers or not isinstance(sent, Mapping)
        if needs_single or declared(self._algorithm, "checks_answers"):
            return requests
        arrays = self._entries.split(sent)[0]
        if not arrays or not all(map(is_numeric, arrays.values())):
            return requests

        def get_terms() -> dict[str, Any] | None:
            terms = self._aggregator.terms_of_sums(all(map(is_tensor, arrays.values())))
            # the account must show the single updates that travel to an aggregator on another actor
            if terms is None or terms.get("is_remote"):
                return None
            self._terms_id = self._terms_id or uuid.uuid4().hex
            return {"id": self._terms_id, "max_weight": terms["max_weight"], "kinds": self._entries.kinds}

        return backend_of(self._role).allow_sums(requests, arrays, get_terms)

    def add(self, answer: Answer, *, late_weight: float | None = None) -> bool:
        """Check an answer and add it, or else record and log why not. Return True if it was added.

        With a `late_weight`, the answer may be to an earlier model. Its change, times that weight, then
        counts as a change of this round's model.

        Raises:
            ValueError: the client is in the sum already; the answer is to another model and has no
                `late_weight`; or that weight is invalid, or the aggregation has no `late_answers`.
            RuntimeError: the sum has become a model.
        """
        this = self.round
        client = answer.client
        self._require_open()
        if is_summed(answer.value):
            self._add_summed(answer)
            return True
        if late_weight is None and client in this.answers:
            raise ValueError(
                f"{client} is in this sum already; ask each client once, or give a 'late_weight'"
            )
        if late_weight is not None and not self._step.late_answers:
            raise ValueError("this sum takes no late answers; make its Aggregation with 'late_answers=True'")
        if late_weight is not None and not 0 <= late_weight < math.inf:
            raise option_error("late_weight", f"is {late_weight}; write a finite number of at least 0")
        if late_weight is None and self._is_to_other_model(answer):
            raise ValueError(
                f"{client} trained a different model from the one in this sum; drop its answer, or give a "
                "'late_weight'"
            )
        if answer.lost:
            this.lost.add(client)
            return False
        try:
            rest = self._take(answer, late_weight)
        except (ValueError, RoleInteractionError) as error:
            this.first_error = this.first_error or error
            self._fail(client, error)
            return False
        this.lost.discard(client)
        if rest is None:
            self._step.leave_out(client, this)
            return False
        self._step.empty.discard(client)
        if late_weight is not None and client in this.late_answers:
            self._repeated.append(this.late_answers[client])
        if late_weight is None:
            this.answers[client] = rest
        else:
            this.late_answers[client] = rest
        self._record_epochs(answer)
        if self._step.late_answers:
            this.update_counts[client] += 1
        self.count += 1
        return True

    def add_if_valid(self, answer: Answer) -> bool:
        """Add a new client's answer to a sum of `from_terms`, or return False and leave no trace of it.

        The backend passes a refused answer on to the server, whose `add` records the reason.
        """
        this = self.round
        counted_bytes = (this.nbytes, this.update_nbytes)
        try:
            rest = self._take(answer, None)
        except ValueError, TypeError, RoleInteractionError:
            rest = None
        if rest is None:
            this.nbytes, this.update_nbytes = counted_bytes
            return False
        this.answers[answer.client] = rest
        self.count += 1
        return True

    def add_model(self, owner: RoleInstanceID, params: Any, weight: float) -> None:
        """Add plain parameters with a weight. If they do not fit the sum's model, log that instead."""
        self._require_open()
        sent = self.round.sent
        unchecked = self._entries.without_form(sent)
        try:
            params = self._separate_changed_frozen(params, {})
            params = validate_update(self._entries.sent(params), sent, unchecked=unchecked)
        except ValueError as error:
            self._fail(owner, error)
            return
        arrays, others = self._split_for_merger(params, sent, None)
        used_weight = self._aggregator.add(owner, arrays, weight)
        if used_weight:
            self.round.votes.add(others)
            self.round.forms = integers_in(arrays, self.round.forms)
            self.round.answers[owner] = {"data_size": weight, "weight": used_weight}
            self.count += 1

    def discard_updates(self) -> None:
        """Give up a sum that has too few updates, so that `next_model` leaves the model as it is."""
        self.round.answers.clear()
        self.round.update_counts.clear()
        self.count = 0

    def add_sum(self, other: PartialSum | Mapping[str, Any]) -> None:
        """Add another sum for the same model, or its `to_message()`. The other sum keeps its updates.

        Raises:
            ValueError: the sums are for different models or have a client in common; or see `to_message`.
        """
        self._require_open()
        this = self.round
        given: Any = other.to_message() if isinstance(other, PartialSum) else other
        if not isinstance(given, Mapping) or "terms" not in given:
            raise ValueError("this is not a sum; pass a PartialSum, or the result of its 'to_message'")
        is_from_own_terms = self._terms_id is not None and given["terms"] == [self._terms_id]
        if not is_from_own_terms and given["terms"] != self._fingerprint:
            raise ValueError("the sums have different models, algorithms, steps or weights; begin both alike")
        twice = this.answers.keys() & given["answers"].keys()
        if twice:
            raise ValueError(f"{min(twice)} is in both sums; give each client to one of them")
        if given["late_answers"] and not self._step.late_answers:
            raise ValueError("the other sum has late answers; make this Aggregation with 'late_answers=True'")
        if has_nan(given["sum"]) or not all(0 < weight < math.inf for weight in given["weights"]):
            raise ValueError("the other sum has values or weights that are not finite numbers")
        if given["weights"] and is_from_own_terms:  # the aggregator may be a role
            weights = {client: answer["weight"] for client, answer in given["answers"].items()}
            self._aggregator.add_sum(weights, given["sum"])
        elif given["weights"]:
            mean = self._require_plain_mean()
            mean.sum.add_parts(given["sum"])
            mean.weights += given["weights"]
        for name, value, count in given["votes"]:
            this.votes.add({name: value}, count)
        if given["forms"] is not None:
            this.forms = integers_in(given["forms"], this.forms)
        self._repeated += given["repeated"]
        self._repeated += (
            rest for client, rest in this.late_answers.items() if client in given["late_answers"]
        )
        this.include(given)
        self._step.empty.difference_update(given["answers"])
        self._step.empty.update(given["empty"])
        self.count += len(given["weights"])

    def to_message(self) -> dict[str, Any]:
        """Return the sum as values that can be sent, with 16 bytes for each parameter.

        It lacks the server's noise. So send it only to the role that makes the next model. With noise, a sum
        is either passed on or becomes a model, since no privacy budget would count both models.

        Raises:
            ValueError: the merger or a step needs all updates in one place.
            RuntimeError: the sum has noise, and has become a model.
        """
        this = self.round
        mean = self._require_plain_mean()
        if self._updates.private:
            self._require_open()
            self._is_passed_on = True
        return {
            "terms": self._fingerprint,
            "sum": mean.sum.parts(),
            "weights": list(mean.weights),
            "repeated": list(self._repeated),
            "votes": this.votes.counts(),
            "forms": this.forms,
            **this.record(),
        }

    @property
    def samples(self) -> float:
        """The number of samples of the clients in the sum."""
        return math.fsum(answer["data_size"] for answer in self._merged_answers())

    @property
    def metrics(self) -> dict[str, float]:
        """The metrics of the clients' training, as means over their samples."""
        terms: dict[str, list[tuple[float, float]]] = {}
        for answer in self._merged_answers():
            for name, value in named(answer.get("metrics")).items():
                value = as_number(value)
                if isinstance(value, int | float) and math.isfinite(value):
                    terms.setdefault(name, []).append((answer["data_size"] or 1.0, value))
        return {
            name: math.fsum(size * value for size, value in each) / math.fsum(size for size, _ in each)
            for name, each in terms.items()
        }

    def complete(self) -> bool:
        """Finish a secure sum, and return False if it needs further answers. A plain sum returns True."""
        return True

    def next_model(self, known: int | None = None) -> Any:
        """Return the next parameters, after the server's noise and optimiser: see `ServerStep`.

        An empty sum leaves the model as it is, except for noise. `known` is the number of all clients with
        samples, for the algorithm. By default, the cohort tells it.

        Raises:
            RuntimeError: this was called before. A second call would draw new noise, and take another step.
                Or the sum has noise, and was passed on: see `to_message`.
        """
        self._require_open()
        if self._is_passed_on:
            raise RuntimeError(
                "this sum was passed on, and a second model from its updates would reveal more than the "
                "noise hides; call 'next_model' only on the sum of all clients"
            )
        self._is_closed = True
        if known is None:
            known = max(self.round.cohort.known - len(self._step.empty), len(self.round.answers))
        changed_frozen = self._merge_changed_frozen()
        params = self._step.next_model(self.round, known, self._aggregator)
        if changed_frozen:
            return {**params, **changed_frozen}
        return params

    def _merge_changed_frozen(self) -> dict[str, Any]:
        """Return the mean of the frozen weights that clients have begun to change, and free their values."""
        answers = self._merged_answers()
        if not any(CHANGED_FROZEN in answer for answer in answers):
            return {}
        first_values = first_frozen_values(self._step.described_model)
        mean = mean_of_changed(answers, first_values)
        for by_client in (self.round.answers, self.round.late_answers):
            for client, answer in by_client.items():
                by_client[client] = {key: value for key, value in answer.items() if key != CHANGED_FROZEN}
        if mean and (self._updates or self._aggregator.optimizes):
            warn_once(
                self._role.logger,
                f"the training changes {some_of(list(mean))}, which had requires_grad=False at the start. "
                "Such weights are averaged without compression, and without the server's optimiser; to treat "
                "them like the others, pass the model with requires_grad=True for them, and freeze them in "
                "'fit'",
            )
        return mean

    def _merged_answers(self) -> list[Mapping[str, Any]]:
        """Return the answers in this sum, including late ones, without their updates."""
        return [*self.round.answers.values(), *self.round.late_answers.values(), *self._repeated]

    def _require_open(self) -> None:
        """Raise RuntimeError if `next_model` has been called."""
        if self._is_closed:
            raise RuntimeError("this sum has become a model already; begin a new one for the next round")

    def _is_to_other_model(self, answer: Answer) -> bool:
        """Tell whether an answer is to the request of another sum, which has another model."""
        if answer.lost or answer.error is not None:
            return False
        if answer.client in self.round.asked and not self._updates.private:  # noise needs certainty
            return False
        before = answer.message.payloads.get("update")
        sent = self.round.sent
        if before is not sent and isinstance(before, Mapping) and isinstance(sent, Mapping):
            before = {name: before.get(name) for name in sent}  # without second names of tied weights
        return before is not None and before is not sent and digest_of(before) != digest_of(sent)

    def _require_plain_mean(self) -> LocalAggregator:
        """Return the local aggregator. Raises ValueError if the merger or a step forbids adding two sums."""
        mean = self._aggregator
        if not isinstance(mean, LocalAggregator) or mean.merger is not None:
            raise ValueError("only sums for a mean can be added; add the single answers to one sum")
        if not self._updates.divisible:
            raise ValueError(f"the steps {self._updates.names} need all answers in one sum; add them there")
        return mean

    @cached_property
    def _fingerprint(self) -> list[Any]:
        """The model's checksum, the algorithm, the steps and the weighting, which added sums must share."""
        steps = list(map(str, self._updates.specs))
        return [
            digest_of(self.round.sent),
            repr(self._algorithm.spec),
            steps,
            self._require_plain_mean().weighted,
        ]

    def _take(self, answer: Answer, late_weight: float | None) -> dict[str, Any] | None:
        """Merge an update. Return the rest of the answer, or None if the client has no samples."""
        this = self.round
        update, rest = self._unpack_answer(answer)
        if update is not None:
            if late_weight is not None and CHANGED_FROZEN in rest:
                first_values = first_frozen_values(self._step.described_model)
                first = {name: first_values[name] for name in rest[CHANGED_FROZEN]}
                rest[CHANGED_FROZEN] = apply_change(first, first, rest[CHANGED_FROZEN], late_weight)
            merged = update
            others: dict[str, Any] = {}
            if not self._has_custom_form(rest):
                merged, others = self._split_for_merger(
                    update, answer.message.payloads["update"], late_weight
                )
            if self._updates.private:
                weight = 1.0
            else:
                weight = rest["data_size"]
            rest["weight"] = self._aggregator.add(answer.client, merged, weight)
            if rest["weight"] and late_weight is None:
                this.votes.add(others)
                this.forms = integers_in(merged, this.forms)
        if update is not None and rest["weight"]:
            return rest
        return None

    def _add_summed(self, answer: Answer) -> None:
        """Record an answer that is in a backend's sum. The first such answer adds that whole sum."""
        summed: Summed = answer.value["update"]
        if summed.message is not None:
            self.add_sum(summed.message)
            summed.message = None
        self.round.lost.discard(answer.client)
        self._record_epochs(answer)

    def _record_epochs(self, answer: Answer) -> None:
        """Record in the round how many epochs a client was asked to train."""
        epochs = answer.message.args.get("num_epochs")
        if LOCAL_STEPS in answer.message.args:
            self.round.epochs[answer.client] = None
        elif isinstance(epochs, int | float):
            self.round.epochs[answer.client] = epochs

    def _fail(self, client: RoleInstanceID, reason: str | Exception) -> None:
        """Record and log that a client has failed. Only the first two with the same error get a warning."""
        this = self.round
        log = self._role.logger
        cause = str(reason).replace(str(client), "")
        if isinstance(reason, HandlerError):
            before = this.causes[cause]
        else:
            before = 0
        this.failed[client] = str(reason)
        this.causes[cause] = before + 1
        if before == 1:
            text = "round %d continues without %s, and without any other client that has the same error"
            log.warning(text, this.shown, client)
        # the log gets an error itself, and adds its frames
        (log.info if before else log.warning)("round %d continues without %s: %s", this.shown, client, reason)

    def _has_custom_form(self, answer: Mapping[str, Any]) -> bool:
        """Tell whether an answer is not a model, but something that a merger of one's own understands."""
        plain = not (self._updates or self._step.late_answers)
        return plain and answer.get("own_form") is True and self._aggregator.merges_any_form()

    def _split_for_merger(
        self, update: Any, before: Any, late_weight: float | None
    ) -> tuple[Any, dict[str, Any]]:
        """Split an update into averaged and other entries. A late one becomes its change since `before`."""
        sent = self.round.sent
        whole = {name: update[name] for name in self._entries.without_form(sent)}
        if whole:
            sent, update = (
                {name: each[name] for name in each if name not in whole} for each in (sent, update)
            )
        if late_weight is not None:
            update = apply_change(sent, before, update, late_weight, self._entries.untrained(sent))
        merged, others = self._entries.split(update)
        return merged, others | whole

    def _unpack_answer(self, given: Answer) -> tuple[Any, dict[str, Any]]:
        """Return the parameters in a client's answer, and the rest.

        The parameters are None if the client has no samples.

        Raises:
            ValueError: the parameters do not fit the server's model, or the rest is invalid.
        """
        this = self.round
        answer = given.result()
        if not isinstance(answer, Mapping) or "update" not in answer:
            raise ValueError("the answer has no 'update'")
        rest = {name: value for name, value in answer.items() if name != "update"}
        rest["data_size"] = sample_count(answer)
        update = answer["update"]
        if update is None and not rest["data_size"]:
            return None, rest
        count_without_meter(this, answer)
        self._algorithm.check(rest, this.params)
        update = self._updates.unpack(update, given.message.payloads["update"], self._role, given.client)
        if self._has_custom_form(rest):
            return update, rest
        # a trainer's own `train` may return only a part of the model
        if rest.get("own_form") is True and isinstance(update, Mapping) and update.keys() & named(this.sent):
            update = {name: update.get(name, value) for name, value in named(this.sent).items()}
        update = self._separate_changed_frozen(update, rest)
        unchecked = self._entries.without_form(this.sent)
        update = validate_update(self._entries.sent(update), this.sent, unchecked=unchecked)
        # for a trainer of one's own, the size 0 alone may mean that it is unknown
        if not rest["data_size"] and is_unchanged(update, given.message.payloads["update"]):
            return None, rest
        self._check_training(rest)
        return update, rest

    def _separate_changed_frozen(self, update: Any, rest: dict[str, Any]) -> Any:
        """Return an update with the frozen weights of this round's model. Leave further ones in `rest`.

        The two differ if a client has just begun to change frozen weights, or has trained an earlier model.

        Raises:
            ValueError: the weights do not fit the server's model, or this sum cannot merge them.
        """
        sent = self.round.sent
        changed = dict(named(rest.pop(CHANGED_FROZEN, None)))
        if not isinstance(update, Mapping) or not isinstance(sent, Mapping):
            return update
        update = self._entries.sent(update)
        if not changed and update.keys() == sent.keys():
            return update
        if changed and self._step.described_model is None:
            raise changed_frozen_error(changed, "an aggregator without a model, as in a hierarchy,")
        first_values = self._entries.sent(first_frozen_values(self._step.described_model))
        unknown = sorted(map(str, changed.keys() - first_values.keys() - sent.keys()))
        if unknown:
            raise ValueError(f"the answer has {some_of(unknown)}, which the server's model has not frozen")
        unchanged = {name: value for name, value in first_values.items() if name in sent}
        values = {**unchanged, **changed, **update}
        further = {name: values.pop(name) for name in first_values if name in values and name not in sent}
        # an algorithm may keep some weights at the clients, as FedBN does
        travelling = self._step.sent({**self.round.params, **further})
        further = {name: value for name, value in further.items() if name in travelling}
        if further and self._aggregator.terms_of_sums(True) is None:
            raise changed_frozen_error(further, "a merger other than the mean")
        if further:
            rest[CHANGED_FROZEN] = validate_update(further, {name: first_values[name] for name in further})
        return values

    def _check_training(self, answer: Mapping[str, Any]) -> None:
        """Raise ValueError if a client's training has diverged. Warn if it may have ignored the algorithm."""
        loss = as_number(named(answer.get("metrics")).get("loss"))
        if failed_loss({"loss": loss}):
            raise ValueError(f"its training loss is {loss}")
        name = self._algorithm.spec["type"]
        if "algorithm" in self._algorithm.options() and answer.keys().isdisjoint(("algorithm", "state")):
            warn_once(
                self._role.logger,
                f"a trainer of your own may have ignored the algorithm {name!r}; use EpochTrainer, or "
                "confirm it with the key 'algorithm' in the answer of 'train2'",
            )


def count_without_meter(this: Round, value: Any, *, receivers: int = 0, more_bytes: int = 0) -> None:
    """Add the size of a value to a round, unless a coordinator's meter counts for that round.

    No meter counts for the sum of a group of simulated clients, or for a server without a coordinator.
    The value is a request to so many `receivers`, or else a client's answer with `more_bytes` beside it.
    """
    if is_metered():
        return
    nbytes = payload_bytes(value) + more_bytes
    if receivers:
        this.nbytes += receivers * nbytes
    else:
        this.nbytes += nbytes
        this.update_nbytes += nbytes
