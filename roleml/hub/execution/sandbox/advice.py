"""Advice for the owner of a machine: why its sandbox cannot start, and how to allow what a run has missed."""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

from roleml.hub.execution.sandbox.file_view import real_path

MOST_PATHS = 3
INSTALL = (
    "Install bubblewrap, as in 'sudo apt install bubblewrap' or 'conda install -c conda-forge bubblewrap'"
)
_QUOTED_OR_ABSOLUTE = re.compile(r"""'([^'\n]{1,1000})'|"([^"\n]{1,1000})"|(?<![\w.])(/[^\s'",;:()]*[\w/])""")
#: the errors that a sandbox may have caused
_SYMPTOM = re.compile(
    "No such file|does not exist|not found|No module named|Read-only file system|Network is unreachable|"
    "Name or service not known|name resolution|[Oo]ffline|couldn't connect"
)
_GENERAL = (
    "its sandbox has no network, writes only into the run's folders, and hides most files. If the run needs "
    "further files, list them in this machine's file: sandbox: {read: [PATH]}"
)


def advice_on_start(program: str, root: Path = Path("/")) -> list[str]:
    """Return a sentence for each setting of the system below `root` that may stop bubblewrap."""

    def text_of(name: str) -> str:
        try:
            return (root / name).read_text(encoding="utf-8", errors="replace").strip()
        except OSError:
            return ""

    advice = []
    if text_of("proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1":
        advice.append(
            "AppArmor restricts user namespaces, as on Ubuntu. Ask the administrator to put 'abi <abi/4.0>, "
            f"profile bwrap {real_path(program)} flags=(unconfined) {{ userns, }}' into "
            "/etc/apparmor.d/bwrap, and to reload AppArmor"
        )
    for name, value in {"user.max_user_namespaces": 10000, "kernel.unprivileged_userns_clone": 1}.items():
        if text_of(f"proc/sys/{name.replace('.', '/')}") == "0":
            advice.append(f"User namespaces are off. Ask the administrator to run: sysctl {name}={value}")
    markers = (".dockerenv", "run/.containerenv", "var/run/secrets/kubernetes.io")
    if any(os.path.exists(root / marker) for marker in markers):
        advice.append(
            "This is a container, which must allow namespaces and a new /proc. Docker needs --security-opt "
            "with seccomp=unconfined, apparmor=unconfined and systempaths=unconfined"
        )
    if os.stat(program).st_mode & stat.S_ISUID and re.search(r"NoNewPrivs:\s*1", text_of("proc/self/status")):
        advice.append("This bwrap is setuid, so remove the line NoNewPrivileges from the systemd unit")
    elif "INVOCATION_ID" in os.environ:
        advice.append(
            "A systemd unit must not have RestrictNamespaces, RestrictAddressFamilies, SystemCallFilter, "
            "ProtectKernelTunables, ProtectKernelLogs or ProtectHostname"
        )
    return advice


def advice_on_bytecode(packages: Sequence[str] = ("torch", "sklearn")) -> str:
    """Return how to compile the first of these large packages that lacks its bytecode, or an empty text."""
    for spec in filter(None, map(find_spec, packages)):
        if spec.origin and spec.cached and not os.path.exists(spec.cached):
            return (
                f"{spec.name} is not compiled, and a run in a sandbox cannot store that work. To let runs "
                f"start faster, run once: {sys.executable} -m compileall -q {Path(spec.origin).parents[1]}"
            )
    return ""


def advice_on_error(error: str, can_allow: Callable[[Path], bool], workdir: Path) -> list[str]:
    """Return how to allow the paths that a run's error names. It is empty if the sandbox seems blameless.

    Args:
        error: messages or tracebacks of the run.
        can_allow: returns True for a real path that the sandbox hides, and that `read` could add.
        workdir: the folder at which relative paths begin.
    """
    hidden = list(dict.fromkeys(filter(can_allow, _existing_paths(error, workdir))))
    if not hidden:
        return [_GENERAL] if _SYMPTOM.search(error) else []
    return [
        f"its sandbox hides {path}. If all runs may read that, add it to the existing rule in this "
        f"machine's file, as in sandbox: {{read: [{path}]}}"
        for path in hidden[:MOST_PATHS]
    ]


def _existing_paths(error: str, workdir: Path) -> Iterator[Path]:
    for line in error.splitlines():
        if not line.startswith(" "):  # a traceback indents its frames and its source code
            for found in _QUOTED_OR_ABSOLUTE.finditer(line):
                path = workdir / (found[1] or found[2] or found[3])
                if os.path.exists(path) and real_path(path) != Path("/"):
                    yield real_path(path)
