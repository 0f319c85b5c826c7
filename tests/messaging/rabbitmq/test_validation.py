from __future__ import annotations

import contextlib
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.messaging.envelope import Answer, Envelope, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import MAX_ADDRESS_BYTES, MalformedError, headers_of
from roleml.messaging.rabbitmq.validation import MAX_MESSAGE_BYTES, Delivery, Reason, RejectedError, Validator

CALL = Envelope(Kind.SERVICE, "1", ("alice", "boss"), ("bob", "worker"), "who")
EVENT = Envelope(Kind.EVENT, "", ("alice", "boss"), ("", ""), "done", 3)
LOST = {"kind": "presence", "actor": "alice", "state": "lost", "boot": "b"}


def died(*queues: str) -> dict[str, Any]:
    deaths = [{"queue": queue, "reason": "expired", "count": 1} for queue in queues]
    return {"x-death": deaths, "x-first-death-queue": queues[0]}


def delivered(envelope: Envelope, user: str | None = "app.alice", **changes: Any) -> Delivery:
    event = envelope.kind is Kind.EVENT
    exchange = topology.event_exchange(envelope.source, envelope.channel) if event else topology.CALL
    key = "" if event else topology.call_key(envelope)
    more = changes.pop("more", {})
    headers = headers_of(envelope) | more
    values = {"exchange": exchange, "key": key, "user": user, "headers": headers, "body_bytes": 10}
    return Delivery(**(values | changes))


def presence(user: str | None = "app.alice", exchange: str = topology.PRESENCE, **changes: Any) -> Delivery:
    headers = LOST | changes
    return Delivery(exchange, f"{headers['actor']}.{headers['state']}", user, headers, 0)


def reason(delivery: Delivery, *, actor: str = "bob", identity: str | None = "app") -> Reason | None:
    try:
        Validator(actor, identity=identity).check(delivery)
    except RejectedError as e:
        return e.reason
    return None


@pytest.mark.parametrize("kind", [kind for kind in Kind if kind is not Kind.EVENT])
@pytest.mark.parametrize("identity", ["app", None])
def test_a_valid_message_passes(kind: Kind, identity: str | None) -> None:
    answer = Answer.VALUE if kind is Kind.RESULT else None
    envelope = Envelope(kind, "1", ("alice", "boss"), ("bob", "worker"), "who", answer=answer)
    assert Validator("bob", identity=identity).check(delivered(envelope)) == envelope


@pytest.mark.parametrize(("more", "expected"), [("", None), ("r", Reason.MALFORMED)])
@pytest.mark.parametrize("letter", ["a", "é"])
def test_the_limit_of_an_address_counts_the_bytes_of_both_names(
    letter: str, more: str, expected: Reason | None
) -> None:
    half = letter * (MAX_ADDRESS_BYTES // 2 // len(letter.encode()))
    call = Envelope(Kind.SERVICE, "1", (half, half + more), ("bob", "worker"), "who")
    assert reason(delivered(call), identity=None) is expected


def test_an_event_passes() -> None:
    assert Validator("bob", identity="app").check(delivered(EVENT)) == EVENT


@pytest.mark.parametrize(
    ("delivery", "expected"),
    [
        (delivered(CALL, None), Reason.ANONYMOUS),
        (delivered(CALL, "app.mallory"), Reason.FORGED),
        (delivered(CALL, "app.bob"), Reason.FORGED),
        (delivered(CALL, "alice"), Reason.FORGED),
        (delivered(CALL, "other.alice"), Reason.FORGED),
        (delivered(CALL, exchange=""), Reason.EXCHANGE),
        (delivered(CALL, exchange=topology.PRESENCE), Reason.EXCHANGE),
        (delivered(CALL, exchange="x.alice.boss.done"), Reason.EXCHANGE),
        (delivered(EVENT, exchange="x.mallory.boss.done"), Reason.EXCHANGE),
        (delivered(EVENT, exchange="x.alice.boss.other"), Reason.EXCHANGE),
        (delivered(EVENT, exchange=topology.CALL), Reason.EXCHANGE),
        (delivered(CALL, key="to.bob.worker.service.other"), Reason.MISDIRECTED),
        (delivered(CALL, key="to.bob.worker.task.who"), Reason.MISDIRECTED),
        (delivered(CALL, more={"to": "carol/worker"}), Reason.MISDIRECTED),
        (delivered(CALL, more=died("q.mallory.trap")), Reason.REDIRECTED),
        (delivered(EVENT, more=died("q.mallory.trap")), Reason.REDIRECTED),
        (delivered(CALL, more={"x-first-death-queue": "q"}), Reason.REDIRECTED),
        (delivered(CALL, more={"kind": "chunk"} | died("q.mallory.trap")), Reason.REDIRECTED),
        (delivered(CALL, more={"kind": "chunk"}, exchange=""), Reason.EXCHANGE),
        (delivered(CALL, "app.mallory", more={"kind": "chunk"}), Reason.FORGED),
        (delivered(CALL, body_bytes=MAX_MESSAGE_BYTES + 1), Reason.TOO_LARGE),
        (delivered(CALL, more={"padding": "x" * 10_000}), Reason.TOO_LARGE),
        (delivered(CALL, more={f"h{i}": 1 for i in range(100)}), Reason.TOO_LARGE),
        (delivered(CALL, headers={}), Reason.MALFORMED),
        (delivered(CALL, more={"kind": "magic"}), Reason.MALFORMED),
        (delivered(CALL, more={"from": 7}), Reason.MALFORMED),
        (delivered(CALL, more={"from": "alice"}), Reason.MALFORMED),
        (delivered(CALL, more={"id": None}), Reason.MALFORMED),
        (delivered(CALL, more={"id": "x" * 256}), Reason.MALFORMED),
        (delivered(CALL, more={"from": "alice/" + "x" * 300}), Reason.MALFORMED),
        (delivered(CALL, more={"to": "bob/" + "\N{SNOWMAN}" * 90}), Reason.MALFORMED),
    ],
)
def test_a_message_is_rejected_for(delivery: Delivery, expected: Reason) -> None:
    assert reason(delivery) is expected


def test_an_error_quotes_only_the_beginning_of_headers() -> None:
    delivery = Delivery(topology.PRESENCE, "k", "app.alice", LOST | {"state": "x" * 100_000}, 0)
    with pytest.raises(RejectedError) as raised:
        Validator("bob", identity="app").check(delivery)
    assert len(str(raised.value)) < 500


def test_many_keys_in_the_cc_header_do_not_count_as_a_large_header() -> None:
    keys = [f"to.client{i}.trainer.task.train" for i in range(200)]
    assert reason(delivered(CALL, more={"CC": keys})) is None


def test_chunks_of_calls_and_events_pass() -> None:
    assert reason(delivered(CALL, more={"kind": "chunk"})) is None
    assert reason(delivered(EVENT, more={"kind": "chunk"})) is None


def test_a_task_that_this_actor_has_requeued_passes() -> None:
    task = Envelope(Kind.TASK, "1", ("alice", "boss"), ("bob", "worker"), "who")
    assert reason(delivered(task, "app.bob")) is None
    assert reason(delivered(task, "carol")) is Reason.FORGED


@pytest.mark.parametrize(
    ("delivery", "expected"),
    [
        (presence(state="ready"), None),
        (presence(**died("q.alice.@wills.1f")), None),
        (presence("app.mallory"), Reason.FORGED),
        (presence(None), Reason.ANONYMOUS),
        (presence("app.mallory", **died("q.alice.@wills.1f")), Reason.FORGED),
        (presence(**died("q.mallory.trap")), Reason.REDIRECTED),
        (presence(**died("q.alice.@wills.1f", "q.mallory.trap")), Reason.REDIRECTED),
        (presence(state="down", **died("q.alice.@wills.1f")), Reason.REDIRECTED),
        (presence(exchange=topology.CALL), Reason.EXCHANGE),
        (presence(actor=7), Reason.MALFORMED),
    ],
)
def test_presence_may_come_from_an_actor_or_its_last_will(
    delivery: Delivery, expected: Reason | None
) -> None:
    assert reason(delivery) is expected


def test_presence_with_the_key_of_another_actor_is_rejected() -> None:
    assert reason(Delivery(topology.PRESENCE, "bob.lost", "app.alice", LOST, 0)) is Reason.MISDIRECTED


def test_without_identity_everything_except_the_user_is_checked() -> None:
    assert reason(delivered(CALL, None), identity=None) is None
    assert reason(delivered(CALL, "guest"), identity=None) is None
    assert reason(delivered(CALL, "guest", key="x"), identity=None) is Reason.MISDIRECTED


def test_a_dead_lettered_request_is_rejected() -> None:
    """The policies of ``brokers/`` keep such requests for the operator. Actors must not handle them."""
    more = died("q.alice.worker.services")
    assert reason(delivered(CALL, exchange="rml.bounce", more=more)) is Reason.EXCHANGE


def test_rejections_are_counted_and_reported_once_for_each_reason_and_user() -> None:
    validator = Validator("bob", identity="app")
    forged = RejectedError(Reason.FORGED, "")
    assert [validator.reject(forged, "mallory") for _ in range(3)] == [True, False, False]
    assert validator.reject(forged, "eve")
    assert validator.reject(DecodeError("x"), "mallory")
    assert validator.reject(MalformedError("x"), None)
    assert validator.rejected == {Reason.FORGED: 4, Reason.DAMAGED: 1, Reason.MALFORMED: 1}


def test_a_flood_of_users_does_not_fill_the_memory() -> None:
    validator = Validator("bob", identity="app")
    reported = sum(validator.reject(DecodeError("x"), f"user{i}") for i in range(5000))
    assert reported == len(validator._reported) == 1000
    assert validator.rejected[Reason.DAMAGED] == 5000


junk = st.recursive(
    st.none() | st.integers() | st.text(max_size=5) | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=4,
)


@given(
    st.dictionaries(
        st.sampled_from(["kind", "id", "from", "to", "channel", "sequence", "answer", "actor", "state",
                         "x-death", "x-first-death-queue", "CC", "seal"]) | st.text(max_size=3),
        junk | st.sampled_from(["service", "event", "presence", "chunk", "alice/boss", "bob/worker"]),
    ),
    st.sampled_from([topology.CALL, topology.PRESENCE, "rml.bounce", "", "x.alice.boss.done"]),
    st.none() | st.sampled_from(["app.alice", "app.bob"]),
)  # fmt: skip
def test_invalid_headers_raise_only_a_rejection(
    headers: dict[str, Any], exchange: str, user: str | None
) -> None:
    with contextlib.suppress(RejectedError):
        Validator("bob", identity="app").check(Delivery(exchange, "k", user, headers, 0))


@pytest.mark.parametrize("identity", ["app", None])
@pytest.mark.parametrize("header", ["from", "to", "channel", "id"])
def test_a_header_cannot_forge_a_line_of_the_log(header: str, identity: str | None) -> None:
    forged = delivered(CALL, more={header: "eve\nERROR | the model is lost/boss"})
    with pytest.raises(RejectedError) as rejected:
        Validator("bob", identity=identity).check(forged)
    assert "\n" not in str(rejected.value)
