"""Groups without a server over RabbitMQ, with a process for each member."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.peers import PeerGroup
from roleml.messaging.rabbitmq import presence
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.broker.node import Node
from tests.broker.test_come_and_go import through
from tests.faults.proxy import Proxy
from tests.programs import Program

pytestmark = [pytest.mark.one_try("reconnection"), pytest.mark.broker]

MODULE = '''
import os
import signal
from pathlib import Path

import numpy as np

import roleml.essentials as rml
from roleml.library.peers import PeerGroup


class Member(PeerGroup, rml.Runnable):
    """Adds up in five rounds what all members bring."""

    def __init__(self, number, victim=False):
        super().__init__(quorum=2)
        self.number, self.victim = number, victim

    def run(self):
        with self.taking_part((0, 0.0)):
            while self.state[0] < 5:
                done, total = self.state
                value = {"x": np.full(1000, self.number)}
                self.all_reduce(value, lambda mean: (done + 1, total + mean["x"].sum()))
        done, total = self.state
        print(f"result {done} {total}\\n", end="", flush=True)  # at once, beside the log

    def tell(self, peers, channel, *args, **options):
        first_life = self.victim and not Path("died").exists()
        if first_life and channel == "add-mean" and self.state[0] == 2:
            Path("died").touch()
            super().tell(list(peers)[-1:], channel, *args, **options)  # one of them still hears from it
            os.kill(os.getpid(), signal.SIGKILL)
        return super().tell(peers, channel, *args, **options)
'''


@pytest.mark.long
@pytest.mark.parametrize("victim", ["m1", "m2"])
def test_a_process_killed_during_an_all_reduce_stops_nobody_and_rejoins(
    tmp_path: Path, broker_url: str, victim: str
) -> None:
    (tmp_path / "members.py").write_text(MODULE)
    names = ["m1", "m2", "m3"]
    for number, name in enumerate(names):
        options = f"{{number: {number}.5, victim: {name == victim}}}"
        (tmp_path / f"{name}.yaml").write_text(
            f"name: {name}\n"
            "relationships: {peer: [m1/member, m2/member, m3/member]}\n"
            f"roles: {{member: {{class: members.Member, options: {options}}}}}\n"
        )
    with ExitStack() as stack:

        def start(name: str) -> Program:
            arguments = ("run", f"{name}.yaml", "--broker", broker_url, "--ready-file", f"{name}.ready")
            return stack.enter_context(Program(tmp_path, "roleml", *arguments))

        programs = {victim: start(victim)}
        # Otherwise the others could finish before it begins.
        wait_until((tmp_path / f"{victim}.ready").exists)
        programs |= {name: start(name) for name in names if name != victim}
        assert programs.pop(victim).end() == -9
        results = {program.line_with("result 5") for program in programs.values()}
        assert len(results) == 1
        assert start(victim).line_with("result 5") in results


class Adding(PeerGroup):
    """A peer that adds up the values of all members until the test has seen enough."""

    rounds = 1_000_000

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> tuple[int, float]:
        with self.taking_part((0, 0.0)):
            while self.state[0] < type(self).rounds:
                self.all_reduce({"x": np.ones(10)}, self.next_state)
        return self.state

    def next_state(self, mean: dict[str, Any]) -> tuple[int, float]:
        return self.state[0] + 1, self.state[1] + float(mean["x"].sum())


def test_a_member_continues_with_the_others_after_a_connection_loss(
    broker_node: Node, broker_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(presence, "GRACE_S", 0.05)
    names, actors, probe = ["m1", "m2", "m3"], Actors(), Probe()
    roles = {name: Adding(quorum=2) for name in names}
    with Proxy(broker_node.port) as proxy:
        try:
            for name, role in roles.items():
                url = through(proxy, broker_url) if name == "m1" else broker_url
                relationships = {"peer": [f"{each}/adding" for each in names]}
                actors.start(name, {"adding": role}, relationships=relationships, broker=url)
            actors.start("probe", {"probe": probe}, broker=broker_url)
            tasks = [probe.call_task(at(f"{name}/adding"), "work") for name in names]
            wait_until(lambda: all(len(role.members) == 3 for role in roles.values()))
            proxy.cut()
            wait_until(lambda: [len(roles[name].members) for name in ("m2", "m3")] == [2, 2])
            reached = roles["m2"].state[0]
            wait_until(lambda: roles["m2"].state[0] > reached + 5)
            proxy.mend()
            wait_until(lambda: all(len(role.members) == 3 for role in roles.values()), 30)
            monkeypatch.setattr(Adding, "rounds", roles["m2"].state[0] + 20)
            results = [task.result(DEADLINE_S) for task in tasks]
            assert results[0] == results[1] == results[2]
        finally:
            actors.stop()
