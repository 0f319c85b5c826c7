"""The extras that errors name exist, and install the missing package."""

from __future__ import annotations

import importlib.metadata
import sys

import pytest

from roleml.shared.extras import EXTRAS
from roleml.shared.importing import load_definition


def test_each_named_extra_exists() -> None:
    assert set(EXTRAS.values()) <= set(importlib.metadata.metadata("roleml").get_all("Provides-Extra"))


def test_a_class_whose_module_needs_an_optional_package_names_the_extra(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "torchvision", None)
    with pytest.raises(ModuleNotFoundError, match=r"torchvision is not installed: .*roleml\[vision\]"):
        load_definition("torchvision.Anything")
