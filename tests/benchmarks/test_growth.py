"""The benchmark of growing inputs runs each feature in both interfaces."""

from __future__ import annotations

import pytest

from benchmarks.growth import FEATURES, cpu_times


@pytest.mark.long
@pytest.mark.cold_starts
@pytest.mark.parametrize("name", FEATURES)
def test_each_feature_runs_in_python_and_as_a_command(name: str) -> None:
    feature = FEATURES[name]
    assert list(cpu_times(feature, feature.small_size // 10)) == ["Python", "command"]
