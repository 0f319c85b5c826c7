"""The roles of the run in `many_sites`: endless rounds of a fixed duration, which send no model."""

from __future__ import annotations

import time

import roleml.essentials as rml

ROUND_S = 5.0


class Trainer(rml.Role):
    @rml.Task(expand=True, self_contained=True)
    def train(self, _: rml.RoleInstanceID) -> None:
        time.sleep(ROUND_S)


class Coordinator(rml.Role):
    @rml.Task(expand=True, self_contained=True)
    def run_rounds(self, _: rml.RoleInstanceID) -> None:
        while True:
            for task in self.call_task_group(self.ctx.members("client"), "train").values():
                task.result()
