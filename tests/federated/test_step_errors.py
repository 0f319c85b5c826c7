"""The options `updates` and `downloads` take the same steps, so an error says which of them is wrong."""

from __future__ import annotations

import pytest

from roleml import federated
from roleml.core.builders.errors import ConfigError


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("option", ["updates", "downloads"])
@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (True, "is not a step"),
        (False, "leave it out"),
        ("none", "leave it out"),
        ("no.Such", "there is no module 'no'"),
        ({"top-k": {"shar": 0.1}}, "it has: share"),
        (["int8", "half"], "same purpose"),
        (["delta", "delta", "int8"], "same purpose"),
    ],
    ids=str,
)
def test_an_error_names_the_option_with_the_wrong_step(option, value, reason):
    options = {"updates": "small", "downloads": "small", option: value}
    with pytest.raises(ConfigError, match=rf"federated\.{option}: .*{reason}"):
        federated.train("mlp", "digits", quiet=True, **options)


def test_only_steps_that_downloads_accepts_are_suggested_for_it():
    known = "available: 'half', 'int4', 'int8', 'random-k', 'small', 'tiny', 'top-k', 'zstd'"
    with pytest.raises(ConfigError, match=known):
        federated.train("mlp", "digits", downloads="compressed", quiet=True)
