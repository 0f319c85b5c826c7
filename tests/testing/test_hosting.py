"""`hosted`: one role in the real runtime, with its members and elements."""

from __future__ import annotations

import asyncio
import logging
import random
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from subprocess import check_output

import pytest

import roleml.essentials as rml
from roleml.core.actor.failures import MOST_FAILURES
from roleml.core.role.channels import attribute
from roleml.shared.deadline import Deadline
from roleml.testing import HostedRole, hosted, private_actors
from tests.actors import DEADLINE_S, wait_until


class Counter(rml.Role):
    counted = rml.Event()
    store = rml.Element(list, optional=True)
    new_store = rml.Factory(list, optional=True)

    @rml.Service(expand=True)
    def count(self, caller, up_to):
        numbers = []
        for number in range(up_to):
            numbers.append(number)
            self.counted.emit({"number": number}, {"numbers": numbers})

    @rml.Service(expand=True)
    def look(self, caller):
        return self.store(), self.new_store() is self.new_store()

    @rml.Service(expand=True)
    def members(self, caller, name):
        return list(map(str, self.ctx.members(name)))

    @rml.Task(expand=True)
    def divide(self, caller, by):
        return 6 // by


class Runs(rml.Role, rml.Runnable):
    booked = rml.Event()

    def __init__(self, work):
        self.work = work

    def run(self):
        self.work(self)


class Auditor(rml.Role):
    @rml.EventHandler("bank", "booked", expand=True)
    def check(self, bank, balance):
        if balance < 0:
            raise ValueError(f"overdrawn by {-balance}")


def fail(*_):
    raise KeyError("broken")


def notes_of(caught):
    return "\n".join(caught.value.__notes__)


def test_events_are_copies_in_order_since_the_start():
    with hosted(Counter()) as counter:
        assert counter.events("counted", count=0) == []
        counter.call("count", {"up_to": 200})
        events = counter.events("counted", count=0)
    assert [each.args["number"] for each in events] == list(range(200))
    assert events[1].payloads == {"numbers": [0, 1]}


def test_a_count_of_zero_waits_for_the_events_that_are_still_on_their_way(monkeypatch):
    test_waits = threading.Event()
    receive, raise_failures = HostedRole._receive, private_actors.PrivateActors.raise_failures

    def receive_late(*arguments):
        test_waits.wait(DEADLINE_S)
        receive(*arguments)

    monkeypatch.setattr(HostedRole, "_receive", receive_late)
    with hosted(Counter()) as counter:
        counter.call("count", {"up_to": 3})
        # Each wait looks for failures before it blocks.
        counter._actors.raise_failures = lambda: (test_waits.set(), raise_failures(counter._actors))
        events = counter.events("counted", count=0)
        test_waits.set()
    assert [each.args["number"] for each in events] == [0, 1, 2]


def test_the_first_event_of_run_is_not_lost():
    with hosted(Runs(lambda role: role.booked.emit({"balance": 1}))) as bank:
        assert bank.events("booked") == [rml.Message({"balance": 1}, {})]


def test_missing_events_are_errors():
    with hosted(Counter()) as counter:
        counter.call("count", {"up_to": 1})
        counter.events("counted", timeout_s=None)
        with pytest.raises(TimeoutError, match="hosted/counter has emitted 1 of 2 events on 'counted'"):
            counter.events("counted", count=2, timeout_s=0)
        with pytest.raises(rml.ChannelNotFoundError, match="did you mean 'counted'"):
            counter.events("countd")
        with pytest.raises(TypeError, match="not Runnable"):
            counter.wait_for_run()


def test_elements_are_the_given_objects_and_factories_construct():
    store = [1]
    with hosted(Counter(), elements={"store": store, "new_store": list}) as counter:
        assert counter.role.store() is store
        assert counter.call("look") == ([1], False)


def test_each_member_has_one_actor():
    first, second = Counter(), Counter()
    with hosted(Counter(), members={"peer": [first, second], "best one": [second], "none": []}) as counter:
        listed = [counter.call("members", {"name": name}) for name in ("peer", "best one", "none")]
        assert listed == [["peer1/peer", "peer2/peer"], ["peer2/peer"], []]
        assert list(first.ctx.members("counter")) == [counter.role.id]
        with pytest.raises(rml.CallerError, match="that lists any roles; available"):
            counter.role.call("none", "look")


@pytest.mark.parametrize("repetition", range(10))
def test_the_failure_of_an_event_handler_is_raised_at_the_end(repetition):
    bank = Runs(lambda role: [role.booked.emit({"balance": each}) for each in (1, -1, -1)])
    with (
        pytest.raises(ValueError, match="overdrawn by 1") as caught,
        hosted(Auditor(), members={"bank": [bank]}),
    ):
        pass
    assert "hosted/auditor.check failed on bank1/bank.booked" in notes_of(caught)
    assert "(2 times)" in notes_of(caught)


def test_a_member_hears_the_role_under_its_name_and_may_fail():
    bank = Runs(lambda role: role.booked.emit({"balance": -2}))
    with pytest.raises(ValueError, match="by 2"), hosted(bank, name="bank", members={"audit": [Auditor()]}):
        pass


def test_the_failure_of_a_member_handler_is_raised():
    class Greeter(rml.Role):
        @rml.MemberHandler("guest")
        def greet(self, member, change):
            pytest.fail("no guests")

    with (
        pytest.raises(pytest.fail.Exception, match="no guests"),
        hosted(Greeter(), members={"guest": [Counter()]}),
    ):
        pass


def test_the_members_have_joined_when_the_block_begins():
    class Greeter(rml.Role):
        @rml.MemberHandler("guest", "joined")
        def greet(self, member, change):
            greeted.append(self.call(member, "members", {"name": "greeter"}))

    greeted = []
    with hosted(Greeter(), members={"guest": [Counter(), Counter()]}):
        assert greeted == [["hosted/greeter"]] * 2


def test_a_task_that_waits_for_its_turn_at_the_end_still_runs():
    class Slow(rml.Role):
        @rml.Task(expand=True, concurrency=1)
        def divide(self, caller, by):
            time.sleep(0.05)
            return 6 // by

    with pytest.raises(rml.HandlerError, match="ZeroDivisionError"), hosted(Slow()) as slow:
        list(map(partial(slow.call_task, "divide"), [{"by": 1}, {"by": 2}, {"by": 0}]))


def test_a_member_can_still_call_back_at_the_end():
    class Helper(rml.Role):
        @rml.Task(expand=True)
        def help(self, caller):
            time.sleep(0.05)
            self.call(caller, "count", {"up_to": "three"})

    with (
        pytest.raises(rml.HandlerError, match="TypeError"),
        hosted(Counter(), members={"helper": [Helper()]}) as counter,
    ):
        counter.role.call_task("helper", "help")


def test_an_endless_task_is_cancelled(monkeypatch, caplog):
    class Poller(rml.Role):
        @rml.Task(expand=True)
        def poll(self, caller):
            while True:
                rml.check_cancelled()
                time.sleep(0.01)

    monkeypatch.setattr(private_actors, "GRACE_S", 0.1)
    monkeypatch.setattr(private_actors, "_BRIEF_S", DEADLINE_S)
    with hosted(Poller()) as poller:
        task = poller.call_task("poll")
    assert isinstance(task.exception(), rml.TaskCancelledError)
    (warning,) = [each for each in caplog.records if each.levelno >= logging.WARNING]
    assert "it has waited 0.1 s for the task hosted/poller.poll" in warning.getMessage()


def test_a_task_may_end_after_the_stop(monkeypatch):
    class Poller(Runs):
        def stop(self):
            stopped.set()

        @rml.Task(expand=True)
        def poll(self, caller):
            while True:
                rml.check_cancelled()
                time.sleep(0.01)

    monkeypatch.setattr(private_actors, "_BRIEF_S", 0.1)
    monkeypatch.setattr(private_actors, "STOP_TIMEOUT_S", 0.1)
    stopped = threading.Event()
    with hosted(Poller(lambda _: stopped.wait())) as poller:
        poller.call_task("poll")


@pytest.mark.parametrize("kind", ["task", "event handler"])
def test_work_that_fails_after_the_stop_fails_the_block(monkeypatch, kind):
    class Late(rml.Role):
        rung = rml.Event()

        @rml.Task(expand=True)
        def work(self, caller):
            has_begun.set()
            has_stopped.wait(DEADLINE_S)
            raise ValueError("late")

        @rml.EventHandler("peer", "rung", expand=True)
        def on_rung(self, source):
            self.work(source)

    def await_end(actors, _):
        has_stopped.set()
        original(actors, Deadline(DEADLINE_S))

    has_begun, has_stopped, peer = threading.Event(), threading.Event(), Late()
    original = private_actors.PrivateActors._await_end
    monkeypatch.setattr(private_actors.PrivateActors, "_await_end", await_end)
    monkeypatch.setattr(private_actors, "GRACE_S", 0.1)
    monkeypatch.setattr(private_actors, "_BRIEF_S", 0.1)

    def leave_unfinished():
        with hosted(Late(), members={"peer": [peer]}) as late:
            if kind == "task":
                late.call_task("work")
            else:
                peer.rung.emit()
            assert has_begun.wait(DEADLINE_S)

    with pytest.raises(rml.HandlerError if kind == "task" else ValueError, match="late"):
        leave_unfinished()


def test_a_role_that_hides_its_id_can_be_hosted():
    class Register(rml.Role):
        base = rml.Element(dict)

        @rml.Service(expand=True)
        def id(self, caller):
            return 7

    with hosted(Register(), elements={"base": {}}) as register:
        assert register.call("id") == 7


@pytest.mark.parametrize("stuck", ["a handler", "run()"])
def test_work_that_outlasts_the_stop_fails_the_block(monkeypatch, stuck):
    class Stuck(Runs):
        @rml.Task(expand=True)
        def wait(self, caller):
            released.wait()

    monkeypatch.setattr(private_actors, "GRACE_S", 0.2)
    monkeypatch.setattr(private_actors, "_BRIEF_S", 0.1)
    released = threading.Event()
    role = Stuck(lambda role: released.wait() if stuck == "run()" else role.call_task(role.id, "wait"))
    try:
        with pytest.raises(TimeoutError) as caught, hosted(role):
            pass
    finally:
        released.set()
    assert f"after the stop: {stuck} of hosted/stuck;" in str(caught.value)


@pytest.mark.parametrize(
    ("declare", "error"),
    [
        (rml.EventHandler("bank", "boked"), rml.ChannelNotFoundError),
        (rml.EventHandler("bank", "booked", extra_filter=fail), KeyError),
        (rml.EventHandler("bank", "booked", conditions={"balance": attribute("limit")}), AttributeError),
    ],
)
def test_a_handler_that_cannot_subscribe_fails_the_block(declare, error):
    role = type("Deaf", (rml.Role,), {"check": declare(lambda *_: None)})()
    with pytest.raises(error) as caught, hosted(role, members={"bank": [Runs(lambda _: None)]}):
        pass
    assert "hosted/deaf.check failed on its subscription to" in notes_of(caught)


async def stop_later(_): ...


@pytest.mark.parametrize(("stop", "error"), [(fail, KeyError), (stop_later, TypeError)])
def test_the_failure_of_stop_is_raised(stop, error):
    class Endless(Runs):
        def stop(self):
            stopped.set()
            return stop(self)

    stopped = threading.Event()
    with pytest.raises(error) as caught, hosted(Endless(lambda _: stopped.wait())):
        pass
    assert "hosted/endless.stop() failed" in notes_of(caught)


@pytest.mark.parametrize("error", [KeyError("broken"), asyncio.CancelledError(), SystemExit(3)], ids=repr)
def test_the_failure_of_run_is_raised(error):
    def work(_):
        raise error

    with pytest.raises(type(error)) as caught, hosted(Runs(work)):
        pass
    assert caught.value is error


def test_a_wait_raises_a_failure_immediately_and_only_once():
    with hosted(Runs(fail)) as role, pytest.raises(KeyError, match="broken"):
        role.events("booked", timeout_s=DEADLINE_S)


def test_only_an_unread_task_fails_the_block():
    with hosted(Counter()) as counter:
        assert isinstance(counter.call_task("divide", {"by": 0}).exception(), rml.HandlerError)
        counter.call_task("divide", {"by": 1})
    with pytest.raises(rml.HandlerError, match="ZeroDivisionError"), hosted(Counter()) as counter:
        kept = counter.call_task("divide", {"by": 0})
    assert "divide" in repr(kept)


def test_a_task_that_fails_at_the_end_is_noticed_after_any_number_of_failures_that_were_read(monkeypatch):
    class FailsWhenCancelled(Counter):
        @rml.Task(expand=True)
        def poll(self, caller):
            polling.set()
            with suppress(rml.TaskCancelledError):
                wait_until(rml.check_cancelled)
            raise KeyError("late")

    polling = threading.Event()
    monkeypatch.setattr(private_actors, "GRACE_S", 0.1)
    monkeypatch.setattr(private_actors, "_BRIEF_S", DEADLINE_S)
    with pytest.raises(rml.HandlerError, match="late"), hosted(FailsWhenCancelled()) as role:  # noqa: PT012
        for _ in range(MOST_FAILURES + 1):
            assert role.call_task("divide", {"by": 0}).exception(DEADLINE_S)
        role.call_task("poll")
        assert polling.wait(DEADLINE_S)


def test_an_error_of_the_block_stays_and_names_other_failures():
    with pytest.raises(ZeroDivisionError) as caught, hosted(Runs(fail)) as role:  # noqa: PT012
        wait_until(lambda: not role.role.base.report()["roles"]["runs"]["run"]["running"])
        raise ZeroDivisionError
    assert notes_of(caught) == "run() of hosted/runs failed: KeyError: 'broken'"


def test_everything_stops_and_the_process_is_as_before():
    class Endless(rml.Role, rml.Runnable):
        def __init__(self):
            self.began, self.stopped = threading.Event(), threading.Event()

        def run(self):
            self.thread = threading.current_thread()
            self.began.set()
            self.stopped.wait()

        def stop(self):
            self.stopped.set()

    roles, before = [Endless(), Endless()], (random.getstate(), list(sys.path))
    with hosted(roles[0], members={"other": roles[1:]}), hosted(Counter()):
        assert all(role.began.wait(DEADLINE_S) for role in roles)
    assert not any(role.thread.is_alive() or role.base.is_connected() for role in roles)
    assert (random.getstate(), sys.path) == before


@pytest.mark.parametrize(
    ("role", "options", "error", "text"),
    [
        (Counter, {}, TypeError, r"pass an instance, as in Counter\(\)"),
        (Counter(), {"members": {"peer": Counter()}}, TypeError, "must be a list of roles"),
        (Counter(), {"members": [Counter()]}, TypeError, "must map relationships to lists"),
        (Counter(), {"members": {"peer": ["a/b"]}}, TypeError, "a member of 'peer' must be an instance"),
        (Counter(), {"elements": {"stor": []}}, RuntimeError, "did you mean 'store'"),
        (Counter(), {"elements": {"new_store": []}}, TypeError, "is a Factory"),
        (Counter(), {"name": "a/b"}, ValueError, "role name 'a/b' is not valid"),
    ],
)
def test_wrong_arguments_are_rejected(role, options, error, text):
    with pytest.raises(error, match=text), hosted(role, **options):
        pass


@pytest.mark.cold_starts
@pytest.mark.system
def test_it_needs_no_pytest():
    program = "import sys, roleml.testing; print({'pytest', 'pika', 'numpy'} & set(sys.modules))"
    assert check_output([sys.executable, "-c", program], text=True).strip() == "set()"


def test_cancelling_does_not_hide_an_earlier_failure():
    with pytest.raises(rml.HandlerError, match="ZeroDivisionError"), hosted(Counter()) as counter:  # noqa: PT012
        task = counter.call_task("divide", {"by": 0})
        wait_until(lambda: "done" in repr(task))
        assert not task.cancel()
