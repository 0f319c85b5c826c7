"""Sphinx: Markdown in, pages out (`make docs`)."""

from __future__ import annotations

import contextlib
import io
import os
import re
import shutil
from pathlib import Path

from sphinx.ext.napoleon import Config, GoogleDocstring

from roleml.cli.main import main

project = "RoleML"
default_role = "code"  # `names` in docstrings
author = "the RoleML authors"
project_copyright = "RoleML authors"
release = re.search(
    r'__version__ = "(.+)"', (Path(__file__).parent.parent / "roleml/__init__.py").read_text()
)[1]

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
    """The sections Args, Raises and so on. Not of properties: a colon there is no type's."""
    if what not in ("attribute", "data", "property"):
        config = Config(napoleon_use_ivar=True)
        lines[:] = GoogleDocstring(lines, config, app, what, name, obj, options).lines()


def copy_error_pages(app):
    """Copy the pages of `roleml explain` into the manual; the package has the only originals."""
    for page in (Path(__file__).parent.parent / "roleml/cli/explain/pages").glob("*.md"):
        Path(app.srcdir, "errors").mkdir(exist_ok=True)
        shutil.copy(page, Path(app.srcdir, "errors"))


def help_of(*command):
    """The sections of a command and its subcommands, each with what `--help` prints."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed), contextlib.suppress(SystemExit):
        main([*command, "--help"])
    text = printed.getvalue()
    title = f"\n## {' '.join(['roleml', *command])}\n\n" if command else "\n## All commands\n\n"
    subcommands = re.findall(r"^    ([a-z]+)  ", text, re.MULTILINE)
    return f"{title}```text\n{text}```\n" + "".join(help_of(*command, each) for each in subcommands)


def complete(app, name, source):
    """Add to a page what only the manual has."""
    source[0] = source[0].replace("../roleml/cli/explain/pages/", "errors/")
    # Sphinx cannot link to Markdown outside of the manual
    source[0] = re.sub(r"\[([^]]+)\]\(\.\./([^)#]+\.md)[^)]*\)", r"\1 (`\2`)", source[0])
    if name == "cli":
        os.environ["COLUMNS"] = "100"
        source[0] += help_of()


def setup(app):
    app.connect("builder-inited", copy_error_pages)
    app.connect("source-read", complete)
    app.connect("autodoc-process-docstring", from_google_style)
