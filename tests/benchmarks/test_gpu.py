"""The benchmark for GPUs, in its tiny form on the CPU. pfl-research is not installed for the tests."""

from __future__ import annotations

import copy
import re
from dataclasses import replace

import pytest
import torch

from benchmarks.simulations import gpu, gpu_programs
from benchmarks.simulations.gpu_workloads import WORKLOADS

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.mark.parametrize("names", [["2nn"], pytest.param(list(WORKLOADS), marks=pytest.mark.long)])
def test_the_table_has_a_time_and_an_accuracy_for_each_program(names, capsys):
    gpu.main(["--device=cpu", "--tiny", "--rounds=1", "--programs", "loop", "roleml", "--workloads", *names])
    output = capsys.readouterr().out
    assert "| workload | plain loop | RoleML |" in output
    assert re.findall(r"(?m)^\| (\w+)(?: \| [\d.]+ s \([01]\.\d\d\)){2} \|$", output) == names


def test_the_loop_and_roleml_do_the_same_training():
    """With all clients and one batch for each, their different random numbers have no effect."""
    work = replace(WORKLOADS["2nn"], clients=3, cohort=3, mean_samples=20, batch_size=100, spread=0.5)
    data, _ = work.draw_data()
    start = work.build_module()
    (looped, loop_ends_s), (federated, ends_s) = (
        gpu_programs.PROGRAMS[name](work, copy.deepcopy(start), data, 3, "cpu") for name in ("loop", "roleml")
    )
    assert len(loop_ends_s) == len(ends_s) == 3
    assert not torch.allclose(looped[1].weight, start[1].weight)
    torch.testing.assert_close(federated.state_dict(), looped.state_dict())


def test_a_missing_device_is_named(monkeypatch, capsys):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    with pytest.raises(SystemExit):
        gpu.main([])
    assert "torch finds no cuda device" in capsys.readouterr().err
