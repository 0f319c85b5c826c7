"""The paths that source code builds, such as `Path(__file__).parent / "levels"`, read from its syntax.

A text only counts if the code joins it to its own folder, or hands it to a function for paths. A variable
stands for each value that its module assigns to it, and a parameter for each argument that the module passes.
"""

from __future__ import annotations

import ast
import itertools
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from roleml.hub.at_user.assignments import Imported, Variables
from roleml.runs.code_collector import OwnFile
from roleml.runs.source_code import called_name, parse, running_nodes, text_of

#: the mark for a part of a text that only the running code knows
UNKNOWN = "\0"
#: the most values of one expression that are followed
_MOST_VALUES = 64
#: the longest chain of variables that is followed
_MOST_STEPS = 20
#: the functions and methods that return the same place
_SAME_PLACE = (
    *("str", "fspath", "list", "abspath", "realpath", "normpath"),
    *("resolve", "absolute", "expanduser", "as_posix"),
)
#: the functions whose arguments are the parts of a path
_JOINING = ("Path", "PurePath", "join", "joinpath")
_OPENING = ("open", "exists", "isfile", "isdir", "glob", "iglob")
#: the functions and methods that list a folder, with the patterns of what they find
_LISTING = {
    **dict.fromkeys(("listdir", "scandir", "iterdir", "walk"), ("*",)),
    **dict.fromkeys(("iter_modules", "walk_packages"), ("*.py", "*/__init__.py")),
}
#: the functions of `importlib.resources`, `pkgutil` and `pkg_resources`, which take a package and a path
_OF_RESOURCES = (
    *("files", "path", "read_text", "read_binary", "open_text", "open_binary", "get_data"),
    *("resource_filename", "resource_string", "resource_stream", "resource_listdir"),
)
#: the functions and methods that create the file or folder which they get
_WRITING = re.compile(r"write_(text|bytes)|mkdir|makedirs|touch|save\w*|dump|to_(csv|json|parquet|pickle)")
_WRITING_MODE = re.compile(r"[wax][bt+]*")
_PLACEHOLDER = re.compile(r"\{[^{}]*\}|%[\d.]*[sdf]")


@dataclass(frozen=True)
class BuiltPath:
    """A path or a pattern that sent code builds."""

    #: the sent file at whose folder it starts
    anchor: str
    #: the way from that folder. It may have wildcards, and `UNKNOWN`
    relative: str
    #: True if it starts at the working directory instead. The anchor is then the file that has built it
    from_working_directory: bool = False

    def joined(self, text: str) -> BuiltPath:
        """Return the path with a further part."""
        return replace(self, relative=posixpath.normpath(posixpath.join(self.relative, text)))


type _Value = str | BuiltPath | Imported


def built_paths(files: Mapping[str, OwnFile]) -> Iterator[tuple[str, int, BuiltPath]]:
    """Yield each path that the modules among these files build, after its module's path and its line.

    A path to which the code writes is left out with its folders, since the run makes that file itself.
    """
    modules: dict[str, _Module] = {}
    for path, own in sorted(files.items()):
        if own.is_script or path.endswith(".py"):
            module = _Module(path, own, modules)
            modules[module.name] = module
    written = set()
    for module in modules.values():
        for output in module.written_paths():
            way = PurePosixPath(posixpath.normpath(output.relative))
            written |= {replace(output, relative=str(each)) for each in (way, *way.parents)}
    for module in modules.values():
        for line, built in module.paths():
            if _normalized(built) not in written:
                yield module.path, line, _normalized(built)


class _Module:
    """The values that the expressions of one module can have, as far as they are texts or paths."""

    def __init__(self, path: str, own: OwnFile, modules: Mapping[str, _Module]) -> None:
        """`modules` has all sent modules by their names, as soon as `paths` is called."""
        self.path = path
        self.name = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        self._package = "" if own.is_script else posixpath.dirname(path).replace("/", ".")
        self._modules = modules
        self._nodes = running_nodes(parse(own.content), is_script=own.is_script)
        self._variables = Variables(self._nodes, self._package)
        self._of_nodes: dict[ast.AST, list[_Value]] = {}
        self._of_variables: dict[str, list[_Value]] = {}
        self._steps = 0

    def paths(self) -> Iterator[tuple[int, BuiltPath]]:
        """Yield each path that this module builds, after its line."""
        for node in reversed(self._nodes):  # children first, so that a long expression needs no deep stack
            if isinstance(node, ast.Call | ast.BinOp | ast.JoinedStr):
                for value in self._values(node):
                    if isinstance(value, BuiltPath):
                        yield node.lineno, value

    def written_paths(self) -> Iterator[BuiltPath]:
        """Yield the paths of the files and folders that this module creates."""
        for node in self._nodes:
            if isinstance(node, ast.Call) and _is_writing(node):
                owner = self._paths(node.func.value) if isinstance(node.func, ast.Attribute) else []
                arguments = (value for argument in node.args for value in self._values(argument))
                yield from owner or self._as_paths(arguments)

    def variable(self, name: str) -> list[_Value]:
        """Return the values of a variable, given its name in `Variables`."""
        if name not in self._of_variables and self._steps < _MOST_STEPS:
            self._of_variables[name] = self._special_variable(name)  # this ends `folder = folder.parent`
            self._steps += 1
            values = list(self._of_variables[name])
            for each in self._variables.assigned.get(name, ()):
                values += self._imported(each.name) if isinstance(each, Imported) else self._values(each)
            self._steps -= 1
            self._of_variables[name] = _first_values(values)
        return self._of_variables.get(name, [])

    def _special_variable(self, name: str) -> list[_Value]:
        if name == "__file__":
            return [BuiltPath(self.path, posixpath.basename(self.path))]
        if name == "__path__":
            return [BuiltPath(self.path, ".")]
        if name == "__name__":
            return [self.name]
        return [self._package] if name == "__package__" else []

    def _imported(self, name: str) -> list[_Value]:
        module_name, _, attribute = name.rpartition(".")
        module = self._modules.get(module_name)
        return [Imported(name), *(module.variable(attribute) if module else ())]

    def _values(self, node: ast.AST) -> list[_Value]:
        if node not in self._of_nodes:
            self._of_nodes[node] = _first_values(self._evaluate(node))
        return self._of_nodes[node]

    def _evaluate(self, node: ast.AST) -> Iterable[_Value]:
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.Name(id=name):
                return self.variable(self._variables.name_at(node, name))
            case ast.Attribute(value=owner, attr="parent"):
                return [path.joined("..") for path in self._paths(owner)]
            case ast.Attribute(value=owner, attr=name):
                modules = [each for each in self._values(owner) if isinstance(each, Imported)]
                if not modules:
                    return self.variable(f".{name}")
                return [value for each in modules for value in self._imported(f"{each.name}.{name}")]
            case ast.Subscript(ast.Attribute(value=owner, attr="parents"), ast.Constant(value=int(level))):
                return [path.joined("../" * min(level + 1, _MOST_STEPS)) for path in self._paths(owner)]
            case ast.Subscript(value=inner) | ast.FormattedValue(value=inner) | ast.Starred(value=inner):
                return self._values(inner)
            case ast.List(elts=options) | ast.Tuple(elts=options) | ast.BoolOp(values=options):
                return [value for option in options for value in self._values(option)]
            case ast.IfExp(body=first, orelse=second):
                return [*self._values(first), *self._values(second)]
            case ast.BinOp(left=left, op=ast.Div(), right=right):
                return self._joined(self._paths(left), [right])
            case ast.BinOp(left=left, op=ast.Add(), right=right):
                return self._concatenated([left, right])
            case ast.BinOp(left=template, op=ast.Mod()) | ast.Call(ast.Attribute(template, "format")):
                return [_PLACEHOLDER.sub(UNKNOWN, text) for text in self._texts(template)]
            case ast.JoinedStr(values=parts):
                return self._concatenated(parts)
            case ast.Call():
                return self._result_of(node)
        return []

    def _result_of(self, call: ast.Call) -> Iterable[_Value]:
        """Return the result of a call, or the paths that it opens or lists."""
        name = called_name(call)
        owner = self._paths(call.func.value) if isinstance(call.func, ast.Attribute) else []
        arguments = call.args or [keyword.value for keyword in call.keywords[:1]]
        first = self._values(arguments[0]) if arguments else []
        if name in _SAME_PLACE:
            return owner or first
        if name == "dirname":
            return [each.joined("..") for each in first if isinstance(each, BuiltPath)]
        if owner:
            return self._result_of_method(name, owner, arguments)
        if not self._calls_function(call):  # as in `table.exists("data")`
            first = [value for value in first if not isinstance(value, str)]
        if name in _LISTING:
            return [path.joined(pattern) for path in self._as_paths(first) for pattern in _LISTING[name]]
        if name in _OF_RESOURCES and (packages := self._folders_of(first)):
            return self._joined(packages, arguments[1:])
        if name in _JOINING:
            return self._joined(self._as_paths(first), arguments[1:])
        if name in _OPENING:
            return self._as_paths(first)
        if name == "files" and not arguments and self._calls_function(call):
            return [BuiltPath(self.path, ".")]
        return [each for each in self._values(call.func) if isinstance(each, BuiltPath)]

    def _calls_function(self, call: ast.Call) -> bool:
        """Return False for the call of an object's method."""
        return isinstance(call.func, ast.Name) or any(
            isinstance(each, Imported) for each in self._values(call.func)
        )

    def _result_of_method(
        self, name: str, paths: list[BuiltPath], arguments: list[ast.expr]
    ) -> list[BuiltPath]:
        if name in ("joinpath", "glob"):
            return self._joined(paths, arguments)
        if name == "rglob":
            return self._joined([path.joined("**") for path in paths], arguments)
        if name == "with_name":
            return self._joined([path.joined("..") for path in paths], arguments)
        if name == "with_suffix" and arguments:
            stems = [replace(path, relative=posixpath.splitext(path.relative)[0]) for path in paths]
            return [_extended(stem, suffix) for stem in stems for suffix in self._texts(arguments[0])]
        return [path.joined(pattern) for path in paths for pattern in _LISTING.get(name, ())]

    def _paths(self, node: ast.AST) -> list[BuiltPath]:
        return [value for value in self._values(node) if isinstance(value, BuiltPath)]

    def _texts(self, node: ast.AST) -> list[str]:
        return [value for value in self._values(node) if isinstance(value, str)] or [UNKNOWN]

    def _as_paths(self, values: Iterable[_Value]) -> list[BuiltPath]:
        """Return the paths that a function for paths makes of its first argument."""
        paths = []
        for value in values:
            if isinstance(value, BuiltPath):
                paths.append(value)
            elif isinstance(value, str) and value and not value.startswith(("/", "~", UNKNOWN)):
                paths.append(BuiltPath(self.path, ".", from_working_directory=True).joined(value))
        return paths

    def _folders_of(self, packages: Iterable[_Value]) -> list[BuiltPath]:
        """Return the folders of the sent modules among these modules, or names of modules."""
        folders = []
        for package in packages:
            name = package.name if isinstance(package, Imported) else package
            if isinstance(name, str) and name in self._modules:
                folders.append(BuiltPath(self._modules[name].path, "."))
        return folders

    def _joined(self, paths: list[BuiltPath], parts: Iterable[ast.expr]) -> list[BuiltPath]:
        for part in parts:
            texts = [text for text in self._texts(part) if not text.startswith("/")] if paths else []
            paths = [path.joined(text) for path in paths for text in texts][:_MOST_VALUES]
        return paths

    def _concatenated(self, parts: list[ast.expr]) -> list[_Value]:
        """Return the values of an f-string or of a sum. Only its first part can be a path."""
        if not any(map(self._values, parts)):
            return []
        values: list[_Value] = [*self._paths(parts[0])] or [*self._texts(parts[0])]
        for part in parts[1:]:
            texts = ["/"] if _is_separator(part) else self._texts(part)
            values = _first_values(_extended_value(value, text) for value in values for text in texts)
        return values


def _extended(path: BuiltPath, text: str) -> BuiltPath:
    return replace(path, relative=path.relative + text)


def _extended_value(value: _Value, text: str) -> _Value:
    if isinstance(value, BuiltPath):
        return _extended(value, text)
    return value + text if isinstance(value, str) else value


def _is_separator(node: ast.expr) -> bool:
    inner = node.value if isinstance(node, ast.FormattedValue) else node
    return isinstance(inner, ast.Attribute) and inner.attr == "sep"


def _is_writing(call: ast.Call) -> bool:
    if called_name(call) != "open":
        return _WRITING.fullmatch(called_name(call)) is not None
    modes = [*call.args, *(keyword.value for keyword in call.keywords)]
    return any(_WRITING_MODE.fullmatch(text_of(mode)) for mode in modes)


def _normalized(path: BuiltPath) -> BuiltPath:
    return replace(path, relative=posixpath.normpath(path.relative))


def _first_values(values: Iterable[_Value]) -> list[_Value]:
    return list(dict.fromkeys(itertools.islice(values, _MOST_VALUES)))
