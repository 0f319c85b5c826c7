"""`train` in a process that was forked after an earlier run."""

from __future__ import annotations

import pytest

from tests.programs import run_program

pytestmark = pytest.mark.cold_starts

PROGRAM = """
import multiprocessing, torch
from roleml import federated

def loss(seed):
    torch.manual_seed(0)
    wide = torch.nn.Sequential(torch.nn.Linear(64, 4096), torch.nn.ReLU(), torch.nn.Linear(4096, 10))
    return federated.train(wide, "digits", clients=2, rounds=1, seed=seed, quiet=True).result["test_loss"]

torch.set_num_threads(1)  # as in a fork: on some processors, two threads round differently
here = loss(1)
torch.set_num_threads(2)
loss(1)
torch.ones(10**6).sum()  # OpenMP now has threads
with multiprocessing.get_context("fork").Pool(2) as pool:
    same, other = pool.map_async(loss, [1, 2]).get(200)
assert here == same != other, (here, same, other)
"""


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.extra
def test_a_fork_trains_like_its_parent(tmp_path):
    (tmp_path / "seeds.py").write_text(PROGRAM)
    code, output = run_program(tmp_path, "seeds")
    assert code == 0, output
