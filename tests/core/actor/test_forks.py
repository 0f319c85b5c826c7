"""Actors of the embedded broker in a forked child."""

from __future__ import annotations

import fcntl
import logging
import signal
import sys
import threading
from collections.abc import Mapping
from contextlib import ExitStack, contextmanager

import pytest

import roleml.essentials as rml
from roleml.library.script_clients.rendezvous import Rendezvous
from roleml.runs.lock import is_abandoned, locked
from roleml.shared.interruptions import Interruptions, StopSignals
from tests.actors import DEADLINE_S, Probe, in_thread, wait_until
from tests.forking_roles import FORK, Buffer, in_fork

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")]

LOCKS = (type(threading.Lock()), type(threading.RLock()), threading.Condition)


def locks_in(value, seen):
    """Yield each lock that RoleML's objects and containers lead to."""
    if id(value) in seen:
        return
    seen[id(value)] = value
    members = []
    if isinstance(value, LOCKS):
        yield value
    elif isinstance(value, Mapping):
        members = list(value.values())
    elif isinstance(value, tuple | list | set):
        members = list(value)
    elif type(value).__module__.startswith("roleml."):
        members = list(getattr(value, "__dict__", {}).values())
    for member in members:
        yield from locks_in(member, seen)


@contextmanager
def held_by_another_thread(locks):
    are_held, may_release = threading.Event(), threading.Event()

    def hold():
        with ExitStack() as stack:
            for lock in locks:
                if lock.acquire(blocking=False):
                    stack.callback(lock.release)
            are_held.set()
            may_release.wait()

    holding = in_thread(hold)
    are_held.wait()
    try:
        yield
    finally:
        may_release.set()
        holding.result(DEADLINE_S)


def test_a_child_waits_for_no_lock_that_a_thread_of_its_parent_held(actors, tmp_path):
    buffer, probe = Buffer(), Probe()
    both = [actors.start("A", {"buffer": buffer}, checkpoint=tmp_path), actors.start("B", {"probe": probe})]
    probe.subscribe(buffer.id, "news", probe.note)
    buffer.news.emit()
    probe.next()

    def use_everything():
        buffer.logger.warning("a line")
        buffer.news.emit()
        buffer.save_checkpoint()
        probe.unsubscribe(buffer.id, "news")
        task = probe.call_task(buffer.id, "double", {"number": 4})
        results = [buffer.table(), probe.call(buffer.id, "take"), task.result()]
        actors.start("C", {"buffer": Buffer()})
        actors.stop()
        return results

    locks = list(locks_in(both, {}))
    assert len(locks) > 40
    with held_by_another_thread(locks):
        assert in_fork(use_everything) == [{"a": 1}, 1, 8]
    assert buffer.taken == 0
    assert not list(tmp_path.iterdir())


def test_only_the_first_of_several_children_warns_of_a_copy_and_of_its_events(actors, caplog):
    buffer = Buffer()
    actors.start("A", {"shared-buffer": buffer})

    def use():
        for _ in range(2):
            buffer.call(buffer.id, "take")
            buffer.news.emit()
        return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]

    of_call, of_event = in_fork(use)
    assert "calls shared-buffer.take, and reaches only its own copy" in of_call
    assert "shared-buffer.news cannot leave a forked process" in of_event
    assert in_fork(use) == []


def test_actors_that_only_the_child_starts_are_its_own(actors, caplog, tmp_path):
    buffer, probe = Buffer(), Probe()
    both = [actors.make("A", {"own": buffer}, checkpoint=tmp_path), actors.make("B", {"probe": probe})]

    def run():
        for actor in both:
            actor.start()
        probe.subscribe(buffer.id, "news", probe.note)
        buffer.news.emit({"number": probe.call(buffer.id, "take")})
        buffer.save_checkpoint()
        return probe.next()[1], "forked" in caplog.text

    assert in_fork(run) == ({"number": 1}, False)
    assert list(tmp_path.iterdir())


def test_a_child_waits_neither_for_its_parents_task_nor_for_the_element_that_this_constructs(actors):
    has_begun, may_end = threading.Event(), threading.Event()

    def construct():
        if not has_begun.is_set():
            has_begun.set()
            may_end.wait()
        return [3]

    class Slow(rml.Role):
        numbers = rml.Element(list, default_constructor=construct)

        @rml.Task(expand=True)
        def read(self, caller):
            return self.numbers()

    slow = Slow()
    actors.start("A", {"slow": slow})
    task = slow.call_task(slow.id, "read")
    has_begun.wait()
    try:
        assert "gets no answers to its parent's calls" in in_fork(task.result)
        assert in_fork(lambda: slow.call_task(slow.id, "read").result()) == [3]
    finally:
        may_end.set()
    assert task.result(DEADLINE_S) == [3]


def test_a_child_does_not_wait_for_a_paused_role(actors):
    buffer = Buffer()
    actors.start("A", {"buffer": buffer}).role_status_manager.ctrl("buffer").pause()
    assert "was PAUSED when this process was forked" in in_fork(lambda: buffer.call(buffer.id, "take"))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN, signal.default_int_handler])
@pytest.mark.each_value
def test_a_child_gets_the_handler_that_the_program_had(number, handler):
    before = signal.signal(number, handler)
    try:
        with StopSignals(), Interruptions():
            assert in_fork(lambda: signal.getsignal(number) == handler)
            assert not in_fork(lambda: signal.pthread_sigmask(signal.SIG_BLOCK, ()))
            assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
    finally:
        signal.signal(number, before)


def test_a_child_from_the_start_of_an_actor_ignores_ctrl_c_but_not_sigterm():
    before = signal.getsignal(signal.SIGTERM)
    with StopSignals() as signals, signals.postponed():
        assert in_fork(lambda: signal.getsignal(signal.SIGINT) == signal.SIG_IGN)
        assert in_fork(lambda: signal.getsignal(signal.SIGTERM) == before)


def test_a_child_does_not_keep_the_lock_of_a_run(tmp_path):
    child = FORK.Process(target=signal.pause)
    with locked(tmp_path / "run"):
        (tmp_path / ".lock").hardlink_to(tmp_path / "run/.lock")  # the file stays, as after a kill
        child.start()
        assert not is_abandoned(tmp_path)
    try:
        wait_until(lambda: is_abandoned(tmp_path))
    finally:
        child.kill()
        child.join()


def test_a_child_does_not_keep_the_ranks_of_a_script_alive():
    child = FORK.Process(target=signal.pause)
    with Rendezvous.hosted() as (rendezvous, _, lifeline), (rendezvous.folder / "actor").open() as of_rank:
        child.start()
        try:
            lifeline.close()
            in_thread(fcntl.flock, of_rank, fcntl.LOCK_EX).result(DEADLINE_S)
        finally:
            child.kill()
            child.join()


def test_a_parent_keeps_its_signals_if_a_handler_raises_while_they_are_blocked(monkeypatch):
    set_mask = signal.pthread_sigmask

    def set_mask_and_run_handler(how, numbers):
        before = set_mask(how, numbers)
        if how == signal.SIG_BLOCK and numbers:
            raise RuntimeError("a worker has died")  # as from torch's handler of SIGCHLD
        return before

    monkeypatch.setattr(signal, "pthread_sigmask", set_mask_and_run_handler)
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    with StopSignals():
        in_fork(int)
    assert not set_mask(signal.SIG_SETMASK, ())
