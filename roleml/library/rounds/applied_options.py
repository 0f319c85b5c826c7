"""The check that a user's coordinator applies the options of its run."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.core.role.base import Role
from roleml.library.models.entries import digest_of
from roleml.library.rounds.clients.answers import called_tasks
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.clients.presence import Clients
from roleml.library.rounds.round import Round
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Stage

#: the tasks of the library's trainers that answer with an update
_TRAINING_TASKS = ("train", "train2")


def applied_options(role: Role) -> set[str]:
    """Return the mutable set of the options, such as "merger", that any sum of this role has applied."""
    applied: set[str] = vars(role).setdefault("_roleml_applied_options", set())
    return applied


def withheld(option: str, value: float | None) -> str:
    """Return the entry of `must_apply` for an option of the run that the coordinator does not get."""
    return f"{option}={json.dumps(value)}"


class OptionCheck:
    """The options that a coordinator must have applied once it receives updates or changes its model.

    Rounds before that are not judged, since they may only measure the clients.
    """

    def __init__(
        self, role: Role, clients: Clients, must_apply: Sequence[str], given: Mapping[str, Any]
    ) -> None:
        """`given` has the options that have reached the base class. A subclass may take others for itself."""
        self._role = role
        self._clients = clients
        entries = (entry.partition("=") for entry in must_apply)
        self._withheld = {name: json.loads(value) for name, _, value in entries if value}
        self._required = [*(name for name in must_apply if given.get(name)), *self._withheld]
        self._first_digest = b""
        self._arrivals = 0

    def begin(self, model: Any) -> None:
        """Remember the model with which the rounds of this process begin."""
        self._arrivals = self._clients.arrivals
        if self._required:
            self._first_digest = digest_of(model.get_params())

    def judge(self, this: Round, model: Any, steps: Pipeline) -> None:
        """Warn once of the options that the training has ignored.

        Raises:
            ValueError: it has ignored `steps` that protect the clients.
        """
        applied = applied_options(self._role)
        if steps.has_unpacked:
            applied.add("updates")
        ignored = [name for name in self._required if name not in applied]
        if not ignored or not self._has_trained(this, model):
            return
        if "per_round" in ignored and self._has_selected_itself(this):
            applied.add("per_round")
            ignored.remove("per_round")
            if not ignored:
                return
        text = (
            f"round {this.shown} of {type(self._role).__name__} has not applied the run's "
            f"{' and '.join(map(repr, ignored))}. Remove that option, or {self._remedy(ignored[0])}. "
            f"If your own code applies it, call self.mark_applied({ignored[0]!r})"
        )
        if "updates" in ignored and _protects_clients(steps):
            raise ValueError(text)
        self._role.logger.warning("%s", text)
        self._required = []

    def _has_selected_itself(self, this: Round) -> bool:
        """Return True if a round without the option `per_round` has left clients out, or did not need to."""
        if "per_round" not in self._withheld:
            return False
        members = self._clients.all()
        asked = this.asked.union(this.answers, this.late_answers)
        size = Participation(self._withheld["per_round"]).cohort_size(len(members))
        # a client that has returned during the round is not one that was left out
        online = members - self._clients.away()
        return len(asked) <= size or len(asked) < len(online) - (self._clients.arrivals - self._arrivals)

    def _remedy(self, option: str) -> str:
        """Return the advice for an architect whose training has ignored an option."""
        if option in self._withheld:
            if option == "per_round":
                return "let the coordinator select: pass it on, and do not list 'per-round' in 'supports'"
            return "pass it on to the coordinator in 'build'"
        if option == "epochs":
            return "send self.training_options(this.number) to the trainers"
        if option == "enough":
            return "give the whole cohort to one call of 'train_groups' or 'ask'"
        return "train with 'train_groups'"

    def _has_trained(self, this: Round, model: Any) -> bool:
        """Return True if the role has asked for updates, has recorded some, or has changed its model."""
        if this.answers or this.late_answers or not called_tasks(self._role).isdisjoint(_TRAINING_TASKS):
            return True
        return digest_of(model.get_params()) != self._first_digest


def _protects_clients(steps: Pipeline) -> bool:
    """Return True if one of the steps clips the updates, adds noise, or hides them in a secure sum."""
    return steps.private or any(step.stage in (Stage.CLIP, Stage.NOISE, Stage.SUM) for step in steps.steps)
