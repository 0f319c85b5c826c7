"""The combinations that `make test` runs. Each release moves on to other ones."""

from __future__ import annotations

import os
from collections.abc import Sequence

from tests.released.releases import RELEASES

SAMPLE_NUMBER = len(RELEASES)


def sample[T](runs: Sequence[T], every: int) -> Sequence[T]:
    """Return one in `every` runs, or all for `make combinations`. In `every` releases, each has its turn."""
    if os.environ.get("ROLEML_ALL_COMBINATIONS"):
        return runs
    return runs[SAMPLE_NUMBER % every :: every]
