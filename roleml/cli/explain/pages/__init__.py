"""The documentation of all errors. A page may describe several codes, which are in its headline.

`make docs` copies the pages into the manual.
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files


@cache
def _files() -> dict[str, str]:
    """Return the name of the page for each code."""
    found = {}
    for entry in files(__name__).iterdir():
        if entry.name.endswith(".md"):
            headline = entry.read_text(encoding="utf-8").partition("\n")[0]
            names = headline.removeprefix("# ").partition(": ")[0]
            found.update(dict.fromkeys(names.split(", "), entry.name))
    return found


def codes() -> list[str]:
    """Return all codes, sorted."""
    return sorted(_files())


def file_name(code: str) -> str:
    """Return the name of the file that describes a code. Raises KeyError for an unknown code."""
    return _files()[code]


def page(code: str) -> str:
    """Return the text of a page, in Markdown. Raises KeyError for an unknown code."""
    return (files(__name__) / file_name(code)).read_text(encoding="utf-8")


def title(code: str) -> str:
    """Return a short description of an error: the headline of its page, without the codes."""
    return page(code).partition("\n")[0].partition(": ")[2]
