"""Mistakes in a role class are errors if they can never work, and warnings otherwise."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import json
import logging
import re
from contextlib import closing
from types import FunctionType

import pytest

from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, EventHandler, MemberHandler, Service, Task
from roleml.core.role.declarations import REGISTRIES
from roleml.core.role.elements import Element
from roleml.core.role.mistakes import reject_unusable_methods, warnings_about
from roleml.messaging.codec import Codec
from roleml.messaging.exceptions import EncodeError
from roleml.shared.interfaces import Runnable
from tests.actors import Actors, Emitter, Probe, wait_until
from tests.core.role.hierarchies import logged


def warnings_in(caplog) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


class Hoarder(Probe):
    tasks = ("resize", "label")


class Monitor(Probe):
    @EventHandler("source", "news", expand=True)
    def on_outcome(self, source, job):
        self.note(source, {"job": job}, {})


class Greedy(Probe):
    @EventHandler("source", "news", expand=True)
    @EventHandler("source", "other-news", expand=True)
    def on_outcome(self, source, job): ...


def test_a_method_with_two_decorators_is_rejected(actors: Actors) -> None:
    with pytest.raises(TypeError) as caught:
        actors.start("A", {"source": Emitter(), "monitor": Greedy()})
    assert str(caught.value) == (
        "Greedy.on_outcome has several decorators, but only the top one counts, so the event 'other-news' "
        "of 'source' would be ignored; write one method for each decorator"
    )


@pytest.mark.parametrize(
    ("cls", "code", "finding"),
    [("Hoarder", 0, r"note: .*Hoarder\.tasks"), ("Greedy", 1, "several decorators")],
)
def test_roleml_check_fails_only_for_what_cannot_work(cls, code, finding, tmp_path, capsys, caplog) -> None:
    roles = {"monitor": f"{__name__}.{cls}", "source": "tests.actors.Emitter"}
    file = tmp_path / "run.json"
    file.write_text(json.dumps({"profiles": [{"name": "lab", "roles": roles}]}), encoding="utf-8")
    assert main(["check", "--strict", str(file)]) == code
    assert re.search(finding, capsys.readouterr().out)
    assert not warnings_in(caplog)


def test_each_kind_of_lower_decorator_is_named() -> None:
    class Stacked(Role):
        @Service
        @Task
        @MemberHandler("peer")
        def ask(self, *given): ...

    with pytest.raises(TypeError, match="the members of 'peer' and the task 'ask' would be ignored"):
        reject_unusable_methods(Stacked)


def test_a_subclass_may_repair_two_decorators_but_not_repeat_them() -> None:
    class Repaired(Greedy):
        @EventHandler("source", "news", expand=True)
        def on_outcome(self, source, job): ...

    class Repeated(Repaired):
        @EventHandler("source", "third")
        @EventHandler("source", "news", expand=True)  # the same as its parent's
        def on_outcome(self, source, job): ...

    reject_unusable_methods(Repaired)
    with pytest.raises(TypeError, match="the event 'news' of 'source' would be ignored"):
        reject_unusable_methods(Repeated)


@pytest.mark.parametrize(
    ("override", "misleading"),
    [
        (lambda self, caller, lr, clip=9: None, "lr"),
        (lambda self, caller, verbose=False, short=False: None, "verbose"),
        (lambda self, caller, lr, *others, **options: None, "lr"),
        (staticmethod(lambda caller, lr, steps=2: None), "lr"),
        (classmethod(lambda cls, caller, lr, steps=2: None), "lr"),
        (lambda self, caller, lr, steps=2, clip=9: None, None),
        (lambda self, caller, message, blobs=None: None, None),
        (lambda self, caller, *dicts: None, None),
    ],
)
def test_an_override_that_seems_to_get_the_dicts_by_mistake_gets_a_warning(override, misleading) -> None:
    class Parent(Role):
        @Service(expand=True)
        def train(self, caller, lr, steps=2): ...

    found = warnings_about(type("Child", (Parent,), {"train": override}))
    expected = [f"Child.train is not expanded like its parent, so {misleading!r} gets a whole dict"]
    assert [text.partition(";")[0] for text in found] == (expected if misleading else [])


def test_a_method_that_is_made_from_a_handler_has_lost_nothing() -> None:
    class Parent(Role):
        @Service(expand=True)
        def ask(self, caller): ...

    class Child(Parent):
        question = Task("question", expand=True)(Parent.ask)

        @Service(expand=True, checkpoint=True)
        @functools.wraps(Parent.ask)
        def ask(self, caller): ...

    reject_unusable_methods(Child)
    assert warnings_about(Child) == []


@pytest.mark.parametrize("name", [*REGISTRIES, "_name", "_base", "_logger"])
@pytest.mark.parametrize("declare", [Service, Task, EventHandler("peer", "news"), lambda _: Event("news")])
def test_a_channel_under_a_taken_name_is_rejected(name, declare) -> None:
    body = {name: declare(lambda self, caller, args, payloads: None)}
    for bases, own in [((Role,), body), ((type("Mixin", (), body), Role), {})]:
        with pytest.raises(TypeError, match=f"Queue.{name} cannot work: the name '{name}' is taken by Role"):
            type("Queue", bases, own)


def test_an_element_under_a_taken_name_is_rejected() -> None:
    with pytest.raises(TypeError, match="the name 'events' is taken"):
        type("Log", (Role,), {"events": Element(list)})


def test_a_field_of_a_dataclass_under_a_taken_name_is_rejected() -> None:
    with pytest.raises(TypeError, match="the name 'tasks' is taken"):

        @dataclasses.dataclass
        class Queue(Role):
            tasks: list[str] = dataclasses.field(default_factory=list)


@pytest.mark.parametrize("name", ["id", "base", "call", "logger"])
@pytest.mark.parametrize("declare", [Service, lambda _: Event("news"), lambda _: Element(list)])
def test_a_declaration_that_hides_a_part_of_role_gets_a_warning(name, declare) -> None:
    cls = type("Own", (Role,), {name: declare(lambda self, caller, args, payloads: None)})
    (warning,) = warnings_about(cls)
    assert warning.startswith(f"Own.{name} hides Role.{name}")


def test_a_channel_may_have_a_taken_name_if_its_method_has_another(actors: Actors, caplog) -> None:
    class Queue(Probe):
        @Service("tasks", expand=True)
        def list_tasks(self, caller):
            return ["resize"]

    queue = Queue()
    actors.start("A", {"queue": queue})
    assert queue.call("queue", "tasks") == ["resize"]
    assert not warnings_in(caplog)


@pytest.mark.parametrize("name", ["tasks", "events", "_name", "_logger"])
@pytest.mark.parametrize("value", ["mine", property(lambda self: 1, lambda self, value: None)])
def test_another_attribute_under_a_taken_name_gets_a_warning(name, value) -> None:
    own, mixin = type("Own", (Role,), {name: value}), type("Own", (), {name: value})
    for cls in (own, type("Child", (own,), {}), type("Child", (mixin, Role), {})):
        assert warnings_about(cls) == [
            f"Own.{name} is replaced: the name '{name}' is taken by Role; rename the attribute"
        ]


@pytest.mark.parametrize("name", ["_name", "_logger"])
def test_an_instance_attribute_that_the_actor_replaces_gets_a_warning(actors: Actors, caplog, name) -> None:
    role = Probe()
    setattr(role, name, "mine")
    actors.start("A", {"probe": role})
    assert role.id == RoleInstanceID("A", "probe")
    assert [text.split()[0] for text in warnings_in(caplog)] == [f"Probe.{name}"]


def test_a_role_with_its_own_base_is_told_that_the_name_is_taken(actors: Actors) -> None:
    role = Probe()
    role._base = "a model"
    with pytest.raises(RuntimeError, match="the name '_base' is taken"):
        actors.make("A", {"probe": role})


def test_a_copy_of_a_role_class_gets_no_warning() -> None:
    @dataclasses.dataclass(slots=True)
    class Copied(Emitter):
        size: int = 1

    assert warnings_about(Copied) == []


async def coroutine(self, *given): ...


def generator(self, *given):
    yield


async def async_generator(self, *given):
    yield


DEFERRED = pytest.mark.parametrize(
    ("method", "text"),
    [
        (coroutine, "coroutine is an async function"),
        (async_generator, "async_generator is an async function"),
        (generator, "generator is a generator"),
    ],
)


def copy_of(function):
    """Return a copy that a decorator may mark."""
    return FunctionType(function.__code__, function.__globals__)


def attach(*bases: type, **body: object) -> None:
    type("Child", bases, body)().attach("child", object())


@DEFERRED
def test_run_and_handlers_whose_body_would_never_run_are_rejected(actors: Actors, method, text) -> None:
    class Supervisor(Monitor):
        @MemberHandler("peer")
        def on_peer(self, member, change): ...

    probe = Probe()
    actors.start("A", {"source": Emitter(), "probe": probe})
    for mistake in (
        lambda: attach(Role, Runnable, run=method),
        lambda: attach(type("Mixin", (), {"run": method}), Role, Runnable),
        lambda: attach(Role, on_news=EventHandler("peer", "news")(copy_of(method))),
        lambda: attach(Role, on_news=EventHandler("peer", "news", expand=True)(method)),
        lambda: attach(Role, on_peer=MemberHandler("peer")(copy_of(method))),
        lambda: attach(Supervisor, on_outcome=method),
        lambda: attach(Supervisor, on_peer=method),
        lambda: probe.subscribe(RoleInstanceID("A", "source"), "news", method),
    ):
        with pytest.raises(TypeError, match=text):
            mistake()


@pytest.mark.parametrize("expand", [False, True])
@pytest.mark.parametrize("runner", ["subclass", "decorator"])
def test_a_handler_may_be_a_generator_that_other_code_runs(actors: Actors, runner, expand) -> None:
    def exhausted(method):
        return functools.wraps(method)(lambda *given: list(method(*given)))

    decorator = exhausted if runner == "decorator" else lambda method: method

    class Steps(Probe):
        @decorator
        @EventHandler("source", "news", expand=expand)
        def on_news(self, source, *_):
            yield self.note(source, {"ran": "on_news"}, {})

        @decorator
        @MemberHandler("source", "joined")
        def on_source(self, member, change):
            yield self.note(member, {"ran": "on_source"}, {})

    class Running(Steps):
        def on_news(self, *given):
            list(super().on_news(*given))

        def on_source(self, member, change):
            list(super().on_source(member, change))

    source, role = Emitter(), Steps() if runner == "decorator" else Running()
    actors.start("A", {"source": source, "steps": role}, relationships={"source": ["A/source"]})
    assert role.next_args() == {"ran": "on_source"}
    source.news.emit()
    assert role.next_args() == {"ran": "on_news"}


def test_an_async_override_of_a_service_is_rejected() -> None:
    parent = type("Parent", (Role,), {"ask": Service("ask")(lambda self, caller, args, payloads: None)})
    with pytest.raises(TypeError, match="is an async function"):
        attach(parent, ask=coroutine)


def test_an_expanded_override_is_rejected_like_any_other() -> None:
    async def ask(self, caller, job): ...

    def on_outcome(self, source, job):
        yield

    parent = type("Parent", (Role,), {"ask": Service("ask", expand=True)(lambda self, caller, job: None)})
    with pytest.raises(TypeError, match="ask is an async function"):
        attach(parent, ask=ask)
    with pytest.raises(TypeError, match="on_outcome is a generator"):
        attach(Monitor, on_outcome=on_outcome)


def test_the_result_of_an_async_function_cannot_be_sent_and_the_error_says_why() -> None:
    result = coroutine(None)
    with closing(result), pytest.raises(EncodeError, match="coroutine is an async function; write it"):
        Codec().encode(result)


@DEFERRED
def test_behind_a_decorator_they_fail_when_called(actors: Actors, caplog, method, text) -> None:
    body = {"on_news": EventHandler("source", "news")(logged(method))}
    cls = type("Poller", (Role, Runnable), {**body, "run": logged(method)})
    source = Emitter()
    actors.start("A", {"source": source, "poller": cls()})
    source.news.emit()
    wait_until(lambda: sum(text in str(each.exc_info) for each in caplog.records) == 2)


class AsyncPoller(Monitor, Runnable):
    async def run(self):
        self.note(self.id, {"ran": True}, {})

    async def on_outcome(self, source, job): ...


def test_roleml_check_rejects_an_async_method_that_would_be_called(tmp_path, capsys) -> None:
    roles = {"poller": f"{__name__}.AsyncPoller", "source": "tests.actors.Emitter"}
    file = tmp_path / "run.json"
    file.write_text(json.dumps({"profiles": [{"name": "lab", "roles": roles}]}), encoding="utf-8")
    assert main(["check", str(file)]) != 0
    assert "is an async function" in "".join(capsys.readouterr())


def test_a_role_may_run_the_async_methods_of_its_base(actors: Actors) -> None:
    class Poller(AsyncPoller):
        def run(self):
            asyncio.run(super().run())

        def on_outcome(self, source, job):
            asyncio.run(super().on_outcome(source, job))

    poller = Poller()
    actors.start("A", {"poller": poller})
    assert poller.next_args() == {"ran": True}


def test_a_generator_still_serves_its_own_actor_with_a_warning(actors: Actors, caplog) -> None:
    class Reader(Probe):
        @Service(expand=True)
        def rows(self, caller):
            yield from (1, 2)

    reader = Reader()
    actors.start("A", {"reader": reader})
    assert list(reader.call("reader", "rows")) == [1, 2]
    (warning,) = warnings_in(caplog)
    assert "Reader.rows is a generator" in warning
