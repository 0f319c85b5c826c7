"""Processes of Node.js, for the tests of `examples/node`."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from tests.programs import ROOT, Program

EXAMPLE = ROOT / "examples/node"
#: A role with a channel for each ability of the example's actor.
TEST_ROLE = Path(__file__).with_name("javascript_role.mjs")


class NodeProgram(Program):
    """A process of `node SCRIPT ...`, with the interface of a Python `Program`."""

    def __init__(self, script: Path, *arguments: str, broker: str = "", example: Path = EXAMPLE) -> None:
        is_installed = shutil.which("node") and (example / "node_modules").exists()
        assert is_installed, "this test needs Node.js and the example's packages: run `make node`"
        self.text = ""
        self._process = subprocess.Popen(
            ["node", str(script), *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={**os.environ, "ROLEML_BROKER": broker},
        )

    @classmethod
    def start_worker(cls, name: str, broker: str) -> NodeProgram:
        """Start an actor with the test role `worker`. It prints "ready" when it is."""
        return cls(TEST_ROLE, name, broker=broker)
