"""A site's guards for files, on Windows' own file system."""

from __future__ import annotations

import stat

from tests.actors import wait_until

KEYS = """
from pathlib import Path

from roleml.library.secure.identity import write_keys
from roleml.messaging.signing import load_key
from roleml.shared.private_files import make_private

write_keys(Path("keys"), ["north"])
Path("shared.key").write_text("f" * 32)
load_key("shared.key")
make_private(Path("shared.key"))
load_key("shared.key")
"""

OPEN_KEYS = """
from roleml.hub.site_rules.keyring import Keyring
from roleml.hub.site_rules.settings import DeviceSettings

Keyring().open(DeviceSettings(name="north", folder="site", sites=["north", "south"]))
"""

TRIAL = """
import os, subprocess, sys

from roleml.shared.process_tree import end_descendants_with_this_process

end_descendants_with_this_process()
subprocess.Popen([sys.executable, "-c", "import time; time.sleep(3600)"])
os._exit(7)
"""

NAMES = """
import itertools, os
from pathlib import Path

from roleml.shared.file_names import check_new_files, leaves_folder

os.mkdir("code")
accepted = []
for pieces in itertools.product(["", "a", "A", ".", " ", "\\\\", "C:", ":", "nul", "?"], repeat=3):
    name = "".join(pieces)
    try:
        check_new_files([*accepted, name])
    except ValueError:
        continue
    if name not in ("", ".", *accepted) and not leaves_folder(name):
        accepted.append(name)
        Path("code", name).write_text(name)
assert {file.name: file.read_text() for file in Path("code").iterdir()} == {name: name for name in accepted}
print(*accepted, sep="|")
"""


def test_other_users_get_no_access_to_a_key(windows):
    code, text = windows.run("-c", KEYS)
    assert code == 0, text
    assert text.count("other users can read") == 1
    assert "icacls" in text
    assert "chmod" not in text
    for name in ("keys", "keys/north.key", "shared.key"):  # Wine turns an access list into a mode
        assert not (windows.folder / name).stat().st_mode & stat.S_IRWXO


def test_a_site_warns_of_a_restored_key_that_others_can_read(windows):
    code, text = windows.run("-c", OPEN_KEYS)
    assert code == 0, text
    assert "other users can read" not in text
    (windows.folder / "site/keys/north.key").chmod(0o644)
    code, text = windows.run("-c", OPEN_KEYS)
    assert code == 0, text
    assert "north.key: on a drive with NTFS, run icacls" in text


def test_the_descendants_of_a_trial_end_with_it(windows):
    code, text = windows.run("-c", TRIAL)
    assert code == 7, text
    wait_until(lambda: not windows.processes())


def test_each_accepted_name_becomes_a_separate_file_with_that_name(windows):
    code, text = windows.run("-c", NAMES)
    assert code == 0, text
    assert {"a", "a.a", "a a", "anul"} <= set(text.strip().split("|"))
