"""Forked workers. Each test is a program, because the threads and files of pytest forbid forking."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.one_try("code"),
    pytest.mark.cold_starts,
    pytest.mark.skipif(sys.platform != "linux", reason="workers are forked only on Linux"),
]


def output_of(program: str, folder: Path) -> list[str]:
    (folder / "program.py").write_text(program)
    command = [sys.executable, "-W", "always::DeprecationWarning:roleml.simulation.forking", "program.py"]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "DeprecationWarning" not in ended.stderr
    return ended.stdout.splitlines()


OBSTACLES = """
import _thread, os, socket, sys, threading
from roleml.shared.clock import shared_clock
from roleml.simulation.forking import prepare_for_fork

print(prepare_for_fork())
with open("results.txt", "w"):
    print(os.path.basename(prepare_for_fork()))
with socket.socket(socket.AF_UNIX):
    print(prepare_for_fork().partition(":")[0])
cancel = shared_clock().after(1000, print)
print(prepare_for_fork())
cancel()
print(prepare_for_fork())
_thread.start_new_thread(threading.Event().wait, ())  # `threading` does not know this one
print(prepare_for_fork())
sys.modules["jax"] = sys
print(prepare_for_fork())
os.environ["ROLEML_FORK"] = "0"
print(prepare_for_fork())
"""


def test_each_obstacle_to_forking_is_named(tmp_path: Path) -> None:
    assert output_of(OBSTACLES, tmp_path) == [
        "None",
        "results.txt is open",
        "socket",
        "the thread roleml-clock is running",
        "None",
        "a native library has threads",
        "jax is imported",
        "ROLEML_FORK is 0",
    ]


INHERITANCE = """
import atexit, gc, os, signal
from contextlib import ExitStack
from pathlib import Path
import numpy as np
from roleml.library.data.common.reader_tools import IN_MEMORY_BYTES, SpooledArray
from roleml.runs.lock import is_abandoned, locked
from roleml.simulation.forking import prepare_for_fork
from roleml.simulation.python_child import PythonChild

class Garbage:
    def __del__(self):
        print("finalised")

def work(descriptor):
    gc.collect()
    print("child reads", file.read(2), table[-1], flush=True)
    os.write(descriptor, np.random.bytes(8))
    os.read(descriptor, 1)

with SpooledArray() as spooled:
    spooled.add(b"\\7" * (IN_MEMORY_BYTES + 1))
    table = spooled.array(np.uint8)
Path("data").write_text("abcdefgh")
file = open("data", "rb", buffering=0)
file.read(2)
np.random.seed(0)
gc.disable()
garbage = Garbage()
garbage.itself = garbage
del garbage
atexit.register(print, "at exit")
signal.signal(signal.SIGTERM, lambda *_: print("handler"))
print("buffered")
first, second = PythonChild("first", whole_lines=True), PythonChild("second", whole_lines=True)
with locked(Path("run")), ExitStack() as after_last_fork:
    os.link("run/.lock", ".lock")
    assert prepare_for_fork() is None
    first.fork(work, after_last_fork)
    second.fork(work, after_last_fork)
assert first.sockets[0].recv(8) != second.sockets[0].recv(8)
assert is_abandoned(Path())
second.stop(60)
first.sockets[0].send(b"x")
print(first.wait(60), second.wait(), first.sockets[0].recv(1), file.read(2))
first.stop()
gc.collect()
"""


def test_a_forked_child_shares_no_buffer_handler_offset_lock_or_random_number(tmp_path: Path) -> None:
    assert output_of(INHERITANCE, tmp_path) == [
        "buffered",
        "child reads b'cd' 7",
        "child reads b'cd' 7",
        "0 -15 b'' b'cd'",
        "finalised",
        "at exit",
    ]


TRAINING = """
import os
for name in ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
    os.environ.pop(name, None)
import hashlib, json, torch, torch.nn as nn
from roleml import federated
from roleml.simulation.python_child import PythonChild

def announcing(method):
    def start(*args):
        print(method.__name__, end=" ")
        method(*args)
    return start

PythonChild.fork, PythonChild.spawn = announcing(PythonChild.fork), announcing(PythonChild.spawn)
torch.rand(1000, 1000).exp()  # OpenMP starts its threads
data = [(torch.rand(12, 300), torch.arange(12) % 3) for _ in range(4)]
model = nn.Sequential(nn.Linear(300, 200), nn.Dropout(), nn.Linear(200, 3))
for workers, may_fork in [(1, "1"), (2, "1"), (3, "1"), (2, "0")]:
    os.environ["ROLEML_FORK"] = may_fork
    trained = federated.train(model, data, rounds=2, test=0, validation=0, workers=workers, quiet=True)
    weights = torch.cat([each.flatten() for each in trained.model.state_dict().values()])
    print(hashlib.sha256(weights.numpy()).hexdigest())
    note = {1: "", 2: "2, forked", 3: "3, forked"}[workers]
    if may_fork == "0":
        note = "2, not forked and so slower to start, since ROLEML_FORK is 0"
    assert json.loads((trained.folder / "outcome.json").read_text()).get("workers_note", "") == note
"""


@pytest.mark.long
@pytest.mark.extra
def test_forks_after_earlier_runs_and_new_interpreters_give_the_same_weights(tmp_path: Path) -> None:
    digest, *others = output_of(TRAINING, tmp_path)
    assert others == [f"fork fork {digest}", f"fork fork fork {digest}", f"spawn spawn {digest}"]


TORCH_SETTINGS = """
import os, pickle, torch
from roleml import federated

os.environ["ROLEML_FORK"] = "0"
torch.backends.mkldnn.enabled = False
torch.backends.cudnn.deterministic = True
torch.use_deterministic_algorithms(True, warn_only=True)
torch.set_float32_matmul_precision("high")
LOG = os.path.abspath("settings.txt")
SETTINGS = (
    "torch.backends.mkldnn.enabled, torch.backends.cudnn.deterministic, "
    "torch.is_deterministic_algorithms_warn_only_enabled(), torch.get_float32_matmul_precision()"
)

class Checking(torch.nn.Linear):
    def forward(self, x):
        with open(LOG, "a") as file:
            print(os.getpid(), *eval(SETTINGS, {"torch": torch}), file=file)
        return super().forward(x)

class Unsendable(torch.nn.Linear):
    def forward(self, x):
        return super().forward(x) * torch.backends.cudnn.enabled

data = [(torch.rand(12, 4), torch.arange(12) % 3) for _ in range(2)]
options = {"rounds": 1, "test": 0, "validation": 0, "quiet": True}
for hosting in ({"workers": 2}, {"clock": "virtual"}):
    federated.train(Checking(4, 3), data, **options, **hosting)
try:
    federated.train(Unsendable(4, 3), data, workers=2, **options)
except pickle.PicklingError as error:
    print(error)
"""


@pytest.mark.long
@pytest.mark.extra
def test_new_interpreters_get_the_settings_of_torch_or_name_what_they_cannot_get(tmp_path: Path) -> None:
    (error,) = output_of(TORCH_SETTINGS, tmp_path)
    seen = [line.split(maxsplit=1) for line in (tmp_path / "settings.txt").read_text().splitlines()]
    assert len({process for process, _ in seen}) == 4  # the script, two workers, and the virtual clock
    assert {settings for _, settings in seen} == {"False True True high"}
    assert error.startswith("Unsendable#")
    assert "move it into a module" in error


MODULE_GENERATORS = """
import random, sys, types
import numpy as np
from roleml.simulation.forking import prepare_for_fork

in_main_script = np.random.default_rng()
for file, code in [
    ("noise.py", "from random import gauss; from numpy.random import rand; secure = random.SystemRandom()"),
    ("noise.py", "rng = np.random.default_rng()"),
    ("noise.py", "class Layer: rng = random.Random()"),
    ("noise.py", "def draw(rng=np.random.RandomState()): pass"),
    ("noise.py", "steps = {'train': [types.SimpleNamespace(draw=random.Random().random)]}"),
    ("site-packages/noise.py", "installed = random.Random()"),
]:
    module = sys.modules["noise"] = types.ModuleType("noise")
    vars(module).update(__file__=file, np=np, random=random, types=types)
    exec(code, vars(module))
    print(str(prepare_for_fork()).partition(" holds a random generator")[0])
"""


def test_a_generator_of_a_module_forbids_forking(tmp_path: Path) -> None:
    found = output_of(MODULE_GENERATORS, tmp_path)
    assert found == ["None", "noise.rng", "noise.Layer", "noise.draw", "noise.steps", "noise.installed"]
