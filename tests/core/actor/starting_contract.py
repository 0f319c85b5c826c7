"""First events, missed events and waits for members, which are the same on each broker."""

from __future__ import annotations

import logging
import threading
from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import roleml.essentials as rml
from roleml.core.actor import event_sources, event_subscribers, starting, subscriptions
from roleml.messaging.envelope import Kind
from roleml.shared.clock import shared_clock
from roleml.shared.executors import waiting
from tests.actors import DEADLINE_S, Emitter, Gate, Probe, at, in_thread, wait_until

FOLLOWS = {"source": ["S/source"]}


class Eager(Emitter, rml.Runnable):
    def run(self):
        for number in range(3):
            self.news.emit({"n": number})


class Listener(Probe):
    @rml.EventHandler("source", "news", one_at_a_time=True)
    def on_news(self, source, args, payloads):
        self.note(source, args, payloads)

    @rml.MemberHandler("source", "back")
    def on_back(self, member, change):
        self.note(member, {"n": change}, {})

    def numbers(self, count):
        return [self.next_args()["n"] for _ in range(count)]


class Choosy(Listener):
    @rml.EventHandler("source", "news", conditions={"n": 1})
    def on_news(self, source, args, payloads):
        self.note(source, args, payloads)


class Forgiving(Listener):
    tolerates_missed_events = True


class Doubler(rml.Role):
    @rml.Task(expand=True)
    def double(self, caller, number):
        return 2 * number


class Asker(rml.Role, rml.Runnable):
    def __init__(self):
        super().__init__()
        self.outcome = Future()

    def run(self):
        try:
            self.outcome.set_result(self.call_task("source", "double", {"number": 4}).result())
        except (rml.HandlerError, rml.CallerError) as error:
            self.outcome.set_exception(error)


def warnings_in(caplog):
    ours = (each for each in caplog.records if each.name in ("roleml.managers.event", "roleml.actor"))
    return [each.getMessage() for each in ours if each.levelno >= logging.WARNING]


def emit(source, *numbers):
    for number in numbers:
        source.news.emit({"n": number})


def listen(actors, cls=Listener, **options):
    role = cls()
    actor = actors.start("L", {"listener": role}, relationships=FOLLOWS, **options)
    # Only a member that is known to be absent comes "back".
    wait_until(lambda: all(each.known.is_set() for each in actor._parts.members._members.values()))
    return role


def start_source(actors, **options):
    return actors.start("S", {"source": Emitter()}, **options).roles["source"]


class StartingContract:
    def test_each_start_of_a_source_brings_all_events_after_the_change_back(self, actors, caplog):
        listener = listen(actors)
        for _ in range(4):
            with actors.start("S", {"source": Eager()}):
                assert listener.numbers(4) == ["back", 0, 1, 2]
        assert warnings_in(caplog) == []

    def test_a_role_that_is_added_later_brings_its_first_events(self, actors):
        host = actors.start("S", {"other": Emitter()})
        emit(host.roles["other"], 7)
        listener = listen(actors, Choosy)
        host.add_role("source", Eager())
        host.start_role("source")
        assert listener.numbers(2) == ["back", 1]

    def test_an_event_that_nobody_has_asked_for_is_not_sent(self, actors, caplog):
        listener = listen(actors)
        source = start_source(actors)
        source.other_news.emit({"cannot travel": threading.Lock()})
        emit(source, 5)
        assert listener.numbers(2) == ["back", 5]
        assert warnings_in(caplog) == []

    def test_a_source_goes_on_without_a_follower_that_does_not_answer(self, actors, caplog, monkeypatch):
        monkeypatch.setattr(event_sources, "ROLL_CALL_S", 0.05)
        actors.start("L")._mailbox.transport.follow(at("S/source"), "news", 0)
        emit(start_source(actors), 1, 2)
        (warning,) = warnings_in(caplog)
        assert "follows S/source.news has not subscribed" in warning

    @pytest.mark.parametrize("how", ["stop", "stop its role"])
    def test_a_source_does_not_wait_for_a_follower_that_has_ended(self, actors, caplog, how):
        follower = listen(actors).base
        follower.stop() if how == "stop" else follower.stop_role("listener")
        emit(start_source(actors), 1)
        assert warnings_in(caplog) == []

    @pytest.mark.parametrize("number", [0, 4])
    def test_a_restarted_subscriber_is_told_what_it_has_missed(self, actors, caplog, number):
        source = start_source(actors)
        emit(source, 0)  # before its first start
        listener = listen(actors)
        emit(source, 1, 2)
        assert listener.numbers(2) == [1, 2]
        listener.base.stop()
        emit(source, *range(number))
        report = listen(actors).base.report()
        expected = ["L/listener has missed 4 events of S/source.news"] if number else []
        assert [text.partition(";")[0] for text in warnings_in(caplog)] == expected
        assert sum(each["number"] for each in report.get("missed_events", ())) == number

    def test_the_answer_to_a_repeated_request_also_tells_what_was_missed(self, actors, caplog, monkeypatch):
        request = event_subscribers.Events._request

        def read_only_second_answer(*args):
            request(*args)
            return request(*args)

        source = start_source(actors)
        listen(actors).base.stop()
        emit(source, 1, 2, 3)
        monkeypatch.setattr(event_subscribers.Events, "_request", read_only_second_answer)
        listen(actors)
        wait_until(lambda: warnings_in(caplog))
        (warning,) = warnings_in(caplog)
        assert warning.startswith("L/listener has missed 3 events of S/source.news")

    @pytest.mark.parametrize("number", [0, 4])
    def test_each_role_of_a_restarted_subscriber_is_told(self, actors, caplog, number):
        def start_listeners():
            roles = {"first": Forgiving(), "second": Listener(), "third": Listener()}
            return actors.start("L", roles, relationships=FOLLOWS)

        source = start_source(actors)
        emit(source, 0)  # before their first start
        start_listeners().stop()
        wait_until(lambda: not source.base.has_subscribers("source", "news"))
        wait_until(lambda: not source.base._mailbox.server._unanswered)  # their leave has the exact position
        emit(source, *range(number))
        restarted = start_listeners()
        restarted.add_role("new", Listener())
        restarted.start_role("new")
        expected = [f"L/{role} has missed 4 events of S/source.news" for role in ("second", "third")]
        assert [text.partition(";")[0] for text in warnings_in(caplog)] == (expected if number else [])

    @pytest.mark.parametrize(("number", "words"), [(0, "may have missed events"), (3, "at least 3 events")])
    def test_after_a_crash_the_number_is_a_lower_bound(self, actors, caplog, number, words):
        source = start_source(actors)
        listener = listen(actors)
        emit(source, 1)
        listener.base.kill()
        wait_until(lambda: not source.base.has_subscribers("source", "news"))
        emit(source, *range(number))
        listen(actors)
        (warning,) = warnings_in(caplog)
        assert f"{words} of S/source.news" in warning

    @pytest.mark.parametrize("how", ["stop", "kill"])
    def test_a_clock_that_steps_back_does_not_hide_missed_events(self, actors, caplog, monkeypatch, how):
        source = start_source(actors)
        getattr(listen(actors).base, how)()
        wait_until(lambda: not source.base.has_subscribers("source", "news"))
        emit(source, 1, 2)
        monkeypatch.setattr(subscriptions, "time", SimpleNamespace(time_ns=lambda: 1))
        listener = listen(actors)
        (warning,) = warnings_in(caplog)
        assert "2 events of S/source.news" in warning
        emit(source, 3)
        assert listener.numbers(1) == [3]

    @pytest.mark.parametrize("was_watched", [False, True])
    def test_a_subscription_that_is_handled_after_the_end_of_its_sender_ends(self, actors, was_watched):
        source, sender = start_source(actors), ("L", "")
        mailbox, gone = source.base._mailbox, actors.start("L")
        if was_watched:
            mailbox.watch("L")
        gate, was_handled = Gate(), threading.Event()
        source.base._parts.event_sources.on_subscriber = lambda *_: was_handled.set()
        mailbox.executor.submit((sender, source.id), gate.pass_through)
        gone._mailbox.post(Kind.CONTROL, sender, [source.id], "subscribe", ("news", 1))
        wait_until(lambda: mailbox.server._unanswered)
        gone.stop()
        wait_until(lambda: "L" not in mailbox._peers.actors)
        gate.open()
        assert was_handled.wait(DEADLINE_S)
        wait_until(lambda: not source.base.has_subscribers("source", "news"))
        wait_until(lambda: "L" not in mailbox._peers.actors)

    @pytest.mark.parametrize("cls", [Listener, Choosy])
    def test_a_stop_of_a_source_that_loses_no_event_is_quiet(self, actors, caplog, cls):
        source, listener = start_source(actors), listen(actors, cls)
        emit(source, 1, 0)
        source.base.stop()
        emit(start_source(actors), 1)
        expected = [1, 0, "back", 1] if cls is Listener else [1, "back", 1]
        assert listener.numbers(len(expected)) == expected
        assert warnings_in(caplog) == []

    def test_conditions_cause_no_false_alarm(self, actors, caplog, monkeypatch):
        monkeypatch.setattr(event_subscribers, "LEAVE_S", DEADLINE_S)
        source = start_source(actors)
        for _ in range(2):
            listener = listen(actors, Choosy)
            emit(source, 0, 1, 0, 0, 1, 0)
            assert listener.numbers(2) == [1, 1]
            listener.base.stop()
            emit(source, 0, 2)
        assert warnings_in(caplog) == []
        emit(source, 1)
        listen(actors, Choosy)
        assert "missed events of S/source.news" in warnings_in(caplog)[0]

    def test_a_subscription_that_has_ended_with_its_source_is_logged(self, actors, caplog):
        source, probe = start_source(actors), listen(actors, Probe)
        probe.subscribe(source.id, "news", probe.note)
        source.base.stop()
        start_source(actors)
        wait_until(lambda: warnings_in(caplog))
        assert "L/listener gets no events of S/source.news" in warnings_in(caplog)[0]
        assert probe.base.report()["subscriptions"] == []

    def test_events_wait_for_their_turn_and_show_as_a_backlog(self, actors):
        source, probe, gate, adopted = start_source(actors), listen(actors, Probe), Gate(), []

        def adopt(_, args, payloads):
            with waiting():  # this lets an overlapping handler begin at once
                gate.pass_through()
            adopted.append(args["n"])

        probe.subscribe(source.id, "news", adopt, one_at_a_time=True)
        emit(source, *range(6))
        gate.entered()
        wait_until(lambda: probe.base.report().get("events_waiting") == {"listener": 5})
        assert probe.base.report()["roles"]["listener"]["executing"] == 1
        gate.open()
        probe.base.stop_role("listener")
        assert adopted == list(range(6))

    def test_a_task_of_run_waits_for_a_member_that_is_built(self, actors):
        callee = actors.make("S", {"source": Doubler()})
        asker = listen(actors, Asker)
        wait_until(lambda: asker.base.report()["calls"])
        callee.start()
        assert asker.outcome.result(DEADLINE_S) == 8

    def test_the_wait_of_a_first_task_ends(self, actors, monkeypatch):
        monkeypatch.setattr(starting, "FIRST_TASK_S", 0.3)
        actors.make("S")
        assert "wait_for_members_s" in str(listen(actors, Asker).outcome.exception(DEADLINE_S))

    def test_a_first_task_fails_when_its_actor_has_started_without_the_role(self, actors):
        callee = actors.make("S")
        asker = listen(actors, Asker)
        callee.start()
        assert "hosts no role named" in str(asker.outcome.exception(DEADLINE_S))

    def test_only_the_error_for_an_absent_member_names_the_key(self, actors):
        probe = listen(actors, Probe)
        for call in (probe.call_group, probe.call_task_group):
            with pytest.raises(rml.HandlerError, match="give L the key 'wait_for_members_s'"):
                call([at("S/source")], "publish")
        with pytest.raises(rml.HandlerError, match="wait_for_members_s"):
            probe.call("source", "publish")
        with pytest.raises(rml.HandlerError) as error:
            probe.call(at("stranger/source"), "publish")
        assert "wait_for_members_s" not in str(error.value)

    def test_at_the_deadline_an_actor_names_the_missing_members_and_begins(self, actors, caplog, monkeypatch):
        clock = Mock()
        monkeypatch.setattr(starting, "shared_clock", lambda: clock)
        relationships = {"manager": ["M/boss"], "peer": ["P/peer"]}
        actor = actors.make("S", {"source": Eager()}, relationships=relationships)
        actor.wait_for_members(0.2, [at("L/listener")])
        actor.start()
        # The actor's own role is missing too until it has started, so the time runs only from then on.
        wait_until(lambda: "S/source" not in actor.report()["missing_members"])
        shared_clock().after(*clock.after.call_args.args)
        wait_until(lambda: actor.report()["roles"]["source"]["events"]["news"] == 3)
        (warning,) = warnings_in(caplog)
        assert "s for L/listener, P/peer, and is starting without them" in warning

    def test_a_stop_ends_the_wait_for_members_and_leaves_out_run(self, actors):
        asker = Asker()
        actor = actors.make("L", {"asker": asker}, relationships=FOLLOWS)
        actor.wait_for_members(float("inf"))
        actor.start()
        wait_until(lambda: actor.report()["missing_members"] == ["S/source"])
        assert in_thread(actor.stop).result(DEADLINE_S)
        assert not asker.outcome.done()
