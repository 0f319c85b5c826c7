"""Boosted trees whose clients are removed, and replaced under new names."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.library.trees.server import TreeServer
from tests.actors import DEADLINE_S, at, in_thread, wait_until
from tests.library.analytics.clinics import patients
from tests.library.initiator.test_removal import reachable_from

KINDS = {"plain": {}, "secure": {"updates": ["secure-sum"]}, "bagging": {"algorithm": "bagging"}}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("answers_before", [0, 12])
def test_trees_wait_for_the_replacement_of_a_removed_client_and_forget_it(
    clinics: Any, kind: str, answers_before: int
) -> None:
    options: Any = KINDS[kind]
    server = TreeServer(15, trees={"max_depth": 1, "max_bin": 4}, at_least=3, **options)
    study = clinics(server, [patients(40, seed) for seed in range(4)])
    actor: Any = server.base
    relationships = server.ctx.relationships
    relationships.remove_from_relationship("client", at("c3/trainer"))
    answers = itertools.count()

    def kill_first_client(number: int, _: str) -> None:
        if number == 0 and next(answers) == answers_before:
            in_thread(study.clients[0].kill).result(DEADLINE_S)

    def waits_with(presence: str) -> bool:
        return f"the run needs 3 clients, and {presence} are online" in str(actor.report().get("waits"))

    study.before = kill_first_client
    run = study.probe.call_task("coordinator", "run")
    wait_until(lambda: waits_with("2 of 3"))
    relationships.remove_from_relationship("client", at("c0/trainer"))
    wait_until(lambda: waits_with("2 of 2"))
    relationships.add_to_relationship("client", at("c3/trainer"))
    assert run.result(DEADLINE_S) == {"round": 14}
    assert server.members == [at(f"c{number}/trainer") for number in (1, 2, 3)]
    state = [each for each in vars(server).values() if isinstance(each, set | dict | list)]
    assert "c0" not in [each for each in reachable_from(state) if isinstance(each, str)]


def test_failing_clients_still_end_a_run_after_many_removals(clinics: Any) -> None:
    server = TreeServer(5, trees={"max_depth": 1, "max_bin": 4}, at_least=3)
    study = clinics(server, [patients(40, seed) for seed in range(6)])
    for number in (3, 4, 5):
        server.ctx.relationships.remove_from_relationship("client", at(f"c{number}/trainer"))
    wait_until(lambda: server.clients.removals() == 3)

    def fail(*_: Any) -> None:
        raise ValueError("the disk is broken")

    study.before = fail
    with pytest.raises(rml.HandlerError, match="the disk is broken"):
        study.probe.call_task("coordinator", "run").result(DEADLINE_S)


def test_the_removal_of_a_client_that_shall_replace_a_broken_one_does_not_end_the_run(clinics: Any) -> None:
    server = TreeServer(2, trees={"max_depth": 1, "max_bin": 4}, at_least=3)
    study = clinics(server, [patients(40, seed) for seed in range(5)])
    actor: Any = server.base
    relationships = server.ctx.relationships
    relationships.remove_from_relationship("client", at("c4/trainer"))

    def break_two_clients(number: int, _: str) -> None:
        if number == 0:
            in_thread(study.clients[0].kill).result(DEADLINE_S)
        if number == 1:
            raise ValueError("the disk is broken")

    def waits_with(presence: str) -> bool:
        return f"{presence} are online, but 1 client failed" in str(actor.report().get("waits"))

    study.before = break_two_clients
    run = study.probe.call_task("coordinator", "run")
    wait_until(lambda: waits_with("3 of 4"))
    relationships.remove_from_relationship("client", at("c0/trainer"))
    wait_until(lambda: waits_with("3 of 3"))
    relationships.add_to_relationship("client", at("c4/trainer"))
    assert run.result(DEADLINE_S) == {"round": 1}
