"""The names that a checkout's manual shows to its readers."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

#: the generated pages with tables of keys, options and short names
TABLE_PAGES = ("keys.md", "options.md", "method-options.md")


class Name(NamedTuple):
    """A word that users write, and where they write it."""

    #: a dotted name in Python, a command, a section of a page, or the like
    place: str
    word: str


def read_manual(checkout: Path) -> str:
    """Return the text of all pages for users, and of the examples."""
    files = [checkout / "README.md", *checkout.glob("docs/**/*.md")]
    files += [file for kind in ("md", "py", "yaml") for file in checkout.glob(f"examples/**/*.{kind}")]
    # These pages tell of the package's inside, or of names that have gone.
    left_out = {"contribute", "upgrading.md", "coming-from-0.3.md"}
    return "\n".join(file.read_text("utf-8") for file in files if left_out.isdisjoint(file.parts))


def reference_names(checkout: Path) -> set[Name]:
    """Return the names in the reference's generated pages, which `test_docs.py` compares with the code."""
    reference = checkout / "docs/reference"
    names = set()
    for page in reference.glob("api/*.md"):
        names.update(api_names(page.read_text("utf-8")))
    for page in TABLE_PAGES:
        names.update(table_names(page, (reference / page).read_text("utf-8")))
    return names


def api_names(text: str) -> Iterator[Name]:
    """Yield each export on a page of the API reference, with its members and their parameters."""
    for section in re.split(r"(?m)^## ", text)[1:]:
        package = section.split()[0]
        for entry in re.split(r"(?m)^### \[`", section)[1:]:
            export = entry.partition("`")[0]
            place = f"{package}.{export}"
            yield Name(package, export)
            if signature := re.search(rf"```python\n(?:class|def) {export}(\(.*?)\n```", entry, re.DOTALL):
                yield from parameter_names(place, signature[1])
            for member, signature in re.findall(r"(?m)^- `(\w+)(\(.*?)?`", entry):
                yield Name(place, member)
                yield from parameter_names(f"{place}.{member}", signature or "()")


def parameter_names(function: str, signature: str) -> Iterator[Name]:
    """Yield each parameter, and once more with its position if callers may leave out its name."""
    parameters = ast.parse(f"def function{signature}: ...").body[0].args
    for each in (*parameters.args, *parameters.kwonlyargs):
        yield Name(f"{function}()", each.arg)
    for position, each in enumerate(parameters.args, len(parameters.posonlyargs) + 1):
        yield Name(f"argument {position} of {function}()", each.arg)


def table_names(page: str, text: str) -> Iterator[Name]:
    """Yield the methods in the headings of a page, and the names in the first column of its tables."""
    section = place = page
    for line in text.splitlines():
        if line.startswith("## "):
            section = place = f"{page}, {line.removeprefix('## ')}"
        elif method := re.fullmatch(r"### `(.+)`", line):
            yield Name(section, method[1])
            place = f"{section}, {method[1]}"
        elif line.startswith("| `"):
            yield from (Name(place, word) for word in re.findall(r"`(.+?)`", line.split("|")[1]))


def imported_names(manual: str) -> set[Name]:
    """Return the names that programs import from RoleML, and the classes that configurations name."""
    names = set()
    for module, words in re.findall(r"from (roleml[\w.]*) import (\([^)]*\)|[\w, ]+)", manual):
        names.update(Name(module, word.split()[0]) for word in words.strip("()").split(",") if word.strip())
    for module, word in re.findall(r"\b(roleml(?:\.[a-z_]\w*)+)\.([A-Z]\w*[a-z]\w*)", manual):
        names.add(Name(module, word))
    for module, word in re.findall(r"(?:import|-m) (roleml[\w.]*)\.(\w+)", manual):
        names.add(Name(module, word))
    return names


def environment_variables(text: str) -> set[Name]:
    return {Name("the environment", word) for word in re.findall(r"\bROLEML_[A-Z_]+", text)}


def extras(checkout: Path) -> set[Name]:
    project = tomllib.loads((checkout / "pyproject.toml").read_text("utf-8"))["project"]
    return {Name("the extras", word) for word in project["optional-dependencies"]}
