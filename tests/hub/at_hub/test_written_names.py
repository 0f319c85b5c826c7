"""Each valid name of a site or user survives the files that `roleml hub init` writes."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from roleml.cli.main import main
from roleml.hub.at_hub.invitations import update_private_file
from roleml.hub.site_rules.name_lists import load_with_names
from roleml.shared.yaml_files import Loader, load_yaml, yaml_text

NAMES = st.one_of(
    st.from_regex(r"[A-Za-z0-9_-]{1,64}", fullmatch=True),
    st.from_regex(r"-?[0-9_]{1,5}[eE]-?[0-9]{1,4}", fullmatch=True),
    st.from_regex(r"-?0[box]?[0-9a-f_]{0,6}", fullmatch=True),
    st.sampled_from(["no", "On", "y", "true", "null", "NULL", "-", "---", "2024-01-31", "inf", "nan"]),
)


@given(st.lists(NAMES, min_size=1, max_size=4), st.sampled_from([0, 150]))
@example(["4170e218"], 0)
def test_each_valid_name_is_read_as_it_was_written(names: list[str], others: int) -> None:
    sites = [*names, *(f"site{number:03}" for number in range(others))]
    keys = {"name": names[0], "sites": sites, "users": names, "trusts": dict.fromkeys(names, names[-1])}
    with tempfile.TemporaryDirectory() as folder:
        file = update_private_file(Path(folder, "hub.yaml"), keys)
        update_private_file(file, {})
        assert load_yaml(file) == load_with_names(file)[0] == keys
    assert yaml.load(yaml_text(names), Loader) == names


def test_a_file_in_flow_style_keeps_its_numbers_and_names(tmp_path: Path) -> None:
    file = tmp_path / "hub.yaml"
    file.write_text("{limit: 1e3, name: '1e3'}")
    update_private_file(file, {"users": ["alice"]})
    assert load_yaml(file) == {"limit": 1000.0, "name": "1e3", "users": ["alice"]}


@pytest.mark.extra
@pytest.mark.parametrize("user", ["4170e218", "no", "007"])
def test_the_line_of_a_signing_key_keeps_the_name(
    user: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["key", user, "--folder", str(tmp_path)]) == 0
    assert list(yaml.load(capsys.readouterr().out, Loader)["trusts"]) == [user]
