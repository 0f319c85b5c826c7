"""The origin of a run's numbers: its command, the application's code, and the versions of packages."""

from __future__ import annotations

import hashlib
import platform
import shlex
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import roleml
from roleml.shared.build import build_id
from roleml.shared.printable import without_passwords
from roleml.shared.replacing import replacing

__all__ = ["command_line", "describe_code", "own_modules", "save_code", "versions"]

_PACKAGES = ("numpy", "scikit-learn", "torch", "torchvision", "transformers", "peft", "xgboost")
_GIT_TIMEOUT_S = 10.0


def command_line() -> str:
    """Return the command of this process, without passwords."""
    program, *arguments = sys.argv or [""]
    path = Path(program)
    name = path.parent.name if path.name == "__main__.py" else path.name
    return without_passwords(shlex.join([name, *arguments]))


def versions() -> dict[str, str]:
    """Return the versions of RoleML, Python, and the installed packages that compute."""
    from importlib import metadata  # not needed by `roleml --help`

    found = {"roleml": roleml.__version__, "build": build_id(), "python": platform.python_version()}
    return found | {name: each.version for name in _PACKAGES for each in metadata.distributions(name=name)}


def own_modules(sources: Iterable[str]) -> dict[str, bytes]:
    """Return the content of the modules that were imported from these folders, by their relative paths."""
    folders, found = tuple(sources), {}
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")
        if not isinstance(file, str) or not file.startswith(folders) or name.split(".")[0] == "roleml":
            continue
        stem = Path(file).stem if name == "__main__" else name.replace(".", "/")
        for path in (f"{stem}.py", f"{stem}/__init__.py"):  # not those of an environment within the folder
            if any(Path(folder, path) == Path(file) for folder in folders) and Path(file).is_file():
                found[path] = Path(file).read_bytes()
    return dict(sorted(found.items()))


def describe_code(sources: Sequence[str], modules: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the `commit` of the application, whether it was `changed` since, and a `hash` of its modules.

    The first two are None outside of a Git repository. A module that Git does not track is a change.
    """
    folder, changed = sources[0] if sources else ".", None
    commit = _git(folder, "rev-parse", "HEAD")
    if commit is not None:
        patterns = [f":(top,glob)**/{path}" for path in modules if not Path(folder, path).exists()]
        here = [path for path in modules if Path(folder, path).exists()]
        untracked = (here and _git(folder, "ls-files", "--others", "--", *here)) or (
            patterns and _git(folder, "ls-files", "--others", "--exclude-standard", "--", *patterns)
        )
        changed = bool(untracked or _git(folder, "status", "--porcelain", "--untracked-files=no"))
    digest = hashlib.sha256(repr(dict(modules)).encode()).hexdigest()[:8] if modules else None
    return {"commit": commit, "changed": changed, "hash": digest}


def save_code(file: Path, modules: Mapping[str, bytes], digest: str) -> None:
    """Add modules to an archive, in a folder that is named after their hash."""
    with replacing(file) as draft:
        if file.exists():
            draft.write_bytes(file.read_bytes())
        with zipfile.ZipFile(draft, "a", zipfile.ZIP_DEFLATED) as archive:
            for path, content in modules.items():
                if f"{digest}/{path}" not in archive.namelist():
                    archive.writestr(f"{digest}/{path}", content)


def _git(folder: str, *arguments: str) -> str | None:
    command = ["git", "--no-optional-locks", "-C", folder, *arguments]
    try:
        done = subprocess.run(command, input=b"", capture_output=True, check=True, timeout=_GIT_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.decode(errors="replace").strip()
