"""The user's code that a configuration uses. Nothing is imported or executed to find it."""

from __future__ import annotations

import ast
import dis
import hashlib
import inspect
import os
import re
import sys
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

from roleml.runs.origin import own_modules
from roleml.runs.settings import settings
from roleml.shared.module_files import installed_at
from roleml.shared.named import Named

__all__ = ["DEFINITIONS", "changed_modules", "module_names", "own_code"]

#: The entry for classes and functions that cannot be imported, such as those of a notebook.
DEFINITIONS = "definitions.txt"
_COMPUTED_IMPORT = re.compile(rb"\b(importlib|import_module|__import__|runpy|pkgutil)\b")


def own_code(sources: Sequence[str], config: Any) -> dict[str, bytes]:
    """Return the content of the user's files, by their paths in Python's terms.

    The files are the modules and scripts that the configuration names, and all that they import, also within
    functions. Installed packages are left out. If a file imports by computed names, any module may be meant,
    so all count that were imported from `sources`.
    """
    files, definitions = _Files(sources), _Definitions()
    for each in settings(config):
        if "." in each.names[-1]:  # the class of a step is a key, as in `{steps.Mine: {share: 0.1}}`
            files.add_module(each.names[-1])
        value = each.value
        if isinstance(value, str) and value.endswith(".py"):
            files.add_script(value)
        elif isinstance(value, str) and "." in value:
            files.add_module(value)
        if isinstance(value, Named) or not isinstance(value, str | Mapping | list):
            definitions.add(value.value if isinstance(value, Named) else value)
    for name in definitions.modules:
        files.add_module(name)
    texts = [*files.found.values(), *(each.encode(errors="replace") for each in definitions.texts)]
    if any(map(_COMPUTED_IMPORT.search, texts)):
        for path, content in own_modules(sources).items():
            files.add(path, content)
    text = {DEFINITIONS: "\n".join(definitions.texts).encode(errors="replace")} if definitions.texts else {}
    return dict(sorted({**files.found, **text}.items()))


def module_names(file: Path) -> tuple[str, ...]:
    """Return the names of the files in an archive of `origin.save_code`."""
    if not zipfile.is_zipfile(file):
        return ()
    with zipfile.ZipFile(file) as archive:
        return tuple(sorted({name.partition("/")[2] for name in archive.namelist()}))


def changed_modules(file: Path, sources: Sequence[str]) -> list[str]:
    """Return the files in an archive of `origin.save_code` that now have another content."""
    if not zipfile.is_zipfile(file):
        return []
    with zipfile.ZipFile(file) as archive:
        saved = {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}
    files = _Files(sources)
    return sorted(name for name in saved if (now := files.locate(name)) and now.read_bytes() != saved[name])


class _Files:
    """A collector of modules, which follows their imports."""

    def __init__(self, sources: Sequence[str]) -> None:
        self.found: dict[str, bytes] = {}
        self._folders = list(map(Path, sources))
        self._homes: dict[str, list[Path]] = {}

    def locate(self, path: str) -> Path | None:
        """Return the user's file with a path such as `package/module.py`."""
        top = path.removesuffix(".py").partition("/")[0]
        if top not in self._homes:
            self._homes[top] = [] if installed_at(top) else _homes_of(top)
        folders = () if top == "roleml" else (*self._folders, *self._homes[top])
        return next((folder / path for folder in folders if os.path.isfile(folder / path)), None)

    def add_module(self, name: str) -> None:
        """Add each module on the way to a dotted name."""
        parts = name.split(".")
        for end in range(1, len(parts) + 1) if all(map(str.isidentifier, parts)) else ():
            for path in ("/".join(parts[:end]) + ending for ending in (".py", "/__init__.py")):
                if path not in self.found and (file := self.locate(path)):
                    self.add(path, file.read_bytes())

    def add_script(self, path: str) -> None:
        """Add a file of Python. The modules that it imports may be beside it."""
        for folder in (*self._folders, Path.cwd()):
            if os.path.isfile(file := Path(os.path.abspath(folder / path))):
                self._folders.append(file.parent)
                name = file.relative_to(folder).as_posix() if file.is_relative_to(folder) else file.name
                self.add(name, file.read_bytes())
                return

    def add(self, path: str, content: bytes) -> None:
        """Add a file, and the modules that it imports."""
        self.found[path] = content
        for name in _imports(content, path.rpartition("/")[0].replace("/", ".")):
            self.add_module(name)


def _homes_of(top: str) -> list[Path]:
    """Return the folders from which Python would import a module or package."""
    try:
        spec = find_spec(top) if top.isidentifier() else None
    except (ImportError, ValueError):  # a module without a file
        return []
    if spec is None:
        return []
    places = spec.submodule_search_locations or [spec.origin if spec.has_location and spec.origin else ""]
    return [Path(each).parent for each in places if each and "-packages" not in each]


def _imports(source: bytes, package: str) -> Iterator[str]:
    """Yield the full name of everything that a module in this package imports."""
    with suppress(SyntaxError, ValueError, ImportError):  # the run reports it, with its line
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield from (module, *(f"{module}.{alias.name}" for alias in node.names))


class _Definitions:
    """A collector of classes and functions without a module, with the definitions and constants they use."""

    def __init__(self) -> None:
        self.texts: list[str] = []
        #: the modules of the definitions that can be imported
        self.modules: set[str] = set()
        self._seen: list[Any] = []

    def add(self, value: Any) -> None:
        if any(value is each for each in self._seen) or _is_constant(value):
            return
        self._seen.append(value)
        if inspect.ismodule(value):
            self.modules.add(value.__name__)
        elif isinstance(value, partial):
            self._add_all({"func": value.func, "args": value.args, **value.keywords})
        elif isinstance(value, staticmethod | classmethod):
            self.add(value.__func__)
        elif isinstance(value, type | FunctionType):
            self._add_definition(value)
        else:
            self.add(type(value))
            if not _is_installed(type(value)) and repr(value) == object.__repr__(value):
                self._add_all(getattr(value, "__dict__", {}))  # its name in the settings says nothing
            for part in _parts(value):
                self.add(part)

    def _add_definition(self, value: type | FunctionType) -> None:
        if _is_installed(value):
            return
        if value.__module__ != "__main__" and "<" not in value.__qualname__:
            self.modules.add(value.__module__)
        elif isinstance(value, type):
            self.texts.append(
                f"class {value.__name__}({', '.join(each.__name__ for each in value.__bases__)})"
            )
            members = {name: each for name, each in vars(value).items() if callable(each) or name[:1] != "_"}
            self._add_all({**members, **{each.__name__: each for each in value.__bases__}})
        else:
            self.texts.append(_source(value))
            used = {
                name: value.__globals__[name] for name in _names(value.__code__) if name in value.__globals__
            }
            for name, cell in zip(value.__code__.co_freevars, value.__closure__ or (), strict=True):
                with suppress(ValueError):  # the variable has no value yet
                    used[name] = cell.cell_contents
            defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
            self._add_all({**used, **({"defaults": defaults} if defaults else {})})

    def _add_all(self, values: Mapping[str, Any]) -> None:
        for name, value in values.items():
            if not _is_constant(value):
                self.add(value)
            elif name.lower() != "seed":  # runs with other seeds have the same code
                self.texts.append(f"{name} = {_written(value)}")


def _parts(model: Any) -> list[Any]:
    """Return the classes in a torch module, or the arguments of an estimator. They may be the user's."""
    nn, sklearn = sys.modules.get("torch.nn"), sys.modules.get("sklearn.base")
    if nn is not None and isinstance(model, nn.Module):
        return [type(each) for each in model.modules()]
    if sklearn is not None and isinstance(model, sklearn.BaseEstimator):
        with suppress(AttributeError):  # a subclass does not keep its arguments
            return list(model.get_params().values())
    return []


def _is_installed(definition: type | FunctionType) -> bool:
    top = str(definition.__module__).partition(".")[0]
    return top != "__main__" and (top in sys.stdlib_module_names or installed_at(top) is not None)


def _is_constant(value: Any) -> bool:
    """Tell whether a value is a number, a text, or a tuple or dict of them. Lists often collect results."""
    if type(value) in (tuple, dict):
        return all(map(_is_constant, value if isinstance(value, tuple) else value.items()))
    return isinstance(value, str | int | float | None)


def _written(constant: Any) -> str:
    """Return a number as text, and a checksum of other constants, which may be samples or passwords."""
    if isinstance(constant, int | float | None):
        return repr(constant)
    return f"<{type(constant).__name__} {hashlib.sha256(ascii(constant).encode()).hexdigest()[:8]}>"


def _source(function: FunctionType) -> str:
    """Return the source of a function, or else its instructions. The line of a lambda has other code too."""
    if function.__name__ != "<lambda>":
        with suppress(OSError):
            return inspect.getsource(function)
    return _instructions(function.__code__)


def _instructions(code: CodeType) -> str:
    parts = (
        _instructions(each.argval) if isinstance(each.argval, CodeType) else f"{each.opname} {each.argrepr}"
        for each in dis.get_instructions(code)
    )
    return f"{code.co_name}: {'; '.join(parts)}"


def _names(code: CodeType) -> Iterator[str]:
    """Yield the global names that a function reads."""
    for each in dis.get_instructions(code):
        if isinstance(each.argval, CodeType):
            yield from _names(each.argval)
        elif each.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            yield each.argval
