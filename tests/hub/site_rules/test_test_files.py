"""A site does not train on a test file in the folder of its data."""

from __future__ import annotations

import pytest

from roleml.hub.site_rules.rules import SAFE_RULES
from tests.hub.sites import NAMES, Sites, network_run, statistics, trees, write_tables


@pytest.mark.parametrize("study", [trees(), network_run()], ids=["trees", "network"])
def test_a_training_stops_without_telling_the_files_name(study, tmp_path, monkeypatch):
    write_tables(tmp_path)
    (tmp_path / "files").mkdir()
    (tmp_path / "north.csv").rename(tmp_path / "files/visits.csv")
    (tmp_path / "south.csv").rename(tmp_path / "files/zq_test.csv")
    sites = Sites(tmp_path, monkeypatch, *NAMES)
    rules = {**SAFE_RULES, "data": {"patients": "files"}}
    error = sites.run(study, rules).error
    assert "named like a validation or test set would be trained on" in error
    assert "zq" not in error
    assert sites.run(statistics(), rules).error == ""
