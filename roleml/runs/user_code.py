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
from roleml.shared.signatures import evaluates_annotations

#: The entry for classes and functions that cannot be imported, such as those of a notebook.
DEFINITIONS = "definitions.txt"
_COMPUTED_IMPORT = re.compile(rb"\b(importlib|import_module|__import__|runpy|pkgutil)\b")


def own_code(sources: Sequence[str], config: Any) -> dict[str, bytes]:
    """Return the source code of the user's files that a configuration uses, by paths like `app/model.py`.

    The files are the modules and scripts that the configuration names, and all that they import, also within
    functions. Installed packages are left out. If a file imports by computed names, all modules count that
    were imported from `sources`, the folders of the user's code.
    """
    files = _SourceFiles(sources)
    definitions = _InlineDefinitions()
    for each in settings(config):
        if "." in each.names[-1]:  # the class of a step is a key, as in `{steps.Mine: {share: 0.1}}`
            files.add_module(each.names[-1])
        value = each.value
        if isinstance(value, str) and value.endswith(".py"):
            files.add_script(value)
        elif isinstance(value, str) and "." in value:
            files.add_module(value)
        if isinstance(value, Named):
            definitions.add(value.value)
        elif not isinstance(value, str | Mapping | list):
            definitions.add(value)
    for name in definitions.modules:
        files.add_module(name)
    texts = [*files.contents.values(), *(each.encode(errors="replace") for each in definitions.texts)]
    if any(map(_COMPUTED_IMPORT.search, texts)):
        for path, content in own_modules(sources).items():
            files.add(path, content)
    code = dict(files.contents)
    if definitions.texts:
        code[DEFINITIONS] = "\n".join(definitions.texts).encode(errors="replace")
    return dict(sorted(code.items()))


def module_names(file: Path) -> tuple[str, ...]:
    """Return the paths of the source files in a run's `code.zip`, or () if `file` is not a zip archive."""
    if not zipfile.is_zipfile(file):
        return ()
    with zipfile.ZipFile(file) as archive:
        return tuple(sorted({name.partition("/")[2] for name in archive.namelist()}))


def changed_modules(file: Path, sources: Sequence[str]) -> list[str]:
    """Return the source files that were edited since a run saved them in `file`, its `code.zip`.

    `sources` has the folders in which to look for the current files.
    """
    if not zipfile.is_zipfile(file):
        return []
    with zipfile.ZipFile(file) as archive:
        saved = {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}
    files = _SourceFiles(sources)
    changed = []
    for name, saved_content in saved.items():
        current_file = files.locate(name)
        if current_file is not None and current_file.read_bytes() != saved_content:
            changed.append(name)
    return sorted(changed)


class _SourceFiles:
    """A collector of the user's source files, which follows their imports."""

    def __init__(self, sources: Sequence[str]) -> None:
        """Start an empty collection. `sources` has the folders in which to look for the user's code."""
        self.contents: dict[str, bytes] = {}
        self._folders = list(map(Path, sources))
        self._import_roots: dict[str, list[Path]] = {}

    def locate(self, path: str) -> Path | None:
        """Find the user's file for a path such as `package/module.py`. Return None if the user has none."""
        package = path.removesuffix(".py").partition("/")[0]
        if package not in self._import_roots:
            if installed_at(package):
                self._import_roots[package] = []
            else:
                self._import_roots[package] = _find_import_roots(package)
        if package == "roleml":
            return None
        folders = (*self._folders, *self._import_roots[package])
        return next((folder / path for folder in folders if os.path.isfile(folder / path)), None)

    def add_module(self, name: str) -> None:
        """Collect the user's files for each prefix of a dotted name: `a` and `a.b` for `a.b.Model`."""
        parts = name.split(".")
        if not all(map(str.isidentifier, parts)):
            return
        for end in range(1, len(parts) + 1):
            stem = "/".join(parts[:end])
            for path in (f"{stem}.py", f"{stem}/__init__.py"):
                if path in self.contents:
                    continue
                file = self.locate(path)
                if file is not None:
                    self.add(path, file.read_bytes())

    def add_script(self, path: str) -> None:
        """Collect a Python script and the user's modules that it imports, which may be in its folder."""
        for folder in (*self._folders, Path.cwd()):
            file = Path(os.path.abspath(folder / path))
            if os.path.isfile(file):
                self._folders.append(file.parent)
                if file.is_relative_to(folder):
                    name = file.relative_to(folder).as_posix()
                else:
                    name = file.name
                self.add(name, file.read_bytes())
                return

    def add(self, path: str, content: bytes) -> None:
        """Collect a source file, and recursively the user's modules that it imports."""
        self.contents[path] = content
        for name in _imported_names(content, path.rpartition("/")[0].replace("/", ".")):
            self.add_module(name)


def _find_import_roots(package: str) -> list[Path]:
    """Return the folders from which Python would import a top-level module, except for site-packages."""
    try:
        spec = find_spec(package) if package.isidentifier() else None
    except ImportError, ValueError:  # a module without a file
        return []
    if spec is None:
        return []
    locations = list(spec.submodule_search_locations or ())
    if not locations and spec.has_location and spec.origin:
        locations = [spec.origin]
    return [Path(location).parent for location in locations if location and "-packages" not in location]


def _imported_names(source: bytes, package: str) -> Iterator[str]:
    """Yield the dotted name of everything that source code imports. Relative imports start at `package`."""
    with suppress(SyntaxError, ValueError, ImportError):  # the run reports it, with its line
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield from (module, *(f"{module}.{alias.name}" for alias in node.names))


class _InlineDefinitions:
    """A collector of the code of classes and functions that cannot be imported, as in a notebook.

    It follows the definitions and constants that they use, so that a change in any of them changes the hash
    of a run's code.
    """

    def __init__(self) -> None:
        """Start with no collected source texts and module names."""
        self.texts: list[str] = []
        #: the modules of the definitions that can be imported
        self.modules: set[str] = set()
        self._seen: list[Any] = []

    def add(self, value: Any) -> None:
        """Collect the user's code behind a Python object: a function, class, module or instance."""
        if any(value is each for each in self._seen) or _is_constant(value):
            return
        self._seen.append(value)
        if inspect.ismodule(value):
            self.modules.add(value.__name__)
        elif isinstance(value, partial):
            self._add_variables({"func": value.func, "args": value.args, **value.keywords})
        elif isinstance(value, staticmethod | classmethod):
            self.add(value.__func__)
        elif isinstance(value, type | FunctionType):
            self._add_definition(value)
        else:
            self.add(type(value))
            if not _is_installed(type(value)) and repr(value) == object.__repr__(value):
                self._add_variables(getattr(value, "__dict__", {}))  # its name in the settings says nothing
            for component in _model_components(value):
                self.add(component)

    def _add_definition(self, value: type | FunctionType) -> None:
        """Collect the source of a user's class or function and of what it uses.

        If it can be imported, only note the name of its module. Installed packages are ignored.
        """
        if _is_installed(value):
            return
        if value.__module__ != "__main__" and "<" not in value.__qualname__:
            self.modules.add(value.__module__)
        elif isinstance(value, type):
            self.texts.append(
                f"class {value.__name__}({', '.join(each.__name__ for each in value.__bases__)})"
            )
            members = {
                name: each
                for name, each in vars(value).items()
                if (callable(each) or name[:1] != "_") and not evaluates_annotations(each)
            }
            self._add_variables({**members, **{each.__name__: each for each in value.__bases__}})
        else:
            self.texts.append(_function_source(value))
            used = {
                name: value.__globals__[name]
                for name in _global_names(value.__code__)
                if name in value.__globals__
            }
            for name, cell in zip(value.__code__.co_freevars, value.__closure__ or (), strict=True):
                with suppress(ValueError):  # the variable has no value yet
                    used[name] = cell.cell_contents
            defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
            if defaults:
                used["defaults"] = defaults
            self._add_variables(used)

    def _add_variables(self, values: Mapping[str, Any]) -> None:
        """Collect variables: a line `name = value` for each constant but `seed`, and the code of others."""
        for name, value in values.items():
            if not _is_constant(value):
                self.add(value)
            elif name.lower() != "seed":  # runs with other seeds have the same code
                self.texts.append(f"{name} = {_format_constant(value)}")


def _model_components(model: Any) -> list[Any]:
    """Return the layer classes of a torch module, or the parameters of a scikit-learn estimator, or []."""
    nn = sys.modules.get("torch.nn")
    sklearn = sys.modules.get("sklearn.base")
    if nn is not None and isinstance(model, nn.Module):
        return [type(layer) for layer in model.modules()]
    if sklearn is not None and isinstance(model, sklearn.BaseEstimator):
        with suppress(AttributeError):  # a subclass does not keep its arguments
            return list(model.get_params().values())
    return []


def _is_installed(definition: type | FunctionType) -> bool:
    """Return True if a class or function is from the standard library or from an installed package."""
    package = str(definition.__module__).partition(".")[0]
    return package != "__main__" and (package in sys.stdlib_module_names or installed_at(package) is not None)


def _is_constant(value: Any) -> bool:
    """Return True for a number, a string, None, or a tuple or dict of them.

    Lists do not count, since programs often collect results in them.
    """
    if type(value) in (tuple, dict):
        return all(map(_is_constant, value if isinstance(value, tuple) else value.items()))
    return isinstance(value, str | int | float | None)


def _format_constant(constant: Any) -> str:
    """Return a number as text, and a checksum of other constants, which may be samples or passwords."""
    if isinstance(constant, int | float | None):
        return repr(constant)
    return f"<{type(constant).__name__} {hashlib.sha256(ascii(constant).encode()).hexdigest()[:8]}>"


def _function_source(function: FunctionType) -> str:
    """Return a function's source code, or its disassembled bytecode if the source is unavailable.

    A lambda always gives bytecode, since its source line has other code too.
    """
    if function.__name__ != "<lambda>":
        with suppress(OSError):
            return inspect.getsource(function)
    return _disassemble(function.__code__)


def _disassemble(code: CodeType) -> str:
    """Return the bytecode instructions of a code object and of those nested in it, as one line of text.

    The text is the same in each process, and wherever the code stands in its file.
    """
    parts: list[str] = []
    for instruction in dis.get_instructions(code):
        if instruction.opname == "STORE_NAME" and instruction.argval == "__firstlineno__":
            parts.pop()  # the line number of a class
        else:
            parts.append(f"{instruction.opname} {_format_argument(instruction)}")
    star_flags = code.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)
    return f"{code.co_name}{code.co_varnames} {star_flags}: {'; '.join(parts)}"


def _format_argument(instruction: dis.Instruction) -> str:
    """Return the argument of an instruction as text. `argrepr` omits numbers and the place of a jump."""
    value = instruction.argval
    if isinstance(value, CodeType):
        return _disassemble(value)
    if isinstance(value, frozenset):  # the order of its strings differs between processes
        return f"{{{', '.join(sorted(map(repr, value)))}}}"
    if instruction.opcode in dis.hasjump:
        return f"to {instruction.jump_target}"
    return instruction.argrepr or ("" if instruction.arg is None else str(instruction.arg))


def _global_names(code: CodeType) -> Iterator[str]:
    """Yield the global names that a function reads."""
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, CodeType):
            yield from _global_names(instruction.argval)
        elif instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            yield instruction.argval
