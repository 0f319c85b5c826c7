"""YAML files that may include others, with the location of each value.

JSON files can be read, too. Numbers follow YAML 1.2 and JSON, so `1e-3` is a number. The rest is YAML 1.1,
limited to its safe types. There are three extensions:

- `key: !include path` (or a list item): the document of another file. Its path is relative to the folder of
  the including file, and has no blanks.
- `key: !include path a.b.0`: the value at that key path; a number is a position in a list.
- `<<: !include path a.b`, any number of times in one mapping: the entries of that mapping. They replace
  entries of the same key, whether these are in this file or were included before. Nested mappings are not
  merged. (`<<: *anchor` keeps its usual meaning: entries in the mapping itself take precedence.)
"""

from __future__ import annotations

import errno
import io
import math
import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO, Any, NamedTuple

import yaml
from yaml import MappingNode, Node, ScalarNode, SequenceNode, YAMLError

from roleml.shared.errors import RoleMLError
from roleml.shared.limits import LIMITS, beyond
from roleml.shared.named import Named
from roleml.shared.replacing import replace_text
from roleml.shared.suggestions import did_you_mean, nearest

__all__ = [
    "BrokenFileError",
    "KeyPath",
    "Loader",
    "Mark",
    "Marks",
    "ObjectFromYAML",
    "YAMLError",
    "load_yaml",
    "load_yaml_with_marks",
    "named_values",
    "save_yaml",
    "similar_file",
    "yaml_line",
    "yaml_text",
]


#: the path from the document to one of its values: mapping keys and list positions
KeyPath = tuple[Any, ...]

_INCLUDE = "!include"
_MERGE = "tag:yaml.org,2002:merge"
#: Aliases may add this many values for each written one. A text counts once more for this many characters.
_FREE_COPIES, _TEXT_LENGTH = 100, 100

# part of PyYAML's description of a problem -> what to do about it
_REMEDIES = {
    "found character '\\t'": "indent with spaces instead of tabs",
    "mapping values are not allowed": "put a value that contains ': ' in quotes, or correct the indentation",
    "could not find expected ':'": "put ': ' (with the space) after the key, here or on the line above",
    "expected <block end>": "align this line with the others of its mapping or list",
    "expected the node content": "put a value here, or the text in quotes",
    "found undefined alias": "define it with '&' further up, or quote a string that starts with '*'",
    "could not determine a constructor": "remove the tag: only plain data and !include can be used",
    "unexpected end of stream": "close the quote or bracket that was opened above",
    "expected ',' or": "close the bracket, or put a comma between its items",
    "found unknown escape": "use single quotes, in which a backslash is an ordinary character",
    "expected escape sequence": "use single quotes, in which a backslash is an ordinary character",
    "that cannot start any token": "put the text in quotes",
    "expected a single document": "keep one document per file: remove the line '---'",
    "unhashable key": "put a key that contains braces or brackets in quotes",
    "for merging": "write '<<: *anchor', or '<<: !include file.yaml'",
}
_TOO_DEEP = ("the values are nested too deeply", "write fewer levels")


class Mark(NamedTuple):
    """A location in a file; lines and columns count from 1."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class BrokenFileError(RoleMLError, YAMLError):
    """A file is not valid YAML, or has an include that fails.

    The message begins with `file:line:column` and ends with a remedy. `mark` is the location, `text` the
    rest.
    """

    code = "RML-C010"

    def __init__(self, text: str, mark: Mark | None = None, file: str = "") -> None:
        place = str(mark) if mark is not None else file
        super().__init__(text, mark, file)
        self.text = text
        self._shown = f"{place}: {text}" if place else text
        self.mark = mark

    def __str__(self) -> str:  # OSError, a base of one subclass, has its own
        return self._shown


class _WrongMergeError(BrokenFileError, TypeError):
    """The merged value is not a mapping."""


class _MissingIncludeError(BrokenFileError, FileNotFoundError):
    """The included file does not exist."""


class Marks:
    """The locations of the keys and values of a loaded document, including those of included files."""

    def __init__(self, root: Node) -> None:
        self._root = root

    def key(self, path: KeyPath) -> Mark:
        """Return the location of the last key of `path`.

        For a list item, or a path that is not in any file, this is the location of the nearest value.
        """
        nodes = list(self._walk(path))
        key, value = nodes[-1]
        return _mark(key if key is not None and len(nodes) == len(path) + 1 else value)

    def value(self, path: KeyPath) -> Mark:
        """Return the start of the value at `path`, or of the nearest value above it that is in a file."""
        return _mark(list(self._walk(path))[-1][1])

    def below(self, path: KeyPath) -> Marks:
        """Return the locations below `path`, with the value there as the document.

        If that value is not in any file, the nearest one above it is used.
        """
        return Marks(list(self._walk(path))[-1][1])

    def overlaid(self, other: Marks) -> Marks:
        """Return the locations for this mapping updated with another one: `{**this, **other}`."""
        if not isinstance(self._root, MappingNode) or not isinstance(other._root, MappingNode):
            return self
        entries = [*self._root.value, *other._root.value]
        return Marks(MappingNode(self._root.tag, entries, self._root.start_mark))

    def __contains__(self, path: object) -> bool:
        return isinstance(path, tuple) and len(list(self._walk(path))) == len(path) + 1

    def __getitem__(self, path: KeyPath) -> Mark:
        """Work like `key`, but raise KeyError for a path that is not in any file."""
        if path not in self:
            raise KeyError(path)
        return self.key(path)

    def _walk(self, path: KeyPath) -> Iterator[tuple[Node | None, Node]]:
        """Yield the key and value nodes along the path, starting at the document, as far as they exist."""
        node = self._root
        yield None, node
        for part in path:
            entry = _entry(node, part)
            if entry is None:
                return
            yield entry
            node = entry[1]


class Loader(yaml.SafeLoader):
    """Loader for `yaml.load(stream, Loader)`.

    Includes are relative to the folder of `stream.name`, if any.
    """

    def __init__(self, stream: Any, *, including: tuple[Path, ...] = ()) -> None:
        super().__init__(stream)
        name = getattr(stream, "name", None)
        self._file = Path(name) if isinstance(name, str | os.PathLike) else None
        self._including = including if self._file is None else (*including, self._file.absolute())
        self.__depth, self.__is_included = 0, bool(including)
        self.__includes = 0

    def compose_node(self, parent: Node | None, index: Any) -> Node:
        _check_nesting(self.__depth, parent)
        self.__depth += 1
        node = super().compose_node(parent, index)
        self.__depth -= 1
        return node

    def get_single_node(self) -> Node | None:
        node = super().get_single_node()
        if node is None:
            return None
        _check_size(node)
        node = _Inclusion(self).expand(node)
        if self.__includes:
            _check_size(node)
        return node

    def include(self, node: Node) -> Node:
        """Return the node that replaces an `!include` node."""
        words = node.value.split() if isinstance(node, ScalarNode) else []
        if len(words) not in (1, 2):
            raise BrokenFileError(
                "!include needs a path without spaces, and optionally a key path", _mark(node)
            )
        folder = Path() if self._file is None else self._file.parent
        path = folder / words[0]
        if path.absolute() in self._including:
            chain = " includes ".join(str(file) for file in (*self._including, path.absolute()))
            raise BrokenFileError(f"files include each other: {chain}", _mark(node))
        try:
            stream = path.open("rb")
        except FileNotFoundError:
            text = f"cannot include {path}: it does not exist{similar_file(path)}"
            missing = _MissingIncludeError(text, _mark(node))
            missing.errno, missing.filename = errno.ENOENT, str(path)
            raise missing from None
        except OSError as error:
            text = f"{path} cannot be included: {(error.strerror or '').lower()}"
            raise BrokenFileError(text, _mark(node)) from None
        with stream:
            _check_nesting(len(self._including), node)
            included, loader = _compose(stream, self._including)
        self.__includes += 1 + loader.__includes
        if self.__is_included:
            _check("YAML includes", self.__includes, "too many files are included", "include fewer", node)
        if included is None:
            raise BrokenFileError(f"the included file {path} is empty", _mark(node))
        for part in words[1].split(".") if len(words) == 2 else ():
            included = _child(included, part, node)
        return included


class _Inclusion:
    """The replacement of the `!include` nodes of one document by the content of other files."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader
        self._done: dict[int, Node] = {}

    def expand(self, node: Node) -> Node:
        known = self._done.get(id(node))
        if known is not None:
            return known
        if node.tag == _INCLUDE:
            self._done[id(node)] = included = self._loader.include(node)
            return included
        self._done[id(node)] = node
        if isinstance(node, SequenceNode):
            node.value = [self.expand(item) for item in node.value]
        elif isinstance(node, MappingNode):
            self._expand_mapping(node)
        return node

    def _expand_mapping(self, node: MappingNode) -> None:
        own: dict[Any, tuple[Node, Node]] = {}
        included: dict[Any, tuple[Node, Node]] = {}
        order: dict[Any, None] = {}
        for key, value in node.value:
            if key.tag == _MERGE and value.tag == _INCLUDE:
                merged = self.expand(value)
                if not isinstance(merged, MappingNode):
                    found = "list" if isinstance(merged, SequenceNode) else "scalar"
                    text = (
                        f"only a mapping can be merged, but {value.value!r} is a {found} (at {_mark(merged)})"
                    )
                    raise _WrongMergeError(text, _mark(value))
                self._loader.flatten_mapping(merged)
                entries, target = merged.value, included
            else:
                entries, target = [(key, self.expand(value))], own
                if _identity(key) in own:
                    before = _mark(own[_identity(key)][0])
                    text = f"{key.value!r} is given twice, also at {before}; join the two, or remove one"
                    raise BrokenFileError(text, _mark(key))
            for entry in entries:
                identity = _identity(entry[0])
                target[identity] = entry
                order[identity] = None
        node.value = [included.get(identity) or own[identity] for identity in order]


def load_yaml(filename: str | os.PathLike[str], *, edit: Callable[[bytes], bytes] | None = None) -> Any:
    """Read a YAML (or JSON) file: mappings, lists, strings, numbers, booleans, dates, bytes, None.

    `edit` changes the file's content before it is parsed, and should keep its lines.

    Raises:
        FileNotFoundError: the file, or an included one, does not exist.
        BrokenFileError, a YAMLError: the file is not valid YAML, or has a key twice. Or an include is
            malformed or circular, or has a key path that does not exist. Or the file exceeds one of the
            `LIMITS`.
        TypeError: a merged value is not a mapping.
    """
    return load_yaml_with_marks(filename, edit=edit)[0]


ObjectFromYAML = load_yaml


def load_yaml_with_marks(
    filename: str | os.PathLike[str], *, edit: Callable[[bytes], bytes] | None = None
) -> tuple[Any, Marks]:
    """Work like `load_yaml`, but also return the locations of all keys and values, for error messages."""
    with Path(filename).open("rb") as stream:
        try:
            root, _ = _compose(stream, (), edit)
            found = None if root is None else _construct(root)
        except RecursionError:  # each of several files may be within the limit
            text = beyond("YAML nesting", math.inf, *_TOO_DEEP)
            raise BrokenFileError(str(text), file=str(filename)) from None
    return found, Marks(_empty_document(str(filename)) if root is None else root)


def named_values(texts: Iterable[str]) -> dict[str, Any]:
    """Read texts such as `num_rounds=3`, whose values are YAML.

    Raises:
        ValueError: one has another form.
    """
    values: dict[str, Any] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name.isidentifier():
            raise ValueError(f"{text!r} is not an argument: write name=value, such as num_rounds=3")
        try:
            values[name] = yaml.load(value, Loader)
        except yaml.YAMLError as error:
            raise ValueError(f"the value of {name} is not YAML: {error}") from error
    return values


def similar_file(path: Path) -> str:
    """Return the end of an error message about a missing file, with the name of a similar one."""
    try:
        names = [each for each in path.parent.iterdir() if each.suffix.lower() in (".yaml", ".yml", ".json")]
    except OSError:
        return ""
    near = nearest(path.stem, [each.stem for each in names])
    return next((f"; did you mean {each.name!r}?" for each in sorted(names) if each.stem == near), "")


def save_yaml(filename: str | os.PathLike[str], obj: Any) -> None:
    """Write plain data to a file. Mappings keep their order.

    Raises YAMLError for other objects. In that case, nothing is written.
    """
    replace_text(filename, yaml_text(obj))


def yaml_text(obj: Any, *, compact: bool = False) -> str:
    """Return plain data as YAML. With `compact`, the innermost lists and mappings are written in one line."""
    style: dict[str, Any] = {"default_flow_style": None, "width": 120} if compact else {}
    text: str = yaml.dump(obj, Dumper=_Dumper, sort_keys=False, allow_unicode=True, **style)
    if "\x85" in text:  # PyYAML writes this character unescaped, but reads it as a line break
        text = yaml.dump(obj, Dumper=_Dumper, sort_keys=False, **style)
    return text


def yaml_line(value: Any) -> str:
    """Return plain data as YAML in flow style, to insert after a key or into a list."""
    text: str = yaml.dump(
        [value],
        Dumper=_LineDumper,
        default_flow_style=True,
        sort_keys=False,
        allow_unicode=True,
        width=1 << 30,
    )
    return text.strip()[1:-1]


class _Dumper(yaml.SafeDumper):
    """Dumper that quotes strings which `Loader` would read as numbers."""


#: libyaml writes a long list of names faster.
_FastDumper: Any = yaml.CSafeDumper if yaml.__with_libyaml__ else yaml.SafeDumper


class _LineDumper(_FastDumper):  # type: ignore[misc]  # the base depends on the installation
    """Dumper that quotes the same strings as `_Dumper`."""


class _Constructor(yaml.SafeLoader):
    """Constructor of the values of nodes."""

    def construct_yaml_str(self, node: Any) -> str:
        text = str(self.construct_scalar(node))
        # JSON writes characters beyond U+FFFF as two
        return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


_Dumper.add_representer(Named, lambda dumper, name: dumper.represent_str(str(name)))
_Constructor.add_constructor("tag:yaml.org,2002:str", _Constructor.construct_yaml_str)
for _kind in (Loader, _Dumper, _LineDumper):
    _kind.add_implicit_resolver(  # floats of YAML 1.1 need a dot, and a sign after the e
        "tag:yaml.org,2002:float",
        re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)[eE][-+]?[0-9]+$"),
        list("-+.0123456789"),
    )


def _read_text(stream: IO[bytes], edit: Callable[[bytes], bytes] | None) -> str:
    """Return the content of a file after `edit`. Raise BrokenFileError if it is too large, or not UTF-8."""
    content = stream.read(LIMITS["YAML size"].most + 1)  # a device has no size, and may have no end
    size = max(os.fstat(stream.fileno()).st_size, len(content))
    if text := beyond("YAML size", size, f"the file has {size:,} bytes", "name a configuration file"):
        raise BrokenFileError(text, file=stream.name)
    if Path(stream.name).suffix == ".json":
        content = content.replace(b"\t", b" ")  # no string of JSON can contain a tab
    if edit is not None:
        content = edit(content)
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        text = f"the byte 0x{error.object[error.start]:02x} is not valid UTF-8; save the file as UTF-8 text"
        raise BrokenFileError(text, _mark_after(error.object[: error.start].decode(), stream.name)) from None


def _compose(
    stream: IO[bytes],
    including: tuple[Path, ...],
    edit: Callable[[bytes], bytes] | None = None,
) -> tuple[Node | None, Loader]:
    content = _read_text(stream, edit)
    decoded = io.StringIO(content)
    decoded.name = stream.name  # for the marks and the includes
    try:
        loader = Loader(decoded, including=including)
        try:
            return loader.get_single_node(), loader
        finally:
            loader.dispose()
    except yaml.reader.ReaderError as error:
        code = f"U+{error.character:04X}"
        text = f"the character {code} is not allowed here; remove it, or save the file as UTF-8 text"
        raise BrokenFileError(text, _mark_after(content[: error.position], stream.name)) from None
    except yaml.MarkedYAMLError as error:
        raise _explained(error, stream.name) from None


def _check(limit: str, amount: float, found: str, advice: str, node: Node | None) -> None:
    if text := beyond(limit, amount, found, advice):
        raise BrokenFileError(text, None if node is None else _mark(node))


def _check_nesting(levels: int, node: Node | None) -> None:
    _check("YAML nesting", levels, *_TOO_DEEP, node)


def _check_size(root: Node) -> None:
    """Raise BrokenFileError if a document would be too deep or too large with copies for its aliases."""
    #: the number of values and of levels of each node; None while its children are measured
    known: dict[Node, tuple[int, int] | None] = {}
    written = 0

    def measure(node: Node, above: int) -> tuple[int, int]:
        nonlocal written
        if node not in known:
            known[node], values, levels = None, 1, 0
            if isinstance(node, ScalarNode):
                values += len(node.value) // _TEXT_LENGTH
            written += values
            for child in _children(node):
                inner = measure(child, above + 1)
                values, levels = values + inner[0], max(levels, inner[1] + 1)
            known[node] = values, levels
        if (found := known[node]) is None:
            _check("YAML nesting", math.inf, "this value has an alias of itself", "remove that alias", node)
        assert found is not None
        _check_nesting(above + found[1], node)
        return found

    values, _ = measure(root, 0)
    added = values - (1 + _FREE_COPIES) * written
    _check("YAML aliases", added, f"aliases expand the file to {values:,} values", "use fewer of them", root)


def _children(node: Node) -> list[Node]:
    if isinstance(node, MappingNode):
        return [each for entry in node.value for each in entry]
    return list(node.value) if isinstance(node, SequenceNode) else []


def _construct(root: Node) -> Any:
    loader = _Constructor("")
    try:
        return loader.construct_document(root)
    except yaml.MarkedYAMLError as error:
        raise _explained(error, _mark(root).file) from None
    finally:
        loader.dispose()


def _explained(error: yaml.MarkedYAMLError, filename: str) -> BrokenFileError:
    mark = error.problem_mark or error.context_mark
    problem = error.problem or error.context or "malformed"
    if error.context and error.context_mark is not None and error.context_mark is not mark:
        problem += f" ({error.context} that began in line {error.context_mark.line + 1})"
    remedy = next((text for part, text in _REMEDIES.items() if part in problem), None)
    if os.path.isfile(filename) and ":\xa0".encode() in Path(filename).read_bytes():
        remedy = "the file has a no-break space after a colon, as web pages have; type an ordinary space"
    text = problem + (f"; {remedy}" if remedy else "")
    place = None if mark is None else Mark(mark.name, mark.line + 1, mark.column + 1)
    return BrokenFileError(text, place, filename)


def _mark_after(beginning: str, filename: str) -> Mark:
    """Return the location of the character that follows the beginning of a file."""
    lines = beginning.split("\n")
    return Mark(filename, len(lines), len(lines[-1]) + 1)


def _mark(node: Node) -> Mark:
    mark = node.start_mark
    return Mark("", 1, 1) if mark is None else Mark(mark.name, mark.line + 1, mark.column + 1)


def _identity(key: Node) -> Any:
    # merge keys may be repeated; keys that are not scalars are compared later, when they are constructed
    return (key.tag, key.value) if isinstance(key, ScalarNode) and key.tag != _MERGE else id(key)


def _entry(node: Node, part: Any) -> tuple[Node | None, Node] | None:
    """Return key and value of the entry `part` of a mapping or list node."""
    if isinstance(node, SequenceNode):
        if isinstance(part, int) and 0 <= part < len(node.value):
            return None, node.value[part]
    elif isinstance(node, MappingNode):
        constructor = yaml.constructor.SafeConstructor()
        for key, value in reversed(node.value):
            if isinstance(key, ScalarNode) and constructor.construct_object(key) == part:
                return key, value
    return None


def _child(node: Node, part: str, include: Node) -> Node:
    """Return the child that one part of an include's key path names."""
    if isinstance(node, MappingNode):
        constructor = yaml.SafeLoader("")
        constructor.flatten_mapping(node)
        for key, value in reversed(node.value):
            if key.value == part:
                return value  # type: ignore[no-any-return]  # PyYAML's node values are untyped
        known = [str(key.value) for key, _ in node.value]
    elif isinstance(node, SequenceNode):
        if part.isdecimal() and int(part) < len(node.value):
            return node.value[int(part)]  # type: ignore[no-any-return]  # PyYAML's node values are untyped
        known = [f"0 to {len(node.value) - 1}"] if node.value else []
    else:
        known = []
    text = f"!include {include.value}: no {part!r} in the value at {_mark(node)}{did_you_mean(part, known)}"
    raise BrokenFileError(text, _mark(include))


def _empty_document(filename: str) -> Node:
    mark = yaml.Mark(filename, 0, 0, 0, None, 0)
    return ScalarNode("tag:yaml.org,2002:null", "", mark, mark)
