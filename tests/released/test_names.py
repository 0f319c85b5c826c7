"""The public names and arguments of released versions still exist."""

from __future__ import annotations

import importlib
import inspect
import itertools
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from roleml.messaging.disabled import DisabledTransport
from roleml.messaging.transport import Stats
from roleml.simulation.session import conduct
from tests.actors import Actors
from tests.released.list_names import offered_lines, public_packages
from tests.released.releases import RELEASES

NAMES = Path(__file__).parent / "names"


def missing(line: str, *, in_order: bool) -> str | None:
    """Return what is missing of a name and its arguments, or None."""
    where, *arguments = line.split()
    module, _, path = where.partition(":")
    try:
        owner, found = None, importlib.import_module(module)
        for part in filter(None, path.split(".")):
            owner, found = found, getattr(found, part)
    except (ImportError, AttributeError) as error:
        return f"{where}: {error}"
    if not arguments or not callable(found):
        return None
    parameters = list(inspect.signature(found).parameters.values())
    if inspect.isclass(owner) and inspect.isfunction(found):
        del parameters[: not isinstance(inspect.getattr_static(owner, found.__name__, None), staticmethod)]
    text = broken_calls(arguments, parameters, in_order=in_order)
    return text and f"{where}: {text}"


def broken_calls(arguments: list[str], parameters: list[inspect.Parameter], *, in_order: bool) -> str | None:
    """Return why a call with the released arguments no longer fits the parameters, or None."""
    kinds, names = {each.kind for each in parameters}, [each.name for each in parameters]
    gone = [name for name in arguments if name not in ("*", "_", *names)]
    if gone and inspect.Parameter.VAR_KEYWORD not in kinds:
        return f"no argument {', '.join(gone)}"
    if not in_order:
        return None
    before = list(itertools.takewhile("*".__ne__, arguments))
    now = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    moved = any(old not in ("_", new) for old, new in zip(before, now, strict=False))
    if moved or (len(now) < len(before) and inspect.Parameter.VAR_POSITIONAL not in kinds):
        return f"the positional arguments were {before}, and are {now}; add new ones at the end"
    needed = [
        each.name
        for each in parameters[len(before) :]
        if each.default is each.empty and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]
    new = [name for name in needed if name not in arguments]
    return f"the new argument {', '.join(new)} needs a default" if new else None


@pytest.fixture
def actors() -> Iterator[Actors]:
    made = Actors()
    yield made
    made.stop()


@pytest.mark.parametrize("version", RELEASES)
def test_the_names_of_released_versions_exist(version: str) -> None:
    """The first two releases disagree about some positions, so only the later ones fix the order."""
    in_order = version not in RELEASES[:2]
    lines = (NAMES / f"{version}.txt").read_text().splitlines()
    assert [text for line in lines if (text := missing(line, in_order=in_order))] == []


@pytest.mark.parametrize(
    ("function", "breaks"),
    [
        (lambda a, b, new=1, *, c: None, False),
        (lambda a, b, c, *, new=1: None, False),
        (lambda a, new=1, b=2, *, c: None, True),
        (lambda b, a, *, c: None, True),
        (lambda a, *, b, c: None, True),
        (lambda a, b, new, *, c: None, True),
        (lambda a, b: None, True),
    ],
)
def test_a_new_parameter_must_come_last_and_have_a_default(function, breaks) -> None:
    parameters = list(inspect.signature(function).parameters.values())
    assert bool(broken_calls(["a", "b", "*", "c"], parameters, in_order=True)) == breaks


def test_the_list_for_the_next_release_has_the_exports_and_no_internal_name() -> None:
    lines = list(offered_lines())
    assert "roleml.library.architectures:Architecture.build setup" in lines
    assert {line.partition(":")[0] for line in lines} == set(public_packages())
    assert [line for line in lines if missing(line, in_order=True)] == []


def test_the_arguments_of_an_actor_have_their_old_names_too(actors: Actors) -> None:
    actor, other = actors.start("one"), actors.start("other")
    actor.handshake(actor_name="other")
    actor.handwave(actor_name="other")
    actor.handshake(actor="other")
    actor.handwave(actor="other")
    assert actor.convert_relationship_to_instance(target="/") == ("one", "actor")
    assert not other.is_heard(name="actor", channel_name="heartbeat")
    assert actor.convert_relationship_to_instance(name="/") == ("one", "actor")


def test_the_counters_of_a_transport_can_be_defined_and_read_as_in_both_versions() -> None:
    class First(DisabledTransport):
        redelivered = property(lambda _: 3)

    class Second(DisabledTransport):
        def stats(self) -> Stats:
            return Stats(redelivered=3)

    for transport in (First("a", "disabled://"), Second("a", "disabled://")):
        assert (transport.redelivered, transport.stats().redelivered, transport.rejected) == (3, 3, {})


def test_conduct_deploys_first_with_the_arguments_of_the_first_version() -> None:
    conductor = Mock(**{"deploy.return_value": {"roles": {"a": {"one": {}, "two": {}}}}})
    outcome = conduct(Mock(commands=["go"], actor_names=["a"]), conductor, lambda: (5, 70), conductor.begin)
    assert [name for name, *_ in conductor.mock_calls] == ["take_charge", "deploy", "begin", "cli.execute"]
    assert (outcome.roles, outcome.messages_sent, outcome.bytes_sent) == (2, 5, 70)
