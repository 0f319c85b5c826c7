"""The names that find a setting, and the hints for those that do not."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from roleml.runs.settings import Setting, SettingError, replaced, with_settings

#: The first takes `delay`, and the second any argument.
NAMED, ANY = "logging.FileHandler", "argparse.Namespace"


def changed(roles: dict[str, Any], name: str) -> Any:
    experiment: Any = SimpleNamespace(config={"roles": {"a": roles}}, marks=None, sources=[])
    return with_settings(experiment, {name: 7})["roles"]["a"]


@pytest.mark.parametrize(
    ("text", "called", "within"),
    [
        ("c", True, True),
        ("a.c", True, True),
        ("a.b.c", True, True),
        ("a.b", False, True),
        ("", False, True),
        ("b.a.c", False, False),
        ("a.a.c", False, False),
        ("ab.c", False, False),
    ],
)
def test_a_name_has_some_keys_of_its_path_in_their_order(text: str, called: bool, within: bool) -> None:
    setting = Setting(("a", "b", "c"), (), None)
    assert (setting.called(text), setting.within(text)) == (called, within)


@pytest.mark.parametrize(
    ("names", "plain"),
    [
        ("roles.a", "a"),
        ("profiles.a", "profiles.a"),
        ("roles.a.x.options.type", "x.type"),
        ("other.a.x", "other.a.x"),
    ],
)
def test_a_plain_name_has_no_actor_and_no_keys_that_say_nothing(names: str, plain: str) -> None:
    assert ".".join(Setting(tuple(names.split(".")), (), None).plain) == plain


@pytest.mark.parametrize(("count", "end"), [(6, "'r5.lr'"), (8, "'r5.lr' or one of 2 others")])
def test_six_meanings_of_an_ambiguous_name_are_listed(count: int, end: str) -> None:
    with pytest.raises(SettingError, match=f"(?m)write 'r0.lr' or .*{end}$"):
        changed({f"r{n}": {"options": {"lr": 1}} for n in range(count)}, "lr")


@pytest.mark.parametrize(
    ("cls", "name"), [(NAMED, "delay"), (NAMED, "x.delay"), (NAMED, "x.options.delay"), (ANY, "x.delay")]
)
def test_an_argument_that_a_class_takes_is_added(cls: str, name: str) -> None:
    assert changed({"x": cls}, name) == {"x": {"class": cls, "options": {"delay": 7}}}


def test_an_argument_goes_to_the_named_object_before_one_inside_of_it() -> None:
    role = {"class": NAMED, "impl": {"model": NAMED}}
    assert changed({"x": role}, "x.delay") == {"x": {**role, "options": {"delay": 7}}}
    inside = {"model": {"class": NAMED, "constructor_args": {"delay": 7}}}
    assert changed({"x": {"impl": {"model": NAMED}}}, "x.delay") == {"x": {"impl": inside}}


@pytest.mark.parametrize(
    ("cls", "name", "hint"),
    [
        (NAMED, "trainer.epocs", "did you mean 'trainer.epochs'?"),
        (NAMED, "traner.epochs", "did you mean 'trainer.epochs'?"),
        (NAMED, "zzz", "a setting has a name such as 'epochs'"),
        (ANY, "zzz", "if it is an argument of an object, write 'trainer.zzz'"),
    ],
)
def test_an_unknown_name_gets_one_that_works(cls: str, name: str, hint: str) -> None:
    with pytest.raises(SettingError) as raised:
        changed({"trainer": {"size": 1, "class": cls, "options": {"note": "a", "epochs": 1}}}, name)
    assert str(raised.value) == f"the configuration has no {name!r}; {hint}"


def test_a_replacement_makes_missing_keys_and_leaves_the_original() -> None:
    config = {"a": [None, 2]}
    assert (replaced(config, ("a", 0, "b"), 1), config) == ({"a": [{"b": 1}, 2]}, {"a": [None, 2]})
