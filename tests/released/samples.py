"""The places of the data that released versions have stored. `stored/README.md` describes them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.releases import RELEASES

SAMPLES = Path(__file__).resolve().parent / "stored/samples"
#: The folder of a release has the first seven characters of its commit.
FOLDERS = tuple(release[:7] for release in RELEASES)
#: Hubs, sites and brokers have stored keys and passwords, so their samples lie outside of the repository.
SAMPLES_WITH_SECRETS = Path(__file__).resolve().parents[3] / "shared/samples"
needs_samples_with_secrets = pytest.mark.skipif(
    not SAMPLES_WITH_SECRETS.is_dir(), reason="the samples with keys and passwords are not on this machine"
)
