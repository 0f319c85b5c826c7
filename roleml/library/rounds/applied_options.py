"""The check that a user's coordinator applies the options of its run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.core.role.base import Role
from roleml.library.models.entries import digest_of
from roleml.library.rounds.answers import called_tasks
from roleml.library.rounds.round import Round
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Stage

#: the tasks of the library's trainers that answer with an update
_TRAINING_TASKS = ("train", "train2")


def applied_options(role: Role) -> set[str]:
    """Return the mutable set of the options, such as "merger", that any sum of this role has applied."""
    applied: set[str] = vars(role).setdefault("_roleml_applied_options", set())
    return applied


class OptionCheck:
    """The options that a coordinator must have applied once it receives updates or changes its model.

    Rounds before that are not judged, since they may only measure the clients.
    """

    def __init__(self, role: Role, options: Sequence[str]) -> None:
        self._role = role
        self._required = list(options)
        self._first_digest = b""

    def begin(self, model: Any) -> None:
        """Remember the model with which the rounds of this process begin."""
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
        text = (
            f"round {this.shown} of {type(self._role).__name__} has not applied the run's "
            f"{' and '.join(map(repr, ignored))}. Remove that option, or train with 'train_groups'. "
            f"If your own code applies it, call self.mark_applied({ignored[0]!r})"
        )
        if "updates" in ignored and _protects_clients(steps):
            raise ValueError(text)
        self._role.logger.warning("%s", text)
        self._required = []

    def _has_trained(self, this: Round, model: Any) -> bool:
        """Return True if the role has asked for updates, has recorded some, or has changed its model."""
        if this.answers or this.late_answers or not called_tasks(self._role).isdisjoint(_TRAINING_TASKS):
            return True
        return digest_of(model.get_params()) != self._first_digest


def _protects_clients(steps: Pipeline) -> bool:
    """Return True if one of the steps clips the updates, adds noise, or hides them in a secure sum."""
    return steps.private or any(step.stage in (Stage.CLIP, Stage.NOISE, Stage.SUM) for step in steps.steps)
