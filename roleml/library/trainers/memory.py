"""The state that a trainer keeps from round to round."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from roleml.library.algorithms import Algorithm, make_algorithm
from roleml.library.models.parameters import size_of
from roleml.library.secure.role import HeldTerms
from roleml.library.trainers.personal import personal_missing_in
from roleml.library.updates.pipeline import Pipeline


class Memory(HeldTerms):
    """The algorithm of a trainer's last round, with its state, and the numbers that its update left out.

    It also holds the update for a secure sum.

    It is `Freeable`, so a simulation puts it away while the trainer is idle. An algorithm without a
    `state_dict` of its own stays.
    """

    def __init__(self) -> None:
        super().__init__()
        self.algorithm = Algorithm()
        self.updates = Pipeline(())

    def nbytes(self) -> int:
        """Return the size of the arrays that `free` would release."""
        state = self.algorithm.state_dict()
        if not state and self.updates.lost is None and not self.arrays and not self.last_answer:
            return 0
        return size_of([state, self.updates.lost, self.arrays, self.last_answer])

    def free(self, *, replaced: Collection[str] = ()) -> tuple[Any, Callable[[Any], None]]:
        """Release the large arrays. Return them, and a function that puts them back."""
        cls = type(self.algorithm)
        spec = self.algorithm.spec
        state = self.algorithm.state_dict()
        personal = personal_missing_in(state, self.algorithm)
        if state:
            self.algorithm = Algorithm()
        lost = self.updates.lost
        self.updates.lost = None
        arrays = self.arrays
        self.arrays = {}
        self.last_answer = {}  # it is rarely needed, and the sum can continue without this client

        def fill(values: Any) -> None:
            if values["algorithm"]:
                self.algorithm = make_algorithm({**spec, "type": cls})
                self.algorithm.load_state_dict(values["algorithm"])
                if personal is not None:
                    self.algorithm.personal = personal
            self.updates.lost = values["lost"]
            self.arrays = values["held"]

        return {"algorithm": state, "lost": lost, "held": arrays}, fill
