"""The contract of ``Transport`` as tests, which every transport passes.

A test module subclasses :class:`TransportContract`, and adds a fixture ``url`` with a broker of its own. The
numbers in the test names are those of the promises in the docstring of ``Transport``.
"""

from __future__ import annotations

import queue
import random
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest

from roleml.messaging.codec import Codec
from roleml.messaging.codec.frame import Body
from roleml.messaging.envelope import Answer, Envelope, Failure, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.filters import filter_of, passes, stamps_of
from roleml.messaging.transport import MAX_CRASHES, Absence, Presence, Transport, open_transport
from tests.actors import DEADLINE_S, wait_until

codec = Codec()


class Inbox:
    """A receiver that records everything, with a queue for each kind of message."""

    def __init__(self) -> None:
        self.delivered: queue.Queue[tuple[Envelope, Body]] = queue.Queue()
        self.back: queue.Queue[tuple[Envelope, Absence]] = queue.Queue()
        self.stored: queue.Queue[Envelope] = queue.Queue()
        self.news: queue.Queue[tuple[str, Presence]] = queue.Queue()
        self.ends: queue.Queue[tuple[str, str, bool]] = queue.Queue()

    def deliver(self, envelope: Envelope, body: Body) -> None:
        self.delivered.put((envelope, body))

    def returned(self, envelope: Envelope, absence: Absence) -> None:
        self.back.put((envelope, absence))

    def kept(self, envelope: Envelope) -> None:
        self.stored.put(envelope)

    def presence(self, actor: str, state: Presence) -> None:
        self.news.put((actor, state))

    def ended(self, actor: str, incarnation: str, *, is_complete: bool) -> None:
        self.ends.put((actor, incarnation, is_complete))

    def next(self) -> tuple[Envelope, Any]:
        envelope, body = self.delivered.get(timeout=DEADLINE_S)
        return envelope, codec.decode(body)


class Peer:
    """A connected actor."""

    def __init__(self, name: str, url: str, forgiven: Iterable[tuple[str, str]] = ()) -> None:
        self.name = name
        self.inbox = Inbox()
        self.transport: Transport = open_transport(url, name)
        self.transport.forgive(forgiven)
        self.transport.start(self.inbox)
        self.transport.bind("me", [], [])

    def send(self, *targets: str, content: Any = None, kind: Kind = Kind.CONTROL, id: str = "1") -> None:
        """Send a message. A target is ``actor`` or ``actor/endpoint.channel``."""
        self.transport.send([self._envelope(target, kind, id) for target in targets], codec.encode(content))

    def _envelope(self, target: str, kind: Kind, id: str) -> Envelope:
        actor, _, rest = target.partition("/")
        endpoint, _, channel = rest.partition(".")
        answer = Answer.VALUE if kind is Kind.RESULT else None
        return Envelope(kind, id, (self.name, "me"), (actor, endpoint), channel or "x", answer=answer)

    def publish(self, channel: str, content: Any, sequence: int = 1, **args: Any) -> None:
        envelope = Envelope(Kind.EVENT, "", (self.name, "me"), ("", ""), channel, sequence)
        self.transport.publish(envelope, codec.encode(content), stamps_of(args))

    def subscribe(self, source: Peer, channel: str, *wanted: dict[str, Any]) -> None:
        """Offer the channel, and subscribe to it. An event passes if its args include one of ``wanted``."""
        source.transport.offer("me", channel)
        filters = frozenset(filter_of(each.items()) for each in wanted) if wanted else None
        assert self.transport.subscribe((source.name, "me"), channel, filters)

    def flush(self, other: Peer) -> None:
        """Wait until everything has arrived that ``other`` sent to this actor before."""
        other.send(self.name, content="flush")
        while self.inbox.next()[1] != "flush":
            pass


Connect = Callable[..., Peer]

#: args of events; many are equal to each other, some have no stamp
ARGS = [
    None, True, False, 0, 1, 1.0, -0.0, 0.5, -1, 2**62, 2**63, 2**70, float("inf"), float("nan"), "", "a",
    "n:1", "z:", "ä\N{SNOWMAN}", "x" * 256, "x" * 257, [1], (1,), b"a",
]  # fmt: skip
ARG_NAMES = ["loss", "from", "kind", "x-match", "a.loss", "ä", "n" * 100, "n" * 101, " "]


class _Connecting:
    @pytest.fixture
    def connect(self, url: str) -> Iterator[Connect]:
        peers: list[Peer] = []

        def connect(name: str, forgiven: Iterable[tuple[str, str]] = ()) -> Peer:
            peers.append(Peer(name, url, forgiven))
            return peers[-1]

        yield connect
        for peer in peers:
            peer.transport.stop()


class TransportContract(_Connecting):
    def test_1_an_actor_receives_messages_to_its_name(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        a.send("b", content={"n": 1})
        envelope, content = b.inbox.next()
        assert (envelope.kind, envelope.id, envelope.source, envelope.target) == (
            Kind.CONTROL, "1", ("a", "me"), ("b", ""),
        )  # fmt: skip
        assert content == {"n": 1}

    def test_1_an_actor_receives_messages_to_itself(self, connect: Connect) -> None:
        a = connect("a")
        a.send("a", content="me")
        assert a.inbox.next()[1] == "me"

    def test_1_a_second_live_actor_of_the_same_name_is_refused(self, connect: Connect) -> None:
        first, sender = connect("a"), connect("b")
        with pytest.raises(MsgConnectionError, match=r"'a'.*already"):
            connect("a")
        sender.send("a", content="still the first")
        assert first.inbox.next()[1] == "still the first"

    def test_1_a_name_can_be_used_again_after_stop(self, connect: Connect) -> None:
        connect("a").transport.stop()
        successor, sender = connect("a"), connect("b")
        sender.send("a", content="new")
        assert successor.inbox.next()[1] == "new"

    def test_2_one_body_reaches_several_targets(self, connect: Connect) -> None:
        a, others = connect("a"), [connect(name) for name in "bcd"]
        a.send("b", "c", "d", content=list(range(1000)))
        for other in others:
            assert other.inbox.next()[1] == list(range(1000))

    def test_2_send_does_not_wait_for_the_receiver(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        for n in range(100):
            a.send("b", content=n)
        assert [b.inbox.next()[1] for _ in range(100)] == list(range(100))

    def test_2_the_sender_may_modify_its_data_after_send(self, connect: Connect) -> None:
        a, b, c = connect("a"), connect("b"), connect("c")
        data = bytearray(b"before" * 100_000)
        a.send("b", "c", content=data)
        data[:] = b"after!" * 100_000
        for other in (b, c):
            assert bytes(other.inbox.next()[1]) == b"before" * 100_000

    @pytest.mark.parametrize("kind", [Kind.CONTROL, Kind.SERVICE])
    def test_3_an_absent_actor_is_returned(self, connect: Connect, kind: Kind) -> None:
        a = connect("a")
        a.send("nobody", id="42", kind=kind)
        envelope, absence = a.inbox.back.get(timeout=DEADLINE_S)
        assert (envelope.id, envelope.target[0], absence) == ("42", "nobody", Absence.NO_ACTOR)

    def test_3_an_absent_target_does_not_affect_the_others(self, connect: Connect) -> None:
        a, b, c = connect("a"), connect("b"), connect("c")
        a.send("b", "nobody", "c", content="x")
        assert b.inbox.next()[1] == c.inbox.next()[1] == "x"
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].target[0] == "nobody"

    @pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.TASK])
    def test_3_a_request_needs_a_bound_endpoint_and_channel(self, connect: Connect, kind: Kind) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind(
            "role", ["serve"] if kind is Kind.SERVICE else [], ["serve"] if kind is Kind.TASK else []
        )
        b.transport.open("role")
        for target in ("b/role.serve", "b/role.other", "b/stranger.serve"):
            a.send(target, kind=kind, id=target)
        assert b.inbox.next()[0].channel == "serve"
        returned = {a.inbox.back.get(timeout=DEADLINE_S) for _ in range(2)}
        assert {(e.target[1], e.channel, absence) for e, absence in returned} == {
            ("role", "other", Absence.NOT_BOUND),
            ("stranger", "serve", Absence.NOT_BOUND),
        }

    def test_3_a_service_is_not_a_task(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", ["serve"], ["work"])
        a.send("b/role.serve", kind=Kind.TASK)
        assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.NOT_BOUND

    def test_3_binding_again_replaces_and_unbinding_ends(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", ["old"], [])
        b.transport.bind("role", ["new"], [])
        a.send("b/role.old", kind=Kind.SERVICE)
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].channel == "old"
        a.send("b/role.new", kind=Kind.SERVICE)
        assert b.inbox.next()[0].channel == "new"
        b.transport.unbind("role")
        b.transport.unbind("never bound")
        a.send("b/role.new", kind=Kind.SERVICE)
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].channel == "new"

    @pytest.mark.parametrize("kind", [Kind.CONTROL, Kind.ACCEPTED, Kind.RESULT])
    def test_3_other_kinds_need_only_the_actor(self, connect: Connect, kind: Kind) -> None:
        a, b = connect("a"), connect("b")
        a.send("b/unbound.x", kind=kind)
        assert b.inbox.next()[0].kind is kind

    def test_4_messages_of_one_thread_arrive_once_complete_and_in_order(self, connect: Connect) -> None:
        senders, b = [connect(f"a{n}") for n in range(4)], connect("b")

        def send_many(sender: Peer) -> None:
            for n in range(200):
                sender.send("b", content=(sender.name, n, b"x" * (n * 100)))

        threads = [threading.Thread(target=send_many, args=(sender,)) for sender in senders]
        for thread in threads:
            thread.start()
        seen: dict[str, list[int]] = {sender.name: [] for sender in senders}
        for _ in range(4 * 200):
            name, n, data = b.inbox.next()[1]
            assert len(data) == n * 100
            seen[name].append(n)
        assert all(numbers == list(range(200)) for numbers in seen.values())
        for thread in threads:
            thread.join(DEADLINE_S)
        b.flush(senders[0])
        assert b.inbox.delivered.empty()

    @pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.TASK, Kind.CONTROL])
    def test_4_large_and_small_messages_stay_in_order(self, connect: Connect, kind: Kind) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", ["x"], ["x"])
        b.transport.open("role")
        sizes = [10, 6_000_000, 10, 1_500_000, 10, 10]
        for n, size in enumerate(sizes):
            a.send("b/role.x", content=(n, b"x" * size), kind=kind, id=str(n))
        arrived = [b.inbox.next()[1] for _ in sizes]
        assert [(n, len(data)) for n, data in arrived] == list(enumerate(sizes))

    def test_3_a_task_for_an_endpoint_that_will_return_waits_if_the_transport_keeps_tasks(
        self, connect: Connect
    ) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        b.transport.unbind("role", keep_tasks=True)
        a.send("b/role.work", kind=Kind.TASK, id="waits")
        if not b.transport.keeps_tasks:
            assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.NOT_BOUND
            assert a.inbox.stored.empty()
            return
        assert a.inbox.stored.get(timeout=DEADLINE_S).id == "waits"
        b.transport.bind("role", [], ["work"])
        b.flush(a)
        assert b.inbox.delivered.empty()
        b.transport.open("role")
        assert b.inbox.next()[0].id == "waits"
        assert a.inbox.back.empty()

    def test_3_the_sender_is_notified_of_stored_tasks_only(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", ["work"], ["work"])
        b.transport.open("role")
        size = 3 << 20  # which is sent in chunks
        for number, kind in enumerate([Kind.TASK, Kind.SERVICE, Kind.TASK]):
            a.send("b/role.work", kind=kind, id=str(number), content=bytes(size))
        a.send("b/role.other", kind=Kind.TASK, id="unknown")
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].id == "unknown"
        if b.transport.keeps_tasks:
            assert [a.inbox.stored.get(timeout=DEADLINE_S).id for _ in range(2)] == ["0", "2"]
        assert a.inbox.stored.empty()

    def test_3_an_endpoint_that_ends_for_good_keeps_no_tasks(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        b.transport.unbind("role")
        a.send("b/role.work", kind=Kind.TASK)
        assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.NOT_BOUND

    def test_3_an_endpoint_that_had_many_unanswered_tasks_can_be_opened_again(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        for life in range(3):
            b.transport.bind("role", [], ["work"])
            b.transport.open("role")
            ids = [f"{life}-{number}" for number in range(20)]  # more than RabbitMQ sends ahead at first
            for each in ids:
                a.send("b/role.work", kind=Kind.TASK, id=each)
            assert [b.inbox.next()[0].id for _ in ids] == ids
            for each in ids:
                b.transport.send(
                    [Envelope(Kind.RESULT, each, ("b", "role"), ("a", "me"), "work", answer=Answer.VALUE)],
                    codec.encode(None),
                )
            b.transport.unbind("role")

    def test_7_unanswered_tasks_are_redelivered_in_order_if_the_transport_keeps_tasks(
        self, connect: Connect
    ) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        sizes = [0, 3 << 20, 1]
        for n, size in enumerate(sizes):
            a.send("b/role.work", kind=Kind.TASK, id=str(n), content=bytes(size))
        for _ in sizes:
            b.inbox.next()
        b.transport.unbind("role", keep_tasks=True)
        b.transport.stop()
        successor = connect("b")
        successor.transport.bind("role", [], ["work"])
        successor.transport.open("role")
        if successor.transport.keeps_tasks:
            again = [successor.inbox.next() for _ in sizes]
            assert [(envelope.id, len(content)) for envelope, content in again] == [
                (str(n), size) for n, size in enumerate(sizes)
            ]
        a.send("b", content="last")
        assert successor.inbox.next()[1] == "last"

    def test_7_a_task_survives_any_number_of_stops(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        a.send("b/role.work", kind=Kind.TASK, id="patient")
        for _ in range(5 if b.transport.keeps_tasks else 0):
            b.inbox.next()
            b.transport.unbind("role", keep_tasks=True)
            b.transport.stop()
            b = connect("b")
            b.transport.bind("role", [], ["work"])
            b.transport.open("role")
        assert b.inbox.next()[0].id == "patient"
        assert b.transport.stats().redelivered == 0

    def test_4_a_task_without_an_answer_is_redelivered_if_the_transport_keeps_tasks(
        self, connect: Connect
    ) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        a.send("b/role.work", kind=Kind.TASK, id="again")
        b.inbox.next()
        b.transport.stop()
        successor = connect("b")
        successor.transport.bind("role", [], ["work"])
        successor.transport.open("role")
        if successor.transport.keeps_tasks:
            assert successor.inbox.next()[0].id == "again"
            assert successor.transport.stats().redelivered == 1
        else:
            successor.flush(a)
            assert successor.transport.stats().redelivered == 0

    def test_4_a_cancellation_arrives_after_its_task_or_instead_of_it(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        b.transport.open("role")
        for kind in (Kind.TASK, Kind.CANCEL):
            a.send("b/role.work", kind=kind, id="late")
        a.send("b/role.work", kind=Kind.TASK, id="last")
        arrived = []
        while (Kind.TASK, "last") not in arrived:
            arrived.append(b.inbox.next()[0][:2])
        assert arrived[-2:] == [(Kind.CANCEL, "late"), (Kind.TASK, "last")]
        assert arrived[:-2] in ([], [(Kind.TASK, "late")])

    def test_4_a_task_cancelled_while_it_waited_for_its_actor_does_not_arrive(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        size = 3 << 20  # which is sent in chunks
        for kind, name in ((Kind.TASK, "old"), (Kind.TASK, "new"), (Kind.CANCEL, "old"), (Kind.TASK, "last")):
            a.send("b/role.work", kind=kind, id=name, content=None if kind is Kind.CANCEL else bytes(size))
            if kind is Kind.TASK and b.transport.keeps_tasks:  # otherwise, the cancellation stops the upload
                assert a.inbox.stored.get(timeout=DEADLINE_S).id == name
        b.flush(a)
        b.transport.open("role")
        arrived = [b.inbox.next()[0] for _ in range(3 if b.transport.keeps_tasks else 0)]
        assert [envelope.id for envelope in arrived if envelope.kind is Kind.TASK] == (
            ["new", "last"] if b.transport.keeps_tasks else []
        )

    def test_4_publications_arrive_in_order_at_each_subscriber(self, connect: Connect) -> None:
        source, subscribers = connect("a"), [connect("b"), connect("c")]
        for subscriber in subscribers:
            subscriber.subscribe(source, "news")
        for n in range(200):
            source.publish("news", n, n)
        for subscriber in subscribers:
            assert [subscriber.inbox.next()[1] for _ in range(200)] == list(range(200))

    def test_5_a_publication_reaches_each_subscriber_once_and_nobody_else(self, connect: Connect) -> None:
        source, other, b, c, d = (connect(name) for name in "aobcd")
        # Subscribing twice has no effect. A publisher may subscribe to itself.
        for subscriber in (b, b, c, source):
            subscriber.subscribe(source, "news")
        d.subscribe(source, "other-news")
        d.subscribe(other, "news")
        source.publish("news", "hello", 7)
        for subscriber in (b, c, source):
            envelope, content = subscriber.inbox.next()
            assert (envelope.source, envelope.channel, envelope.sequence) == (("a", "me"), "news", 7)
            assert content == "hello"
        for peer in (b, c, d, source):
            peer.flush(source)
            assert peer.inbox.delivered.empty()

    def test_5_an_event_that_passes_no_filter_is_not_delivered(self, connect: Connect) -> None:
        source, b, c = connect("a"), connect("b"), connect("c")
        b.subscribe(source, "news", {"kind": "loss", "round": 2}, {"kind": "end"})
        c.subscribe(source, "news")
        for n, kind in enumerate(["loss", "accuracy", "loss", "loss", "end"]):
            source.publish("news", n, n, kind=kind, round=float(n))
        source.publish("news", 5, 5, kind="other", weights=[1.0])  # a list passes every filter
        assert [b.inbox.next()[1] for _ in range(3)] == [2, 4, 5]
        assert [c.inbox.next()[1] for _ in range(6)] == list(range(6))
        b.flush(source)
        assert b.inbox.delivered.empty()

    def test_5_only_events_that_pass_a_filter_are_delivered(self, connect: Connect) -> None:
        source, b = connect("a"), connect("b")
        chance = random.Random(1)

        def some_args(most: int) -> dict[str, Any]:
            return {name: chance.choice(ARGS) for name in chance.sample(ARG_NAMES, chance.randint(0, most))}

        for number in range(20):
            wanted = [some_args(2) for _ in range(chance.randint(1, 3))]
            events = [some_args(3) for _ in range(20)] + [each | some_args(1) for each in wanted]
            filters = [filter_of(each.items()) for each in wanted]
            expected = [n for n, args in enumerate(events) if passes(stamps_of(args), filters)]
            b.subscribe(source, f"news{number}", *wanted)
            for n, args in enumerate(events):
                source.publish(f"news{number}", n, n, **args)
            assert [b.inbox.next()[1] for _ in expected] == expected
            b.flush(source)
            assert b.inbox.delivered.empty()

    def test_5_subscribing_again_replaces_the_filters_without_a_gap(self, connect: Connect) -> None:
        source, b = connect("a"), connect("b")
        b.subscribe(source, "news", {"kind": "x"})
        b.subscribe(source, "news")
        source.publish("news", 1, kind="y")
        assert b.inbox.next()[1] == 1
        b.subscribe(source, "news", {"kind": "x"}, {"kind": "z"})
        for n, kind in enumerate(["x", "y", "z"], 2):
            source.publish("news", n, kind=kind)
        assert [b.inbox.next()[1] for _ in range(2)] == [2, 4]
        b.transport.unsubscribe(("a", "me"), "news")
        source.publish("news", 5, kind="x")
        b.flush(source)
        assert b.inbox.delivered.empty()

    def test_5_a_large_event_is_filtered_as_a_whole(self, connect: Connect) -> None:
        source, b, c = connect("a"), connect("b"), connect("c")
        b.subscribe(source, "news", {"kind": "x"})
        c.subscribe(source, "news", {"kind": "y"})
        source.publish("news", b"x" * 6_000_000, kind="x")
        assert len(b.inbox.next()[1]) == 6_000_000
        c.flush(source)
        assert c.inbox.delivered.empty()

    def test_5_an_event_without_subscribers_is_not_an_error(self, connect: Connect) -> None:
        source = connect("a")
        source.publish("news", "hello")
        source.flush(source)
        assert source.inbox.back.empty()

    def test_5_a_subscription_may_precede_its_source(self, connect: Connect) -> None:
        b = connect("b")
        begun = b.transport.subscribe(("late", "me"), "news")
        late = connect("late")
        late.transport.offer("me", "news")
        if not begun:
            late.transport.announce(Presence.READY)
            wait_until(lambda: b.transport.subscribe(("late", "me"), "news"))
        late.publish("news", "hello")
        assert b.inbox.next()[1] == "hello"

    def test_5_an_early_subscription_begins_when_its_source_is_ready(self, connect: Connect) -> None:
        b = connect("b")
        b.transport.subscribe(("late", "me"), "news")
        late = connect("late")
        late.transport.offer("me", "news")
        late.transport.announce(Presence.READY)
        wait_until(lambda: late.publish("news", "hello") or not b.inbox.delivered.empty())
        assert b.inbox.next()[1] == "hello"

    def test_5_no_event_arrives_after_unsubscribe(self, connect: Connect) -> None:
        source, b = connect("a"), connect("b")
        b.subscribe(source, "news")
        source.publish("news", 1)
        assert b.inbox.next()[1] == 1
        b.transport.unsubscribe(("a", "me"), "news")
        b.transport.unsubscribe(("a", "me"), "never subscribed")
        source.publish("news", 2)
        b.flush(source)
        assert b.inbox.delivered.empty()

    def test_5_the_publisher_may_modify_its_data_after_publish(self, connect: Connect) -> None:
        source, b = connect("a"), connect("b")
        b.subscribe(source, "news")
        data = bytearray(b"before" * 100_000)
        source.publish("news", data)
        data[:] = b"after!" * 100_000
        assert bytes(b.inbox.next()[1]) == b"before" * 100_000

    def test_6_a_watcher_is_told_about_ready_and_down(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        a.transport.watch("b")
        b.transport.announce(Presence.READY)
        assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.READY)
        b.transport.stop()
        assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.DOWN)

    def test_6_an_actor_can_be_watched_before_it_exists_and_after_it_has_stopped(
        self, connect: Connect
    ) -> None:
        a = connect("a")
        a.transport.watch("b")
        for _ in range(2):
            b = connect("b")
            b.transport.announce(Presence.READY)
            b.transport.stop()
            assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.READY)
            assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.DOWN)

    def test_6_a_former_watcher_is_told_nothing(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        a.transport.watch("b")
        a.transport.unwatch("b")
        a.transport.unwatch("nobody")
        b.transport.announce(Presence.READY)
        a.flush(b)
        assert a.inbox.news.empty()
        a.transport.watch("b")
        b.transport.announce(Presence.READY)
        assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.READY)

    def test_6_an_actor_that_does_not_watch_is_told_nothing(self, connect: Connect) -> None:
        a, b, c = connect("a"), connect("b"), connect("c")
        c.transport.watch("a")
        b.transport.announce(Presence.READY)
        a.flush(c)
        b.transport.stop()
        c.flush(a)
        assert a.inbox.news.empty()
        assert c.inbox.news.empty()

    def test_7_after_stop_nothing_is_delivered_and_messages_are_returned(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        a.subscribe(b, "news")
        a.transport.stop()
        a.transport.stop()
        a.send("b")
        assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.STOPPED
        b.send("a")
        assert b.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.NO_ACTOR
        b.publish("news", 1)
        a.publish("news", 2)
        b.flush(b)
        assert a.inbox.delivered.empty()

    def test_7_after_stop_nothing_waits_for_the_broker(self, connect: Connect) -> None:
        a = connect("a")
        a.transport.stop()  # the last transport of this process
        a.transport.watch("b")
        a.transport.subscribe(("b", "me"), "news")
        a.transport.bind("role", ["x"], ["y"])
        a.transport.open("role")
        a.send("b")
        assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.STOPPED

    def test_7_messages_sent_before_stop_are_delivered(self, connect: Connect) -> None:
        a, b = connect("a"), connect("b")
        for n in range(50):
            a.send("b", content=n)
        a.transport.stop()
        assert [b.inbox.next()[1] for _ in range(50)] == list(range(50))


def _worker(connect: Connect, forgiven: Iterable[tuple[str, str]] = ()) -> Peer:
    """Connect a process of the actor b, whose role takes tasks."""
    b = connect("b", forgiven)
    b.transport.bind("role", ["ask"], ["work"])
    b.transport.open("role")
    return b


def _answer(peer: Peer, task: Envelope) -> None:
    result = Envelope(Kind.RESULT, task.id, task.target, task.source, task.channel, answer=Answer.VALUE)
    peer.transport.send([result], codec.encode(None))


def _send_with_key(peer: Peer, kind: Kind, id: str, key: str) -> None:
    envelope = Envelope(kind, id, (peer.name, "me"), ("b", "role"), "work", key=key)
    peer.transport.send([envelope], codec.encode(None))


def _tasks_until_last(caller: Peer, callee: Peer) -> list[Envelope]:
    """Return the tasks that arrive before one that is sent now."""
    caller.send("b/role.work", kind=Kind.TASK, id="last")
    tasks = []
    while (envelope := callee.inbox.next()[0]).id != "last":
        if envelope.kind is Kind.TASK:
            tasks.append(envelope)
    return tasks


class StoredTasksContract(_Connecting):
    """Further promises of a transport that keeps tasks."""

    def crash(self, peer: Peer) -> None:
        peer.transport.mark_killed()
        peer.transport.stop()

    def test_3_a_task_for_an_absent_actor_is_stored_and_a_service_is_returned(self, connect: Connect) -> None:
        a, b = connect("a"), _worker(connect)
        b.transport.unbind("role", keep_tasks=True)
        b.transport.stop()
        _send_with_key(a, Kind.TASK, "waits", "round 3")
        assert a.inbox.stored.get(timeout=DEADLINE_S).id == "waits"
        a.send("b/role.ask", kind=Kind.SERVICE, id="fails")
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].id == "fails"
        (task,) = _tasks_until_last(a, _worker(connect))
        assert (task.id, task.key, task.source) == ("waits", "round 3", ("a", "me"))

    def test_3_a_task_for_an_actor_that_never_existed_is_returned(self, connect: Connect) -> None:
        a = connect("a")
        a.send("b/role.work", kind=Kind.TASK)
        assert a.inbox.back.get(timeout=DEADLINE_S)[0].kind is Kind.TASK
        assert a.inbox.stored.empty()

    def test_4_unfinished_tasks_run_before_waiting_ones_and_answered_ones_do_not(
        self, connect: Connect
    ) -> None:
        a, b = connect("a"), _worker(connect)
        for name in ("first", "answered", "third"):
            a.send("b/role.work", kind=Kind.TASK, id=name)
        tasks = [b.inbox.next()[0] for _ in range(3)]
        _answer(b, tasks[1])
        assert a.inbox.next()[0].id == "answered"
        self.crash(b)
        a.send("b/role.work", kind=Kind.TASK, id="waiting")
        assert [each.id for each in _tasks_until_last(a, _worker(connect))] == ["first", "third", "waiting"]

    def test_4_a_task_outlives_its_caller_and_ends_with_a_result_for_nobody(self, connect: Connect) -> None:
        a, b = connect("a"), _worker(connect)
        a.send("b/role.work", kind=Kind.TASK, id="orphan")
        b.inbox.next()
        self.crash(a)
        self.crash(b)
        b = _worker(connect)
        task, _ = b.inbox.next()
        assert task.id == "orphan"
        _answer(b, task)
        b.flush(b)
        self.crash(b)
        assert _tasks_until_last(connect("c"), _worker(connect)) == []

    def test_4_a_cancellation_removes_an_interrupted_task_and_the_calls_with_its_key(
        self, connect: Connect
    ) -> None:
        a, b = connect("a"), _worker(connect)
        for name, key in (("cancelled", "one"), ("repeated", "one"), ("other", "two")):
            _send_with_key(a, Kind.TASK, name, key)
            b.inbox.next()
        self.crash(b)
        _send_with_key(a, Kind.CANCEL, "cancelled", "one")
        a.send("b/role.work", kind=Kind.TASK, id="later")
        while a.inbox.stored.get(timeout=DEADLINE_S).id != "later":
            pass
        assert [each.id for each in _tasks_until_last(a, _worker(connect))] == ["other", "later"]
        reply, failure = a.inbox.next()
        assert (reply.id, reply.answer) == ("repeated", Answer.FAILURE)
        assert "cancelled through another call" in Failure.of_parts(failure).text

    def test_4_a_task_is_dead_lettered_after_three_crashes(self, connect: Connect) -> None:
        a, b = connect("a"), _worker(connect)
        a.send("b/role.work", kind=Kind.TASK, id="poison")
        for _ in range(MAX_CRASHES):
            assert b.inbox.next()[0].id == "poison"
            assert a.inbox.delivered.empty()
            self.crash(b)
            b = _worker(connect)
        reply, failure = a.inbox.next()
        assert (reply.id, reply.source, reply.answer) == ("poison", ("b", "role"), Answer.FAILURE)
        assert "dead-lettered: actor b died 3 times" in Failure.of_parts(failure).text
        assert _tasks_until_last(a, b) == []

    def test_4_only_one_of_two_suspects_is_dead_lettered(self, connect: Connect) -> None:
        a, b = connect("a"), _worker(connect)
        for name in ("first", "second"):
            a.send("b/role.work", kind=Kind.TASK, id=name)
        for crashes in range(MAX_CRASHES):
            assert b.inbox.next()[0].id == "first"
            if crashes < MAX_CRASHES - 1:  # later, it may wait for the other suspect
                assert b.inbox.next()[0].id == "second"
            self.crash(b)
            b = _worker(connect)
        assert a.inbox.next()[0].id == "first"
        assert b.inbox.next()[0].id == "second"

    def test_4_a_crash_does_not_count_for_a_forgiven_task(self, connect: Connect) -> None:
        a, b = connect("a"), _worker(connect)
        a.send("b/role.work", kind=Kind.TASK, id="progresses")
        for _ in range(MAX_CRASHES + 1):
            assert b.inbox.next()[0].id == "progresses"
            self.crash(b)
            b = _worker(connect, [("a", "progresses")])
        assert b.inbox.next()[0].id == "progresses"
        assert a.inbox.delivered.empty()

    @pytest.mark.parametrize("is_killed", [False, True])
    def test_6_a_watcher_learns_which_process_has_ended_and_how(
        self, connect: Connect, is_killed: bool
    ) -> None:
        a, b = connect("a"), connect("b")
        a.transport.watch("b")
        b.transport.announce(Presence.READY)
        assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.READY)
        if is_killed:
            b.transport.mark_killed()
        b.transport.stop()
        assert a.inbox.news.get(timeout=DEADLINE_S) == ("b", Presence.DOWN)
        assert a.inbox.ends.get_nowait() == ("b", b.transport.incarnation, not is_killed)
