"""``LatestValue(..., changes=True)`` on the embedded broker."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

import roleml.essentials as rml
from roleml.core.actor import kept_payloads
from roleml.messaging.codec import register_dataclass
from roleml.messaging.exceptions import DecodeError
from tests.actors import DEADLINE_S
from tests.core.actor.changes_contract import (
    ChangesContract,
    WithChanges,
    random_weights,
    start_adopter,
    start_learner,
)
from tests.core.actor.member_states_contract import MemberStatesContract
from tests.core.actor.senders_contract import LatestValueContract


class TestChanges(ChangesContract):
    pass


class TestLatestValue(WithChanges, LatestValueContract):
    pass


class TestMemberStates(WithChanges, MemberStatesContract):
    pass


def test_the_option_is_true_or_false():
    with pytest.raises(TypeError, match="write True or False"):
        rml.LatestValue("worker", "adopt", changes="small")


@pytest.mark.parametrize(
    ("allow_pickle", "text"), [(False, "allow_pickle"), (True, "cannot send the changes of a pickle")]
)
def test_a_value_that_needs_a_pickle_is_rejected_and_the_last_one_stays(actors, allow_pickle, text):
    learner = start_learner(actors, "a", allow_pickle=allow_pickle)
    learner.deliver(random_weights(1000))
    with pytest.raises(rml.CallerError, match=text):
        learner.policy.publish({"version": 1}, {"weights": range(3)})
    worker = start_adopter(actors, "a")
    assert learner.policy.flush(DEADLINE_S)
    assert learner.is_exact_at(worker)


def test_a_value_that_its_member_cannot_read_fails_and_later_ones_are_still_changes(actors, caplog):
    @register_dataclass
    @dataclass
    class Unreadable:
        def __post_init__(self):
            raise ValueError("this does not fit")

    start_adopter(actors, "a")
    learner, weights = start_learner(actors, "a"), random_weights(1_000_000)
    learner.policy.publish({"version": object.__new__(Unreadable)})
    assert not learner.policy.flush(DEADLINE_S)
    assert "this does not fit" in caplog.text
    learner.deliver(weights)
    assert learner.deliver(weights) < weights.nbytes / 100


@pytest.mark.parametrize(
    "error", [DecodeError("x is not registered here"), ValueError(kept_payloads.NOT_KEPT)]
)
def test_the_error_of_a_handler_is_never_taken_for_a_refusal(actors, error):
    calls = []

    class Failing(rml.Role):
        @rml.Task(concurrency=1)
        def adopt(self, _, args, payloads):
            calls.append(args)
            raise error

    actors.start("a", {"worker": Failing()})
    learner = start_learner(actors, "a")
    learner.publish({})
    assert not learner.policy.flush(DEADLINE_S)
    assert calls == [{"version": 0}]


def test_a_member_forgets_the_publisher_that_has_been_silent_for_longest(actors, monkeypatch):
    monkeypatch.setattr(kept_payloads, "MOST_SLOTS", 2)
    start_adopter(actors, "a")
    learners = {name: (start_learner(actors, "a", name=name), random_weights(100_000)) for name in "xyz"}
    costs = [learner.deliver(weights) for learner, weights in map(learners.get, "xyxzxy")]
    assert [cost > 100_000 for cost in costs] == [True, True, False, True, False, True]
