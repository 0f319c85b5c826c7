"""Each option that names columns declares it, so that a site's rules for columns see these names."""

from __future__ import annotations

from dataclasses import fields

import pandas as pd
import pytest

from roleml.hub.site_rules.proposal import columns_in
from roleml.library import floors
from roleml.library.data import read
from roleml.library.data.common.options import DataOptions, column_options

#: the forms in which an option could name the column `secret`
FORMS = ["secret", ["secret"], {"secret": "number"}, {"secret": [0, 9]}, {"secret": "other"}]
#: options that others need
BASES = [{"target": "label"}, {"target": False, "window": 2}]
VALUES = {"types": FORMS[2], "valid": FORMS[3], "rename": FORMS[4], "columns": FORMS[1], "ignore": FORMS[1]}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")
    table = pd.DataFrame({"heat": range(60), "label": ["a", "b"] * 30})
    table.to_csv("without.csv", index=False)
    table.assign(secret=[row // 10 for row in range(60)]).to_csv("with.csv", index=False)
    yield
    floors.headings.clear()


def misses_the_column(options):
    """Return True if reading the table without `secret` complains that it lacks this column."""
    try:
        text = str(read("without.csv", **options).describe())
    except (ValueError, TypeError, AttributeError, KeyError, ImportError, FileNotFoundError) as error:
        text = str(error)
    return "no column 'secret'" in text or "names columns that no table has" in text


def test_the_declared_options_are_those_that_the_reader_takes_for_columns():
    found = {
        field.name
        for field in fields(DataOptions)
        if any(misses_the_column({**base, field.name: form}) for base in BASES for form in FORMS)
    }
    assert found == set(column_options())


@pytest.mark.parametrize("option", column_options("read", "grouping"))
def test_an_owner_sees_each_column_whose_values_a_run_uses(option):
    assert columns_in({option: VALUES.get(option, "secret")})[0] == ["secret"]


@pytest.mark.parametrize("grouping", ["group", "series"])
@pytest.mark.parametrize("option", sorted({*column_options()} - {"group", "series", "ignore"}))
def test_a_column_that_may_only_group_has_no_other_use(option, grouping, tmp_path):
    rule = {"path": str(tmp_path), "only": None, "never": [], "group_only": ["secret"]}
    floors.impose(floors.Floors(active=True, columns=[rule]), tmp_path / "floors.json")
    options = {"target": False, "window": 2, grouping: "secret"}
    assert [each.name for each in read("with.csv", **options).schema.inputs] == ["heat", "label"]
    if option in ("text", "files"):
        options = {"target": False, "group": "secret"}
    with pytest.raises(ValueError, match="under 'group_only'"):
        read("with.csv", **{**options, option: VALUES.get(option, "secret")})
