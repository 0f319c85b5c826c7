"""The algorithms of `examples/baselines` give the results of the CPU on an accelerator."""

from __future__ import annotations

from typing import Any

import pytest
import torch

from examples.baselines.pfedme import PFedMe
from tests.accelerator.target import NAME, TOLERANCE
from tests.examples.test_baselines import METHODS, flat, train


class NamingItsTensors(PFedMe):
    """An algorithm whose model is on the CPU until it reads batches."""

    names_its_tensors = True

    def train(self, local: Any, state: Any) -> Any:
        next(local.batches(measuring=True))
        return super().train(local, state)


OPTIONS = {
    "names its tensors": {"algorithm": NamingItsTensors},
    # power-of-choice has its own trainer, so its models stay on the accelerator between their turns
    **{name: options for name, (options, _) in METHODS.items() if "algorithm" in options},
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[] if name == "FedProto" else pytest.mark.long) for name in OPTIONS]
)
def test_a_method_has_the_results_of_the_cpu(name: str, tmp_path: Any, monkeypatch: Any) -> None:
    monkeypatch.chdir(tmp_path)
    runs = [train(device=device, **OPTIONS[name]) for device in (NAME, "cpu")]
    there, here = (run.result["clients.test_loss"] for run in runs)
    assert there == pytest.approx(here, rel=1e-3)
    torch.testing.assert_close(*(flat(run.model).cpu() for run in runs), rtol=0, atol=TOLERANCE)
