"""Print the names that a release offers, with their arguments.

Use: `PYTHONPATH=CHECKOUT python list_names.py > names/VERSION.txt`, with all extras installed.

A release offers the names that its API reference lists, and those that its manual, examples and templates
use. Any other name is internal, even if it is in an `__all__`.
"""

from __future__ import annotations

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import roleml

CHECKOUT = Path(roleml.__file__).parents[1]
#: the files of the manual, the examples and the templates
TEXTS = (
    "README.md",
    "brokers/README.md",
    "docs/**/*.md",
    "examples/**/*.md",
    "examples/**/*.py",
    "examples/**/*.ipynb",
    "examples/**/*.yaml",
    "roleml/cli/explain/pages/*.md",
    "roleml/cli/new/templates/**/*.tmpl",
)
#: the names under which these texts import packages
ALIASES = {"rml": "roleml.essentials", "federated": "roleml.federated", "runs": "roleml.runs"}


def read_texts() -> str:
    """Return the manual, the examples and the templates as one string."""
    files = [file for pattern in TEXTS for file in CHECKOUT.glob(pattern)]
    return "\n".join(file.read_text(encoding="utf-8") for file in files)


def listed_names() -> set[str]:
    """Return the dotted names in the API reference, which also covers the two packages that it introduces."""
    found = set()
    for page in CHECKOUT.glob("docs/reference/api/*.md"):
        sections = re.findall(r"\n## (\S+)\n\n\[Source\]\S+ (.*)", page.read_text(encoding="utf-8"))
        for module, names in sections:
            found.update(f"{module}.{name}" for name in re.findall(r"`(\w+)`", names))
    for package in ("roleml.essentials", "roleml.federated"):
        found.update(f"{package}.{name}" for name in pkgutil.resolve_name(package).__all__)
    return found


def used_names(text: str) -> set[str]:
    """Return the dotted names in a text. Some may be something else, such as the file `roleml.service`."""
    found = set(re.findall(r"\broleml(?:\.\w+)+", text))
    for module, names in re.findall(r"from (roleml[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        found.update(f"{module}.{name}" for name in re.findall(r"\w+", names))
    for alias, package in ALIASES.items():
        found.update(f"{package}.{name}" for name in re.findall(rf"(?<![\w.]){alias}\.(\w+)", text))
    return found


def resolve(names: set[str]) -> dict[str, Any]:
    """Return the object of each dotted name that exists."""
    found = {}
    for name in sorted(names):
        module, _, attribute = name.rpartition(".")
        try:
            pkgutil.resolve_name(name)  # this imports a module
            found[name] = pkgutil.resolve_name(f"{module}:{attribute}")  # a function can hide that module
        except (ImportError, AttributeError):
            continue
    return found


def offered_lines() -> Iterator[str]:
    """Yield a line for each name, such as `roleml.core.role.base:Role.call target channel_name * timeout`.

    A class of the API reference offers all its public members. Any other class offers those that the texts
    use. A member that comes from a listed base class is only recorded there.
    """
    text = read_texts()
    listed = resolve(listed_names())
    listed_classes = {each for each in listed.values() if inspect.isclass(each)}
    used_members = set(re.findall(r"(?:\.|def )(\w+)", text))
    for name, value in sorted((listed | resolve(used_names(text))).items()):
        if inspect.ismodule(value):
            yield name
            continue
        module, _, attribute = name.rpartition(".")
        yield " ".join([f"{module}:{attribute}", *arguments_of(value)])
        if not inspect.isclass(value) or (value in listed_classes and name not in listed):
            continue
        for member, arguments in members_of(value, listed_classes - {value}):
            if value in listed_classes or member in used_members:
                yield " ".join([f"{module}:{attribute}.{member}", *arguments])


def members_of(cls: type, recorded_elsewhere: set[type]) -> Iterator[tuple[str, list[str]]]:
    """Yield the public members that RoleML defines for a class, each with its arguments without `self`."""
    for name in sorted(dir(cls)):
        owner = next((base for base in cls.__mro__ if name in vars(base)), object)
        if name.startswith("_") or owner in recorded_elsewhere or not owner.__module__.startswith("roleml"):
            continue
        if not hasattr(cls, name):  # a descriptor that only instances have
            continue
        arguments = arguments_of(getattr(cls, name))
        if inspect.isfunction(vars(owner)[name]):
            arguments = arguments[1:]
        if arguments or not any(hasattr(base, name) for base in cls.__mro__ if base in recorded_elsewhere):
            yield name, arguments


def arguments_of(value: Any) -> list[str]:
    """Return the names of the arguments of a function or class.

    The arguments after `*` are keyword-only. An argument whose name does not matter is `_`.
    """
    function = value.__init__ if inspect.isclass(value) else value
    is_named_tuple = hasattr(value, "_fields")
    if not (inspect.isfunction(function) or inspect.ismethod(function) or is_named_tuple):
        return []
    positional, keywords = [], []
    for each in inspect.signature(value).parameters.values():
        is_private = each.name.startswith("_")
        if each.kind is each.POSITIONAL_OR_KEYWORD and not is_private:
            positional.append(each.name)
        elif each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD):
            positional.append("_")
        elif each.kind is each.KEYWORD_ONLY and not is_private:
            keywords.append(each.name)
    if keywords:
        return [*positional, "*", *keywords]
    return positional


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in offered_lines())
