"""A site's download of a submission, from a hub in the same process."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.core.role.exceptions import HandlerError
from roleml.hub.at_site.device import Device
from roleml.hub.at_site.submissions import FIRST_PIECE_BYTES, Submissions
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.settings import DeviceSettings
from tests.actors import wait_until
from tests.hub.at_hub.test_role import Place, place

__all__ = ["place"]

OF_SERVER, OF_ALL = "a" * 32 + ".npz", "b" * 32 + ".npz"


def role_with(*files: str) -> dict[str, Any]:
    return {"selector": {"class": "random-selector", "options": {"files": list(files)}}}


@pytest.fixture
def sent(place: Place, monkeypatch: pytest.MonkeyPatch) -> Submission:
    """A queued submission, for which a site needs four pieces."""
    monkeypatch.setattr("roleml.hub.at_site.submissions.PIECE_S", 0)
    roles = {"server": role_with(OF_SERVER, OF_ALL), "c1": role_with(OF_ALL)}
    study = Study("study", {"profiles": [{"name": "server"}, {"name": "c1"}], "roles": roles}, ["c1"])
    weights = {name: os.urandom(3 * FIRST_PIECE_BYTES) for name in (OF_SERVER, OF_ALL)}
    submission = Submission.of(study, weights=weights)
    place.alice.submit(submission)
    return submission


def begin(place: Place) -> None:
    place.accept(place.north)
    wait_until(lambda: place.alice.view(1).state == "running")


def test_a_site_gets_its_weights_once_and_the_run_counts_them(place: Place, sent: Submission) -> None:
    submissions, expected = Submissions(place.north, None), sent.for_sites().pack()
    for _ in range(3):
        assert not submissions.fetch(place.check_in(place.north).runs)
    wait_until(lambda: place.alice.view(1).reason.startswith("it is being sent to north: "))
    assert list(submissions.fetch(place.check_in(place.north).runs).values()) == [expected]
    begin(place)
    assert list(submissions.fetch(place.check_in(place.north).runs).values()) == [expected]
    (run,) = place.check_in(place.hub.roles["machine"]).runs
    assert run.submission_bytes == len(sent.pack()) + len(expected)
    assert place.bob.ask("read-submission", digest=sent.digest, offset=0, nbytes=1) is None


def test_a_download_continues_after_a_restart_of_the_hub(place: Place, sent: Submission) -> None:
    submissions, runs = Submissions(place.north, None), place.check_in(place.north).runs
    for _ in range(3):
        submissions.fetch(runs)
    place.hub.stop()
    with pytest.raises(HandlerError):
        submissions.fetch(runs)
    place.start_hub()
    assert list(submissions.fetch(place.check_in(place.north).runs).values()) == [sent.for_sites().pack()]


def test_only_a_site_may_lack_weights_and_only_those_of_the_server(sent: Submission) -> None:
    received = Submission.unpack(sent.for_sites().pack(), at_site=True)
    assert (list(received.weights), received.digest) == ([OF_ALL], sent.digest)
    for weights, at_site in ((received.weights, False), ({}, True), (sent.weights | {OF_SERVER: b""}, True)):
        with pytest.raises(ValueError, match="the weights differ from the submitted ones"):
            Submission.unpack(replace(sent, weights=weights).pack(), at_site=at_site)


@pytest.mark.parametrize(("kept_bytes", "check_ins"), [(None, 1), (100, 4)])
def test_a_restarted_site_keeps_its_part_and_downloads_only_a_damaged_submission(
    place: Place, sent: Submission, kept_bytes: int | None, check_ins: int
) -> None:
    begin(place)
    (run,) = place.check_in(place.north).runs
    folder = place.folder / "parts" / run.token
    folder.mkdir(parents=True)
    (folder / "submission").write_bytes(sent.for_sites().pack()[:kept_bytes])
    supervisor = Mock(paused=str, activities=dict, sending=dict, crashes={})
    record = Mock(folder=place.folder, **{"verdict.return_value": ""})
    device = Device(lambda: DeviceSettings(name="north"), supervisor, record=record)
    device.call = place.north.call
    for _ in range(check_ins):
        device._check_in()
    supervisor.want.assert_called_once_with([(run, sent.for_sites().pack())])
