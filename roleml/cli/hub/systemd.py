"""The systemd unit that runs `roleml hub` or `roleml join` as a service."""

from __future__ import annotations

import getpass
import os
import re
import sys
from collections.abc import Sequence

from roleml.hosting.foreground import WRONGLY_ASKED

__all__ = ["unit"]

#: the variables that change what a machine does, and have no password
_VARIABLES = ("ROLEML_BROKER_USER", "ROLEML_KEYS", "ROLEML_SHARE", "ROLEML_THRESHOLD", "PYTHONPATH")

_UNIT = """\
[Unit]
Description=RoleML {command}
After=network-online.target
Wants=network-online.target

[Service]
User={user}
WorkingDirectory={folder}
{variables}ExecStart={start}
SyslogIdentifier=roleml-{command}
# The program stops the processes of its runs itself.
KillMode=mixed
SuccessExitStatus=143
Restart=always
RestartSec=10
RestartPreventExitStatus={wrongly_asked}
NoNewPrivileges=true
UMask=0077

[Install]
WantedBy=multi-user.target
"""


def unit(words: Sequence[str]) -> str:
    """Return a unit that runs this command of `roleml` as the current user, in the current folder."""
    variables = [f"{name}={os.environ[name]}" for name in _VARIABLES if name in os.environ]
    arguments = [word.replace("$", "$$") for word in words]
    return _UNIT.format(
        command=words[0],
        user=getpass.getuser(),
        folder=os.getcwd().replace("%", "%%"),
        variables="".join(f"Environment={_quoted(each)}\n" for each in variables),
        start=" ".join(map(_quoted, [sys.executable, "-m", "roleml", *arguments])),
        wrongly_asked=WRONGLY_ASKED,
    )


def _quoted(word: str) -> str:
    """Quote a word as systemd.syntax(7) describes it."""
    word = word.replace("%", "%%")
    if re.fullmatch(r"[\w@%+=:,./{}-]+", word):
        return word
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
