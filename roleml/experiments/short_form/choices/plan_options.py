"""The typed options of a section `federated` or `statistics`, without its data and its model."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.choices.options import DATA_KEYS, TRAINING, Training
from roleml.experiments.short_form.choices.schedules import epochs_by_round, is_schedule, rates_by_round
from roleml.experiments.short_form.choices.tree_options import names_trees
from roleml.shared.errors import option_error


class PlanOptions:
    """The options of a run. Code that gets only these cannot read the data, or build the model."""

    def __init__(self, section: Mapping[str, Any], *, is_study: bool = False) -> None:
        """Keep the options. `is_study` is true for a section `statistics`. Raises ValueError without data."""
        self.given = without_empty(section)
        """The options that the user has written."""
        self.options = Training(**{key: value for key, value in self.given.items() if key in TRAINING.fields})
        self.is_study = is_study
        self.uses_columns = is_study or names_trees(self.options.model)
        """True for statistics and boosted trees."""
        if isinstance(self.given.get("start_from"), Mapping):  # a submission replaces it by a folder
            raise option_error(
                "start_from",
                "names a delivered model, which only a hub knows; use 'roleml submit', or name a folder",
            )
        if self.options.data is None and self.options.script is None:
            raise option_error("data", "is missing; name a folder or a file, or try 'digits'")
        if self.options.data is None:
            self.refuse(set(DATA_KEYS) - {"clients"}, "without 'data'")

    def refuse(self, names: Any, reason: str) -> None:
        """Raise ValueError if the user has set one of the options in `names`.

        `reason` continues the message "... has no effect", as in "without 'data'".
        """
        for name in sorted(self.given.keys() & names):
            if name == "reset_optimizer" and not self.options.reset_optimizer:
                continue  # False asks for nothing
            raise option_error(name, f"has no effect {reason}; remove it")

    @cached_property
    def epochs(self) -> int | list[int]:
        """The epochs of a round, or with a schedule `epochs_by_round`. Raises ValueError if it is wrong."""
        if is_schedule(self.options.epochs):
            return epochs_by_round(self.options.epochs, self.options.rounds)
        return int(self.options.epochs)

    @property
    def total_epochs(self) -> int:
        """The epochs of a client that takes part in all rounds."""
        if isinstance(self.epochs, list):
            later_rounds = self.options.rounds - len(self.epochs)  # for a very long run, this is an estimate
            return sum(self.epochs) + later_rounds * self.epochs[-1]
        return self.options.rounds * self.epochs

    @cached_property
    def rates(self) -> list[float] | None:
        """The result of `rates_by_round`, or None without a schedule. Raises ValueError if it is wrong."""
        if is_schedule(self.options.lr):
            return rates_by_round(self.options.lr, self.options.rounds)
        return None
