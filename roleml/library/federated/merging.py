"""The server's next model, made from the answers of the clients in a round."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.exceptions import HandlerError, RoleInteractionError
from roleml.library.algorithms import Algorithm
from roleml.library.federated.neighbours import Neighbours
from roleml.library.models.arrays import named
from roleml.library.models.entries import Entries, in_form, integers_in
from roleml.library.models.parameters import fitted, is_unchanged, moved, size_of
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.metrics import as_number, failed_loss, sample_count
from roleml.library.rounds.round import Round
from roleml.library.rounds.secure_sums import SecureSums
from roleml.library.updates.pipeline import Packed, Pipeline

__all__ = ["Merging"]


class Merging:
    """Checks and merges answers as they arrive, and makes the next model.

    The merger, the steps for updates and the algorithm propose a model. Then the server's optimiser, if there
    is one, takes the step from the model to the proposal. `Entries` has the rules for each kind of entry.
    """

    def __init__(
        self, role: Role, neighbours: Neighbours, algorithm: Algorithm, updates: Pipeline, late_weight: float
    ) -> None:
        self._role, self._neighbours = role, neighbours
        self._algorithm, self._updates, self._late_weight = algorithm, updates, late_weight
        updates.merges = True
        self.entries = Entries()
        self.sums: SecureSums | None = None
        """The secure sums of the role, if the clients reveal values only in them."""
        #: the clients without samples that the log has named
        self._named: set[Any] = set()
        self.empty: set[RoleInstanceID] = set()
        """The clients that had no samples when they last answered."""

    def describe(self, model: Any) -> None:
        """Learn what the server's model consists of. Call this at the beginning of a run."""
        self.entries = Entries.of(model)
        Algorithm.entries.put(self._algorithm, self.entries)

    def sent(self, params: Any) -> Any:
        """Return the part of the model's parameters that is sent to the clients."""
        return self._algorithm.travelling(self.entries.sent(params))

    def begin(self, this: Round) -> None:
        """Let the aggregator begin a new model."""
        given = {
            "mean": self._updates.private,
            "scattered": self._updates.scattered,
            "untrained": sorted(self.entries.untrained(this.sent)),
        }
        self._neighbours.begin({name: value for name, value in given.items() if value})

    def request(self, this: Round) -> dict[str, Any]:
        """Return the args with which clients are asked for updates, if there are steps."""
        if not self._updates:
            return {}
        return {"updates": self._updates.request(self.entries.untrained(this.sent))}

    def take(self, answer: Answer, this: Round, *, late: bool = False) -> bool:
        """Merge a client's answer, or record why this is not possible. Return True if it was merged."""
        client = answer.client
        if answer.lost:
            this.lost.add(client)
            return False
        try:
            update, rest, nbytes = self._checked(answer, this)
            merged: Any = None
            others: dict[str, Any] = {}
            if update is not None:
                merged, others = (
                    (update, {}) if self._is_own(rest) else self._split(update, answer, this, late)
                )
                weight = 1.0 if self._updates.private else rest["data_size"]
                rest["weight"] = self._neighbours.add(client, merged, weight)
        except (ValueError, RoleInteractionError) as error:
            this.first_error = this.first_error or error
            self._fail(client, error, this)
            return False
        this.lost.discard(client)
        this.nbytes += nbytes
        this.update_nbytes += nbytes
        if update is None or not rest["weight"]:
            self.leave_out(client, this)
            return False
        self.empty.discard(client)
        if not late:
            this.votes.add(others)
            this.forms = integers_in(merged, this.forms)
        (this.late_answers if late else this.answers)[client] = rest
        return True

    def complete(self, this: Round) -> bool:
        """End the merging of a round that has enough answers. Return False if it has to begin again."""
        return True

    def _fail(self, client: RoleInstanceID, reason: str | Exception, this: Round) -> None:
        """Log a failure. Of the clients that raise the same error in a round, two get a warning."""
        log, cause = self._role.logger, str(reason).replace(str(client), "")
        before = this.causes[cause] if isinstance(reason, HandlerError) else 0
        this.failed[client], this.causes[cause] = str(reason), before + 1
        if before == 1:
            text = "round %d continues without %s, and without any other client that has the same error"
            log.warning(text, this.shown, client)
        # the log gets an error itself, and adds its frames
        (log.info if before else log.warning)("round %d continues without %s: %s", this.shown, client, reason)

    def _is_own(self, answer: Mapping[str, Any]) -> bool:
        """Tell whether an answer is not a model, but something that a merger of one's own understands."""
        plain = not (self._updates or self._late_weight)
        return plain and answer.get("own_form") is True and self._neighbours.merges_any_form()

    def _split(self, update: Any, answer: Answer, this: Round, late: bool) -> tuple[Any, dict[str, Any]]:
        """Return the entries of an update that the merger gets, and the others."""
        sent, whole = this.sent, {name: update[name] for name in self.entries.without_form(this.sent)}
        if whole:
            sent, update = (
                {name: each[name] for name in each if name not in whole} for each in (sent, update)
            )
        if late:
            before = answer.message.payloads["update"]
            update = moved(sent, before, update, self._late_weight, self.entries.untrained(sent))
        merged, others = self.entries.split(update)
        return merged, others | whole

    def leave_out(self, client: Any, this: Round) -> None:
        """Record that a client has no samples."""
        this.empty.add(client)
        self.empty.add(client)
        if client not in self._named:
            self._named.add(client)
            self._role.logger.warning("%s has no samples, and takes no part", client)

    def _checked(self, given: Answer, this: Round) -> tuple[Any, dict[str, Any], int]:
        """Return the parameters in a client's answer, the rest of the answer, and the size of both.

        The parameters are None if the client has no samples.

        Raises:
            ValueError: the parameters do not fit the server's model, or the rest is invalid.
        """
        answer = given.result()
        if not isinstance(answer, Mapping) or "update" not in answer:
            raise ValueError("the answer has no 'update'")
        rest = {name: value for name, value in answer.items() if name != "update"}
        rest["data_size"] = sample_count(answer)
        update = answer["update"]
        if update is None and not rest["data_size"]:
            return None, rest, 0
        self._algorithm.check(rest, this.params)
        nbytes = (update.nbytes if isinstance(update, Packed) else size_of(update)) + size_of(rest)
        update = self._updates.unpack(update, given.message.payloads["update"], self._role, given.client)
        if self._is_own(rest):
            return update, rest, nbytes
        # a trainer's own `train` may return only a part of the model
        if rest.get("own_form") is True and isinstance(update, Mapping) and update.keys() & named(this.sent):
            update = {name: update.get(name, value) for name, value in named(this.sent).items()}
        unchecked = self.entries.without_form(this.sent)
        update = fitted(self.entries.sent(update), this.sent, unchecked=unchecked)
        # for a trainer of one's own, the size 0 alone may mean that it is unknown
        if not rest["data_size"] and is_unchanged(update, given.message.payloads["update"]):
            return None, rest, nbytes
        self._check_training(rest)
        return update, rest, nbytes

    def _check_training(self, answer: Mapping[str, Any]) -> None:
        """Raise ValueError if a client's training has diverged. Warn if it may have ignored the algorithm."""
        loss = as_number(named(answer.get("metrics")).get("loss"))
        if failed_loss({"loss": loss}):
            raise ValueError(f"the loss of its training is {loss}")
        name = self._algorithm.spec["type"]
        if "algorithm" in self._algorithm.options() and answer.keys().isdisjoint(("algorithm", "state")):
            warn_once(
                self._role.logger,
                f"a trainer of your own may have ignored the algorithm {name!r}; use EpochTrainer, or "
                "confirm it with the key 'algorithm' in the answer of 'train2'",
            )

    def next_model(self, this: Round, known: int) -> Any:
        """Return the parameters of the server's model after a round. `known` is the number of all clients."""
        answers = {**this.late_answers, **this.answers}
        if not answers and not self._updates.private:
            return this.params
        return self.after(this, self._neighbours.merge() if answers else this.sent, answers, known)

    def after(self, this: Round, merged: Any, answers: Mapping[RoleInstanceID, Any], known: int) -> Any:
        """Return the next parameters, given the merged ones."""
        merged = self.entries.sent(merged)  # a second name would undo the changes below
        whole = (
            isinstance(merged, Mapping)
            and isinstance(this.sent, Mapping)
            and merged.keys() <= this.params.keys()
        )
        if whole:
            forms = this.forms or {}
            merged = {name: in_form(value, forms.get(name, 0.0)) for name, value in merged.items()}
            merged = {**this.sent, **this.votes.result(), **merged}
        cohort = replace(this.cohort, clients=sorted(answers), asked=this.asked)
        merged = self._updates.merged(merged, this.sent, cohort)
        if not whole:
            proposal = self._algorithm.next_model(this.params, merged, answers, known)
            return self._stepped(this.params, proposal) if self._neighbours.optimizes else proposal
        # an algorithm need not know how to add flags
        numbers = {**self.entries.statistics(merged), **self.entries.trained(merged)}
        before = {name: this.params[name] for name in numbers}
        returned = self._algorithm.next_model(before, numbers, answers, known)
        if not isinstance(returned, Mapping):
            raise TypeError(
                f"{type(self._algorithm).__qualname__}.next_model must return the parameters by name, like "
                f"its argument 'merged'; it returned {type(returned).__name__}"
            )
        trained = self.entries.trained(returned)
        proposal = {**merged, **trained}
        return {
            **this.params,
            **(self._stepped(this.params, proposal) if self._neighbours.optimizes else proposal),
        }

    def _stepped(self, model: Any, proposal: Any) -> Any:
        """Return the proposal after the step of the server's optimiser, for the trained entries."""
        if not named(model):  # a single array
            return self._stepped([model], [proposal])[0]
        trained = self.entries.trained(named(proposal))
        self._role.require(
            trained.keys() <= named(model).keys(),
            "the server's optimiser needs a merger that returns a model; use one such as 'average'",
        )
        before = named(model)
        after = {
            **named(proposal),
            **self._neighbours.step({name: before[name] for name in trained}, trained),
        }
        return after if isinstance(proposal, Mapping) else list(after.values())
