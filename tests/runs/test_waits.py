"""The reasons of waits, and a coordinator's progress, from the role to status, doctor and Prometheus."""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.cli.status.table import remarks
from roleml.core.actor.activity import begin_progress, progress_of, record_progress
from roleml.core.actor.actor import mailbox_of
from roleml.core.context import Context
from roleml.hub.common.messages import HUB, Assignment
from roleml.hub.execution.network import Network
from roleml.library.initiator.client import ClientInitiator
from roleml.messaging.transport import wrapped_transports
from roleml.monitoring.problems import problems
from roleml.monitoring.survey import Sight, Survey
from roleml.shared.deadline import Deadline
from roleml.shared.explained_waits import explained_waits
from tests.actors import DEADLINE_S, Actors, Probe, in_thread, wait_until
from tests.cli.surveys import ROLE, online, surveyed
from tests.cli.test_prometheus import exposed, value
from tests.library.federated.test_rounds import fail
from tests.library.initiator.test_removal import NEVER_S, Fleet, both_coordinators, own_architecture, server
from tests.runs.test_problems import Strict, strict

__all__ = ["strict"]

STALL = "round 1 needs 3 clients, and 2 of 3 are online; start more, or lower 'at_least'"


@pytest.fixture
def actors(monkeypatch: pytest.MonkeyPatch) -> Iterator[Actors]:
    monkeypatch.setattr("roleml.library.rounds.clients.presence.START_S", 0)
    actors = Actors()
    yield actors
    actors.stop()


def reasons(actor: rml.Actor, role: str | None = None) -> list[str]:
    return [each["reason"] for each in actor.report().get("waits", ()) if role in (None, each["role"])]


def survey_after(seconds: float, actor: rml.Actor) -> Survey:
    """Return the actor's report as another actor gets it, as if its waits had lasted so long."""
    name = actor.profile.name
    report = actor.reports_of([name], DEADLINE_S)[name]
    assert isinstance(report, dict)
    report = json.loads(json.dumps(report))
    for wait in report.get("waits", ()):
        wait["for_s"] = seconds
    return surveyed(Sight(name, "online", report))


# a user's reasons


class Waiter(rml.Role):
    def __init__(self, reason: Any) -> None:
        super().__init__()
        self.reason = reason
        self.entered, self.free = threading.Event(), threading.Event()

    def wait(self) -> None:
        with rml.waiting(self.reason):
            self.entered.set()
            self.free.wait(DEADLINE_S)

    @rml.Task(expand=True)
    def vote(self, _: rml.RoleInstanceID) -> None:
        self.wait()

    @rml.Task(expand=True)
    def nest(self, _: rml.RoleInstanceID) -> None:
        with rml.waiting("the outer one"), rml.waiting():
            self.wait()


class RunningWaiter(Waiter, rml.Runnable):
    def run(self) -> None:
        self.wait()

    def stop(self) -> None:
        self.free.set()


Wait = Callable[..., tuple[rml.Actor, Waiter]]


@pytest.fixture
def wait(actors: Actors) -> Iterator[Wait]:
    """Return a function that lets a task of a new actor wait for a reason."""
    waiters = []

    def begin(reason: Any, channel: str = "vote") -> tuple[rml.Actor, Waiter]:
        waiter, probe = Waiter(reason), Probe()
        waiters.append(waiter)
        actor = actors.start("judge", {"counter": waiter, "probe": probe})
        probe.call_task("counter", channel)
        assert waiter.entered.wait(DEADLINE_S)
        return actor, waiter

    yield begin
    for waiter in waiters:
        waiter.free.set()


def test_a_reason_is_in_the_report_of_its_actor_while_the_wait_lasts(actors: Actors, wait: Wait) -> None:
    actor, waiter = wait("2 of 3 votes")
    other = actors.start("other")
    (entry,) = actor.report()["waits"]
    assert entry.pop("for_s") <= actor.report()["waits"][0]["for_s"]
    assert entry == {"role": "counter", "channel": "vote", "reason": "2 of 3 votes", "lacks_quorum": False}
    assert "waits" not in other.report()
    waiter.free.set()
    wait_until(lambda: "waits" not in actor.report())


def test_a_wait_in_run_names_its_role_and_one_in_another_thread_only_its_actor(actors: Actors) -> None:
    running, threaded = RunningWaiter("in run"), Waiter("in a thread")
    actor = actors.start("judge", {"counter": running})
    thread = in_thread(threaded.wait)
    assert running.entered.wait(DEADLINE_S)
    assert threaded.entered.wait(DEADLINE_S)
    lines = remarks(survey_after(5, actor))
    threaded.free.set()
    thread.result(DEADLINE_S)
    assert set(lines[1:]) == {"  judge/counter has waited 5 s: in run", "  judge has waited 5 s: in a thread"}


class Quick(rml.Role, rml.Runnable):
    def run(self) -> None: ...


def test_a_wait_is_not_shown_under_an_ended_run_whose_thread_id_was_reused(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiter = RunningWaiter("the votes are missing")
    actor = actors.start("judge", {"quick": Quick(), "waiter": waiter})
    (_, ended), (_, waits) = actor._parts.runnables.threads.values()
    ended.join(DEADLINE_S)
    assert waiter.entered.wait(DEADLINE_S)
    monkeypatch.setattr(ended, "_ident", waits.ident)
    assert reasons(actor, "waiter") == ["the votes are missing"]


@pytest.mark.parametrize("is_in_run", [False, True])
def test_a_wait_is_not_shown_under_a_later_handler_of_its_thread(actors: Actors, is_in_run: bool) -> None:
    class Inner(Waiter):
        @rml.Service(expand=True)
        def block(self, _: rml.RoleInstanceID) -> None:
            self.wait()

    class Outer(rml.Role, rml.Runnable):
        def run(self) -> None:
            if is_in_run:
                self.poll(self.id)

        @rml.Task(expand=True)
        def poll(self, _: rml.RoleInstanceID) -> None:
            with rml.waiting("polling"):
                self.call("inner", "block")

    inner, probe = Inner(None), Probe()
    actor = actors.start("judge", {"inner": inner, "outer": Outer(), "probe": probe})
    if not is_in_run:
        probe.call_task("outer", "poll")
    assert inner.entered.wait(DEADLINE_S)
    shown = reasons(actor, "outer")
    inner.free.set()
    assert shown == ["polling"]


def test_a_function_gives_the_current_reason_and_cannot_break_the_report(wait: Wait) -> None:
    texts = ["1 vote", "2 votes", "", "x" * 9000]
    actor, _ = wait(lambda: texts.pop(0))
    assert [reasons(actor) for _ in range(4)] == [["1 vote"], ["2 votes"], [], ["x" * 500]]
    assert reasons(actor) == ["the function for its reason raised IndexError: pop from empty list"]


class UnspeakableError(Exception):
    def __str__(self) -> str:
        raise self


def raise_unspeakable() -> str:
    raise UnspeakableError


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("caf\udce9.csv", [r"caf\udce9.csv"]),
        (lambda: np.arange(3), ["[0 1 2]"]),
        (lambda: np.str_("votes"), ["votes"]),
        (lambda: b"caf\xe9", [r"b'caf\xe9'"]),
        (lambda: None, []),
        (lambda: np.False_, []),
        (UnspeakableError, ["the function for its reason raised UnspeakableError"]),
        (raise_unspeakable, ["the function for its reason raised UnspeakableError"]),
        (lambda: sys.exit(3), ["the function for its reason raised SystemExit: 3"]),
    ],
)
def test_any_reason_reaches_other_actors_as_a_string(wait: Wait, reason: Any, shown: list[str]) -> None:
    report = survey_after(5, wait(reason)[0]).reports["judge"]
    assert [each["reason"] for each in report.get("waits", ())] == shown


def test_of_nested_waits_the_innermost_reason_counts(wait: Wait) -> None:
    assert reasons(wait("the inner one", "nest")[0]) == ["the inner one"]


def test_a_wait_without_a_reason_is_not_registered_and_an_error_ends_one_with_a_reason() -> None:
    before = explained_waits()
    with rml.waiting():
        assert explained_waits() == before
    with pytest.raises(KeyError), rml.waiting(reason="a key"):
        raise KeyError
    assert explained_waits() == before


def test_a_reason_must_be_a_text_or_a_function() -> None:
    with pytest.raises(TypeError, match="the reason of a wait is 30; pass a string"):
        rml.waiting(30)  # type: ignore[arg-type]


def test_a_users_reason_is_shown_after_a_few_seconds_and_never_fails_strict(
    wait: Wait, strict: Strict
) -> None:
    actor, _ = wait("no quorum\n\x1b[2Jof votes")
    assert remarks(survey_after(1, actor)) == ["1 of 1 actors online"]
    survey = survey_after(7200, actor)
    (line,) = remarks(survey)[1:]
    assert line.startswith("  judge/counter has waited 2 h: no quorum ")
    assert "\x1b" not in line
    assert strict(survey) == (0, [])


def test_a_handler_that_says_why_it_waits_is_not_slow() -> None:
    roles = {"counter": {**ROLE, "durations": {"vote": {"number": 5, "seconds": 0.1}}}}
    running = {"roles": roles, "running": {"counter": {"vote": 90.0}}}
    waits = [{"role": "counter", "channel": "vote", "reason": "votes", "for_s": 90.0, "lacks_quorum": False}]
    assert [each.subject for each in problems(surveyed(online("judge", **running)))] == ["handlers"]
    assert not list(problems(surveyed(online("judge", **running, waits=waits))))


def test_status_lists_only_the_ten_longest_waits() -> None:
    waits = [
        {"role": "r", "channel": "", "reason": "x", "for_s": 10 + number, "lacks_quorum": False}
        for number in range(12)
    ]
    lines = remarks(surveyed(online("a", "r", waits=waits)))
    assert (lines[1], lines[11:]) == ("  a/r has waited 21 s: x", ["  --json lists 2 more waits"])


# the library's reasons


def stall(actors: Actors, coordinator: Any = server) -> tuple[Fleet, rml.TaskInvocation]:
    """Begin a run whose first round needs three clients, of which one is offline."""
    fleet = Fleet(actors, coordinator(at_least=3), NEVER_S)
    fleet.join("a", "b", "c")
    fleet.stop("c")
    run = fleet.begin()
    wait_until(lambda: reasons(fleet.server) == [STALL])
    return fleet, run


@both_coordinators
def test_a_round_without_its_quorum_says_so_and_fails_strict_after_a_minute(
    actors: Actors, coordinator: Any, strict: Strict
) -> None:
    fleet, run = stall(actors, coordinator)
    early, late = survey_after(59, fleet.server), survey_after(60, fleet.server)
    assert strict(early) == (0, [f"server/coordinator has waited 59 s: {STALL}"])
    assert strict(late) == (1, [f"server/coordinator has waited 60 s: {STALL}"])
    assert [each.code for each in problems(late)] == ["RML-B024"]
    role = {"actor": "server", "role": "coordinator"}
    assert [value(exposed(each), "roleml_run_stalled", **role) for each in (early, late)] == [0, 1]
    assert value(exposed(late), "roleml_wait_seconds", **role, reason=STALL) == 60
    fleet.join("d")
    run.result(DEADLINE_S)
    assert not reasons(fleet.server)


def test_the_numbers_follow_the_clients_and_the_duration_outlasts_their_visits(actors: Actors) -> None:
    fleet = Fleet(actors, server(at_least=4), NEVER_S)
    fleet.join("a", "b", "c", "d")
    fleet.stop("b", "c", "d")
    run = fleet.begin()
    wait_until(lambda: "needs 4 clients, and 1 of 4 is online" in str(reasons(fleet.server)))
    wait_until(lambda: fleet.server.report()["waits"][0]["for_s"] > 0.2)
    fleet.join("b", answer=fail)
    durations_s = []

    def has_new_numbers() -> bool:
        waits = fleet.server.report().get("waits", ())
        durations_s.extend(each["for_s"] for each in waits)
        return "2 of 4 are online, but 1 client failed;" in str(waits)

    wait_until(has_new_numbers)
    assert min(durations_s) > 0.2
    run.cancel()


def test_the_remedy_is_not_a_lower_at_least_if_the_merger_needs_the_clients(actors: Actors) -> None:
    fleet = Fleet(actors, own_architecture(merger="median", at_least=0.5), NEVER_S)
    fleet.join("a", "b", "c")
    fleet.stop("c")
    run = fleet.begin()
    reason = "round 1 needs 3 clients, and 2 of 3 are online; "
    reason += "start more, since the merger or secure sum needs them"
    wait_until(lambda: reasons(fleet.server) == [reason])
    run.cancel()


def test_the_log_of_a_stalled_round_has_the_numbers(
    actors: Actors, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level("INFO")
    monkeypatch.setattr("roleml.shared.deadline.FIRST_REPORT_AFTER_S", 0.01)
    _, run = stall(actors)
    text = "round 1 is waiting for clients to return: it needs 3, and 2 of 3 are online"
    wait_until(lambda: text in caplog.text)
    assert {each.levelname for each in caplog.records if text in each.getMessage()} == {"INFO"}
    run.cancel()


def test_a_run_whose_clients_are_all_offline_lacks_its_quorum(actors: Actors, strict: Strict) -> None:
    fleet = Fleet(actors, own_architecture(), NEVER_S)
    fleet.join("a", "b", "c")
    fleet.stop("a", "b", "c")
    run = fleet.begin()
    wait_until(lambda: reasons(fleet.server) == ["round 1 needs 1 client, and 0 of 3 are online; start one"])
    assert strict(survey_after(60, fleet.server))[0] == 1
    run.cancel()


def test_a_round_that_waits_for_a_lost_client_names_it(actors: Actors) -> None:
    fleet = Fleet(actors, server(wait_for_lost=True), NEVER_S)
    fleet.join("a", "b", "c")
    fleet.stop("c")
    run = fleet.begin()
    reason = "the task train2 needs 1 more answer, from offline actors: c; start them, or set "
    reason += "'wait_for_lost: false'"
    wait_until(lambda: reasons(fleet.server) == [reason])
    run.cancel()


@pytest.mark.parametrize("has_broker", [False, pytest.param(True, marks=pytest.mark.system)])
def test_the_wait_for_a_lost_client_counts_from_its_loss_and_outlasts_further_calls(
    actors: Actors, has_broker: bool, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.library.rounds.clients.answers.ASK_AGAIN_S", 0.01)
    if has_broker:
        actors.broker = request.getfixturevalue("broker_url")
    is_training, may_end = threading.Event(), threading.Event()

    def train(*_: Any) -> None:
        is_training.set()
        may_end.wait(DEADLINE_S)

    fleet = Fleet(actors, server(wait_for_lost=True), NEVER_S)
    fleet.join("a", answer=train)
    run = fleet.begin()
    assert is_training.wait(DEADLINE_S)
    training = Deadline(0.5)
    wait_until(lambda: training.exhausted)
    since_loss = Deadline()
    killed = in_thread(fleet.clients["a"].kill)

    def stalled_s() -> float:
        waits = fleet.server.report()["waits"]
        return max((each["for_s"] for each in waits if each["lacks_quorum"]), default=0.0)

    wait_until(lambda: stalled_s() > 0.5)
    assert stalled_s() <= since_loss.waited_s
    may_end.set()
    killed.result(DEADLINE_S)
    run.cancel()


def test_waits_for_registrations_and_min_clients_are_shown_and_never_fail_strict(
    actors: Actors, strict: Strict
) -> None:
    fleet = Fleet(actors, server(min_clients=2), NEVER_S)
    fleet.join("a")
    run = fleet.begin()
    wait_until(lambda: reasons(fleet.server, "coordinator"))
    survey = survey_after(7200, fleet.server)
    assert {line.replace("has waited 2 h", "") for line in remarks(survey) if "waited" in line} == {
        "  server/registration : the run needs 3 registered clients to begin, and has 1; start more, or "
        "lower 'min_clients'",
        "  server/coordinator : the run needs 2 clients to begin, and 1 of 1 is online; start more, or "
        "lower 'min_clients'",
    }
    assert strict(survey) == (0, [])
    run.cancel()


def test_a_client_says_why_it_is_not_registered(actors: Actors) -> None:
    relationships = {"server": ["server/registration"]}
    actor = actors.start("a", {"registration": ClientInitiator()}, relationships=relationships)
    wait_until(lambda: "trainer is not registered yet: " in str(reasons(actor)))
    assert "server/registration" in reasons(actor)[0]


# progress


@both_coordinators
def test_status_and_prometheus_show_the_round_and_the_latest_scores(actors: Actors, coordinator: Any) -> None:
    fleet = Fleet(actors, coordinator(3), NEVER_S)
    fleet.join("a", "b", "c")
    assert "progress" not in fleet.server.report()
    fleet.begin().result(DEADLINE_S)
    survey = survey_after(0, fleet.server)
    assert "  server/coordinator has completed 3 of 3 rounds: accuracy 3" in remarks(survey)
    found, role = exposed(survey), {"actor": "server", "role": "coordinator"}
    assert value(found, "roleml_rounds_done", **role) == value(found, "roleml_rounds_planned", **role) == 3
    assert value(found, "roleml_score", **role, metric="accuracy") == 3  # each round adds 1


def test_scores_that_are_not_finite_numbers_are_left_out(actors: Actors) -> None:
    fleet = Fleet(actors, server(), NEVER_S)
    fleet.coordinator.model().metrics = {"loss": float("nan"), "confusion": [[1]], "f1": 0.5}  # type: ignore[attr-defined]
    fleet.join("a")
    fleet.begin().result(DEADLINE_S)
    progress = survey_after(0, fleet.server).reports["server"]["progress"]
    assert progress["coordinator"]["scores"] == {"accuracy": 1.0, "f1": 0.5}


def test_a_report_has_only_floats_as_scores_and_shortens_only_huge_names() -> None:
    role = Probe()
    begin_progress(role, 0, 1)
    others = {"vast": 10**400, "array": np.ones(2), "text": "1", "none": None}
    record_progress(role, 1, {"a" * 80: np.float32(0.5), "caf\udce9": 1, "x" * 3_000_000: 2, **others})
    progress = progress_of(role)
    assert progress is not None
    *names, huge = progress["scores"]
    assert names == ["a" * 80, r"caf\udce9"]
    assert len(huge) <= 500
    assert json.dumps(list(progress["scores"].values())) == "[0.5, 1.0, 2.0]"


@pytest.mark.parametrize("machine", [HUB, "north"])
def test_a_runs_process_at_a_hub_or_site_reports_neither_scores_nor_reasons(
    actors: Actors, machine: str
) -> None:
    run = Assignment(1, "alice", "token", dict.fromkeys(["server", "a"], machine))
    with wrapped_transports(Network(actors.broker, run, ["server", "a"]).connect):
        fleet = Fleet(actors, server(), NEVER_S)
        fleet.join("a")
    fleet.begin().result(DEADLINE_S)
    wait_until(
        lambda: any(
            each.variables.copy().run(Context.active_context) is fleet.server.ctx
            for each in explained_waits()
        )
    )
    report = fleet.clients["a"].reports_of(["server"], DEADLINE_S)["server"]
    assert not {"waits", "progress"} & report.keys()
    assert "accuracy" not in str(report)
    mailbox_of(fleet.server).transport.reveals_activity = True
    assert {"waits", "progress"} <= fleet.server.report().keys()  # so there was something to hide
