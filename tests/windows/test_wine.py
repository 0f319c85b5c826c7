"""The fixture gives the other tests what they rely on."""

from __future__ import annotations

from tests.actors import wait_until
from tests.windows.wine import windows_path

TRAITS = """
import locale, os, pathlib, sys, roleml
print(sys.platform, locale.getpreferredencoding(), pathlib.Path("/proc").exists())
print(os.getcwd(), roleml.__file__)
"""
PARENT = """
import subprocess, sys
subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
"""


def test_programs_run_this_checkout_with_the_traits_of_windows(windows):
    code, text = windows.run("-c", TRAITS)
    assert code == 0, text
    assert text.split() == [
        "win32",
        "cp1252",
        "False",
        windows_path(windows.folder),
        r"R:\roleml\__init__.py",
    ]


def test_a_child_that_outlives_its_parent_is_found(windows):
    windows.run("-c", PARENT)
    wait_until(lambda: len(windows.processes()) == 1)
