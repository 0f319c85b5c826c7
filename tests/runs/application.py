"""Small applications for the tests of runs, and the command line in this process."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from roleml.cli.main import main
from roleml.runs.finding import runs_in
from roleml.runs.run import Run

TOY = """
import threading

import roleml.essentials as rml


class Boss(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, value=0.5, note="", workers=1):
        super().__init__()
        self.value, self.note = value, note

    def run(self):
        self.logger.info("the value is %s", self.value)
        for step in (1, 2):
            self.metrics.log(step, accuracy=1 - self.value + self.ctx.seed, val_accuracy=self.value)
        if self.note == "fail":
            raise ValueError("the disk is full")
        if self.value == 0:
            print("waiting", flush=True)
            threading.Event().wait()


class Counter(rml.Role):
    def __init__(self, rounds):
        super().__init__()
        self.limit = rounds

    @rml.Task(expand=True, checkpoint=True)
    def count(self, caller):
        return self.limit
"""

TOY_CONFIG = "profiles: [{name: server, roles: {boss: {class: toy_runs.Boss}}}]\n"

DIGITS = """
profiles: [{name: server}, {name: client, count: 2}]
roles:
  server:
    client-selector: random-selector
    configurator: configurator
    aggregator: {class: aggregator, impl: {merger: average}}
    coordinator:
      class: coordinator
      options: {rounds: 2, clients: 1}
      impl: {model: mlp, dataset: {constructor: digits, constructor_args: {part: test}}}
  client.*:
    trainer:
      class: epoch
      impl:
        model: {class: mlp, constructor_args: {lr: 0.05}}
        dataset: {constructor: digits, constructor_args: {client: '$c[0-1]', clients: 20}}
relationship_rules: {server: {client: client.*/trainer}, conductor: {coordinator: server}}
experiment: {commands: [call coordinator run]}
"""


def write(folder: Path) -> None:
    for name, text in {"toy_runs.py": TOY, "toy.yaml": TOY_CONFIG, "digits.yaml": DIGITS}.items():
        (folder / name).write_text(text)


def simulate(config: str, *arguments: str, code: int = 0, **settings: Any) -> Run:
    """Run `roleml simulate`, and return the newest run."""
    changes = [f"--set={name}={value}" for name, value in settings.items()]
    assert main(["simulate", f"{config}.yaml", "-q", *arguments, *changes]) == code
    return runs_in()[-1]
