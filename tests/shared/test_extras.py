"""The extras that errors name exist, and install the missing package."""

from __future__ import annotations

import importlib.metadata
import sys

import pytest

from roleml.shared.extras import EXTRAS, missing_extra
from roleml.shared.importing import load_definition


def test_each_named_extra_exists() -> None:
    assert set(EXTRAS.values()) <= set(importlib.metadata.metadata("roleml").get_all("Provides-Extra"))


@pytest.mark.parametrize(
    ("modules", "advice"),
    [
        (["sklearn"], "scikit-learn is not installed: pip install scikit-learn"),
        (["scipy", "sklearn"], "scipy, scikit-learn are not installed: pip install scipy scikit-learn"),
    ],
)
def test_one_error_names_all_missing_packages_for_training(
    modules: list[str], advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in modules:
        monkeypatch.setitem(sys.modules, module, None)
    assert missing_extra(ModuleNotFoundError(name=modules[0])) == advice


def test_a_class_whose_module_needs_an_optional_package_names_the_extra(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "torchvision", None)
    with pytest.raises(ModuleNotFoundError, match=r"torchvision is not installed: .*roleml\[vision\]"):
        load_definition("torchvision.Anything")
