"""Secure sums and tests with a client whose line is slow, is reset, or stays broken."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.rounds.clients.answers import Answer, Answers
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.shared.deadline import Deadline
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until
from tests.faults.proxy import Proxy
from tests.library.secure.study import Study
from tests.library.secure.test_sums import Site


@pytest.fixture
def line(broker_double: Any, double_url: str, actors: Actors) -> Iterator[Proxy]:
    """The line of client0."""
    make = actors.make
    with Proxy(broker_double.port, small_buffers=True) as line:
        far_url = double_url.replace(f":{broker_double.port}/", f":{line.port}/")
        actors.make = lambda name, roles, **options: make(
            name, roles, broker=far_url if name == "client0" else double_url, **options
        )
        yield line
        line.mend()
        actors.stop()


def accuracy_at_clients(study: Study) -> float:
    scores = study.probe.next_args()["evaluation"]
    return next(value for name, value in scores.items() if name.endswith("accuracy"))


def cut_in(phase: str, study: Study, line: Proxy) -> list[str]:
    """Cut the line when client0 first enters a phase. Return the growing list of its phases."""
    entered: list[str] = []

    def enter(name: str) -> None:
        if name == phase and name not in entered:
            line.cut()
        entered.append(name)

    study.trainers[0]._enter = enter
    test = study.models[0].test
    study.models[0].test = lambda data: enter("test") or test(data)
    return entered


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("phase", "updates"), [("mask", ["secure-sum"]), ("test", ["secure-sum"]), ("test", [])]
)
def test_a_client_whose_line_is_reset_stays_in_the_sum_and_in_the_test(
    actors: Actors, line: Proxy, phase: str, updates: list[str]
) -> None:
    study = Study(actors, updates, wait_for_lost=True, min_clients=4, evaluate_every=1)
    entered = cut_in(phase, study, line)
    running = in_thread(study.run)
    wait_until(lambda: phase in entered and study.coordinator._clients.is_away(study.ids[0]))
    line.mend()
    assert running.result(DEADLINE_S)["w"] == pytest.approx(study.mean("change"))
    assert accuracy_at_clients(study) == pytest.approx(study.mean("accuracy"))
    assert entered.count("mask") == entered.count("share")


def test_a_test_goes_on_without_a_client_that_does_not_return(
    actors: Actors, line: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.library.rounds.clients.pool.RETURN_S", 0.1)
    study = Study(actors, [], wait_for_lost=True, min_clients=4, evaluate_every=1)
    cut_in("test", study, line)
    study.run()
    assert accuracy_at_clients(study) == pytest.approx(study.mean("accuracy", slice(1, 4)))


def test_a_client_that_was_given_up_stays_out_of_the_sum_when_it_returns(actors: Actors, line: Proxy) -> None:
    study = Study(actors, [{"secure-sum": {"timeout_s": 3}}], wait_for_lost=True, min_clients=4)
    entered = cut_in("mask", study, line)
    unmasking, is_back = threading.Event(), threading.Event()

    def enter(phase: str) -> None:
        if phase == "unmask":
            unmasking.set()
            assert is_back.wait(DEADLINE_S)

    sums = study.coordinator._merging.sums
    assert sums.timeout_s == 3
    is_away = sums._pool.is_away
    answers_in_time = sums._answers_in_time

    def time_out_only_for_client0(answers: Answers, **options: bool) -> Iterator[Answer]:
        sums.timeout_s = DEADLINE_S
        for answer in answers_in_time(answers, **options):
            yield answer
            if answer.message.args["phase"] == "mask" and list(answers.pending) == [study.ids[0]]:
                wait_until(lambda: "mask" in entered and is_away(study.ids[0]))
                sums.timeout_s = 0.1

    sums._answers_in_time = time_out_only_for_client0
    study.trainers[1]._enter = enter
    running = in_thread(study.run)
    assert unmasking.wait(DEADLINE_S)
    line.mend()
    wait_until(lambda: not is_away(study.ids[0]))
    is_back.set()
    assert np.array_equal(running.result(DEADLINE_S)["w"], study.mean("change", slice(1, 4)))
    assert entered == ["train", "share", "mask"]


class Downloading(Site):
    @rml.Task(expand=True)
    def count(self, caller: rml.RoleInstanceID, ballast: bytes) -> Any:
        return self.hold(caller, self.values)


@pytest.mark.parametrize(("up_bytes", "down_bytes"), [(8_000_000, 0), (8, 8_000_000)])
def test_a_steady_transfer_may_take_longer_than_the_timeout(
    actors: Actors, line: Proxy, up_bytes: int, down_bytes: int
) -> None:
    sites = [Downloading(n=np.ones(up_bytes // 8, np.int64)) for _ in range(2)]
    for number, site in enumerate(sites):
        actors.start(f"client{number}", {"site": site})
    server = actors.start("server", {"server": rml.Role()}).roles["server"]
    line.up.bytes_per_s = line.down.bytes_per_s = 1.2e6
    message = rml.Message({}, {"ballast": bytes(down_bytes)})
    total = SecureSums(server, timeout_s=5).ask([site.id for site in sites], "count", message)
    assert (total.values["n"] == 2).all()


@pytest.mark.parametrize("is_called_first", [True, False])
def test_another_role_of_a_client_is_expected_back_too(
    actors: Actors, line: Proxy, is_called_first: bool
) -> None:
    trainer, alone = Downloading(n=np.ones(1)), Downloading(n=np.ones(1))
    actors.start("client0", {"trainer": trainer, "alone": alone})
    server = actors.start("server", {"server": rml.Role()}, relationships={"client": [str(trainer.id)]})
    pool = ClientPool(server.roles["server"])
    pool.expect_returns()
    message = rml.Message({}, {"ballast": b""})
    list(pool.ask("count", {trainer.id: message}))
    line.cut()
    with pool.calls("count") as answers:
        steps = [lambda: answers.ask({alone.id: message}), lambda: pool.record(trainer.id, "lost")]
        for step in steps if is_called_first else reversed(steps):
            step()
        line.mend()
        assert [answer.error for answer in answers.until(Deadline(DEADLINE_S))] == [None]
