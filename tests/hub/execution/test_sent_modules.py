"""At a hub or site, a sent module hides all others of its name, but never RoleML or Python's own."""

from __future__ import annotations

import os
import sys
from dataclasses import replace

import pytest

from roleml.hub.common.submission import Submission
from tests.hub.projects import result_at_site, submit_role, write

pytestmark = [pytest.mark.extra, pytest.mark.usefixtures("empty_folder")]

OLD = {"tools/__init__.py": "", "tools/rates.py": "RATE = 1", "tools/unsent.py": ""}
WORK = "def work():\n    from tools.rates import RATE\n    return RATE"
#: the finder of an editable installation, which offers each module of the site's clone
EDITABLE = """
import sys
from importlib.machinery import PathFinder
class Finder:
    def find_spec(self, name, path=None, target=None):
        if name.startswith("tools"):
            return PathFinder.find_spec(name, ["old/tools" if "." in name else "old"])
sys.meta_path.insert(0, Finder())
"""


@pytest.mark.parametrize("start", ["", EDITABLE, "import tools"])
def test_a_library_on_the_submitters_path_hides_the_sites_old_clone(start):
    write("old", OLD)
    write("library", {**OLD, "tools/rates.py": "RATE = 2"})
    sys.path.append(os.path.abspath("library"))
    assert result_at_site(submit_role(WORK, {}), start) == "2"


def test_a_site_does_not_mix_its_old_clone_into_a_sent_package():
    write("old", OLD)
    submission = submit_role("def work(): __import__('tools.' + 'unsent')\nimport tools", OLD)
    assert "No module named 'tools.unsent'" in result_at_site(submission, EDITABLE)


def test_a_process_that_has_imported_another_version_fails():
    write("old", OLD)
    submission = submit_role(WORK, {**OLD, "tools/rates.py": "RATE = 2"})
    assert "already imported another tools.rates" in result_at_site(submission, "import tools.rates")


def test_a_folder_without_init_hides_a_package_also_in_a_child_process():
    write("old", OLD)
    code = """
import subprocess, sys
from tools.rates import RATE
def work():
    return RATE, int(subprocess.check_output([sys.executable, "-c", "import app; print(app.RATE)"]))
"""
    assert result_at_site(submit_role(code, {"tools/rates.py": "RATE = 2"})) == "(2, 2)"


def test_installed_packages_keep_their_part_of_a_namespace():
    write("site-packages", {"tools/theirs.py": "RATE = 3", "tools/rates.py": "RATE = 1"})
    code = "def work():\n    from tools import rates, theirs\n    return rates.RATE * theirs.RATE"
    assert result_at_site(submit_role(code, {"tools/rates.py": "RATE = 2"}), packages="site-packages") == "6"


def test_a_listed_file_is_beside_the_code_and_a_listed_folder_hides_no_module():
    code = """
from pathlib import Path
def work():
    import env
    return env.SIZE, len(list(Path(__file__).parent.glob("levels/*.txt")))
"""
    files = {"env.py": "SIZE = 4", "env/tool.py": "", "levels/easy.txt": "", "levels/hard.txt": ""}
    assert result_at_site(submit_role(code, files, ["levels", "env"])) == "(4, 2)"


def test_a_stored_submission_cannot_hide_a_module_of_python():
    study = submit_role(
        "def work():\n    import colorsys, wave\n    return colorsys.ONE_THIRD, wave.Error", {}
    ).study
    files = {**study.files, "colorsys.py": b"", "wave/__init__.py": b""}
    assert result_at_site(Submission.of(replace(study, files=files), None)).endswith("wave.Error'>)")
