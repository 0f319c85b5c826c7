"""Flax needs an adapter. `test_frameworks.py` runs this file."""

from __future__ import annotations

import runpy
from typing import Any

import pytest
from flax import linen, nnx

from roleml import federated
from tests.programs import ROOT


def build() -> Any:
    return nnx.Linear(64, 10, rngs=nnx.Rngs(0))


def test_a_module_is_refused_with_the_path_of_the_example() -> None:
    for model in (build(), build, nnx.Linear, linen.Dense(10)):
        with pytest.raises(ValueError, match=r"examples/flax_model\.py"):
            federated.train(model, "digits")


def test_the_example_learns() -> None:
    run = runpy.run_path(str(ROOT / "examples/flax_model.py"), run_name="__main__")["run"]
    assert run.result["test_accuracy"] > 0.85
