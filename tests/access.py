"""Linux's access lists for tests, and the kernel's verdict on them."""

from __future__ import annotations

import os
import struct
import subprocess

from roleml.shared import folder_access, private_files

APP = 4321
_TAGS = {"u": (1, 2), "g": (4, 8), "m": (16, 16), "o": (32, 32)}


def encoded(text):
    """Encode a list as setfacl takes it, but with digits for the rights, as in `u::7,u:4321:5,g::0`."""
    entries = [entry.split(":") for entry in text.split(",")]
    return struct.pack("<I", 2) + b"".join(
        struct.pack("<HHi", _TAGS[kind][bool(account)], int(rights), int(account or -1))
        for kind, account, rights in entries
    )


def give_foreign_group(path, monkeypatch):
    """Give a path a group that RoleML cannot pass on, and return it. Only root can choose a real one."""
    if os.geteuid() == 0:
        os.chown(path, -1, 5678)
    for module in (folder_access, private_files):
        monkeypatch.setattr(module, "try_to_set_group", lambda *_: False)
    return path.stat().st_gid


def assert_readers(folder, file, **expected):
    """As root, check which of `app`, `old_group`, `new_group` and `other` can read a file in a folder."""
    if os.geteuid() != 0:
        return
    accounts = {"app": (APP, APP), "old_group": (7, 5678), "new_group": (7, os.getegid()), "other": (7, 7)}
    for name, (user, group) in accounts.items():
        command = ["cat", file.relative_to(folder)]
        result = subprocess.run(
            command, cwd=folder, user=user, group=group, extra_groups=[], capture_output=True, check=False
        )
        assert (result.returncode == 0) == expected.get(name, False), name
