"""Creation of a new application from a template."""

from __future__ import annotations

import keyword
import re
from collections.abc import Iterator
from importlib.resources import files
from importlib.util import find_spec
from pathlib import Path

from roleml.shared.usage import CommandError

#: the templates, with their descriptions
KINDS = {
    "fl": "a scikit-learn model, trained by five clients and a server",
    "torch": "a PyTorch network, trained on images by ten clients and a server",
    "roles": "federated averaging with custom roles: a server and five clients",
    "architecture": "a custom architecture, clustered learning, for any model and data",
    "gossip": "gossip learning: six peers without a server",
    "blank": "two actors; one calls the other",
}
_SUFFIX = ".tmpl"  # keeps tools from treating templates as Python files


def create(kind: str, folder: Path) -> list[Path]:
    """Write an application of this kind, named after its folder, and return its files.

    Raises:
        CommandError: the folder exists already, or its name is not valid for a module.
    """
    name, module = folder.name, module_name(folder.name)
    try:
        folder.mkdir(parents=True)
    except FileExistsError:
        raise CommandError(f"{folder} exists already; choose another name") from None
    written = []
    for path, template in _templates(kind):
        file = folder / _filled(path, name, module)
        file.write_text(_filled(template, name, module), encoding="utf-8")
        written.append(file)
    return written


def module_name(name: str) -> str:
    """Return the module name for an application. Raises CommandError if its name is not valid for one."""
    module = name.lower().replace("-", "_")
    if not re.fullmatch("[a-z][a-z0-9_]*", module) or keyword.iskeyword(module):
        raise CommandError(
            f"{name!r} is not a valid name: use letters (a-z), digits, '-' and '_', as in my-app"
        )
    if find_spec(module) is not None:
        raise CommandError(f"{name!r} is the name of an installed Python package; choose another name")
    return module


def _templates(kind: str) -> Iterator[tuple[str, str]]:
    entries = (files("roleml.cli.new") / "templates" / kind).iterdir()
    for entry in sorted(entries, key=lambda entry: entry.name):
        if entry.name.endswith(_SUFFIX):
            yield entry.name.removesuffix(_SUFFIX), entry.read_text(encoding="utf-8")


def _filled(text: str, name: str, module: str) -> str:
    return text.replace("@name@", name).replace("@module@", module)
