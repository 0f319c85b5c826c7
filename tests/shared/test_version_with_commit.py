"""The commit in RoleML's version, for each way to install it."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import roleml
from roleml.shared.build import build_id, version_with_commit
from tests.programs import ROOT


def test_an_installation_from_a_git_url_has_its_commit(tmp_path: Path) -> None:
    (tmp_path / "roleml-0.4.0.dev0.dist-info").mkdir()
    origin = {
        "url": "https://example.org/roleml",
        "vcs_info": {"vcs": "git", "commit_id": "abc1234" + "0" * 33},
    }
    (tmp_path / "roleml-0.4.0.dev0.dist-info/direct_url.json").write_text(json.dumps(origin))
    assert version_with_commit(tmp_path / "roleml") == f"{roleml.__version__}+gabc1234"


def test_a_checkout_has_its_commit_and_a_plain_copy_its_build(tmp_path: Path) -> None:
    commit = subprocess.check_output(["git", "-C", ROOT, "log", "-1", "--format=%H"], text=True)
    assert version_with_commit(ROOT / "roleml").endswith(f"+g{commit[:7]}")
    assert version_with_commit(tmp_path / "roleml").endswith(f"+build.{build_id(tmp_path / 'roleml')}")
