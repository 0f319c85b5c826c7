"""The long lists of names in the files of a large fleet, which take PyYAML a second for 10,000 names.

Commands set these lines aside, and parse the rest of the file.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import yaml

from roleml.shared.yaml_files import Marks, load_yaml_with_marks

#: a line as `roleml hub init` writes it, with about 100 names or more
_LONG_LIST = re.compile(rb"^(devices|sites): (\[[\w, '-]{1000,}\])(?=\r?$)", re.MULTILINE)
#: a line with names as `roleml hub init` writes it
_LINE_OF_NAMES = re.compile(rb'^(?:name|devices|sites|users|admins|trusts): [^#"\n]*', re.MULTILINE)
#: A name such as 4170e218, which also spells a float. Releases up to 1.2.0 wrote it without quotes.
_FLOAT_NAME = re.compile(rb"(?<=[\[{ ])-?[0-9]+[eE]-?[0-9]+(?=[,:\]]|\s*$)")
#: This loader reads a `_FLOAT_NAME` as a string.
_LOADER = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader


class NameLists:
    """The long lists of one file."""

    def __init__(self) -> None:
        self._texts: dict[str, str] = {}

    def set_aside(self, content: bytes) -> bytes:
        """Return the result of `without_names`, and keep the lists."""
        self._texts = {key.decode(): names.decode() for key, names in _LONG_LIST.findall(content)}
        return without_names(content)

    def put_back(self, text: str) -> str:
        """Undo `set_aside` in a text, except for the lists that it has replaced in the meantime."""
        for key, names in self._texts.items():
            text = re.sub(rf"(?m)^{key}: \[\](?=\r?$)", f"{key}: {names}", text)
        return text

    def discard(self, key: str) -> None:
        """Do not put the list with this key back."""
        self._texts.pop(key, None)

    def fill_in(self, document: dict[str, Any]) -> None:
        """Add the lists to the parsed rest of their file. Raises YAMLError."""
        for key, names in self._texts.items():
            if document.get(key) == []:
                document[key] = yaml.load(names, _LOADER)


def without_names(content: bytes) -> bytes:
    """Return the content of a file with `[]` in place of each long list: an `edit` for `load_yaml`.

    Each other name that spells a float gets quotes, so that the files of earlier releases work.
    """
    content = _LONG_LIST.sub(rb"\1: []", content)
    return _LINE_OF_NAMES.sub(lambda line: _FLOAT_NAME.sub(rb"'\g<0>'", line[0]), content)


def load_with_names(file: Path) -> tuple[Any, Marks]:
    """Work like `load_yaml_with_marks`. The names in a long list have the mark of the list."""
    lists = NameLists()
    document, marks = load_yaml_with_marks(file, edit=lists.set_aside)
    if isinstance(document, dict):
        try:
            lists.fill_in(document)
        except yaml.YAMLError:  # the usual parser explains the mistake
            return load_yaml_with_marks(file)
    return document, marks
