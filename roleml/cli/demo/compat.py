"""The two roles that the `config.yaml` of a released version's demo names. Only such files use them."""

from __future__ import annotations

import dataclasses
import json
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import roleml.essentials as rml
from roleml.cli.demo.report import RoundRecord

LAST_EVENTS_TIMEOUT_S = 30.0


class Recorder(rml.Role):
    """A role that writes a line of JSON per completed round. It handles the events of the `coordinator`."""

    def __init__(self, metrics_path: str) -> None:
        super().__init__()
        self.metrics_path = Path(metrics_path)
        self.records: list[RoundRecord] = []
        # Handlers of one channel start in order, but may overlap. Records that are too early wait here.
        self._early: dict[int, RoundRecord] = {}
        self._recorded = threading.Condition()

    @rml.Service(expand=True)
    def begin(self, _: rml.RoleInstanceID) -> None:
        """Discard all records, and expect a new run."""
        with self._recorded:
            self.records.clear()
            self.metrics_path.parent.mkdir(parents=True, exist_ok=True)
            self.metrics_path.write_text("", encoding="utf-8")

    @rml.Service(expand=True)
    def complete(self, _: rml.RoleInstanceID, rounds: int) -> list[RoundRecord]:
        """Return the records of all rounds, after the event of the last one has arrived."""
        with self._recorded:
            if not self._recorded.wait_for(lambda: len(self.records) >= rounds, LAST_EVENTS_TIMEOUT_S):
                raise TimeoutError(
                    f"the run has ended, but the events of only {len(self.records)} of {rounds} rounds "
                    f"arrived within {LAST_EVENTS_TIMEOUT_S:g} s"
                )
            return list(self.records)

    @rml.EventHandler("coordinator", "round-completed")
    def on_round_completed(self, _: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        with self._recorded:
            record = round_record(args)
            self._early[record.round] = record
            while (next_record := self._early.pop(len(self.records) + 1, None)) is not None:
                with self.metrics_path.open("a", encoding="utf-8") as file:
                    file.write(json.dumps(dataclasses.asdict(next_record)) + "\n")
                self.records.append(next_record)
            self._recorded.notify_all()


def round_record(args: rml.Args) -> RoundRecord:
    """Make a record from the args of `round-completed`. Users count rounds from 1."""
    return RoundRecord(
        round=args["round"] + 1,
        accuracy=args["result"]["accuracy"],
        loss=args["result"]["loss"],
        # sort client2 before client10
        participants=tuple(sorted((c.actor_name for c in args["participants"]), key=lambda n: (len(n), n))),
        seconds=round(args["seconds"], 6),
    )


class Conductor(rml.Role, rml.Runnable):
    """A role that begins the run as soon as it has started, and keeps the result.

    Its relationships are `coordinator`, and `recorder`, which is called when the run begins.
    """

    needs_no_checkpoint = True

    def __init__(self, rounds: int, select_ratio: float) -> None:
        super().__init__()
        self.rounds = rounds
        self.select_ratio = select_ratio
        self.outcome: Future[list[RoundRecord]] = Future()
        """The records of all rounds, or the error that ended the run."""
        self._training: rml.TaskInvocation | None = None

    def run(self) -> None:
        try:
            self.outcome.set_result(self.conduct())
        except Exception as error:  # noqa: BLE001  # it is raised where `outcome` is awaited
            self.outcome.set_exception(error)

    def conduct(self) -> Any:
        self.call("recorder", "begin")
        options = {"num_rounds": self.rounds, "select_ratio": self.select_ratio}
        self._training = self.call_task("coordinator", "run", options)
        self._training.result()
        return self.call("recorder", "complete", {"rounds": self.rounds})

    def cancel(self) -> None:
        """End the rounds. Otherwise, a stopping server would wait for its clients to return."""
        if self._training is not None:
            self._training.cancel()
