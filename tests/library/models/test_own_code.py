"""`OwnCode` finds in bytecode what a reader finds in the source."""

from __future__ import annotations

from typing import Any

from roleml.library.models.own_code import OwnCode


def build(source: str) -> Any:
    """Return a `Net` of a user's file, which has no `from __future__ import annotations`."""
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(compile(source, __file__, "exec", dont_inherit=True), names)
    return names["Net"]()


def test_a_method_that_is_called_through_super_may_draw_numbers() -> None:
    source = """
class Base:
    def add_noise(self, x):
        return x + torch.randn(1)

class Net(Base):
    def forward(self, x):
        return super().add_noise(x)
"""
    assert OwnCode(build(source)).may_draw_numbers(())
    assert not OwnCode(build(source.replace("super().add_noise(x)", "x"))).may_draw_numbers(())


def test_the_annotations_of_a_class_are_not_code_that_runs() -> None:
    source = """
class Net:
    prior: torch.distributions.normal.Normal
    trainer: Trainer

    def forward(self, x):
        return x
"""
    code = OwnCode(build(source))
    assert not code.may_draw_numbers(())
    assert not code.names_class_ending("Trainer")
    assert not code.may_read_attribute("distributions")


def test_a_class_with_only_annotations_has_no_code_of_its_own() -> None:
    assert OwnCode(build("class Net:\n    width: int")).may_read_attribute("role")
