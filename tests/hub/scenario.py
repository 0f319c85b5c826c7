"""Five runs on ten sites, with many faults. It runs on processes (test_runs.py), and on containers."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

import pytest
import yaml

from roleml.library.recorder.entries import RECORD, read_record
from roleml.library.recorder.record import gaps_of
from roleml.runs.run import Run
from tests.hub.world import World, alone, at_gate, study, weights_in, write

DEVICES = [f"lab{number}" for number in range(10)]
#: the sites that lose their connection
CUT = ("lab5", "lab7")


class Line(Protocol):
    """The connection of the sites in `CUT`."""

    def cut(self) -> None: ...
    def mend(self) -> None: ...


def _with_queues(queues: list[str]) -> list[str]:
    """Return the machine of each queue that belongs to a run."""
    return [found[1] for each in queues if (found := re.match(r"q\.(hub|lab\d)\.@[0-9a-f]{8}\.", each))]


def _with_four_methods(file: Path) -> Path:
    """Give a study's server a model without `state_dict`, whose weights no answer can replace."""
    config = yaml.safe_load(file.read_text(encoding="utf-8"))
    coordinator = config["roles"]["server"]["coordinator"]
    coordinator["impl"]["model"]["class"] = "application.FourMethods"
    coordinator["options"]["updates"] = ["delta"]
    return write(file, config)


def five_runs(world: World, line: Line, queues: Callable[[], list[str]]) -> Iterator[str]:
    """Yield each step when it is done. Raises AssertionError unless the runs end as they do alone.

    Each run pauses in its third round until its gate is removed, so no fault depends on timing.
    """
    folder = world.folder
    stopped = study(folder, "stopped", 3, devices="lab[0-2]")
    killed = study(folder, "killed", 2, lr=0.02, devices="lab[34]")
    cut = _with_four_methods(study(folder, "cut", 2, lr=0.04, devices="lab[56]"))
    forgot = study(folder, "forgot", 3, devices="lab[7-9]")
    queued = study(folder, "queued", 4, lr=0.01, devices="lab[0357]")
    for file in (stopped, killed, cut, forgot):
        file.with_suffix(".gate").touch()
    world.start_all("hub", *DEVICES)
    yield "the hub and ten sites stand by"

    owners = {stopped: "alice", killed: "bob", cut: "alice", forgot: "bob"}
    number = {file: world.submit(file, user) for file, user in owners.items()}
    submitter = world.command("alice", "submit", queued.name, "--sign", "keys/alice.key", "--watch")
    submitter.line_with("waiting for earlier runs")
    number[queued], owners[queued] = 5, "alice"
    submitter.interrupt()
    assert submitter.end() == 130, submitter.text
    assert "run 5 continues; to stop it: roleml stop 5" in submitter.text
    for file in (stopped, killed, cut, forgot):
        world.seen(number[file], at_gate, owners[file])
    assert all(world.processes(name, 1) for name in ("hub", *DEVICES[:3]))  # later, these must be gone
    assert set(_with_queues(queues())) == {"hub", *DEVICES}, queues()
    assert len(list(folder.glob("roleml-*/parts/*"))) == 4 + len(DEVICES)
    yield "four runs train, and the submitter of a fifth has left"

    # These trainings ignore all requests to stop.
    stopper = world.command("alice", "stop", str(number[stopped]))
    assert (stopper.end(), stopper.text.splitlines()[0]) == (0, "run 1 stopped by alice"), stopper.text
    world.until(lambda: not any(world.processes(name, 1) for name in ("hub", *DEVICES)))
    yield "run 1 is stopped"

    (server,) = world.processes("hub", number[killed])
    world.kill("hub", server)
    killed.with_suffix(".gate").unlink()
    world.ended(number[killed], "bob")
    yield "run 2 has ended, although its server was killed"

    line.cut()
    world.seen(number[cut], lambda view: "offline" in view.waiting.get("lab5", ""))
    world.seen(number[forgot], lambda view: "offline" in view.waiting.get("lab7", ""), "bob")
    yield "two sites have lost their connection"

    world.end("hub")
    world.end("lab7")
    shutil.rmtree(folder / "roleml-lab7")
    shutil.rmtree(folder / "roleml-hub" / "queue")  # the broker has it too
    for file in (cut, forgot):
        file.with_suffix(".gate").unlink()
    world.start_all("hub")
    line.mend()
    world.start_all("lab7")
    yield "the hub was killed and is back; so are the sites, one without its memory"

    results = {file: world.result(number[file], owners[file]) for file in (killed, cut, forgot, queued)}
    assert world.ended(number[stopped]).state == "stopped"
    world.until(lambda: not list(folder.glob("roleml-*/parts/*")))
    assert not _with_queues(queues()), queues()
    yield "all runs have ended, and have left no queues"

    for file in (killed, cut, queued):
        assert weights_in(results[file] / "model.npz") == alone(file)[0], file.name
    for file, clients in ((killed, 2), (queued, 4)):
        entries = read_record(results[file] / RECORD)
        logged = {(each.source.actor_name, each.step) for each in entries}
        assert {(f"client{n + 1}", step + 1) for n in range(clients) for step in range(6)} <= logged, logged
        assert len({(each.source, each.time) for each in entries}) == len(entries), "an entry is there twice"
        assert not gaps_of(results[file]), gaps_of(results[file])
    (weights, loss), reached = alone(forgot), Run.read(results[forgot]).result["loss"]
    assert weights_in(results[forgot] / "model.npz") != weights
    assert reached == pytest.approx(loss, rel=0.05), (reached, loss)
    yield f"runs 2, 3 and 5 have the same weights as alone; run 4 has the loss {reached:.4f}, not {loss:.4f}"
