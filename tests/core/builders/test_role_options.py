from __future__ import annotations

import inspect
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import pytest

from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import WrongTypeError
from roleml.core.builders.role import RoleBuilder
from roleml.core.role.base import Role
from roleml.core.role.elements import Element
from roleml.library.conductor.base import Conductor
from roleml.library.conductor.peers import PeersConductor
from roleml.library.federated.aggregator import WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator, WarmUpClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.initiator.server import ServerInitiator
from roleml.library.peers.group import PeerGroup
from roleml.library.recorder.base import MetricsRecorder
from roleml.library.trainers.epoch import EpochTrainer

if TYPE_CHECKING:
    from decimal import Decimal

WITH_NUMBERS = (
    FLCoordinator,
    WeightedCollectiveAggregator,
    ClientConfigurator,
    WarmUpClientConfigurator,
    ServerInitiator,
    PeerGroup,
)
NUMBERS = [
    (cls, name)
    for cls in WITH_NUMBERS
    for name, each in inspect.signature(cls).parameters.items()
    if type(each.default) in (int, float) or each.annotation.startswith(("int", "float"))
]


class Sloppy(Role):
    def __init__(
        self,
        count: int = 1,
        price: Decimal | None = None,
        unit: "in metres" = "",  # noqa: F722
        limit: int = None,  # noqa: RUF013
        sizes: list[int] | list[str] = (),
        gaps: list[int | None] = (),
        side: Literal["left", "right"] = "left",
        bare=0,
    ) -> None:
        self.count = count


class Coordinator(FLCoordinator):
    def __init__(self, patience: str = "", **options: Any) -> None:
        super().__init__(**options)


def warned(cls: type[Role], **options: Any) -> list[str]:
    """Build a role, and return the names of the options with a warning."""
    builder = RoleBuilder("role", {"class": cls, "options": options})
    builder.build()
    return [problem.path[-1] for problem in builder.warnings]


def test_a_number_in_quotes_is_refused_with_its_name_and_place(tmp_path: Path) -> None:
    path = tmp_path / "a.yaml"
    cls = f"{FLCoordinator.__module__}.FLCoordinator"
    path.write_text(f'name: a\nroles:\n  c:\n    class: {cls}\n    options: {{rounds: "5"}}\n')
    with pytest.raises(WrongTypeError) as info:
        ActorBuilder.from_file(path).check()
    assert str(info.value) == (
        f"{path}:5:23: roles.c.options.rounds: the option 'rounds' of role class FLCoordinator expects an "
        "integer, not '5'; write it without quotes"
    )


@pytest.mark.parametrize(("cls", "name"), NUMBERS)
@pytest.mark.parametrize("value", ["5", ["5"]])
def test_the_roles_of_the_library_refuse_text_for_a_number(cls: type[Role], name: str, value: Any) -> None:
    with pytest.raises(WrongTypeError, match=f"role.options.{name}: the option '{name}'"):
        warned(cls, **{name: value})


@pytest.mark.parametrize(("name", "expected"), [("deadline_s", "a number or auto"), ("mode", "one of m")])
def test_an_unknown_word_is_refused_with_the_known_ones(name: str, expected: str) -> None:
    with pytest.raises(WrongTypeError, match=f"'{name}' .* expects {expected}.*, not 'soon'"):
        warned(FLCoordinator, **{name: "soon"})


def test_one_item_instead_of_a_list_is_refused() -> None:
    with pytest.raises(WrongTypeError, match=r"'algorithms' .* a list .*; write \[my.Own\]"):
        warned(EpochTrainer, algorithms="my.Own")


@pytest.mark.parametrize(
    ("cls", "options"),
    [
        (FLCoordinator, {"rounds": 1e3, "evaluate_every": None, "wait_for_lost": "yes", "min_clients": True}),
        (ServerInitiator, {"max_seconds": None}),
        (ClientConfigurator, {"hyperparams": []}),
        (Conductor, {"name": 2024}),
        (Sloppy, {"count": "five", "sizes": [0.5], "side": "top"}),
        (Coordinator, {"rounds": "five"}),
    ],
)
def test_other_types_that_may_work_are_only_warnings(cls: type[Role], options: dict[str, Any]) -> None:
    assert warned(cls, **options) == list(options)


def test_a_mapping_may_stand_for_the_list_of_its_keys(tmp_path: Path) -> None:
    assert warned(MetricsRecorder, folder=tmp_path, formats={"csv": None}) == ["formats"]


@pytest.mark.parametrize(
    ("cls", "options"),
    [
        (
            FLCoordinator,
            {"rounds": None, "deadline_s": "auto", "late_weight": 1, "clients": {"0": 2, 5: 0.5}},
        ),
        (FLCoordinator, {"late_weight": Fraction(1, 2), "clients": [Fraction(1, 2)]}),
        (ClientConfigurator, {"num_epochs": "math.factorial"}),
        (PeersConductor, {"rounds": "5"}),
        (Sloppy, {"price": "x", "unit": 1, "limit": None, "sizes": ["a"], "gaps": [None], "bare": "x"}),
        (Coordinator, {"patience": "much"}),
    ],
)
def test_right_values_and_unknown_types_pass_silently(cls: type[Role], options: dict[str, Any]) -> None:
    assert warned(cls, **options) == []


def test_many_actors_get_the_value_unchanged_and_log_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    class Own(Sloppy): ...

    for _ in range(3):
        builder = RoleBuilder("role", {"class": Own, "options": {"count": "five"}})
        builder.build()
        assert builder.role.count == "five"
    (message,) = caplog.messages
    assert message.startswith("role.options.count: the option 'count'")


class Quoted(Role):
    part = Element(object)

    def __init__(
        self,
        skip: bool = False,
        rate: float | None = None,
        masks: list[bool] = (),
        sizes: dict[str, int] | None = None,
        bare=False,
        word: bool | str = False,
    ) -> None: ...


def make_part(skip: bool = False, rate: float = 1.0) -> object:
    return object()


@pytest.mark.parametrize(
    "options",
    [
        {"skip": "false"},
        {"skip": "No"},
        {"skip": "0"},
        {"rate": "1e-3"},
        {"masks": [True, "false"]},
        {"sizes": {"a": "2"}},
        {"bare": "False"},
    ],
)
def test_false_or_a_number_in_quotes_is_an_error_for_any_role(options: dict[str, Any]) -> None:
    with pytest.raises(WrongTypeError, match=f"the option '{min(options)}' .* without quotes"):
        warned(Quoted, **options)


def test_a_string_is_accepted_where_one_may_be_meant() -> None:
    assert warned(Quoted, word="false", bare="auto", sizes={"2": 2}) == []


@pytest.mark.parametrize("constructor", [make_part, Quoted])
@pytest.mark.parametrize("arguments", [{"skip": "false"}, {"rate": "0.5"}])
def test_quotes_are_an_error_in_the_arguments_of_an_element(constructor: Any, arguments: Any) -> None:
    impl = {"part": {"constructor": constructor, "constructor_args": arguments}}
    with pytest.raises(WrongTypeError, match=f"constructor_args.{min(arguments)}: .* without quotes"):
        RoleBuilder("role", {"class": Quoted, "impl": impl}).build()
