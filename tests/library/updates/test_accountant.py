"""The accountant reproduces published values, and adds up different kinds of rounds."""

from __future__ import annotations

import math
from statistics import NormalDist

import pytest

from roleml.library.updates.accountant import Accountant, required_multiplier

pytestmark = pytest.mark.extra


def epsilon_after(rounds: int, multiplier: float, probability: float, delta: float) -> float:
    accountant = Accountant(delta)
    accountant.load_state_dict({"known": {}, "sampled": [[multiplier, probability, rounds]]})
    return accountant.epsilon


@pytest.mark.slow
@pytest.mark.parametrize(
    ("multiplier", "probability", "delta", "epsilon"),
    [
        (2.0, 0.01, 1e-6, 2.446734),
        (2.0, 0.01, 1e-5, 2.162705),
        (1.0, 0.01, 1e-6, 6.907425),
        (1.0, 0.02, 1e-6, 15.641357),
    ],
)
def test_the_cost_of_poisson_sampling_equals_that_of_another_library(
    multiplier: float, probability: float, delta: float, epsilon: float
) -> None:
    """10,000 rounds, from the tests of the Fourier accountant by Koskela et al. (arXiv:1906.03049).

    https://github.com/DPBayes/PLD-Accountant/blob/master/tests/test_compute_epsilon.py
    """
    got = epsilon_after(10_000, multiplier, probability, delta)
    assert epsilon <= got <= 1.02 * epsilon


@pytest.mark.parametrize(
    ("multiplier", "epochs", "epsilon"), [(1.12, 60, 2.92), (0.6, 30, 9.74), (1.2, 10, 1.20)]
)
def test_published_bounds_hold(multiplier: float, epochs: int, epsilon: float) -> None:
    """The table of the tutorial of TensorFlow Privacy: MNIST, batches of 256, and delta 1e-5.

    It used Rényi differential privacy, whose bounds are looser.
    https://github.com/tensorflow/privacy/blob/master/tutorials/README.md
    """
    got = epsilon_after(epochs * 60_000 // 256, multiplier, 256 / 60_000, 1e-5)
    assert 0.6 * epsilon < got < epsilon


def delta_of(epsilon: float, deviation: float, distance: float) -> float:
    """Return delta for Gaussian noise: theorem 8 of Balle and Wang, ICML 2018 (arXiv:1805.06530)."""
    normal, half, rest = NormalDist(), distance / 2 / deviation, epsilon * deviation / distance
    return normal.cdf(half - rest) - math.exp(epsilon) * normal.cdf(-half - rest)


@pytest.mark.parametrize(
    ("multiplier", "rounds", "distance", "epsilon"),
    [
        (1.0, 1, 1.0, 4.377),
        (5.0, 4, 1.0, 1.555),
        (5.0, 20, 1.0, 3.849),
        (5.0, 20, 2.0, 8.721),
        (3.0, 1, 2.0, 2.753),
    ],
)
def test_without_sampling_the_loss_is_exact(
    multiplier: float, rounds: int, distance: float, epsilon: float
) -> None:
    accountant = Accountant(1e-5, distance)
    for _ in range(rounds):
        accountant.add(multiplier, ["client1"])
    deviation = multiplier / math.sqrt(rounds)
    assert delta_of(accountant.epsilon, deviation, distance) == pytest.approx(1e-5, rel=1e-3)
    assert accountant.epsilon == pytest.approx(epsilon, abs=1e-3)


def test_sampling_cannot_hide_the_data_of_a_client_that_takes_part() -> None:
    with pytest.raises(ValueError, match="Poisson sampling needs the distance 1, not 2"):
        Accountant(1e-5, 2.0).add(1.0, [], 0.1)


def test_with_hardly_any_noise_epsilon_is_huge_and_not_an_error() -> None:
    """The distribution of such a loss would not fit into the memory."""
    sampled, known = Accountant(1e-5), Accountant(1e-5)
    sampled.add(1e-6, [], 0.1)
    known.add(1e-6, ["client1"])
    assert sampled.epsilon == known.epsilon > 1e11
    known.add(1.0, [], 0.1)
    assert known.epsilon > 1e11


def test_the_client_with_the_most_rounds_counts() -> None:
    accountant = Accountant(1e-5)
    assert accountant.epsilon == 0
    accountant.add(2.0, ["client1", "client2"])
    once = accountant.epsilon
    accountant.add(2.0, ["client3"])
    assert accountant.epsilon == once
    expected = accountant.epsilon_after(2.0)
    accountant.add(2.0, ["client1"])
    assert accountant.epsilon == expected > once


def test_an_accountant_continues_from_its_state() -> None:
    accountant, later = Accountant(1e-5), Accountant(1e-5)
    accountant.add(2.0, ["client1"])
    accountant.add(2.0, [], 0.1)
    later.load_state_dict(accountant.state_dict())
    assert later.epsilon == accountant.epsilon > 0
    assert later.epsilon_after(2.0, 0.1) == accountant.epsilon_after(2.0, 0.1) > later.epsilon


@pytest.mark.slow
@pytest.mark.parametrize("probability", [None, 0.2])
def test_the_required_noise_is_just_enough(probability: float | None) -> None:
    multiplier = required_multiplier(3.0, 1e-5, 10, probability)
    accountant = Accountant(1e-5)
    for _ in range(10):
        accountant.add(multiplier, ["client1"], probability)
    assert accountant.epsilon == pytest.approx(3.0, rel=0.03)
    assert accountant.epsilon <= 3.0 + 1e-6
