"""The gate before the `run()` methods of a live run."""

from __future__ import annotations

import roleml.essentials as rml
from roleml.hub.execution.run_actor import RunActor
from roleml.hub.execution.run_book import RunBook
from roleml.hub.execution.run_gate import RunGate
from tests.actors import DEADLINE_S, Actors, in_thread


class Runner(rml.Role, rml.Runnable):
    has_run = False

    def run(self):
        self.has_run = True


def test_a_role_that_is_removed_at_the_gate_neither_waits_for_the_book_nor_is_awaited(tmp_path):
    roles = {"removed": Runner(), "kept": Runner()}
    actors = Actors()
    actor = actors.make("worker1", roles, cls=RunActor)
    book = RunBook(tmp_path, ["worker1"], ().__contains__)
    gate = RunGate(actor, roles, tmp_path, book, lambda _: None)
    try:
        actor.start()
        gate.open()
        in_thread(lambda: actor.stop_role("removed")).result(DEADLINE_S)
        book.open(lambda _: None)
        in_thread(lambda: book.await_end(lambda _: None, is_elastic=False)).result(DEADLINE_S)
        assert [role.has_run for role in roles.values()] == [False, True]
    finally:
        gate.close()
        actor.leave(DEADLINE_S)
