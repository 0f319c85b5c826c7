"""The common parts of all commands: the types of their options, and parts of their messages."""

from __future__ import annotations

import argparse
import math
from collections.abc import Callable, Iterable
from importlib.util import find_spec
from typing import Any

from roleml.shared.extras import install_command
from roleml.shared.units import counted
from roleml.shared.usage import INTERRUPTED, CommandError, notes, reading

__all__ = [
    "INTERRUPTED",
    "CommandError",
    "at_least",
    "can_plot",
    "counted",
    "notes",
    "positive",
    "ratio",
    "reading",
    "require_plots",
    "setting",
    "single_values",
]


def can_plot() -> bool:
    """Tell whether matplotlib is installed."""
    return find_spec("matplotlib") is not None


def require_plots() -> None:
    """Raise CommandError if matplotlib is not installed."""
    if not can_plot():
        raise CommandError(f"plots need matplotlib: {install_command('plot')}")


def at_least(minimum: int) -> Callable[[str], int]:
    """Return an option type for integers that are not below `minimum`."""

    def parse(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"expected a whole number, not {text!r}") from None
        if value < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}, not {value}")
        return value

    return parse


def positive(text: str) -> float:
    """Parse an option that is a finite number above 0."""
    value = _number(text)
    if not value > 0:
        raise argparse.ArgumentTypeError(f"must be above 0, not {text}")
    if math.isinf(value):
        raise argparse.ArgumentTypeError(f"must be finite, not {text}")
    return value


def ratio(text: str) -> float:
    """Parse an option that is a share above 0 and up to 1."""
    value = _number(text)
    if not 0 < value <= 1:
        raise argparse.ArgumentTypeError(f"must be above 0 and at most 1 (all of them), not {text}")
    return value


def setting(text: str) -> tuple[str, list[Any]]:
    """Parse an option such as `trainer.lr=0.1,0.2`: the name of a setting, and its values in YAML."""
    import yaml  # not needed by `roleml --help`

    from roleml.shared.yaml_files import BrokenFileError, Loader

    name, equals, values = text.partition("=")
    if not equals or not name or not values:
        raise argparse.ArgumentTypeError(f"expected NAME=VALUE, such as trainer.lr=0.1, not {text!r}")
    try:
        found = yaml.load(f"[{values}]", Loader)
    except BrokenFileError as error:
        raise argparse.ArgumentTypeError(f"in the value of {name}, {error.text}") from error
    except yaml.YAMLError as error:
        raise argparse.ArgumentTypeError(f"the value of {name} is not YAML: {values}") from error
    return name, found


def single_values(settings: Iterable[tuple[str, list[Any]]], sweep_command: str) -> dict[str, Any]:
    """Return the value of each `--set` for one run. Raises CommandError if a setting has several."""
    chosen = {}
    for name, values in settings:
        if len(values) != 1:
            raise CommandError(
                f"--set {name} has {len(values)} values; '{sweep_command}' runs each of them. "
                "To pass one list, write it in brackets"
            )
        chosen[name] = values[0]
    return chosen


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected a number, not {text!r}") from None
