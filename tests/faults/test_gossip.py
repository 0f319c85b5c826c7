"""Gossip over RabbitMQ with a process for each actor, and without its observer."""

from __future__ import annotations

from contextlib import ExitStack

import numpy as np
import pytest

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.recording import Recording
from roleml.runs.report.page import write
from tests.actors import DEADLINE_S, wait_until
from tests.faults.test_architectures import (
    PUSH,
    TELL,
    assert_learnt,
    conductor_on,
    experiment_in,
    write_configs,
)
from tests.programs import Program

pytestmark = [pytest.mark.long, pytest.mark.one_try("reconnection"), pytest.mark.broker]

OBSERVER = RoleInstanceID("observer", "coordinator")


def test_the_peers_learn_while_the_observer_is_dead_for_a_third_of_the_run(broker_url, tmp_path):
    study = {"architecture": {"type": "gossip", "options": PUSH}, "rounds": 18, "batch_size": 20}
    configs = experiment_in(tmp_path, study).actor_configs()
    del configs["conductor"]
    write_configs(tmp_path, configs)
    peers = [RoleInstanceID(f"client{number}", "peer") for number in (1, 2, 3)]
    turns = dict.fromkeys(peers, 0)
    with ExitStack() as stack:

        def start(name, point="-"):
            words = ["run", f"{name}.yaml", "--broker", broker_url, "--ready-file", f"{name}.ready"]
            words += ["--checkpoint", "checkpoints", "--resume"]
            command = ["tests.faults.resumable", "SIGKILL", point, *words]
            return stack.enter_context(Program(tmp_path, *command, TRAINERS_TOGETHER="3"))

        observer = start("observer", f"{TELL}:3:after")
        programs = [start(peer.actor_name) for peer in peers]
        wait_until(lambda: all((tmp_path / f"{name}.ready").exists() for name in configs), 4 * DEADLINE_S)
        recording = stack.enter_context(Recording(broker_url, tmp_path / "run"))
        recording.follow(list(configs))
        conductor = stack.enter_context(conductor_on(broker_url))
        for peer in peers:
            conductor.subscribe(peer, "turn-completed", lambda it, args, _: turns.update({it: args["turns"]}))
        run = conductor.call_task(OBSERVER, "run", key="run")
        assert observer.end() == -9, observer.text

        def weights():
            trainers = [RoleInstanceID(peer.actor_name, "trainer") for peer in peers]
            return np.mean([conductor.call(trainer, "get-model")["weights"] for trainer in trainers])

        before, turns_before = weights(), dict(turns)
        wait_until(lambda: all(turns[peer] >= turns_before[peer] + 18 / 3 for peer in peers), 4 * DEADLINE_S)
        assert weights() > 1.2 * before  # each input raises the target
        programs[0].terminate()  # an owner needs no observer to stop a peer
        assert programs[0].end() == 128 + 15, programs[0].text
        assert "still running" not in programs[0].text
        start("observer")
        assert run.result(4 * DEADLINE_S)["round"] == 18 - 1
        assert_learnt(conductor.call(OBSERVER, "get-model")["weights"])
        recording.finish()
    assert "client3" in write(tmp_path / "run").read_text(encoding="utf-8")
