"""Accounting: how much a model can reveal about one client after a number of rounds."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Any

from roleml.shared.extras import install_command

#: The resolution of privacy losses. Smaller values cost time, and change the third digit of epsilon at most.
RESOLUTION = 1e-3
#: With a smaller noise multiplier, epsilon is above 90. Sampling then hides little, and its calculation would
#: need gigabytes. So epsilon is that of a client that takes part in all rounds, which is an upper bound.
LEAST_SAMPLED = 0.1

#: rounds with Poisson sampling: the noise multiplier, the probability, and the number of rounds
Sampled = tuple[tuple[float, float, int], ...]


class Accountant:
    """The privacy that clients have lost in the rounds of a model, as epsilon for a given delta.

    Epsilon compares two runs that differ in one client. Each round adds Gaussian noise to a sum of updates,
    none longer than the norm. The noise multiplier is the standard deviation of the noise, divided by this
    norm. What a client can change decides the `distance` of the two sums, in norms.

    In some rounds, each client takes part with a known probability, independently of all others, and nobody
    learns who did (Poisson sampling). This reduces the loss of all clients. Otherwise, a client loses privacy
    in each round in which it takes part, and the one with the most rounds counts.
    """

    def __init__(self, delta: float, distance: float = 1.0) -> None:
        """``distance`` is 1 if a client has an update or none, and 2 if it has one of any two updates."""
        self.delta = delta
        self.distance = distance
        #: For each client the sum of `1 / multiplier**2` over its rounds, without the distance. So budgets in
        #: early checkpoints of format 2, which assume a distance of 1, continue with the right loss.
        self._known: dict[Any, float] = {}
        #: the number of rounds with Poisson sampling, by multiplier and probability
        self._sampled: dict[tuple[float, float], int] = {}

    def add(self, multiplier: float, clients: Collection[Any], probability: float | None = None) -> None:
        """Count a round. `clients` took part, unless there is a `probability` for each of all clients.

        Raises:
            ValueError: there is a `probability`, and the distance is not 1: sampling hides who takes part,
                not the data of those who do.
        """
        if probability is not None:
            if self.distance != 1:
                raise ValueError(f"Poisson sampling needs the distance 1, not {self.distance}")
            key = (multiplier, probability)
            self._sampled[key] = self._sampled.get(key, 0) + 1
            return
        for client in clients:
            self._known[client] = self._known.get(client, 0.0) + multiplier**-2

    @property
    def epsilon(self) -> float:
        """The largest loss of a client so far."""
        return self._after(0.0, self._rounds())

    def epsilon_after(self, multiplier: float, probability: float | None = None) -> float:
        """Return the largest loss that a client can have after one more round."""
        if probability is None:
            return self._after(multiplier**-2, self._rounds())
        more = {(multiplier, probability): self._sampled.get((multiplier, probability), 0) + 1}
        return self._after(0.0, self._rounds(more))

    def _after(self, more: float, sampled: Sampled) -> float:
        known = max(self._known.values(), default=0.0) + more
        return _epsilon(known * self.distance**2, sampled, self.delta)

    def _rounds(self, more: Mapping[tuple[float, float], int] | None = None) -> Sampled:
        rounds = {**self._sampled, **(more or {})}
        return tuple((*key, count) for key, count in sorted(rounds.items()))

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {"known": dict(self._known), "sampled": [list(each) for each in self._rounds()]}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self._known = dict(state_dict["known"])
        self._sampled = {(noise, probability): count for noise, probability, count in state_dict["sampled"]}


def required_multiplier(epsilon: float, delta: float, rounds: int, probability: float | None = None) -> float:
    """Return the noise multiplier with which a client that can be in all rounds loses at most `epsilon`.

    With a `probability`, the rounds use Poisson sampling: see `Accountant`.
    """
    low = high = float(_library().get_sigma_gaussian(epsilon, delta)) * math.sqrt(rounds)
    if probability is None:
        return high
    while _epsilon(0.0, ((low, probability, rounds),), delta) <= epsilon:
        low, high = low / 2, low
    while high / low > 1.01:
        middle = math.sqrt(low * high)
        enough = _epsilon(0.0, ((middle, probability, rounds),), delta) <= epsilon
        low, high = (low, middle) if enough else (middle, high)
    return high


@lru_cache(maxsize=1024)
def _epsilon(known: float, sampled: Sampled, delta: float) -> float:
    """Return epsilon after Gaussian noise with the multiplier `1 / sqrt(known)`, and sampled rounds."""
    library = _library()
    if max(known, *(multiplier**-2 for multiplier, _, _ in sampled), 0.0) > LEAST_SAMPLED**-2:
        known, sampled = known + sum(count / multiplier**2 for multiplier, _, count in sampled), ()
    if not sampled:
        return float(library.get_epsilon_gaussian(known**-0.5, delta)) if known else 0.0
    losses = [
        _loss(multiplier, probability).self_compose(count) for multiplier, probability, count in sampled
    ]
    if known:
        losses.append(_loss(known**-0.5, 1.0))
    total = losses[0]
    for loss in losses[1:]:
        total = total.compose(loss)
    return float(total.get_epsilon_for_delta(delta))


@lru_cache(maxsize=16)
def _loss(multiplier: float, probability: float) -> Any:
    """Return the distribution of the privacy loss in one round."""
    from dp_accounting.pld import privacy_loss_distribution

    return privacy_loss_distribution.from_gaussian_mechanism(
        multiplier, sampling_prob=probability, value_discretization_interval=RESOLUTION
    )


def _library() -> Any:
    try:
        import dp_accounting
    except ImportError as error:
        raise ModuleNotFoundError(
            f"differential privacy needs dp-accounting: {install_command('privacy')}"
        ) from error
    return dp_accounting
