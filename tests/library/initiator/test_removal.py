"""Runs whose clients come and go, at a server that removes those that stay offline."""

from __future__ import annotations

import gc
import itertools
import queue
import random
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

import roleml.essentials as rml
from roleml.core.actor.actor import await_member_handlers, mailbox_of
from roleml.core.role.elements import ElementImplementation
from roleml.library.architectures.asynchronous import BufferedServer
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.hierarchy import EdgeAggregator, Root
from roleml.library.data.generic.templates import SimpleDataset
from roleml.library.federated.aggregator import CollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.initiator.client import ClientInitiator
from roleml.library.initiator.server import ServerInitiator
from roleml.library.mergers.numpy import ArrayDictAverager
from roleml.library.rounds import selection
from roleml.library.rounds.round import Round
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.rabbitmq.redeliveries import Recent
from roleml.messaging.removals import RecentRemovals
from roleml.messaging.transport import Presence
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread, wait_until
from tests.library.federated.test_rounds import Client, Vector, fail, returning

SOON_S = 0.01
NEVER_S = 1e6
DEMO = Path(__file__).parents[3] / "examples" / "compose"


class EmittingClient(Client):
    rated = rml.Event()


class Averaging(Coordinator):
    """An architecture of one's own, with the rounds of a plain server."""

    def train_round(self, this: Round) -> None:
        (params,) = self.train_groups(this, [(self.model().get_params(), self._round_runner.cohort())])
        self.model().set_params(params)


class Subscriber(rml.Role):
    """A role that follows the events of all clients, as the demo's does."""

    @rml.EventHandler("client", "rated", conditions={"poor": True})
    def ignore(self, *_: Any) -> None: ...


class Fleet:
    """A server with a coordinator and a `ServerInitiator`, and clients that register there."""

    def __init__(
        self,
        actors: Actors,
        coordinator: rml.Role,
        remove_after_s: float | None = SOON_S,
        selector: rml.Role | None = None,
    ) -> None:
        self.actors = actors
        self.clients: dict[str, Any] = {}
        self.coordinator = coordinator
        self.probe = Probe()
        roles = {
            "client-selector": selector or ClientSelector(),
            "configurator": ClientConfigurator(),
            "aggregator": CollectiveAggregator(),
            "coordinator": coordinator,
            "probe": self.probe,
            "subscriber": Subscriber(),
            "registration": ServerInitiator(3, relationship_name="client", remove_after_s=remove_after_s),
        }
        managers = {"manager": ["server/registration", "server/probe"]}
        self.server = actors.make("server", roles, relationships=managers)
        self.server.implement_element("aggregator", "merger", ElementImplementation(cls=ArrayDictAverager))
        self.server.implement_element("coordinator", "model", ElementImplementation(impl=Vector()))
        self.server.implement_element(
            "coordinator", "dataset", ElementImplementation(impl=SimpleDataset([1]))
        )
        self.server.start()
        self.probe.subscribe(at("server/coordinator"), "round-completed", self.probe.note)

    def members(self) -> set[str]:
        return {member.actor_name for member in self.server.ctx.members("client")}

    def join(self, *names: str, answer: Any = None) -> None:
        for name in names:
            roles = {"trainer": EmittingClient(answer), "registration": ClientInitiator()}
            server = {"server": ["server/registration"]}
            self.clients[name] = self.actors.start(name, roles, relationships=server)
        wait_until(lambda: self.members().issuperset(names))
        wait_until(lambda: not self.unconfirmed().intersection(names))

    def unconfirmed(self) -> set[str]:
        return {member.actor_name for member in self.server.unconfirmed("coordinator", "client")}

    def stop(self, *names: str) -> None:
        """Stop clients, and wait until the coordinator no longer counts on them."""
        for name in names:
            self.clients.pop(name).stop()
        pool = self.coordinator._clients  # type: ignore[attr-defined]
        wait_until(lambda: {each.actor_name for each in pool.online()}.isdisjoint(names))

    def remove(self, *names: str) -> None:
        """Remove clients as the `ServerInitiator` does, at a moment that the test chooses."""
        instances = [f"{name}/trainer" for name in names]
        change = {"relationship_name": "client", "op": "forget", "instances": instances}
        self.probe.call("/", "update-relationship", args=change)

    def begin(self) -> rml.TaskInvocation:
        return self.probe.call_task("coordinator", "run")

    def wait_for_answers_of(self, *names: str) -> None:
        wait_until(lambda: all(self.clients[name].report()["roles"]["trainer"]["handled"] for name in names))

    def next_answerers(self) -> list[str]:
        return [client.actor_name for client in self.probe.next_args()["answered"]]


@pytest.fixture
def actors(monkeypatch: pytest.MonkeyPatch) -> Iterator[Actors]:
    monkeypatch.setattr("roleml.library.rounds.clients.presence.START_S", 0)
    actors = Actors()
    yield actors
    actors.stop()


def server(rounds: int = 1, **options: Any) -> FLCoordinator:
    return FLCoordinator(**{"rounds": rounds, "clients": 1.0, "min_clients": 0, **options})


def own_architecture(rounds: int = 1, **options: Any) -> Coordinator:
    return Averaging(rounds=rounds, **options)


both_coordinators = pytest.mark.parametrize("coordinator", [server, own_architecture])


# the option


def test_only_a_client_that_stays_offline_is_removed(actors: Actors) -> None:
    fleet = Fleet(actors, server())
    fleet.join("a", "b")
    fleet.stop("a")
    wait_until(lambda: fleet.members() == {"b"})


@pytest.mark.parametrize("remove_after_s", [None, NEVER_S])
def test_an_offline_client_stays_without_the_option_or_before_its_time(
    actors: Actors, remove_after_s: float | None
) -> None:
    fleet = Fleet(actors, server(at_least=1), remove_after_s)
    fleet.join("a", "b")
    fleet.stop("a")
    fleet.begin().result(DEADLINE_S)
    assert fleet.members() == {"a", "b"}


def test_a_client_that_returns_in_time_is_not_removed(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    timers: queue.SimpleQueue[Any] = queue.SimpleQueue()

    class Clock:
        def after(self, delay_s: float, job: Any) -> Any:
            timers.put((delay_s, job))
            return lambda: None  # as if the job had already begun

    monkeypatch.setattr("roleml.library.initiator.server.shared_clock", Clock)
    fleet = Fleet(actors, server(), 7)
    fleet.join("a")
    fleet.stop("a")
    delay_s, first_timer = timers.get(timeout=DEADLINE_S)
    fleet.join("a")
    first_timer()
    assert (delay_s, fleet.members()) == (7, {"a"})
    fleet.stop("a")
    first_timer()  # nor does it shorten the next outage
    assert fleet.members() == {"a"}


@pytest.mark.parametrize("value", [0, -1, float("nan"), float("inf"), "60", True])
def test_the_time_must_be_a_positive_number(value: Any) -> None:
    with pytest.raises(ValueError, match=r"'remove_after_s' is .*; write a positive number of seconds"):
        ServerInitiator(remove_after_s=value)


def test_a_removed_client_registers_again_when_it_reconnects(actors: Actors) -> None:
    fleet = Fleet(actors, server())
    fleet.join("a")
    transport = mailbox_of(fleet.clients["a"]).transport
    for _ in range(2):
        transport.announce(Presence.DISCONNECTED)
        wait_until(lambda: not fleet.members())
        transport.announce(Presence.READY)
        wait_until(lambda: fleet.members() == {"a"})
        # The client is not really cut off, so the server's query must not come after the next disconnection.
        await_member_handlers(fleet.server, rml.Deadline(DEADLINE_S))
        wait_until(lambda: not fleet.unconfirmed())
    fleet.begin().result(DEADLINE_S)
    assert fleet.next_answerers() == ["a"]


def test_a_report_names_a_removed_client_until_it_returns_or_its_queues_have_expired(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = Fleet(actors, server(), NEVER_S)
    fleet.join("a", "b", "online")
    fleet.stop("a", "b")
    wait_until(lambda: all(map(mailbox_of(fleet.server).is_down, "ab")))
    fleet.remove("a", "b", "online")
    assert fleet.server.report()["removed"] == ["a", "b"]
    fleet.join("a")
    assert fleet.server.report()["removed"] == ["b"]
    monkeypatch.setattr("roleml.messaging.removals.REMEMBERED_S", -1)
    assert "removed" not in fleet.server.report()


def refused_on_return(actors: Actors, monkeypatch: pytest.MonkeyPatch) -> Fleet:
    """Return a fleet whose client "a" was removed, has reconnected, and says that it cannot register."""

    def refuse(*_: Any) -> None:
        raise OSError("the list of clients is locked")

    fleet = Fleet(actors, server())
    fleet.join("a")
    client = fleet.clients["a"]
    wait_until(lambda: "waits" not in client.report())
    transport = mailbox_of(client).transport
    transport.announce(Presence.DISCONNECTED)
    wait_until(lambda: not fleet.members())
    monkeypatch.setattr(ServerInitiator, "register_impl", refuse)
    transport.announce(Presence.READY)
    wait_until(lambda: "the list of clients is locked" in str(client.report().get("waits")))
    return fleet


def test_a_client_that_fails_to_register_again_says_why_and_retries(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.library.initiator.client.RETRY_S", SOON_S)
    fleet = refused_on_return(actors, monkeypatch)
    monkeypatch.setattr(ServerInitiator, "register_impl", lambda *_: None)
    wait_until(lambda: fleet.members() == {"a"})
    wait_until(lambda: "waits" not in fleet.clients["a"].report())


@pytest.mark.parametrize("stops_actor", [False, True])
def test_the_retries_of_a_registration_do_not_delay_a_stop(
    actors: Actors, monkeypatch: pytest.MonkeyPatch, stops_actor: bool
) -> None:
    monkeypatch.setattr("roleml.library.initiator.client.RETRY_S", NEVER_S)
    client = refused_on_return(actors, monkeypatch).clients["a"]
    stop = client.stop if stops_actor else partial(client.stop_role, "registration")
    in_thread(stop).result(DEADLINE_S)


def test_a_removal_cancels_the_tasks_that_the_broker_keeps(actors: Actors, broker_url: str) -> None:
    actors.broker = broker_url
    fleet = Fleet(actors, server(), NEVER_S)
    fleet.join("a")
    fleet.stop("a")
    task = fleet.probe.call_task(at("a/trainer"), "train2", payloads={"update": {"w": np.zeros(2)}})
    fleet.remove("a")
    with pytest.raises(rml.HandlerError, match="cancelled, since its role has been removed"):
        task.result(DEADLINE_S)
    assert not mailbox_of(fleet.server).unanswered


# rounds


def test_the_demo_trains_with_any_three_clients_and_does_not_wait_for_their_removal(actors: Actors) -> None:
    text = (DEMO / "server.yaml").read_text(encoding="utf-8").replace("!include", "")
    roles = yaml.safe_load(text)["roles"]
    assert roles["registration"]["options"]["remove_after_s"] > 0
    fleet = Fleet(actors, FLCoordinator(**{**roles["coordinator"]["options"], "rounds": 1}), NEVER_S)
    fleet.join("a1", "b1", "c1", "a2", "b2", "c2", "a3")
    fleet.stop("a1", "b1", "c1", "a2")
    fleet.begin().result(DEADLINE_S)
    assert fleet.next_answerers() == ["a3", "b2", "c2"]


@both_coordinators
def test_a_round_that_lacks_half_of_all_clients_ends_when_the_offline_ones_are_removed(
    actors: Actors, coordinator: Any
) -> None:
    fleet = Fleet(actors, coordinator(at_least=0.5), NEVER_S)
    fleet.join("a", "b", "c", "d", "e")
    fleet.stop("c", "d", "e")
    run = fleet.begin()
    fleet.wait_for_answers_of("a", "b")
    fleet.remove("c", "d", "e")
    run.result(DEADLINE_S)
    assert fleet.next_answerers() == ["a", "b"]


@both_coordinators
def test_a_removal_during_the_search_for_replacements_does_not_fail_the_round(
    actors: Actors, coordinator: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = Fleet(actors, coordinator(at_least=0.5), NEVER_S)
    fleet.join("a", "b", "c", "d", "e")
    fleet.stop("c", "d", "e")
    select = selection.select_among_members

    def select_and_remove(selector: Any, options: Any, pool: Any) -> Any:
        selected = select(selector, options, pool)
        if len(options["without"]) == len(pool.all()) == 5:
            in_thread(fleet.remove, "c", "d", "e").result(DEADLINE_S)
        return selected

    monkeypatch.setattr(selection, "select_among_members", select_and_remove)
    fleet.begin().result(DEADLINE_S)
    assert fleet.next_answerers() == ["a", "b"]


@both_coordinators
@pytest.mark.parametrize("is_mid_round", [False, True])
@pytest.mark.parametrize("remaining", [[], ["a"], ["a", "b"]])
def test_a_round_waits_for_new_clients_if_fewer_than_at_least_remain(
    actors: Actors, coordinator: Any, is_mid_round: bool, remaining: list[str]
) -> None:
    fleet = Fleet(actors, coordinator(at_least=3), NEVER_S)
    fleet.join("a", "b", "c")
    gone = ["a", "b", "c"][len(remaining) :]
    fleet.stop(*gone)
    if not is_mid_round:
        fleet.remove(*gone)
    run = fleet.begin()
    fleet.wait_for_answers_of(*remaining)
    if is_mid_round:
        fleet.remove(*gone)
    new = ["x", "y", "z"][len(remaining) :]
    fleet.join(*new)
    run.result(DEADLINE_S)
    assert fleet.next_answerers() == [*remaining, *new]


@pytest.mark.parametrize("options", [{"clients": 3}, {"enough": 3}, {"clients": 0.4, "at_least": 1}])
def test_counts_that_exceed_the_remaining_clients_do_not_end_the_run(
    actors: Actors, options: dict[str, Any]
) -> None:
    fleet = Fleet(actors, server(2, **options))
    fleet.join("a", "b", "c")
    fleet.stop("c")
    wait_until(lambda: fleet.members() == {"a", "b"})
    assert fleet.begin().result(DEADLINE_S) == {"accuracy": 2.0}


def test_options_that_were_impossible_before_a_removal_are_still_an_error(actors: Actors) -> None:
    fleet = Fleet(actors, server(clients=9))
    fleet.join("a", "b")
    fleet.stop("b")
    wait_until(lambda: fleet.members() == {"a"})
    with pytest.raises(rml.CallerError, match="'clients' is 9, and the relationship 'client' has 1 members"):
        fleet.begin().result(DEADLINE_S)


def test_failing_clients_still_end_a_run_after_a_removal(actors: Actors) -> None:
    fleet = Fleet(actors, server())
    fleet.join("a", "b", answer=fail)
    fleet.stop("b")
    wait_until(lambda: fleet.members() == {"a"})
    with pytest.raises(rml.HandlerError, match="out of memory"):
        fleet.begin().result(DEADLINE_S)


@pytest.mark.parametrize("has_broker", [False, pytest.param(True, marks=pytest.mark.broker)])
def test_a_round_that_waits_for_lost_clients_gives_up_a_removed_one(
    actors: Actors, has_broker: bool, request: pytest.FixtureRequest
) -> None:
    if has_broker:
        actors.broker = request.getfixturevalue("broker_url")
    fleet = Fleet(actors, server(wait_for_lost=True), NEVER_S)
    fleet.join("a", "b")
    fleet.stop("b")
    run = fleet.begin()
    fleet.wait_for_answers_of("a")
    fleet.remove("b")
    run.result(DEADLINE_S)
    assert fleet.next_answerers() == ["a"]


@both_coordinators
def test_a_client_that_is_stopping_counts_as_lost_and_not_as_failed(actors: Actors, coordinator: Any) -> None:
    fleet = Fleet(actors, coordinator(at_least=3))
    fleet.join("a", "b", "c")
    fleet.clients["c"]._parts.incoming_calls.leaving()  # the first step of `stop`
    run = fleet.begin()
    fleet.wait_for_answers_of("a", "b")
    fleet.stop("c")
    fleet.join("d")
    run.result(DEADLINE_S)
    args = fleet.probe.next_args()
    assert ([client.actor_name for client in args["answered"]], args["failed"]) == (["a", "b", "d"], {})


def hierarchy(actors: Actors, remove_after_s: float = SOON_S, **options: Any) -> Fleet:
    """Return a fleet whose clients are the only group of a hierarchy."""
    fleet = Fleet(actors, Root(rounds=1), remove_after_s)
    fleet.server.add_role("edge", EdgeAggregator(**options))
    fleet.server.start_role("edge")
    fleet.server.ctx.relationships.add_to_relationship("aggregator", at("server/edge"))
    return fleet


def robust_fleet(actors: Actors, architecture: str, remove_after_s: float = SOON_S) -> Fleet:
    """Return a fleet whose merger needs five updates."""
    if architecture == "hierarchy":
        return hierarchy(actors, remove_after_s, merger="krum")
    if architecture == "async":  # unlike Krum, this merger would take fewer, and trim nothing
        merger = {"type": "trimmed-mean", "options": {"beta": 0.2}}
        return Fleet(actors, BufferedServer(rounds=1, merger=merger), remove_after_s)
    return Fleet(actors, own_architecture(merger="krum"), remove_after_s)


def wait_for_reason(fleet: Fleet, run: rml.TaskInvocation, reason: str) -> None:
    """Wait until the server shows a reason. Fail if the run ends instead."""
    ended: list[rml.TaskInvocation] = []
    run.add_done_callback(ended.append)
    wait_until(lambda: ended or reason in str(fleet.server.report().get("waits")))
    assert not ended, run.exception()


@pytest.mark.parametrize("architecture", ["own", "async", "hierarchy"])
@pytest.mark.parametrize("is_mid_round", [False, True])
def test_a_robust_merger_waits_for_the_replacements_of_removed_clients(
    actors: Actors, architecture: str, is_mid_round: bool
) -> None:
    fleet = robust_fleet(actors, architecture, NEVER_S)
    fleet.join("a", "b", "c", "d", "e")
    fleet.stop("c", "d", "e")
    remedy = "start more, since the merger or secure sum needs them"
    if is_mid_round:
        run = fleet.begin()
        wait_for_reason(fleet, run, f"round 1 needs 5 clients, and 2 of 5 are online; {remedy}")
    fleet.remove("c", "d", "e")
    if not is_mid_round:
        run = fleet.begin()
    wait_for_reason(fleet, run, f"round 1 needs 5 clients, and 2 of 2 are online; {remedy}")
    fleet.join("x", "y", "z")
    assert run.result(DEADLINE_S) == {"accuracy": 1.0}
    assert fleet.next_answerers() == ["a", "b", "x", "y", "z"]


@pytest.mark.parametrize("architecture", ["own", "async", "hierarchy"])
def test_a_client_without_samples_does_not_replace_a_removed_one(actors: Actors, architecture: str) -> None:
    fleet = robust_fleet(actors, architecture)
    fleet.join("a", "b", "c", "d", "e")
    fleet.join("empty", answer=returning({"update": None, "data_size": 0, "metrics": {}}))
    fleet.stop("e")
    wait_until(lambda: "e" not in fleet.members())
    run = fleet.begin()
    wait_for_reason(fleet, run, "round 1 needs 6 clients, and 5 of 5 are online")
    fleet.join("f")
    assert run.result(DEADLINE_S) == {"accuracy": 1.0}


def test_the_reason_of_a_round_without_any_members_has_no_zeros(actors: Actors) -> None:
    fleet = Fleet(actors, server(at_least=1))
    fleet.join("a")
    fleet.stop("a")
    wait_until(lambda: not fleet.members())
    run = fleet.begin()
    wait_for_reason(fleet, run, "round 1 needs 1 client, and none is online")
    run.cancel()


def test_turns_wait_if_a_removal_leaves_only_clients_without_samples(actors: Actors) -> None:
    fleet = Fleet(actors, BufferedServer(rounds=1))
    fleet.join("a")
    fleet.join("empty", answer=returning({"update": None, "data_size": 0, "metrics": {}}))
    fleet.stop("a")
    wait_until(lambda: fleet.members() == {"empty"})
    run = fleet.begin()
    wait_for_reason(fleet, run, "round 1 needs 2 clients, and 1 of 1 is online")
    fleet.join("b")
    run.result(DEADLINE_S)
    assert fleet.next_answerers() == ["b"]


@pytest.mark.parametrize("is_hierarchy", [False, True])
def test_a_secure_sum_waits_for_the_replacements_of_removed_clients(
    actors: Actors, is_hierarchy: bool
) -> None:
    updates = [{"secure-sum": {"threshold": 3}}]
    if is_hierarchy:
        fleet = hierarchy(actors, updates=updates, at_least=3)
    else:
        fleet = Fleet(actors, own_architecture(updates=updates))
    fleet.join("a", "b", "c")
    fleet.stop("c")
    wait_until(lambda: fleet.members() == {"a", "b"})
    run = fleet.begin()
    wait_for_reason(fleet, run, "round 1 needs 3 clients, and 2 of 2 are online")
    run.cancel()


def test_a_group_of_a_hierarchy_waits_for_new_clients_and_forgets_the_removed_ones(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr("roleml.library.rounds.runner.warn_once", lambda _, text: warnings.append(text))
    fleet = hierarchy(actors, merger="krum")
    fleet.join("a", "b", "c", "d", "visitor")
    fleet.begin().result(DEADLINE_S)
    assert fleet.next_answerers() == ["a", "b", "c", "d", "visitor"]
    fleet.stop("visitor")
    wait_until(lambda: "visitor" not in fleet.members())
    run = fleet.begin()
    wait_for_reason(fleet, run, "needs 5 clients, and 4 of 4 are online")
    assert "removals have left this group too few clients" in str(warnings)
    fleet.join("e")
    run.result(DEADLINE_S)
    assert fleet.next_answerers() == ["a", "b", "c", "d", "e"]
    assert not visitors_known_to(fleet.server)


class StrictSelector(rml.Role):
    """A user's selector, which fails if there are fewer clients than it shall select."""

    @rml.Service()
    def select_client(self, _: rml.RoleInstanceID, args: Any, __: Any) -> list[rml.RoleInstanceID]:
        return random.Random(0).sample(sorted(self.ctx.members("client")), args["count"])


def test_a_selector_of_ones_own_is_not_asked_for_more_clients_than_remain(actors: Actors) -> None:
    fleet = Fleet(actors, server(clients=3), selector=StrictSelector())
    fleet.join("a", "b", "c")
    fleet.stop("c")
    wait_until(lambda: fleet.members() == {"a", "b"})
    fleet.begin().result(DEADLINE_S)
    assert fleet.next_answerers() == ["a", "b"]


# many clients


def pass_through(fleet: Fleet, generations: int) -> Iterator[list[str]]:
    """Let each round be trained by three new clients. Yield their names while the next round waits."""
    in_next_round = threading.Semaphore(0)

    def answer(client: Client, update: Any) -> Any:
        if len(client.asked) > 1:  # the next round, in which this client is killed
            killed = threading.Event()
            task = current_cancellation.get()
            assert task is not None
            task.when_cancelled(killed.set)
            in_next_round.release()
            killed.wait(DEADLINE_S)
            rml.check_cancelled()
        return {"update": {"w": update["w"] + 1}, "data_size": 1, "metrics": {}}

    for number in range(generations):
        names = [f"visitor{number}-{each}" for each in "abc"]
        fleet.join(*names, answer=answer)
        assert fleet.next_answerers() == names
        for _ in names:
            assert in_next_round.acquire(timeout=DEADLINE_S)
        for name in names:
            fleet.clients.pop(name).kill()
        wait_until(lambda: not fleet.members())
        yield names


def reachable_from(root: object) -> list[object]:
    """Return the containers, strings and RoleML objects that an actor holds, without those of others.

    This leaves out the caches of a fixed size, which a transport needs thousands of messages to fill.
    """
    seen = {id(root): root}
    unvisited = [root]
    while unvisited:
        for each in gc.get_referents(unvisited.pop()):
            module = type(each).__module__
            is_data = isinstance(each, str | tuple | list | set | frozenset | dict)
            is_part = module.startswith(("roleml.", "collections", "functools"))
            is_shared = module in (
                "roleml.shared.executors",
                "roleml.shared.clock",
                "roleml.messaging.embedded",
            )
            is_bounded = isinstance(each, Recent | RecentRemovals) or hasattr(type(each), "cache_info")
            if id(each) not in seen and (is_data or is_part) and not (is_shared or is_bounded):
                seen[id(each)] = each
                unvisited.append(each)
                if isinstance(each, dict):  # the collector omits keys that are strings
                    seen |= {id(key): key for key in list(each) if isinstance(key, str)}
    return list(seen.values())


def visitors_known_to(actor: rml.Actor) -> set[str]:
    texts = (each for each in reachable_from(actor) if isinstance(each, str))
    return {text for text in texts if "visitor" in text}


@both_coordinators
def test_the_server_keeps_nothing_for_removed_clients(actors: Actors, coordinator: Any) -> None:
    fleet = Fleet(actors, coordinator(10, at_least=3))
    fleet.join("visitor-a", "visitor-b", "visitor-c")
    assert visitors_known_to(fleet.server)
    fleet.stop("visitor-a", "visitor-b", "visitor-c")
    wait_until(lambda: not visitors_known_to(fleet.server))
    run = fleet.begin()
    first, *_ = pass_through(fleet, 3)
    assert not {text for text in visitors_known_to(fleet.server) if text.startswith(tuple(first))}
    run.cancel()


def test_a_run_that_waits_for_lost_clients_keeps_nothing_for_its_past_waits(actors: Actors) -> None:
    fleet = Fleet(actors, server(10, at_least=3, min_clients=3, wait_for_lost=True))
    run = fleet.begin()
    first, *_ = pass_through(fleet, 4)
    assert not {text for text in visitors_known_to(fleet.server) if text.startswith(tuple(first))}
    run.cancel()


@pytest.mark.long
@pytest.mark.parametrize("has_broker", [False, pytest.param(True, marks=pytest.mark.broker)])
def test_memory_and_the_work_of_a_round_do_not_grow_while_200_clients_pass(
    actors: Actors, has_broker: bool, request: pytest.FixtureRequest
) -> None:
    if has_broker:
        actors.broker = request.getfixturevalue("broker_url")
    selector = CountingSelector()
    fleet = Fleet(actors, server(100, at_least=3, min_clients=3), selector=selector)
    run = fleet.begin()
    objects, messages, excluded, known = [], [0], [], []
    for _ in pass_through(fleet, 67):
        objects.append(len(reachable_from(fleet.server)))
        known.append(len({text.partition("/")[0] for text in visitors_known_to(fleet.server)}))
        messages.append(fleet.server.sent.messages)
        excluded.append(selector.most_excluded)
    run.cancel()
    per_round = [after - before for before, after in itertools.pairwise(messages)]
    # The minimum leaves out what is briefly in flight. One object for each client would add 150.
    assert min(objects[-10:]) < np.median(objects[5:15]) + 30
    assert min(known[-10:]) <= 9
    assert min(per_round[-10:]) <= max(per_round[5:15])
    assert excluded[-1] <= 9


class CountingSelector(ClientSelector):
    """A selector that records the longest list of clients that a round has had to leave out."""

    most_excluded = 0

    @rml.Service(expand=True)
    def select_client(self, caller: rml.RoleInstanceID, count: int, without: Any) -> Any:  # type: ignore[override]
        self.most_excluded = max(self.most_excluded, len(without))
        return super().select_client(caller, count=count, without=without)
