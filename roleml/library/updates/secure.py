"""The step that lets the server see only the sum of the updates. `roleml.library.secure` has the protocol."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from roleml.library.models.arrays import as_array, as_like, is_float, is_numeric
from roleml.library.models.entries import restore_integer_type
from roleml.library.secure.messages import require_cryptography
from roleml.library.secure.vector import BITS, HandedOver
from roleml.library.updates.clip import Clip
from roleml.library.updates.gaussian import length
from roleml.library.updates.layout import Layout
from roleml.library.updates.noise import Noise
from roleml.library.updates.rows import (
    blocks_of,
    elementwise,
    largest_magnitude,
    lazy_if_long,
)
from roleml.library.updates.step import Array, Cohort, Stage, Step
from roleml.shared.errors import option_error

#: the least standard deviation of a client's part of the noise, in units
UNITS_OF_NOISE = 4
FINER = "give it more 'bits' or a smaller 'limit'"
#: A server recognises a client's error by these words.
WIDER = "give 'secure-sum' more 'bits' or a larger 'limit'"


class SecureSum(Step):
    """Mask each update, so that the server and the broker learn only the sum of all.

    A client multiplies the change of its model by its weight, and rounds it to multiples of a `unit`. The sum
    of these integers is exact. Statistics become their mean, and counters their rounded mean. Entries that
    are not numbers, or that only some clients change, stay those of the server.
    """

    stage: ClassVar[Stage] = Stage.SUM
    summable: ClassVar[bool] = True
    _reads_blocks = True

    def __init__(
        self, threshold: int = 2, bits: int = 48, limit: float | None = None, timeout_s: float = 300.0
    ) -> None:
        """
        Args:
            threshold: the least number of clients in a sum. It also needs the coordinator's `at_least`, and
                two thirds of the clients that have trained.
            bits: the size of each number: 16, 32, 48 or 64.
            limit: the largest change of a parameter, times the client's weight (its number of samples). A
                client with more is left out, with a warning. A smaller limit gives a finer `unit`. The
                default is 2^12 for 32 bits, 2^20 for 48, and 2^28 for 64.
            timeout_s: the sum continues without the missing clients if they send nothing for this long.
        """
        require_cryptography()
        if type(threshold) is not int or threshold < 2:
            raise option_error("threshold", f"is {threshold!r}; write a number of clients, at least 2")
        if type(bits) is not int or bits not in BITS:
            raise option_error("bits", f"is {bits!r}; write 16, 32, 48 or 64")
        if limit is None and bits == 16:
            raise ValueError("16 bits need a 'limit'; write the largest change times the number of samples")
        self.limit = 2.0 ** (bits // 2 - 4) if limit is None else limit
        given: dict[str, object] = {"limit": self.limit, "timeout_s": timeout_s}
        for name, value in given.items():
            if not isinstance(value, int | float) or not 0 < value < math.inf:
                raise option_error(name, f"is {value!r}; write a positive number")
        self.threshold, self.bits, self.timeout_s = threshold, bits, timeout_s
        self.unit = 1.0
        """The smallest power of two with which the sum of a round's clients cannot overflow."""
        self.max_weight: float | None = None
        """The largest weight of a client, or None if all have the weight 1."""

    def connect(self, steps: Sequence[Step]) -> None:
        self._adaptive = next((step for step in steps if isinstance(step, Clip) and step.quantile), None)
        self._private = any(step.private for step in steps)
        self._noise = next((step for step in steps if isinstance(step, Noise) and step.at == "clients"), None)

    # at the clients

    def hear(self, told: Any) -> None:
        self.unit, self.max_weight = told

    def terms(self, change: Array, others: list[Any], layout: Layout, samples: float) -> dict[str, Any]:
        """Return a client's part of the sum. Raises ValueError if it exceeds the limit."""
        weight = 1.0 if self.max_weight is None or self._private else float(min(samples, self.max_weight))
        if not largest_magnitude(change) * weight <= self.limit:
            raise ValueError(
                f"a change of the model, times the client's weight, exceeds {self.limit:g}; unless the "
                f"training has diverged, {WIDER}"
            )
        update = np.empty(len(change), np.int64 if self.bits > 32 else np.int32)
        for start, block in blocks_of(change):
            units = np.multiply(block, weight / self.unit, dtype=np.float64)
            if self._noise or not self._private:  # else towards zero: the server's noise counts on the norm
                np.rint(units, out=units)
            update[start : start + len(block)] = units
        terms = {"update": update.view(HandedOver), "weight": weight}
        for (name, kind, known), value in zip(layout.untrained(), others, strict=False):
            if is_numeric(known):
                old, new = as_array(known), as_array(known if value is None else value)
                if (changed := old != new).any() or kind == "statistics":
                    moved = np.subtract(new, old, out=np.zeros(old.shape), where=changed, dtype=np.float64)
                    terms[f"model.{name}"] = weight * moved
        if self._adaptive is not None:
            terms["votes"] = self._adaptive.votes.pop()
        return terms

    # at the server

    def tell(self) -> list[float | None]:
        return [self.unit, self.max_weight]

    def end(self, cohort: Cohort) -> str | None:
        if cohort.probability is not None:
            raise ValueError("'sampling: poisson' may select too few clients for 'secure-sum'; remove it")
        levels = (2 ** (self.bits - 1) - 1) // int(cohort.wanted)
        if levels < 16:
            raise ValueError(f"{self.bits} bits are too few for {cohort.wanted} clients; write more 'bits'")
        self.unit = 2.0 ** (math.ceil(math.log2(self.limit)) - levels.bit_length() + 1)
        # the sum of noise that was rounded to a coarse grid is not Gaussian, and may be 0
        if self._noise and 0 < (deviation := self._noise.partial_deviation) < UNITS_OF_NOISE * self.unit:
            raise ValueError(
                f"'secure-sum' rounds to multiples of {self.unit:.2g}, which would remove a client's noise "
                f"of {deviation:.2g}; {FINER}"
            )
        return None

    def coarseness(self, total: Mapping[str, Array], clients: int) -> str:
        """Return a warning if rounding makes up about a tenth of a sum, or more. Otherwise, return ""."""
        units = total["update"]
        # each client's rounding adds the variance 1/12. Zeros may be parameters that nobody has changed
        if not units.size or length(units) ** 2 > 100 * clients / 12 * np.count_nonzero(units):
            return ""
        return (
            f"'secure-sum' rounds the clients' changes to multiples of {self.unit:.2g}, and loses much of "
            f"them; unless the model has stopped changing, {FINER}"
        )

    def like(self, layout: Layout) -> dict[str, Any]:
        """Return values with the form of the terms that every client must have."""
        votes = {} if self._adaptive is None else {"votes": 0.0}
        return {"update": np.broadcast_to(0, layout.size), "weight": 0.0, **votes}

    def mean(self, total: Mapping[str, Array], layout: Layout) -> Any:
        """Return the mean of the clients' models, given the sum of their `terms`."""
        weight, others = float(total["weight"]), layout.others
        for i, (name, _, known) in enumerate(layout.untrained()):
            if (moved := total.get(f"model.{name}")) is not None:
                mean = as_array(known) + moved / weight
                value = as_like(np.asarray(mean if is_float(known) else np.rint(mean)), known)
                others[i] = float(value) if type(known) is float else restore_integer_type(value, known)
        if self._adaptive is not None:
            self._adaptive.votes.append(float(total["votes"]))
        summed = lazy_if_long(total["update"])
        row = elementwise(lambda units, known: known + units * self.unit / weight, summed, layout.known)
        return layout.join(row, others)
