"""Secure sums between roles of one's own."""

from __future__ import annotations

import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.secure.messages import TooFewClientsError, least_threshold
from roleml.library.secure.role import Summand
from roleml.library.secure.server import ServerSide
from tests.actors import DEADLINE_S
from tests.library.conftest import Caller, Host, host

__all__ = ["host"]


class Site(Summand):
    def __init__(self, **values: Any) -> None:
        self.values = values

    @rml.Task(expand=True)
    def count(self, caller: rml.RoleInstanceID) -> Any:
        return self.hold(caller, self.values)


def start(host: Host, *sites: Site) -> tuple[Caller, list[rml.RoleInstanceID]]:
    for number, site in enumerate(sites):
        host(f"site{number}", {"site": site})
    host("server", {"caller": (caller := Caller())})
    return caller, [site.id for site in sites]


def test_only_arrays_that_all_clients_have_are_summed(host: Host, caplog: pytest.LogCaptureFixture) -> None:
    sites = Site(n=[[1, -2]], x=0.5, own=7), Site(n=[[10, -20]], x=0.25), Site(n=[1], x=1.0), Site(n="text")
    caller, ids = start(host, *sites)
    total = SecureSums(caller).ask(ids, "count", rml.Message({}, {}), like={"n": [[0, 0]]})
    assert {name: each.tolist() for name, each in total.values.items()} == {"n": [[11, -22]], "x": 0.75}
    assert total.clients == ids[:2]
    assert total.failed[ids[2]] == "it does not have 'n' as integers of the shape (1, 2)"
    assert "'n' cannot be summed" in total.failed[ids[3]]
    assert "leaves out 'own'" in caplog.text


def test_a_machine_can_require_a_higher_threshold(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    caller, ids = start(host, Site(n=1), Site(n=2), Site(n=4))
    monkeypatch.setenv("ROLEML_THRESHOLD", "3")
    assert SecureSums(caller).ask(ids, "count", rml.Message({}, {})).values == {"n": 7}
    with pytest.raises(TooFewClientsError):
        SecureSums(caller).ask(ids[:2], "count", rml.Message({}, {}))
    monkeypatch.setenv("ROLEML_THRESHOLD", "most")
    with pytest.raises(rml.HandlerError, match="ROLEML_THRESHOLD is 'most'"):
        caller.call_task(ids[0], "count").result()


def test_the_thresholds_in_the_manual_are_those_of_the_protocol() -> None:
    page = (Path(__file__).parents[3] / "docs/methods/secure-aggregation.md").read_text(encoding="utf-8")
    for n in (3, 4, 5, 6, 7, 10, 20):
        default, higher = least_threshold(n), 2 * n // 3 + 1
        numbers = (n, *(each for t in (default, higher) for each in (t, n - t, 2 * t - n - 1)))
        assert f"| {' | '.join(map(str, numbers))} |" in page


def test_held_values_are_summed_once(host: Host) -> None:
    caller, ids = start(host, Site(n=1), Site(n=2), Site(n=4))
    receipts = {each: caller.call_task(each, "count").result() for each in ids}
    assert SecureSums(caller).add_up(receipts).values == {"n": 7}
    del receipts[ids[0]]
    with pytest.raises(TooFewClientsError) as raised:
        SecureSums(caller).add_up(receipts)
    assert raised.value.lost == set(ids[1:])


def test_a_client_repeats_a_lost_answer_but_answers_no_other_request_in_that_phase(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.library.secure.role._uses_broker", lambda _: True)
    caller, ids = start(host, Site(n=1), Site(n=2), Site(n=4))
    server = ServerSide({str(each): caller.call_task(each, "count").result() for each in ids}, 2)

    def ask(name: str, phase: str, request: Any) -> Any:
        return caller.call_task(rml.RoleInstanceID.of(name), "secure-sum", {"phase": phase}, request).result()

    for phase in server.phases():
        for name, request in phase.requests.items():
            ask(name, phase.name, request)
            phase.take(name, ask(name, phase.name, request))
    assert server.result() == {"n": 7}
    assert ask(name, "unmask", {**request, "survivors": request["survivors"][1:]}) is None


@pytest.mark.parametrize("change", [{"keys": None}, {"bits": 7}, {"fields": ([],)}, {"threshold": "2"}])
def test_a_client_with_an_invalid_receipt_is_left_out(host: Host, change: dict[str, Any]) -> None:
    caller, ids = start(host, Site(n=1), Site(n=2), Site(n=4))
    receipts = {each: caller.call_task(each, "count").result() for each in ids}
    total = SecureSums(caller).add_up({**receipts, ids[0]: replace(receipts[ids[0]], **change)})
    assert (total.values, list(total.failed)) == ({"n": 6}, ids[:1])


def test_a_cancelled_task_does_not_replace_the_values_of_a_later_one(host: Host) -> None:
    began, resume, ended = (threading.Event() for _ in range(3))

    class Slow(Site):
        @rml.Task(expand=True)
        def slowly(self, caller: rml.RoleInstanceID) -> Any:
            began.set()
            try:
                assert resume.wait(DEADLINE_S)
                return self.hold(caller, {"n": 100})
            finally:
                ended.set()

    caller, ids = start(host, Slow(n=1), Site(n=2))
    late = caller.call_task(ids[0], "slowly")
    assert began.wait(DEADLINE_S)
    late.cancel()
    receipts = {each: caller.call_task(each, "count").result() for each in ids}
    resume.set()
    assert ended.wait(DEADLINE_S)
    assert SecureSums(caller).add_up(receipts).values == {"n": 3}


def test_a_sum_does_not_wait_for_silent_clients_for_ever(host: Host) -> None:
    end = threading.Event()

    class Silent(Site):
        def hold(self, *args: Any, **kwargs: Any) -> Any:
            end.wait(60)

    caller, ids = start(host, Silent(), Silent())
    with pytest.raises(TooFewClientsError) as raised:
        SecureSums(caller, timeout_s=0.05).ask(ids, "count", rml.Message({}, {}))
    end.set()
    assert raised.value.failed == dict.fromkeys(ids, "it did not answer within 0.05 s ('timeout_s')")
