"""A site's owner names the encoding of her files."""

from __future__ import annotations

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.execution.job import process_environment
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library.data import read
from roleml.library.floors import SITE_ENCODING
from tests.hub.sites import NAMES, Sites, trees, write_tables


@pytest.fixture
def sites(tmp_path, monkeypatch):
    write_tables(tmp_path)
    for file in tmp_path.glob("*.csv"):
        file.write_bytes(file.read_text().replace(",yes", ",jistě").encode("cp1250"))
    return Sites(tmp_path, monkeypatch, *NAMES)


def test_a_site_with_rules_trains_once_its_owner_names_the_encoding(sites, monkeypatch):
    error = sites.run(trees(), SAFE_RULES).error
    assert "the site's owner has to save it as UTF-8, or set 'encoding' in the site's file: cp1252" in error
    rules = {**SAFE_RULES, "encoding": "cp1250"}
    environment = process_environment(sites.settings("north", rules), sites.folder, "")
    monkeypatch.setenv(SITE_ENCODING, environment[SITE_ENCODING])  # these sites are threads
    seen = sites.run(trees(), rules)
    assert (seen.reasons, seen.error) == ([], "")
    data = read(sites.folder / "north.csv", columns=["age"], encoding="cp1252")
    assert sorted(data.schema.classes) == ["jistě", "no"]


def test_a_sites_file_with_an_unknown_encoding_is_rejected(sites):
    with pytest.raises(ConfigError, match="expected an encoding such as cp1252"):
        sites.settings("north", {"encoding": "ansi-1252"})
