from __future__ import annotations

from typing import Any

import pytest

from roleml.library.algorithms import Algorithm, make_algorithm


class Halving(Algorithm):
    """An algorithm that takes half a step."""

    def __init__(self, share: float = 0.5) -> None:
        self.share = share

    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        return before + self.share * (merged - before)


@pytest.mark.parametrize("spec", [None, "fedavg", {"type": "fedavg"}])
def test_federated_averaging_takes_the_merged_model(spec: Any) -> None:
    algorithm = make_algorithm(spec)
    assert algorithm.options() == {}
    assert algorithm.state() is None
    assert algorithm.travelling({"w": 1}) == {"w": 1}
    assert algorithm.next_model({"w": 1}, {"w": 2}, {}, 5) == {"w": 2}
    assert algorithm.next_model([1], [2], {}, 5) == [2]


def test_parameters_that_were_not_merged_keep_the_value_of_the_server() -> None:
    assert make_algorithm().next_model({"w": 1, "own": 7}, {"w": 2}, {}, 5) == {"w": 2, "own": 7}


def test_a_custom_algorithm_can_have_options() -> None:
    name = f"{__name__}.Halving"
    assert make_algorithm(name).next_model(0, 4, {}, 1) == 2
    assert make_algorithm({"type": name, "options": {"share": 0.25}}).next_model(0, 4, {}, 1) == 1


def test_the_error_for_an_unknown_algorithm_suggests_a_similar_name() -> None:
    with pytest.raises(ValueError, match=r"'fedavgg' is neither .* did you mean 'fedavg'"):
        make_algorithm("fedavgg")
