"""At a hub, both the recorder's thread and the run's own ask one actor for the reports of the others."""

from __future__ import annotations

from unittest.mock import Mock

from roleml.core.actor.reports import Inquiry
from roleml.messaging.exceptions import MessagingError


def test_two_callers_get_the_answer_to_one_request() -> None:
    offline = MessagingError("offline")
    requests = {name: Mock(value=Mock(side_effect=offline)) for name in ("north", "south")}
    inquiry = Inquiry("recorder", Mock(post=lambda _, __, to, *___: [requests[name] for name, _ in to]))
    requests["north"].wait = lambda _: inquiry.ask(["south"]) == {"south": offline}  # the second caller
    assert inquiry.ask(["north", "south"]) == {"north": offline, "south": offline}
