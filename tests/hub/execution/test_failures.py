"""The detection of a site that has failed in every round."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.hub.execution.failures import FailureWatch
from roleml.library.trainers import EpochTrainer
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Answer, Envelope, Failure, FailureKind, Kind


@pytest.mark.parametrize(
    ("answers", "failure"),
    [
        ("train2:KeyError train2:OSError", "OSError"),
        ("test train2:KeyError test get-data-size", "KeyError"),
        ("train2:KeyError train2", ""),
        ("train2 train2:KeyError test:KeyError", ""),
        ("get-data-size:TypeError train2", ""),
        ("test:KeyError", "KeyError"),
        ("train2:TaskCancelledError", ""),
    ],
)
def test_only_a_device_whose_work_never_succeeds_has_failed(
    tmp_path: Path, answers: str, failure: str
) -> None:
    for answer in answers.split():
        reported = [""]  # each answer comes from a new process
        watch = FailureWatch({"trainer": EpochTrainer()}, tmp_path / "state", reported.append)
        watch.restore()
        channel, _, error = answer.partition(":")
        kind = Answer.FAILURE if error else Answer.VALUE
        envelope = Envelope(Kind.RESULT, "1", ("north", "trainer"), ("server", "r"), channel, answer=kind)
        watch.observe(envelope, Codec().encode(Failure(FailureKind.FAILED, error, error, "").parts()))
    assert reported[-1] == failure
