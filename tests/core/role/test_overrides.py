"""What an override without a decorator inherits from its parent's declaration."""

from __future__ import annotations

import functools
import pickle
import pickletools

import cloudpickle
import pytest

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler, HandlerDecorator, MemberHandler, Service, Task
from roleml.core.role.declarations import declarations_of
from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.core.role.helpers import require_relationship
from tests.actors import DEADLINE_S, Actors, Emitter, Probe, wait_until

CALLER = RoleInstanceID("A", "caller")


class Trainer(Role):
    @Task(expand=True, checkpoint=True, concurrency=2, self_contained=True)
    def train(self, caller, reset=False, freeze=False):
        return reset, freeze

    @Service(expand=True)
    def merge(self, caller, weights=None, options=None):
        return weights, options

    @Service(expand=True)
    def status(self, caller):
        return "idle"

    @MemberHandler("peer", initial=False)
    def on_peer(self, member, change): ...


def host(actors: Actors, role: Role) -> Probe:
    probe = Probe()
    actors.start("A", {"trainer": role, "probe": probe})
    return probe


def test_an_override_inherits_options_but_no_promises_about_its_parents_code() -> None:
    class Child(Trainer):
        def train(self, caller, reset=False, freeze=False): ...
        def on_peer(self, member, change): ...

    parent, child = declarations_of(Trainer), declarations_of(Child)
    assert (child.of("train").checkpoint, child.of("train").concurrency) == (True, 2)
    assert (parent.of("train").self_contained, child.of("train").self_contained) == (True, False)
    assert (parent.of("on_peer").initial, child.of("on_peer").initial) == (False, True)


def test_an_override_with_its_parents_parameters_gets_the_entries(actors: Actors) -> None:
    class Child(Trainer):
        def train(self, caller, reset=False, freeze=False):
            return "child", reset, freeze

        def status(self, caller):
            return super().status(caller).upper()

    probe = host(actors, Child())
    assert probe.call_task("trainer", "train", {"freeze": True}).result(DEADLINE_S) == ("child", False, True)
    assert probe.call("trainer", "status") == "IDLE"
    assert Child().train(CALLER, True) == ("child", True, False)
    with pytest.raises(HandlerError, match="unexpected keyword argument 'frozen'"):
        probe.call_task("trainer", "train", {"frozen": True}).result(DEADLINE_S)


@pytest.mark.parametrize(
    ("override", "result"),
    [
        (lambda self, caller, **options: options, {"freeze": True}),
        (lambda self, caller, freeze, **options: freeze, True),
        (lambda self, caller, freeze, verbose=False, **options: freeze, True),
        (lambda self, caller, verbose=False, reset=False, freeze=False: freeze, True),
        (lambda self, caller, meta, data, reset=False, freeze=False: meta, {"freeze": True}),
        (lambda self, caller, args, payloads: args, {"freeze": True}),
        (lambda self, caller, reset, payloads=None: reset, {"freeze": True}),
        (lambda self, caller, reset, rest: reset, {"freeze": True}),
        (lambda self, caller, meta=None, data=None: meta, {"freeze": True}),
        (lambda self, caller, reset, *rest: reset, {"freeze": True}),
        (lambda self, *given: given[1], {"freeze": True}),
    ],
)
def test_the_parameters_decide_between_entries_and_dicts(override, result) -> None:
    assert type("Child", (Trainer,), {"train": override})().train(CALLER, {"freeze": True}, {}) == result


def handler_with(parameters: str):
    """Return a method that returns its arguments by name."""
    return eval(f"lambda self, caller, {parameters}: locals()")


@pytest.mark.parametrize(
    ("parent", "child", "is_expanded"),
    [
        ("params, epochs=1, lr=0.1", "params, mu, epochs=1, lr=0.1", True),
        ("params, epochs=1, lr=0.1", "mu, params, epochs=1, lr=0.1", True),
        ("params, epochs=1, lr=0.1", "params, mu=0.1, **rest", True),
        ("params, epochs=1, lr=0.1", "params, epochs=1", True),
        ("params, epochs=1, lr=0.1", "params, data=None", False),
        ("params, epochs=1, lr=0.1", "meta, data, **rest", False),
        ("params=1, **options", "mu=0.1, params=1, **options", True),
        ("params, **options", "params, mu, **rest", True),
        ("params, **options", "params, data=None", False),
        ("**options", "params=1, lr=0.1, **options", True),
        ("**options", "meta=None, data=None", False),
        ("params=1", "mu=0.1, nu=0.1, params=1", True),
        ("params", "params, limit=1", True),
        ("params", "params, limit", False),
        ("params", "meta, params", False),
        ("params", "params, payloads=None", False),
        ("params", "params, mu, nu", True),
        ("", "meta=None, data=None", False),
    ],
)
def test_added_parameters_are_told_from_renamed_dicts(parent, child, is_expanded) -> None:
    base = type("Parent", (Role,), {"fit": Service("fit", expand=True)(handler_with(parent))})
    args = {"params": 5} | {name: 0 for name in ("mu", "nu") if name in child}
    got = type("Child", (base,), {"fit": handler_with(child)})().fit(CALLER, args, {})
    assert (got.get("params") == 5, args in got.values()) == (is_expanded, not is_expanded)


def test_an_override_inherits_the_defaults_that_it_lacks() -> None:
    class Child(Trainer):
        def train(self, caller, reset, freeze):
            return super().train(caller, reset, freeze)

    class Resetting(Trainer):
        def train(self, caller, reset=True, freeze=False):
            return reset, freeze

    class Both(Child, Resetting): ...

    assert Child().train(CALLER, {"freeze": True}, {}) == (False, True)
    assert Child().train(CALLER, True, False) == (True, False)
    assert Both().train(CALLER, {}, {}) == (True, False)


@pytest.mark.parametrize(
    "message", [{"weights": {"options": 1}, "options": {}}, {"weights": {}, "options": {}}]
)
@pytest.mark.parametrize("change", [lambda value: value, dict], ids=["the same", "copies"])
def test_an_override_can_pass_two_dicts_to_its_parent_as_values(actors: Actors, message, change) -> None:
    class Child(Trainer):
        def merge(self, caller, weights=None, options=None):
            return super().merge(caller, change(weights), change(options))

    assert host(actors, Child()).call("trainer", "merge", message) == tuple(message.values())


class Merging(Probe):
    @Service(expand=True)
    def merge(self, caller, weights, update): ...

    @EventHandler("source", "news", expand=True)
    def on_news(self, source, weights, update): ...


class MaxMerging(Merging):
    def merge(self, caller, weights, update):
        return weights, update

    def on_news(self, source, weights, update):
        return weights, update

    @Service(expand=True)
    def push(self, caller, method, first, second):
        return getattr(self, method)(caller, first, second)

    @Service
    def push_payloads(self, caller, args, payloads):
        return self.merge(caller, {"w": 1}, payloads)

    @Service(expand=True)
    def reset(self, caller):
        return self.merge(caller, {}, {})


@pytest.mark.parametrize("method", ["merge", "on_news"])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"w": 1}, {"w": 2}),
        ({"w": 1}, {"b": 2}),
        ({}, {}),
        ({0: 1}, {1: 2}),
        ({"weights": 1, "bias": 0}, {}),
        ({"weights": 1, "update": 1}, {"weights": 2, "update": 2}),
    ],
)
def test_dicts_that_cannot_be_the_message_of_an_override_are_values(actors, method, first, second) -> None:
    probe = host(actors, MaxMerging())
    assert probe.call("trainer", "push", {"method": method, "first": first, "second": second}) == (
        first,
        second,
    )
    assert getattr(MaxMerging(), method)(CALLER, first, second) == (first, second)
    assert getattr(MaxMerging(), method)(CALLER, {"weights": first}, {"update": second}) == (first, second)


def test_values_may_resemble_the_message_of_the_calling_handler(actors: Actors) -> None:
    probe = host(actors, MaxMerging())
    assert probe.call("trainer", "push-payloads", payloads={"w": 2}) == ({"w": 1}, {"w": 2})
    assert probe.call("trainer", "reset") == ({}, {})


@pytest.mark.parametrize("args", [{}, {"weights": 1}, {"weight": 1, "update": 2}])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_wrong_message_for_an_override_is_never_taken_for_values(
    actors, caplog, args, is_forwarded
) -> None:
    class Forwarding(MaxMerging):
        def merge(self, caller, args, payloads):
            return super().merge(caller, args, dict(payloads))

    source, probe = Emitter(), Probe()
    actors.start("A", {"source": source, "trainer": Forwarding() if is_forwarded else MaxMerging()})
    actors.start("B", {"probe": probe})
    with pytest.raises(HandlerError, match="TypeError"):
        probe.call(RoleInstanceID("A", "trainer"), "merge", args)
    source.news.emit(args)
    wait_until(lambda: "failed to handle A/source.news" in caplog.text)


def test_a_decorator_that_takes_no_keywords_keeps_getting_the_dicts() -> None:
    def unpacked(method):
        @functools.wraps(method)
        def wrapper(self, caller, *message):
            return method(self, caller, **message[0], **message[1])

        return wrapper

    class Child(Trainer):
        @unpacked
        def train(self, caller, reset=False, freeze=False):
            return reset, freeze

    assert Child().train(CALLER, {"freeze": True}, {}) == (False, True)


def test_calls_that_an_override_makes_to_its_own_role_are_messages(actors: Actors) -> None:
    class Child(Trainer):
        def train(self, caller, reset=False, freeze=False):
            if not reset:
                return self.call("trainer", "merge")
            return self.train(caller, {}, {})

    task = host(actors, Child()).call_task("trainer", "train", {"reset": True})
    assert task.result(DEADLINE_S) == (None, None)


def test_an_override_of_an_event_handler_gets_the_entries_that_it_accepts(actors: Actors) -> None:
    class Listener(Probe):
        @EventHandler("source", "news", expand=True)
        def on_news(self, source, loss=None, step=None): ...

    class Child(Listener):
        def on_news(self, source, loss=None, step=None):
            self.note(source, {"loss": loss, "step": step}, {})

    source, child = Emitter(), Child()
    actors.start("A", {"source": source, "child": child})
    source.news.emit({"step": 3, "added_later": 1})
    assert child.next_args() == {"loss": None, "step": 3}


def test_require_relationship_may_guard_the_parent_and_the_override(actors: Actors) -> None:
    class Parent(Role):
        @require_relationship("server")
        @Service(expand=True)
        def train(self, caller, reset=False, freeze=False):
            return reset, freeze

    class Child(Parent):
        @require_relationship("server")
        def train(self, caller, reset=False, freeze=False):
            return super().train(caller, freeze=not freeze)

    probe, stranger = Probe(), Probe()
    roles = {"trainer": Child(), "probe": probe, "stranger": stranger}
    actors.start("A", roles, relationships={"server": ["A/probe"]})
    assert probe.call("trainer", "train", {"freeze": False}) == (False, True)
    with pytest.raises(CallerError, match="is not in the relationship 'server'"):
        stranger.call("trainer", "train")


def test_a_mixin_is_expanded_only_where_its_parent_is() -> None:
    class Mixin:
        def train(self, caller, reset=False, freeze=False):
            return reset

    class WithDicts(Role):
        @Task
        def train(self, caller, args, payloads): ...

    class Expanded(Mixin, Trainer): ...

    class Unchanged(Mixin, WithDicts): ...

    message = (CALLER, {"reset": True}, {})
    assert Expanded().train(*message) is True
    assert Unchanged().train(*message) == Mixin().train(*message) == {"reset": True}


def test_overrides_with_functools_wraps_or_a_plain_handler_decorator_work() -> None:
    class Star(Trainer):
        @functools.wraps(Trainer.train)
        def train(self, *given):
            return given[1]

    class Named(Trainer):
        @functools.wraps(Trainer.train)
        def train(self, caller, reset=False, freeze=False):
            return freeze

    class ExpandedByHand(Trainer):
        @HandlerDecorator(expand=True)
        def train(self, caller, reset=False, freeze=False):
            return freeze

    results = [cls().train(CALLER, {"freeze": 1}, {}) for cls in (Star, Named, ExpandedByHand)]
    assert results == [{"freeze": 1}, 1, 1]


def test_an_override_works_in_a_class_that_is_sent_by_value(monkeypatch) -> None:
    class Child(Trainer):
        def merge(self, caller, weights=None, options=None):
            return super().merge(caller, weights, options)

    declarations_of(Child)
    pickled = cloudpickle.dumps(Child)
    monkeypatch.setattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})  # as in a new process
    copy = pickle.loads(pickled)
    assert copy is not Child
    assert copy().merge(CALLER, {"weights": {"w": 1}}, {"options": {}}) == ({"w": 1}, {})


def test_an_ordinary_role_is_pickled_without_modules_that_earlier_releases_lack() -> None:
    class Child(Trainer):
        @Service(expand=True)
        def ask(self, caller): ...

    declarations_of(Child)
    texts = {argument for _, argument, _ in pickletools.genops(cloudpickle.dumps(Child))}
    modules = {text for text in texts if isinstance(text, str) and text.startswith("roleml.core.role.")}
    assert modules == {"roleml.core.role.channels"}
