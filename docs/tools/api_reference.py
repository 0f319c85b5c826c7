"""The API reference, and the blocks of source with which the library's packages export their names."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from definitions import (
    ROOT,
    Definition,
    constructor_parameters,
    file_of,
    find,
    first_sentence,
    function_parameters,
    instance_attributes,
    lineage_of,
    members_of,
    method_parameters,
    parameter,
)

from roleml.exports import EXPORTS, UNLISTED, exports_of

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
        ["roleml.essentials", "roleml.kits.interfaces", "roleml.testing"],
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
#: Members of public classes that only serve the hub. They keep working, but the reference leaves them out.
UNLISTED_MEMBERS = ("draw_clients_from", "forget_former_clients", "rotation", "take_from", "without_turn")

LINE_LENGTH = 100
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
public class are public unless they begin with an underscore, or only serve the hub. Public names
[keep working](upgrading.md#what-keeps-working) in later releases. Everything else is internal and may change,
including the modules inside these packages.

Importing a public package never imports torch. In the repository, the following pages give each name its
signature, its first sentence, and a link to its source. The manual that `make docs` builds has the whole
docstrings.

| page | purpose | packages |
|---|---|---|
{rows}

```{{toctree}}
:hidden:

{pages}
```
"""

AUTODOC_SECTION = """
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


def exported_names(package: str) -> list[str]:
    """Return the exports of a public package, in alphabetical order."""
    # The `__all__` of a package in the library is out of date until this program has ended.
    return sorted(exports_of(package) or ast.literal_eval(find(package, "__all__").node.value))


def listed_definitions(package: str) -> dict[str, Definition]:
    """Return the definitions that the reference lists for a package, by their public names."""
    return {name: find(package, name) for name in exported_names(package) if name not in UNLISTED}


@cache
def public_nodes() -> set[ast.stmt]:
    """Return the statements that define the names in the whole reference."""
    packages = [package for _, _, packages in PAGES.values() for package in packages]
    return {each.node for package in packages for each in listed_definitions(package).values()}


def source_link(name: str, definition: Definition) -> str:
    return f"[`{name}`](../../../{file_of(definition.module).relative_to(ROOT).as_posix()})"


def autodoc_page(page: str) -> str:
    """Return the text that Sphinx reads in place of a page. It shows the whole docstrings."""
    title, introduction, packages = PAGES[page]
    text = f"# {title}\n\n{introduction}\n"
    for package in packages:
        links = [source_link(*each) for each in listed_definitions(package).items()]
        excluded = sorted(UNLISTED.intersection(exported_names(package)))
        excluded += UNLISTED_MEMBERS
        if package in DESCRIBED_ELSEWHERE:
            excluded.append(DESCRIBED_ELSEWHERE[package])
        more_options = f"   :exclude-members: {', '.join(excluded)}\n"
        text += AUTODOC_SECTION.format(package=package, names=",\n".join(links), more_options=more_options)
    return text


def markdown_page(page: str) -> str:
    """Return a page as the repository has it, with the signature and first sentence of each name."""
    title, introduction, packages = PAGES[page]
    paragraphs = [f"# {title}", WRITTEN, introduction]
    for package in packages:
        paragraphs.append(f"## {package}")
        for name, definition in listed_definitions(package).items():
            paragraphs.append(f"### {source_link(name, definition)}")
            paragraphs.append(f"```python\n{signature(name, definition)}\n```")
            paragraphs.append(first_sentence(definition.docstring))
            if isinstance(definition.node, ast.ClassDef):
                paragraphs += class_paragraphs(definition)
    return "\n\n".join(filter(None, paragraphs)) + "\n"


def signature(name: str, definition: Definition) -> str:
    """Return the head of a function, the constructor of a class, or the assignment of any other name."""
    node = definition.node
    if isinstance(node, ast.FunctionDef):
        return wrapped_call(f"def {name}", function_parameters(definition), return_annotation(definition))
    if isinstance(node, ast.ClassDef):
        parameters = constructor_parameters(definition)
        return wrapped_call(f"class {name}", parameters) if parameters else f"class {name}"
    annotation = getattr(node, "annotation", None)
    assignment = parameter(definition, name, annotation, node.value)
    if len(assignment) <= LINE_LENGTH:
        return assignment
    return f"{parameter(definition, name, annotation, None)} = ..."


def return_annotation(function: Definition) -> str:
    return f" -> {function.text_of(function.node.returns)}" if function.node.returns else ""


def wrapped_call(head: str, parameters: list[str], tail: str = "") -> str:
    """Return a signature on one line if it fits, and else with a line for each parameter."""
    line = f"{head}({', '.join(parameters)}){tail}"
    if len(line) <= LINE_LENGTH:
        return line
    return "\n".join([f"{head}(", *(f"    {each}," for each in parameters), f"){tail}"])


def class_paragraphs(cls: Definition) -> Iterator[str]:
    """Yield a class's public ancestors, and the list of the members that it does not inherit from them."""
    lineage = lineage_of(cls)
    public_ancestors = [each for each in lineage[1:] if each.node in public_nodes()]
    if public_ancestors:
        yield f"It inherits from {', '.join(f'`{each.name}`' for each in public_ancestors)}."
    described_elsewhere = {each for ancestor in public_ancestors for each in lineage_of(ancestor)}
    inherited = {name for each in described_elsewhere for name in members_of(each)}
    is_enum = any(cls.text_of(base).endswith("Enum") for base in cls.node.bases)
    items = {}
    for owner in (each for each in lineage if each not in described_elsewhere):
        for name, member in (instance_attributes(owner) | members_of(owner)).items():
            is_new_method = isinstance(member.node, ast.FunctionDef) and name not in inherited
            is_listed = not name.startswith("_") and name not in UNLISTED_MEMBERS
            if is_listed and (member.docstring or is_new_method or is_enum):
                items.setdefault(name, member_item(member))
    yield "\n".join(items.values())


def member_item(member: Definition) -> str:
    """Return the line of a method, a property or an attribute in the list of its class."""
    head = member.name
    if isinstance(member.node, ast.FunctionDef) and "property" not in member.decorators():
        head += f"({', '.join(method_parameters(member))}){return_annotation(member)}"
    sentence = first_sentence(member.docstring)
    return f"- `{head}`: {sentence}" if sentence else f"- `{head}`"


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
    for page in PAGES:
        generated[REFERENCE / f"api/{page}.md"] = markdown_page(page)
    for subject in EXPORTS:
        file = ROOT / "roleml/library" / subject / "__init__.py"
        generated[file] = source_with_exports(f"roleml.library.{subject}", file)
    return generated
