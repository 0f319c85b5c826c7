"""Submitted runs on real processes, over RabbitMQ with a user for each machine and person."""

from __future__ import annotations

import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from roleml.runs.run import Run
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.faults.proxy import Proxy
from tests.hub.world import alone, at_gate, study, weights_in, world_on

pytestmark = pytest.mark.extra  # signatures

DEVICES = [f"lab{number}" for number in range(10)]


@pytest.mark.timeout(900)  # thirty processes start, on a machine that other tests share
def test_five_runs_on_ten_devices_end_as_they_do_alone_whoever_vanishes(
    breakable_node: Node, tmp_path: Path
) -> None:
    """Each run pauses in its third round until its gate is removed, so no fault depends on timing."""
    stopped = study(tmp_path, "stopped", 3, devices="lab[0-2]")
    killed = study(tmp_path, "killed", 2, lr=0.02, devices="lab[34]")
    cut = study(tmp_path, "cut", 2, lr=0.04, devices="lab[56]")
    forgot = study(tmp_path, "forgot", 3, devices="lab[7-9]")
    queued = study(tmp_path, "queued", 4, lr=0.01, devices="lab[0357]")
    for file in (stopped, killed, cut, forgot):
        file.with_suffix(".gate").touch()
    node = breakable_node  # which is on this machine, as the proxy needs
    with vhost_on(node) as vhost, Proxy(node.port) as line, world_on(node, vhost, tmp_path, DEVICES) as world:
        for name in ("lab5", "lab7"):
            world.urls[name] = world.urls[name].replace(f":{node.port}/", f":{line.port}/")
        world.start_all("hub", *DEVICES)
        owners = {stopped: "alice", killed: "bob", cut: "alice", forgot: "bob"}
        number = {file: world.submit(file, user) for file, user in owners.items()}
        submitter = world.command("alice", "submit", queued.name, "--sign", "keys/alice.key", "--watch")
        submitter.line_with("other runs come first")
        number[queued], owners[queued] = 5, "alice"
        submitter.interrupt()
        assert submitter.end() == 130
        assert "run 5 goes on; to stop it: roleml stop 5" in submitter.text
        for file in (stopped, killed, cut, forgot):
            world.seen(number[file], at_gate, owners[file])

        # These trainings ignore all requests to stop.
        stopper = world.command("alice", "stop", str(number[stopped]))
        assert (stopper.end(), stopper.text.splitlines()[0]) == (0, "run 1 stopped by alice")
        world.until(lambda: not any(world.processes(name, 1) for name in ("hub", *DEVICES)))

        (server,) = world.processes("hub", number[killed])
        os.kill(server, signal.SIGKILL)
        killed.with_suffix(".gate").unlink()
        world.ended(number[killed], "bob")

        line.cut()
        world.seen(number[cut], lambda view: "offline" in view.waiting.get("lab5", ""))
        world.seen(number[forgot], lambda view: "offline" in view.waiting.get("lab7", ""), "bob")
        world.end("hub")
        world.end("lab7")
        shutil.rmtree(tmp_path / "roleml-lab7")
        shutil.rmtree(tmp_path / "roleml-hub" / "queue")  # the broker has it too
        for file in (cut, forgot):
            file.with_suffix(".gate").unlink()
        world.start_all("hub")
        line.mend()
        world.start_all("lab7")

        results = {file: world.result(number[file], owners[file]) for file in (killed, cut, forgot, queued)}
        assert world.ended(number[stopped]).state == "stopped"
        world.until(lambda: not list(tmp_path.glob("roleml-*/parts/*")))
        queues = [each["name"] for each in node.list_queues(vhost)]
        assert [each for each in queues if re.match(r"q\.(hub|lab\d)\.@[0-9a-f]{8}\.", each)] == []

    for file in (killed, cut, queued):
        assert weights_in(results[file] / "model.npz") == alone(file)[0], file.name
    weights, loss = alone(forgot)
    assert weights_in(results[forgot] / "model.npz") != weights
    assert Run.read(results[forgot]).result["loss"] == pytest.approx(loss, rel=0.05)
