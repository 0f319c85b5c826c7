from __future__ import annotations

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.cold_starts

STEPS = """
import resource, sys, threading
from roleml.shared.allocator import reuse_freed_memory

def step():
    activations = [bytearray(b"x") * 1_000_000 for _ in range(20)]
    del activations

def train():
    step()
    step()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(10):
        step()
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)

if sys.argv[1] == "reuse":
    reuse_freed_memory()
threading.Thread(target=train).start()
"""


def page_faults(way):
    done = subprocess.run([sys.executable, "-c", STEPS, way], capture_output=True, text=True, check=True)
    return int(done.stdout)


def test_later_steps_of_a_thread_reuse_the_pages_of_the_first():
    plain, reusing = page_faults("plain"), page_faults("reuse")
    if platform.libc_ver()[0] == "glibc":
        assert reusing < plain / 10, (reusing, plain)
    else:
        assert reusing <= 2 * plain + 100
