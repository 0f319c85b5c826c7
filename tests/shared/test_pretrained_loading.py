"""Threads that build models of transformers concurrently get the same models as one thread would."""

from __future__ import annotations

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
import transformers

import roleml.essentials  # noqa: F401  # this import installs the guard

#: A thread waits this long for the other one, which cannot come while they take turns.
OVERLAP_S = 0.3
SIZES = {"vocab_size": 50, "n_positions": 8, "n_embd": 8, "n_layer": 1, "n_head": 1}


def tiny_config() -> transformers.GPT2Config:
    return transformers.GPT2Config(**SIZES, bos_token_id=0, eos_token_id=0)


@pytest.mark.parametrize("is_loaded", [True, False], ids=["from_pretrained", "from a configuration"])
def test_a_model_that_is_built_while_another_loads_has_its_output_layer(tmp_path: Path, is_loaded) -> None:
    saved = transformers.GPT2LMHeadModel(tiny_config())
    saved.save_pretrained(tmp_path)
    is_loading, is_built = threading.Event(), threading.Event()

    class Slow(transformers.GPT2LMHeadModel):
        def __init__(self, config):
            is_loading.set()
            is_built.wait(OVERLAP_S)
            super().__init__(config)

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(Slow.from_pretrained, tmp_path)
        assert is_loading.wait(30)
        cls = transformers.GPT2LMHeadModel
        other = cls.from_pretrained(tmp_path) if is_loaded else cls(tiny_config())
        is_built.set()
    assert other.lm_head.weight is other.transformer.wte.weight
    assert torch.equal(slow.result().lm_head.weight, saved.lm_head.weight)


@pytest.mark.long
@pytest.mark.parametrize("order", ["roleml.essentials, {}", "{}, roleml.essentials"])
def test_the_order_of_the_imports_does_not_matter(order: str) -> None:
    program = (
        f"import {order.format('transformers.modeling_utils')}\n"
        "print(transformers.PreTrainedModel.from_pretrained.__code__.co_name)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["take_turn"]
