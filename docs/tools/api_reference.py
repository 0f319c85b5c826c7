"""The API reference, and the blocks of source with which the library's packages export their names."""

from __future__ import annotations

import importlib
import inspect
import re
import subprocess
import sys
from pathlib import Path

from roleml.exports import EXPORTS, UNLISTED, exports_of

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs/reference"

#: page -> its title, its introduction, and its packages. The exports of these packages are the public API.
PAGES: dict[str, tuple[str, str, list[str]]] = {
    "federated": (
        "Training in one call",
        "Train a model, load it, and compare runs.",
        ["roleml.federated", "roleml.runs"],
    ),
    "roles": (
        "Roles and actors",
        "Write roles, with `import roleml.essentials as rml`.",
        ["roleml.essentials", "roleml.kits.interfaces"],
    ),
    "workload": (
        "Models and data",
        "Give the library's roles their model and their dataset.",
        ["roleml.library.models", "roleml.library.data", "roleml.kits.workload"],
    ),
    "methods": (
        "Algorithms, mergers and updates",
        "Change how clients train, what they send, and how their models are merged.",
        ["roleml.library.algorithms", "roleml.library.mergers", "roleml.library.updates"],
    ),
    "architectures": (
        "Architectures and rounds",
        "Plug an architecture into `train`, or build a server from the parts of a round.",
        ["roleml.library.architectures", "roleml.library.rounds"],
    ),
    "library": (
        "Ready-made roles",
        "Name the library's roles in a configuration, or subclass them.",
        [
            "roleml.library.trainers",
            "roleml.library.federated",
            "roleml.library.peers",
            "roleml.library.conductor",
            "roleml.library.initiator",
            "roleml.library.recorder",
        ],
    ),
    "simulation": (
        "Simulation",
        "Run a complete application, or a command, from Python.",
        ["roleml.simulation", "roleml.cli.main"],
    ),
}
#: package -> its classes that another package exports too. Sphinx accepts only one description of a class.
DESCRIBED_ELSEWHERE = {
    "roleml.federated": "Algorithm",
    "roleml.kits.interfaces": "Runnable",
    "roleml.kits.workload": "Dataset, DatasetView, TestableModel, TrainableModel, XYDataset",
    "roleml.library.rounds": "LocalTrainer, Request, Round",
}

WRITTEN = "<!-- written by `make schema` from the exports of the packages -->"
BEGIN_OF_EXPORTS = "# `make schema` writes the rest of this file from the table in roleml/exports.py.\n"

CONTENTS = """\
# API reference

{written}

A name is public if one of the packages below exports it. Import it from that package:

```python
import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures import Architecture, Coordinator
```

A configuration uses the same names, or [short names](keys.md#short-names). The methods and attributes of a
public class are public unless they begin with an underscore. Public names
[keep working](upgrading.md#what-keeps-working) in later releases. Everything else is internal and may change,
including the modules inside these packages.

Importing a public package never imports torch. The following pages link each name to its source, and
`make docs` adds the docstrings.

| page | purpose | packages |
|---|---|---|
{rows}

```{{toctree}}
:hidden:

{pages}
```
"""

PACKAGE = """
## {package}

{names}

```{{eval-rst}}
.. automodule:: {package}
   :members:
   :show-inheritance:
{more_options}```
"""

EXPORTING = """
if TYPE_CHECKING:
{imports}

__all__ = {names}

export_lazily(__name__)
"""


def contents_page() -> str:
    """Return the page that lists the pages of the reference."""
    rows = []
    for page, (title, purpose, packages) in PAGES.items():
        listed = ", ".join(f"`{package}`" for package in packages)
        rows.append(f"| [{title}](api/{page}.md) | {purpose} | {listed} |")
    pages = "\n".join(f"api/{page}" for page in PAGES)
    return CONTENTS.format(written=WRITTEN, rows="\n".join(rows), pages=pages)


def reference_page(title: str, introduction: str, packages: list[str]) -> str:
    """Return a page of the reference. Its links serve readers who have not built the manual."""
    text = f"# {title}\n\n{WRITTEN}\n\n{introduction}\n"
    for package in packages:
        # The `__all__` of a package in the library is out of date until this program has ended.
        names = exports_of(package) or importlib.import_module(package).__all__
        listed = sorted(set(names) - UNLISTED)
        links = [f"[`{name}`](../../../{source_file(package, name)})" for name in listed]
        excluded = sorted(UNLISTED.intersection(names))
        if package in DESCRIBED_ELSEWHERE:
            excluded.append(DESCRIBED_ELSEWHERE[package])
        more_options = f"   :exclude-members: {', '.join(excluded)}\n" if excluded else ""
        text += PACKAGE.format(package=package, names=",\n".join(links), more_options=more_options)
    return text


def source_file(package: str, name: str) -> str:
    """Return the file that defines a public name. For an alias of a type, it is that of the package."""
    module = exports_of(package).get(name)
    if module is None:
        value = getattr(importlib.import_module(package), name)
        module = getattr(value, "__module__", "")
    if not module.startswith("roleml."):
        module = package
    return Path(inspect.getfile(importlib.import_module(module))).relative_to(ROOT).as_posix()


def with_public_names(text: str) -> str:
    """Return a text in which the library's exported classes and functions have their public dotted names."""
    for subject in EXPORTS:
        package = f"roleml.library.{subject}"
        for name, module in exports_of(package).items():
            text = re.sub(rf"{re.escape(module)}\.{name}\b", f"{package}.{name}", text)
    return text


def source_with_exports(package: str, file: Path) -> str:
    """Return the `__init__.py` of a package in the library, with its current exports."""
    modules = exports_of(package)
    imports = "\n".join(f"    from {module} import {name}" for name, module in modules.items())
    handwritten, _ = file.read_text(encoding="utf-8").split(BEGIN_OF_EXPORTS)
    source = handwritten + BEGIN_OF_EXPORTS + EXPORTING.format(imports=imports, names=list(modules))
    for step in (["check", "--fix", "--select=I,RUF022"], ["format"]):
        command = [sys.executable, "-m", "ruff", *step, "--quiet", f"--stdin-filename={file}"]
        source = subprocess.check_output(command, input=source, encoding="utf-8")
    return source


def files() -> dict[Path, str]:
    """Return the content of each generated file."""
    generated = {REFERENCE / "api.md": contents_page()}
    for page, (title, introduction, packages) in PAGES.items():
        generated[REFERENCE / f"api/{page}.md"] = reference_page(title, introduction, packages)
    for subject in EXPORTS:
        file = ROOT / "roleml/library" / subject / "__init__.py"
        generated[file] = source_with_exports(f"roleml.library.{subject}", file)
    return generated
