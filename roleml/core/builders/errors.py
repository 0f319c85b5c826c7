"""Errors in configurations.

::

    ConfigError (ValueError)          a value that is not possible in its place
    ├── MissingKeyError (KeyError)    a required key is missing
    ├── UnknownKeyError (TypeError)   a key that is unknown there
    ├── WrongTypeError (TypeError)    a value, or the object it names, of a wrong type
    ├── UnknownChoiceError (KeyError) a name that is not one of a fixed set
    ├── UnknownElementError (RuntimeError)  an element the role class does not declare
    ├── MissingModuleError (ModuleNotFoundError)
    ├── MissingNameError (AttributeError)   a module without the configured name
    └── FailedImportError (ImportError)     a module whose own code fails when it is imported
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from traceback import extract_tb
from typing import TYPE_CHECKING, Any

from roleml.shared.errors import RoleMLError, pointer
from roleml.shared.printable import without_passwords

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Mark, Marks


_STANDARD = f"{Path(os.__file__).parent}{os.sep}"
_OURS = f"{Path(__file__).parents[2]}{os.sep}"


@dataclass(frozen=True)
class Problem:
    """One error in a configuration: `config.yaml:12:5: roles.trainer.impl.modle: unknown element ...`."""

    path: KeyPath
    text: str
    kind: type[ConfigError]
    mark: Mark | None = None
    cause: BaseException | None = None
    #: the code of a more specific error, if any; by default that of `kind`
    code: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "code", self.code or self.kind.code)
        object.__setattr__(self, "text", without_passwords(self.text))

    def __str__(self) -> str:
        place = f"{self.mark}: " if self.mark is not None else ""
        return f"{place}{dotted(self.path)}: {self.text}" if self.path else f"{place}{self.text}"


class ConfigError(RoleMLError, ValueError):
    """All errors of one configuration. The class of this exception depends on the first of them."""

    code = "RML-C001"

    def __init__(self, *problems: Problem) -> None:
        super().__init__(*problems)
        self.problems = problems
        self.__notes__ = [pointer(problem.code for problem in problems)]

    def __str__(self) -> str:  # KeyError's own would quote the text
        if len(self.problems) == 1:
            return str(self.problems[0])
        lines = "".join(f"\n  {problem}" for problem in self.problems)
        return f"{len(self.problems)} problems in the configuration:{lines}"


class MissingKeyError(ConfigError, KeyError):
    code = "RML-C002"


class UnknownKeyError(ConfigError, TypeError):
    code = "RML-C003"


class WrongTypeError(ConfigError, TypeError):
    code = "RML-C004"


class UnknownChoiceError(ConfigError, KeyError):
    code = "RML-C005"


class UnknownElementError(ConfigError, RuntimeError):
    code = "RML-C006"


class MissingModuleError(ConfigError, ModuleNotFoundError):
    code = "RML-C007"


class MissingNameError(ConfigError, AttributeError):
    code = "RML-C008"


class FailedImportError(ConfigError, ImportError):
    code = "RML-C009"


class Problems:
    """A collection of errors, to report all of them in one run. With `marks`, they have locations."""

    def __init__(self, marks: Marks | None = None) -> None:
        self._marks = marks
        self._found: list[Problem] = []
        self._keys_only = False

    def add(
        self,
        path: KeyPath,
        text: str,
        kind: type[ConfigError] = ConfigError,
        *,
        at_value: bool = False,
        in_file: bool = True,
        cause: BaseException | None = None,
    ) -> None:
        """Add a problem at `path`: located at its last key or, with `at_value`, at the value of that key."""
        mark = None
        if self._marks is not None and in_file:
            mark = self._marks.value(path) if at_value and not self._keys_only else self._marks.key(path)
        self._found.append(Problem(path, text, kind, mark, cause))

    def at_keys(self) -> Problems:
        """Return a view of this collection for checks that treat keys as values."""
        view = Problems(self._marks)
        view._found = self._found
        view._keys_only = True
        return view

    def __iter__(self) -> Iterator[Problem]:
        return iter(self._found)

    def __len__(self) -> int:
        return len(self._found)

    def raise_if_any(self) -> None:
        """Raise all problems as one error, with the class of the first one."""
        if self._found:
            first = self._found[0]
            raise first.kind(*self._found) from first.cause


@contextmanager
def placed(path: KeyPath, marks: Marks | None, kind: type[Exception] = Exception) -> Iterator[None]:
    """Add a note to exceptions raised in the block, with the location in the configuration that caused them.

    Use this for errors of other code, whose class and message must not change.
    """
    try:
        yield
    except kind as error:
        if not isinstance(error, ConfigError):
            place = f"{marks.key(path)}: " if marks is not None else ""
            error.add_note(f"configured at {place}{dotted(path)}")
        raise


def outline(error: BaseException) -> str:
    """Format an error for users who write configurations, not for debugging.

    The text has the class, message and notes, and the locations in code outside of RoleML.
    """
    lines = [f"{type(error).__name__}: {error}"]
    lines += [f"raised at {place} in {name}" for place, name in reversed(places_in_code(error)[-3:])]
    lines += getattr(error, "__notes__", ())
    return "\n  ".join(lines)


def places_in_code(error: BaseException) -> list[tuple[str, str]]:
    """Return the frames of an error outside of Python and RoleML, as pairs of `file:line` and function."""
    return [
        (f"{_shortened(frame.filename)}:{frame.lineno}", frame.name)
        for frame in extract_tb(error.__traceback__)
        if not frame.filename.startswith(("<frozen ", _OURS))
        and (frame.filename, frame.name) != ("<string>", "__init__")  # generated for a dataclass
        and ("site-packages" in frame.filename or not frame.filename.startswith(_STANDARD))
    ]


def _shortened(filename: str) -> str:
    path = Path(filename)
    return str(path.relative_to(Path.cwd())) if path.is_relative_to(Path.cwd()) else filename


def may_be_passwords(content: Any) -> bool:
    """Tell whether the content of a file may be passwords or environment variables, which no error shows."""
    return isinstance(content, str) and (":" in content or "=" in content)


def require_mapping(config: Any, marks: Marks, path: KeyPath = ()) -> None:
    """Raise WrongTypeError, a TypeError, if the configuration at `path` of a file is not a mapping."""
    if not isinstance(config, Mapping):
        found = "nothing" if config is None else "a list" if isinstance(config, list) else repr(config)
        if may_be_passwords(config):
            found = "plain text"
        text = f"a configuration is a mapping of keys to values, such as 'name: server', and here is {found}"
        problems = Problems(marks)
        problems.add(path, text, WrongTypeError, at_value=True)
        problems.raise_if_any()


def dotted(path: Iterable[Any]) -> str:
    """Format a key path for error messages: `roles.trainer.impl`, `relationships.trainer[2]`."""
    text = ""
    for part in path:
        if isinstance(part, int) and not isinstance(part, bool):
            text += f"[{part}]"
        else:
            name = part if isinstance(part, str) else getattr(part, "__qualname__", repr(part))
            text += f".{name}" if text else name
    return without_passwords(text)
