"""No architecture merges the models of clients whose data have different schemas."""

from __future__ import annotations

import os

import pytest

from roleml import federated
from roleml.library.trainers import local_training

pytestmark = [pytest.mark.slow, pytest.mark.extra]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"updates": ["secure-sum"]},
        *({"architecture": name} for name in ("hierarchy", "async", "gossip")),
    ],
    ids=str,
)
def test_the_run_fails(options, monkeypatch):
    monkeypatch.setattr(local_training, "_schema_digest", lambda _: {"schema": os.urandom(4).hex()})
    with pytest.raises(Exception, match="have different classes, columns or scales"):
        federated.train("mlp", "digits", clients=4, rounds=2, workers=1, quiet=True, **options)
