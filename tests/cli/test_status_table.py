"""The tables of `roleml status` and `roleml top`."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.cli.status.table import lines, remarks
from roleml.monitoring.survey import Backlog, Sight, Survey
from tests.cli.surveys import ROLE, online, surveyed

DEMO = [
    *(online(f"client{number}", "trainer") for number in range(1, 6)),
    online("recorder-18393", "recorder"),
    online("server", "client-selector", "configurator", "aggregator", "coordinator"),
]


def waits_for(target: str, *, accepted: bool) -> dict[str, Any]:
    return {"waiting_for": [{"kind": "task", "target": target, "accepted": accepted, "for_s": 60.0}]}


def test_the_table_of_the_demo_fits_into_80_columns_with_the_main_information() -> None:
    text = lines(surveyed(*DEMO, at_s=2.0), surveyed(*DEMO), 80)
    assert max(map(len, text)) <= 80
    assert text[0].split() == ["ROLE", "STATUS", "WAITING", "RUNNING", "HANDLED", "FAILED", "RATE/s"]
    assert text[1].split() == ["client1/trainer", "READY", "0", "0", "48", "0", "0.0"]


def test_a_wide_table_has_all_columns_except_empty_ones() -> None:
    heading, row, *_ = lines(surveyed(*DEMO))
    assert heading.split() == "ROLE STATUS UP WAITING RUNNING HANDLED FAILED SENT".split()
    assert row.split() == "client1/trainer READY 2 min 0 0 48 0 469.8 kB".split()


@pytest.mark.parametrize("width", [40, 60, 80])
def test_long_names_and_remarks_fit_too(width: int) -> None:
    failure = {"where": "a/b", "type": "ValueError", "text": "no data " * 30, "ago_s": 1.0}
    text = lines(surveyed(online("actor" * 10, "role" * 15, last_failure=failure)), width=width)
    assert max(map(len, text)) <= width
    assert "".join(text).count("no data") > 20


def test_a_healthy_run_has_no_remarks() -> None:
    conductor = online("conductor", "conductor", **waits_for("server/coordinator.run", accepted=True))
    text = lines(surveyed(*DEMO, conductor))
    assert [line for line in text if line.startswith("!")] == []
    assert text[-1] == "  conductor has waited 60 s for the task server/coordinator.run, which is running"


def test_a_role_that_handles_a_service_is_shown_as_busy() -> None:
    server = online("server", "model", **waits_for("client/trainer.train", accepted=False))
    client = online("client", "trainer")
    assert "! server has waited 60 s for the task client/trainer.train that has not started" in lines(
        surveyed(server, client)
    )
    client.report["roles"]["trainer"]["executing"] = 1  # type: ignore[index]
    assert not any(line.startswith("!") for line in lines(surveyed(server, client)))


def test_an_actor_that_waits_for_an_offline_one_is_marked() -> None:
    server = online("server", "model", **waits_for("client/trainer.train", accepted=True))
    text = lines(surveyed(server, Sight("client", "offline", gone_s=7.0)))
    assert "! server has waited 60 s for the task client/trainer.train of an actor that is offline" in text
    assert "! client went offline 7 s ago" in text


def test_control_characters_from_actors_are_not_printed() -> None:
    failure = {"where": "eve/\x1b[2J", "type": "E\r", "text": "\x1b]0;title\x07", "ago_s": 1.0}
    eve = online("eve", "\x1b[31mboss\n! server failed", last_failure=failure, rejected={"\x9b1A": 1})
    text = "\n".join(lines(surveyed(eve)))
    assert not set(text) & set(map(chr, [*range(10), *range(11, 32), *range(127, 160)]))
    assert r"eve/\x1b[31mboss\n! server failed" in text


def test_a_restart_between_two_surveys_gives_no_rate() -> None:
    before = surveyed(online("a", "trainer"), online("b", "trainer"))
    restarted = online("a", "trainer", up_s=1.0, roles={"trainer": ROLE | {"handled": 2}})
    running = online("b", "trainer", up_s=127.0, roles={"trainer": ROLE | {"handled": 54}})
    _, first, second, *_ = lines(surveyed(restarted, running, at_s=2.0), before)
    assert first.split() == "a/trainer READY 1 s 0 0 2 0 469.8 kB".split()
    assert second.split() == "b/trainer READY 2 min 0 0 54 0 3.0 469.8 kB".split()


def test_a_table_has_backlogs_rates_and_roles_that_are_missing() -> None:
    before, now = online("a", "r"), online("a", "r", "new")
    now.report["roles"]["r"] |= {"handled": 53, "executing": 2, "failures": 1}
    now.backlogs |= {"r": Backlog(1, 2), "gone": Backlog(None, 0), "actor": Backlog()}
    survey = surveyed(now, Sight("b", "offline"), at_s=3)
    assert lines(survey, surveyed(before, at_s=1)) == [
        "ROLE    STATUS      UP  WAITING  RUNNING  HANDLED  FAILED  RATE/s      SENT",
        "a/r     READY    2 min        3        2       53       1     2.5  469.8 kB",
        "a/new   READY                 0        0       48       0",
        "a/gone  missing               ?",
        "b       offline",
        "",
        "1 of 2 actors online",
    ]
    assert lines(surveyed()) == ["0 of 0 actors online"]


@pytest.mark.parametrize(
    ("width", "name", "columns"), [(80, 20, 8), (79, 20, 7), (45, 20, 4), (44, 19, 4), (10, 12, 4)]
)
def test_a_table_loses_columns_and_then_letters_only_when_it_does_not_fit(
    width: int, name: int, columns: int
) -> None:
    heading, row, *_ = lines(surveyed(online("a" * 18, "r")), width=width)
    assert (len(heading.split()), len(row.split()[0]), "…" in row) == (columns, name, name < 20)


def test_remarks_say_what_waits_for_an_absent_actor() -> None:
    sights = [
        Sight("a", "offline", None, {"r": Backlog(5, 2)}, gone_s=9),
        Sight("b", "silent", None, {"r": Backlog(0, None)}, dead_lettered=1, gone_s=9),
        Sight("c", "connected", None, {"r": Backlog(0, 2)}, dead_lettered=None),
    ]
    assert remarks(Survey({each.name: each for each in sights}, "no plugin", 0, ["memory", "disk"])) == [
        "1 of 3 actors connected",
        "backlogs are not shown: no plugin",
        "! the broker is short of memory and disk: until it has more, no actor can send or reply",
        "! a went offline 9 s ago",
        "! 2 tasks are waiting for a, which is offline",
        "! tasks may wait for b, which is silent: the broker has not counted them; `roleml doctor` says why",
        "! 1 tasks of b were dead-lettered: each killed it three times",
        "! b is connected, but does not reply: is its process stopped, or out of memory?",
    ]


@pytest.mark.parametrize("more", [0, 2])
def test_three_long_calls_of_each_kind_are_listed_and_the_others_counted(more: int) -> None:
    calls = [waits_for("b/r.t", accepted=each)["waiting_for"][0] for each in (False, True)] * (3 + more)
    arriving = [{"source": "b/", "nbytes": 5, "total": 9}, {"source": "b/r", "nbytes": 5, "total": 0}]
    caller = online(
        "a", waiting_for=[*calls, calls[0] | {"for_s": 10}], arriving=arriving, rejected={"old": 2}
    )
    assert remarks(surveyed(caller, online("b", "r")))[1:] == [
        *["! a has waited 60 s for the task b/r.t that has not started"] * 3,
        *["! a waits for 2 more"][:more],
        "! a rejected 2 messages: old",
        *["  a has waited 60 s for the task b/r.t, which is running"] * 3,
        *["  a waits for 2 more that are running"][:more],
        "  a: receiving from b, 5 of 9 B",
        "  a: receiving from b/r, 5 B",
    ]


def test_a_long_task_that_waits_for_its_turn_is_not_shown_as_running() -> None:
    call = waits_for("b/r.t", accepted=True)["waiting_for"][0] | {"is_queued": True}
    assert remarks(surveyed(online("a", waiting_for=[call] * 4), online("b", "r")))[-2:] == [
        "  a has waited 60 s for the task b/r.t, which waits for its turn",
        "  a waits for 1 more that are running or queued",
    ]
