"""The provenance of a run: its command line, the user's code, and the versions of packages."""

from __future__ import annotations

import hashlib
import inspect
import os
import platform
import re
import subprocess
import sys
import zipfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import roleml
from roleml.shared.build import build_id
from roleml.shared.module_files import files_in
from roleml.shared.paths import exists
from roleml.shared.printable import without_passwords
from roleml.shared.replacing import replacing
from roleml.shared.shell import join_words

if TYPE_CHECKING:
    from importlib.metadata import Distribution

_PACKAGES = ("numpy", "scikit-learn", "torch", "torchvision", "transformers", "peft", "xgboost")
_GIT_TIMEOUT_S = 10.0
#: The end of the name of an option whose value must not be stored.
_SECRET_NAME = "(?:pass|passwd|password|passphrase|pwd|secret|token|key|auth|credentials?)"
_SECRET_OPTION = re.compile(rf"-[\w.-]*{_SECRET_NAME}", re.IGNORECASE)
_SECRET_ASSIGNMENT = re.compile(rf"({_SECRET_NAME}=).*", re.IGNORECASE | re.DOTALL)
#: A line of `top_level.txt`, or the beginning of a package's or a module's line in `RECORD`.
_TOP_LEVEL = re.compile(r"^(?!__)(\w+)(?:$|/|\.py,|\.[\w.-]*(?:so|pyd),)", re.MULTILINE)


def command_line() -> str:
    """Return the command of this process, without passwords."""
    program, *arguments = sys.argv or [""]
    path = Path(program)
    name = path.parent.name if path.name == "__main__.py" else path.name
    words = [name]
    for argument in arguments:
        if _SECRET_OPTION.fullmatch(words[-1]):
            words.append("...")
        else:
            words.append(_SECRET_ASSIGNMENT.sub(r"\1...", without_passwords(argument)))
    return join_words(words)


def versions() -> dict[str, str]:
    """Return the versions of RoleML, Python, and installed machine-learning packages such as torch."""
    return _own_versions() | _installed_versions(tuple(_import_folder_times()))


def _own_versions() -> dict[str, str]:
    return {"roleml": roleml.__version__, "build": build_id(), "python": platform.python_version()}


def imported_packages(outside: Path) -> set[str]:
    """Return the top-level modules of this process, without the standard library and those in a folder."""
    modules = sys.modules.copy()
    names = {name for name in modules if "." not in name} - sys.stdlib_module_names
    # `getattr` would execute a module that is imported lazily
    files = {name: inspect.getattr_static(modules[name], "__file__", None) for name in names}
    return {name for name, file in files.items() if not str(file).startswith(f"{outside}{os.sep}")}


def versions_of(packages: Collection[str]) -> dict[str, str]:
    """Return the versions of RoleML, Python, and the distributions that provide these top-level modules."""
    found: dict[str, str] = {}
    for distribution, provided in _distributions(tuple(_import_folder_times())):
        if not provided.isdisjoint(packages):
            # The description follows the header, and may have any length.
            header = _read_metadata(distribution, "METADATA", "PKG-INFO").partition("\n\n")[0]
            fields = dict(re.findall(r"^(Name|Version): *(\S+)", header, re.MULTILINE))
            if fields.keys() == {"Name", "Version"}:
                found.setdefault(fields["Name"].lower(), fields["Version"])  # Python imports the first
    return dict(sorted(found.items())) | _own_versions()


@lru_cache(maxsize=1)
def _distributions(_folder_times: tuple[tuple[str, int], ...]) -> list[tuple[Distribution, set[str]]]:
    """Return each distribution with its top-level modules. The argument is only the key of the cache.

    `metadata.packages_distributions` looks at each installed file, which takes seconds.
    """
    from importlib import metadata  # not needed by `roleml --help`

    return [
        (each, set(_TOP_LEVEL.findall(_read_metadata(each, "top_level.txt", "RECORD"))))
        for each in metadata.distributions()
    ]


def _read_metadata(distribution: Distribution, *names: str) -> str:
    """Return the first of these files that a distribution has in a readable form, or an empty text."""
    for name in names:
        with suppress(OSError, ValueError):
            if text := distribution.read_text(name):
                return text
    return ""


def _import_folder_times() -> Iterator[tuple[str, int]]:
    """Yield each folder of `sys.path` with the time of its last change, such as an installation."""
    for folder in sys.path:
        with suppress(OSError):
            yield folder, os.stat(folder or os.curdir).st_mtime_ns


@lru_cache(maxsize=1)
def _installed_versions(_folder_times: tuple[tuple[str, int], ...]) -> dict[str, str]:
    """Read the versions of the packages. The argument is only the key of the cache."""
    from importlib import metadata  # not needed by `roleml --help`

    return {name: package.version for name in _PACKAGES for package in metadata.distributions(name=name)}


def own_modules(sources: Iterable[str]) -> dict[str, bytes]:
    """Return the source code of the modules imported so far from the folders `sources`, by relative path."""
    folders = tuple(sources)
    # Torch has thousands of modules, so the search first compares their names with those in the folders.
    tops = {"__main__", *(entry.removesuffix(".py") for folder in folders for entry in files_in(folder))}
    modules = {}
    for name in [name for name in list(sys.modules) if name.partition(".")[0] in tops]:
        file = getattr(sys.modules.get(name), "__dict__", {}).get("__file__")
        if not isinstance(file, str) or not file.startswith(folders) or name.split(".")[0] == "roleml":
            continue
        stem = Path(file).stem if name == "__main__" else name.replace(".", "/")
        for path in (f"{stem}.py", f"{stem}/__init__.py"):  # not those of an environment within the folder
            places = [os.path.normpath(os.path.join(folder, path)) for folder in folders]
            if os.path.normpath(file) in places and os.path.isfile(file):
                modules[path] = Path(file).read_bytes()
    return dict(sorted(modules.items()))


def describe_code(sources: Sequence[str], modules: Mapping[str, bytes]) -> dict[str, Any]:
    """Identify the version of the user's code, as a dictionary with `commit`, `changed` and `hash`.

    `commit` is the Git commit, and `changed` is True for uncommitted changes or untracked modules. Both are
    None outside of a Git repository. `hash` is that of the modules, or None without any.

    Args:
        sources: the folders of the user's code. Git runs in the first one.
        modules: the source code of each module, by relative path.
    """
    folder = sources[0] if sources else "."
    changed = None
    commit = _run_git(folder, "rev-parse", "HEAD")
    if commit is not None:
        untracked = _has_untracked_files(folder, list(modules))
        changed = bool(untracked or _run_git(folder, "status", "--porcelain", "--untracked-files=no"))
    if modules:
        digest = hashlib.sha256(repr(dict(modules)).encode()).hexdigest()[:8]
    else:
        digest = None
    return {"commit": commit, "changed": changed, "hash": digest}


def _has_untracked_files(folder: str, paths: Sequence[str]) -> bool:
    """Return True if Git does not track one of these files, in `folder` or elsewhere in its repository."""
    in_folder = [path for path in paths if exists(Path(folder, path))]
    if in_folder and _run_git(folder, "ls-files", "--others", "--", *in_folder):
        return True
    patterns = [f":(top,glob)**/{path}" for path in paths if path not in in_folder]
    return bool(patterns and _run_git(folder, "ls-files", "--others", "--exclude-standard", "--", *patterns))


def save_code(file: Path, modules: Mapping[str, bytes], digest: str) -> None:
    """Add source files, given by relative path, to the zip archive `file`, in a folder named `digest`."""
    with replacing(file) as draft:
        if exists(file):
            draft.write_bytes(file.read_bytes())
        with zipfile.ZipFile(draft, "a", zipfile.ZIP_DEFLATED) as archive:
            for path, content in modules.items():
                if f"{digest}/{path}" not in archive.namelist():
                    archive.writestr(f"{digest}/{path}", content)


def _run_git(folder: str, *arguments: str) -> str | None:
    """Run a Git command in a folder, and return its output, or None if it fails or Git is missing."""
    command = ["git", "--no-optional-locks", "-C", folder, *arguments]
    try:
        process = subprocess.run(command, input=b"", capture_output=True, check=True, timeout=_GIT_TIMEOUT_S)
    except OSError, subprocess.SubprocessError:
        return None
    return process.stdout.decode(errors="replace").strip()
