"""Sphinx: Markdown in, pages out (`make docs`)."""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import io
import itertools
import os
import re
import shutil
import sys
from pathlib import Path

import mermaidx
from sphinx.ext.napoleon import Config, GoogleDocstring

from roleml.cli.main import main

ROOT = Path(__file__).parent.parent
sys.path.append(str(ROOT / "docs/tools"))
api_reference = importlib.import_module("api_reference")

#: the pages outside of docs/ that the manual links to, and their pictures
BESIDE_PROGRAMS = [
    "CHANGELOG.md",
    "examples/README.md",
    "examples/*/README.md",
    "examples/*/*.png",
    "b*/README.md",
    "tests/faults/RESULTS.md",
]

project = "RoleML"
default_role = "code"  # `names` in docstrings
author = "the RoleML authors"
project_copyright = "RoleML authors"
release = re.search(r'__version__ = "(.+)"', (ROOT / "roleml/__init__.py").read_text())[1]

extensions = ["myst_parser", "sphinx.ext.autodoc"]
autodoc_member_order = "bysource"
autodoc_typehints = "description"
autodoc_typehints_description_target = "documented"
# These are not installed for the manual. NumPy is, since modules compute constants with it.
autodoc_mock_imports = ["sklearn", "torch", "torchvision"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 3
exclude_patterns = ["_build"]

html_theme = "furo"
html_title = f"RoleML {release}"
html_copy_source = False


def from_google_style(app, what, name, obj, options, lines):
    """Convert the sections Args, Raises and so on. Skip properties, where a colon does not follow a type."""
    if what not in ("attribute", "data", "property"):
        config = Config(napoleon_use_ivar=True)
        lines[:] = GoogleDocstring(lines, config, app, what, name, obj, options).lines()


def omit_file_guide(
    app: object, what: str, name: str, obj: object, options: object, lines: list[str]
) -> None:
    """End a package's docstring before the first paragraph that names a file, which is for contributors."""
    if what == "module":
        paragraphs = "\n".join(lines).split("\n\n")
        for_users = itertools.takewhile(lambda paragraph: ".py`" not in paragraph, paragraphs)
        lines[:] = [*"\n\n".join(for_users).splitlines(), ""]


def copy_error_pages(app):
    """Copy the pages of `roleml explain` into the manual; the package has the only originals."""
    for page in (ROOT / "roleml/cli/explain/pages").glob("*.md"):
        Path(app.srcdir, "errors").mkdir(exist_ok=True)
        shutil.copy(page, Path(app.srcdir, "errors"))


def copy_pages_beside_programs(app):
    """Copy the READMEs of examples and others into the manual, since Sphinx reads only its own folder."""
    for file in (file for pattern in BESIDE_PROGRAMS for file in ROOT.glob(pattern)):
        copy = Path(app.srcdir, "repository", file.relative_to(ROOT))
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)


def help_of(*command):
    """The sections of a command and its subcommands, each with what `--help` prints."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed), contextlib.suppress(SystemExit):
        main([*command, "--help"])
    text = printed.getvalue()
    title = f"\n## {' '.join(['roleml', *command])}\n\n" if command else "\n## All commands\n\n"
    subcommands = re.findall(r"^    ([a-z]+)  ", text, re.MULTILINE)
    if command == ("hub",):
        subcommands = ["init"]  # the help of `hub` names it only in a sentence
    return f"{title}```text\n{text}```\n" + "".join(help_of(*command, each) for each in subcommands)


def draw_diagram(app, diagram):
    """Draw a Mermaid diagram, unless an earlier build has. Return the Markdown that shows the image."""
    name = f"repository/diagram-{hashlib.sha256(diagram.encode()).hexdigest()[:12]}.svg"
    file = Path(app.srcdir, name)
    if not file.exists():
        svg = mermaidx.render(diagram).svg()
        # An image needs its own width, and a background for the dark theme.
        width = re.search(r'viewBox="\S+ \S+ (\S+)', svg)[1]
        svg = svg.replace('width="100%"', f'width="{width}"', 1)
        svg = svg.replace("background-color: transparent", "background-color: white", 1)
        file.write_text(svg, encoding="utf-8")
    return f"![The roles of this example, and their messages](/{name})"


def tables_of_contents(index):
    """Return a hidden `toctree` for each list of pages on the first page. They make the sidebar."""
    trees = ""
    for caption, links in re.findall(r"(?m)^\*\*(.+)\*\*\n\n((?:- .*\n)+)", index):
        pages = "\n".join(re.findall(r"\]\((\S+)\.md\)", links))
        trees += f'\n```{{toctree}}\n:hidden:\n:caption: "{caption}"\n\n{pages}\n```\n'
    return trees


def complete(app, name, source):
    """Add to a page what only the manual has."""
    if name.startswith("reference/api/"):
        source[0] = api_reference.autodoc_page(Path(name).name)
    source[0] = source[0].replace("../roleml/cli/explain/pages/", "errors/")
    source[0] = re.sub(r"(?s)```mermaid\n(.*?)```", lambda block: draw_diagram(app, block[1]), source[0])
    if name == "index":
        source[0] = source[0].replace("../CHANGELOG.md", "repository/CHANGELOG.md")
        source[0] += tables_of_contents(source[0])
    elif name == "repository/CHANGELOG":
        source[0] = source[0].replace("](docs/", "](../")
    elif name.startswith("repository/"):
        page = source[0].replace("../docs/", "../../")
        source[0] = f"---\norphan: true\n---\n{page}"
    else:
        source[0] = re.sub(r"\]\(\.\./\.\./([^)#]+\.md)", r"](../repository/\1", source[0])
    if name == "reference/cli":
        os.environ["COLUMNS"] = "100"
        source[0] += help_of()


def setup(app):
    app.connect("builder-inited", copy_error_pages)
    app.connect("builder-inited", copy_pages_beside_programs)
    app.connect("source-read", complete)
    app.connect("autodoc-process-docstring", omit_file_guide)
    app.connect("autodoc-process-docstring", from_google_style)
