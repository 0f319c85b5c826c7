"""The contract of member handlers as tests, which pass on every broker."""

from __future__ import annotations

import queue
from typing import Any

import pytest

from roleml.core.actor.members import Members
from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler, MemberChange, MemberHandler
from roleml.core.role.exceptions import HandlerError
from tests.actors import DEADLINE_S, Actors, Emitter, Gate, at, wait_until


class Watcher(Role):
    """A role that records the changes and the news of the members of ``client`` in one list."""

    def __init__(self) -> None:
        super().__init__()
        self.seen: queue.SimpleQueue[tuple[str, Any]] = queue.SimpleQueue()

    @MemberHandler("client")
    def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.seen.put((str(member), change))

    @EventHandler("client", "news", expand=True)
    def on_news(self, source: RoleInstanceID, n: int) -> None:
        self.seen.put((str(source), n))

    def next(self) -> tuple[str, Any]:
        return self.seen.get(timeout=DEADLINE_S)


class Slow(Watcher):
    """A watcher that blocks in the handler of these changes until the gate is open."""

    def __init__(self, *held: MemberChange) -> None:
        super().__init__()
        self.held = held
        self.gate = Gate()

    @MemberHandler("client")
    def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
        if change in self.held:
            self.gate.pass_through(change)
        super().on_client(member, change)


def listens(role: Role, member: str) -> bool:
    actor: Any = role.base
    return any(str(each.origin.source) == member for each in actor._parts.events.subscriptions())


class MembersContract:
    """Tests of members that join, leave, are lost and come back, in order with their events.

    The fixture `actors` creates actors on the tested broker.
    """

    def lose(self, actor: Any) -> None:
        """Stop an actor. Subclasses may do so in another way."""
        actor.stop()

    def test_a_role_is_told_about_present_and_later_members(self, actors: Actors) -> None:
        for name in ("C", "D"):
            actors.start(name, {"client": Emitter()})
        watcher = Watcher()
        actor = actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert watcher.next() == ("C/client", "joined")
        actor.ctx.relationships.add_to_relationship("client", at("C/client"), at("D/client"))
        assert watcher.next() == ("D/client", "joined")
        actor.ctx.relationships.remove_from_relationship("client", at("D/client"), at("X/client"))
        assert watcher.next() == ("D/client", "left")
        actor.ctx.relationships.add_to_relationship("client", at("D/client"))
        assert watcher.next() == ("D/client", "joined")
        assert watcher.seen.empty()

    def test_a_role_is_told_when_the_actor_of_a_member_stops_and_returns(self, actors: Actors) -> None:
        watcher = Watcher()
        client = actors.start("C", {"client": Emitter()})
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert watcher.next() == ("C/client", "joined")
        for _ in range(2):
            self.lose(client)
            assert watcher.next() == ("C/client", "lost")
            client = actors.start("C", {"client": Emitter()})
            assert watcher.next() == ("C/client", "back")

    @pytest.mark.parametrize("made", [False, True])
    def test_a_member_whose_actor_has_not_started_yet_is_lost_at_once(
        self, actors: Actors, *, made: bool
    ) -> None:
        client = actors.make("C", {"client": Emitter()}) if made else None
        watcher = Watcher()
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert [watcher.next(), watcher.next()] == [("C/client", "joined"), ("C/client", "lost")]
        client = client or actors.make("C", {"client": Emitter()})
        client.start()
        assert watcher.next() == ("C/client", "back")

    def test_a_member_that_starts_during_the_query_about_it_joins_when_it_can_be_called(
        self, actors: Actors, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Its handler used to call too early, and no later change made it try again."""

        class Caller(Watcher):
            @MemberHandler("client")
            def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
                super().on_client(member, change)
                self.call(member, "publish", {"n": 1})

        gate, answers = Gate(), list[Any]()
        ask, take = RoleStatusManager.is_in_service, Members._answered

        def answer_late(statuses: RoleStatusManager, name: str) -> bool:
            there = ask(statuses, name)
            if not there:
                gate.pass_through()
            return there

        def take_answer(members: Members, asked: Any, number: int, pending: Any, *others: Any) -> None:
            take(members, asked, number, pending, *others)
            answers.append(pending.value())

        monkeypatch.setattr(RoleStatusManager, "is_in_service", answer_late)
        monkeypatch.setattr(Members, "_answered", take_answer)
        caller, client = Caller(), actors.start("C", {"other": Role()})
        # A late announcement of this start would cause a second query, which the gate would hold too.
        with pytest.raises(HandlerError):  # the broker returns the call after it has routed the announcement
            client.roles["other"].call(at("nobody/client"), "publish")
        actors.start("A", {"caller": caller}, relationships={"client": ["C/client"]})
        gate.entered()
        client.add_role("client", Emitter())
        client.start_role("client")
        assert caller.next() == ("C/client", "joined")
        assert caller.next() == ("C/client", 1)
        gate.open()
        wait_until(lambda: [] in answers)  # the answer from before the start of the role has no effect
        caller.call(at("C/client"), "publish", {"n": 2})
        assert caller.next() == ("C/client", 2)

    def test_a_second_member_of_a_lost_actor_is_lost_when_it_joins(self, actors: Actors) -> None:
        watcher = Watcher()
        actor = actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert [watcher.next()[1], watcher.next()[1]] == ["joined", "lost"]
        actor.ctx.relationships.add_to_relationship("client", at("C/other"))
        assert [watcher.next(), watcher.next()] == [("C/other", "joined"), ("C/other", "lost")]
        actors.start("C", {"client": Emitter(), "other": Emitter()})
        assert {watcher.next(), watcher.next()} == {("C/client", "back"), ("C/other", "back")}

    def test_events_from_before_the_loss_of_a_member_are_handled_first(self, actors: Actors) -> None:
        """This holds even if the handlers of earlier events, or of "joined", start late."""
        emitter, watcher = Emitter(), Slow("joined")
        client = actors.start("C", {"client": emitter})
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        watcher.gate.entered()
        for n in range(20):
            emitter.news.emit({"n": n})
        self.lose(client)
        watcher.gate.open()
        told = [watcher.next()[1] for _ in range(22)]
        assert told == ["joined", *range(20), "lost"]

    def test_a_member_is_back_before_its_new_events(self, actors: Actors) -> None:
        watcher = Slow("back")
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        emitter = Emitter()
        client = actors.start("C", {"client": emitter})
        assert watcher.gate.entered() == "back"
        wait_until(lambda: listens(watcher, "C/client"))
        emitter.news.emit({"n": 1})
        self.lose(client)
        watcher.gate.open()
        assert [watcher.next()[1] for _ in range(5)] == ["joined", "lost", "back", 1, "lost"]

    def test_no_event_of_a_member_is_handled_after_it_left(self, actors: Actors) -> None:
        emitter, watcher, other = Emitter(), Slow("joined"), Watcher()
        actors.start("C", {"client": emitter})
        roles = {"watcher": watcher, "other": other}
        actor = actors.start("A", roles, relationships={"client": ["C/client"]})
        watcher.gate.entered()
        emitter.news.emit({"n": 1})
        assert [other.next()[1], other.next()[1]] == ["joined", 1]  # so the event has arrived at this actor
        actor.ctx.relationships.remove_from_relationship("client", at("C/client"))
        wait_until(lambda: not listens(watcher, "C/client"))
        emitter.news.emit({"n": 2})
        watcher.gate.open()
        assert [watcher.next()[1] for _ in range(3)] == ["joined", 1, "left"]
        actor.ctx.relationships.add_to_relationship("client", at("D/client"))
        assert watcher.next() == ("D/client", "joined")

    def test_a_slow_handler_delays_only_its_own_member(self, actors: Actors) -> None:
        watcher = Slow("lost")
        clients = {name: actors.start(name, {"client": Emitter()}) for name in ("C", "D")}
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client", "D/client"]})
        assert {watcher.next(), watcher.next()} == {("C/client", "joined"), ("D/client", "joined")}
        for client in clients.values():
            self.lose(client)
            watcher.gate.entered()  # the handler for the second one begins while the first one is running
        watcher.gate.open()
        assert {watcher.next(), watcher.next()} == {("C/client", "lost"), ("D/client", "lost")}

    def test_a_handler_gets_only_the_changes_that_it_names(self, actors: Actors) -> None:
        class Picky(Role):
            def __init__(self) -> None:
                super().__init__()
                self.seen: queue.SimpleQueue[MemberChange] = queue.SimpleQueue()

            @MemberHandler("client", "lost", "left")
            def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
                self.seen.put(change)

        picky = Picky()
        client = actors.start("C")
        actor = actors.start("A", {"picky": picky}, relationships={"client": ["C/client"]})
        self.lose(client)
        assert picky.seen.get(timeout=DEADLINE_S) == "lost"
        client = actors.start("C")
        actor.ctx.relationships.remove_from_relationship("client", at("C/client"))
        assert picky.seen.get(timeout=DEADLINE_S) == "left"

    def test_a_failing_handler_is_logged_and_gets_the_next_change(
        self, actors: Actors, caplog: pytest.LogCaptureFixture
    ) -> None:
        class Clumsy(Watcher):
            @MemberHandler("client")
            def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
                super().on_client(member, change)
                raise ValueError(f"cannot handle {change}")

        clumsy = Clumsy()
        client = actors.start("C", {"client": Emitter()})
        actor = actors.start("A", {"clumsy": clumsy}, relationships={"client": ["C/client"]})
        assert clumsy.next()[1] == "joined"
        self.lose(client)
        assert clumsy.next()[1] == "lost"
        wait_until(lambda: "failed to handle C/client.lost" in caplog.text)
        assert actor.report()["last_failure"]["where"] == "A/clumsy on C/client.lost"

    def test_a_member_of_the_same_actor_only_joins_and_leaves(self, actors: Actors) -> None:
        watcher = Watcher()
        actor = actors.start(
            "A", {"client": Emitter(), "watcher": watcher}, relationships={"client": ["A/client"]}
        )
        assert watcher.next() == ("A/client", "joined")
        actor.ctx.relationships.remove_from_relationship("client", at("A/client"))
        assert watcher.next() == ("A/client", "left")

    def test_an_alias_of_a_relationship_has_the_same_members(self, actors: Actors) -> None:
        watcher = Watcher()
        actors.start("C", {"client": Emitter()})
        actor = actors.start(
            "A", {"watcher": watcher}, relationships={"trainer": ["C/client"]}, links={"client": "trainer"}
        )
        assert watcher.next() == ("C/client", "joined")
        actor.ctx.relationships.remove_from_relationship("trainer", at("C/client"))
        assert watcher.next() == ("C/client", "left")

    def test_an_actor_without_members_is_no_longer_watched(self, actors: Actors) -> None:
        watcher = Watcher()
        client = actors.start("C")
        actor = actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert watcher.next()[1] == "joined"
        actor.stop_role("watcher")
        assert not actor._parts.members._members
        self.lose(client)
        wait_until(lambda: not actor._mailbox._peers.actors)

    def test_a_member_that_is_deployed_later_is_back_when_its_role_is_ready(self, actors: Actors) -> None:
        client, watcher, emitter = actors.start("C"), Watcher(), Emitter()
        actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
        assert [watcher.next()[1], watcher.next()[1]] == ["joined", "lost"]
        client.add_role("client", emitter)
        client.start_role("client")
        assert watcher.next()[1] == "back"

    def test_a_handler_receives_the_events_that_it_causes(self, actors: Actors) -> None:
        class Asking(Watcher):
            @MemberHandler("client", "joined", "back")
            def on_client(self, member: RoleInstanceID, change: MemberChange) -> None:
                self.call(member, "publish", {"n": 1})

        asking, actor = Asking(), actors.start("A")
        actor.add_role("asking", asking)
        actor.start_role("asking")
        client = actors.start("C", {"client": Emitter()})
        actor.ctx.relationships.add_to_relationship("client", at("C/client"))
        assert asking.next() == ("C/client", 1)
        for _ in range(3):
            self.lose(client)
            client = actors.start("C", {"client": Emitter()})
            assert asking.next() == ("C/client", 1)
