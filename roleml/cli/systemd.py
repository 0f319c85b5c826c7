"""The systemd unit that runs `roleml hub`, `roleml join` or `roleml broker up` as a service.

After a reboot, a disk or share may be mounted late. So the unit starts again after every failure, even after
a usage error such as a missing file. It does not use `RequiresMountsFor`, because systemd never tries a
service again whose required mount has failed.
"""

from __future__ import annotations

import getpass
import os
import re
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from roleml.hub.common.variables import SETTING_VARIABLES
from roleml.shared.paths import exists

MOUNT_TABLE = Path("/proc/self/mounts")

_VARIABLES = ("ROLEML_BROKER_USER", *SETTING_VARIABLES)
#: The variables with a URL, which is a secret if it has a login or a query.
_URL_VARIABLES = ("HF_ENDPOINT", "HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy")
#: The secrets that a run may need.
_SECRET_VARIABLES = ("HF_TOKEN", "HUGGING_FACE_HUB_TOKEN")

_UNIT = """\
[Unit]
Description=RoleML {command}
After=network-online.target remote-fs.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
User={user}
WorkingDirectory={folder}
{variables}{checks}ExecStart={start}
SyslogIdentifier=roleml-{command}
# The program stops its child processes itself.
KillMode=mixed
# If the kernel kills a child for lack of memory, the program deals with that too.
OOMPolicy=continue
SuccessExitStatus=143
# Try again after every failure, since the data may be mounted late.
Restart=always
RestartSec=10
# The exception is a machine that was removed, or that needs its new password.
RestartPreventExitStatus=77
NoNewPrivileges=true
UMask=0077

[Install]
WantedBy=multi-user.target
"""


def unit(
    words: Sequence[str], paths: Iterable[str | Path] = (), *, further_variables: Sequence[str] = ()
) -> str:
    """Return a unit that runs this command of `roleml` as the current user, in the current folder.

    The command starts only when the file systems that now hold `paths` and that folder are mounted. On an
    empty mount point, a site would find no data, and would begin a new privacy budget.
    """
    withheld = withheld_variables()
    wanted = (*further_variables, *_VARIABLES, *_URL_VARIABLES)
    names = [name for name in wanted if name in os.environ and name not in withheld]
    variables = [_quoted(f"{name}={os.environ[name]}") for name in names]
    checks = [_command_line(["mountpoint", each]) for each in _mount_points([Path.cwd(), *paths])]
    return _UNIT.format(
        command=words[0],
        user=getpass.getuser(),
        folder=os.getcwd().replace("%", "%%"),
        variables=f"Environment={' '.join(variables)}\n" if variables else "",
        checks="".join(f"ExecStartPre={each}\n" for each in checks),
        start=_command_line([sys.executable, "-m", "roleml", *words]),
    )


def withheld_variables() -> list[str]:
    """Return the names of the current variables that runs may need, but that are secret."""
    secrets = [name for name in _SECRET_VARIABLES if os.environ.get(name)]
    return secrets + [name for name in _URL_VARIABLES if re.search("[@?]", os.environ.get(name, ""))]


def _mount_points(paths: Iterable[str | Path]) -> list[str]:
    """Return the mount points of the file systems with these paths, except for the root's.

    The paths need not exist.
    """
    if not exists(MOUNT_TABLE):  # this machine does not run Linux
        return []
    mounted = set()
    for line in MOUNT_TABLE.read_bytes().splitlines():
        # The table has octal escapes for white space and backslashes.
        unescaped = re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), line.split(b" ")[1])
        mounted.add(os.fsdecode(unescaped))
    found = set()
    for path in paths:
        place = Path(path).resolve()
        found.add(next((str(each) for each in (place, *place.parents) if str(each) in mounted), "/"))
    return sorted(found - {"/"})


def _command_line(words: Sequence[str]) -> str:
    """Return a command in which systemd expands no variables. It never does so in the program's path."""
    program, *arguments = words
    return " ".join([_quoted(program), *(_quoted(each.replace("$", "$$")) for each in arguments)])


def _quoted(word: str) -> str:
    """Quote a word as systemd.syntax(7) describes it."""
    word = word.replace("%", "%%")
    if re.fullmatch(r"[\w@%+=:,./{}-]+", word):
        return word
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r"})
    return f'"{word.translate(escapes)}"'
