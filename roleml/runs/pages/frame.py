"""The frame of every page: one self-contained HTML document, with its style, script and security policy."""

from __future__ import annotations

import base64
import hashlib
from html import escape
from importlib.resources import files

from roleml.runs.pages.charts import text

STYLE = files("roleml.runs.pages").joinpath("page.css").read_text(encoding="utf-8")
SCRIPT = files("roleml.runs.pages").joinpath("page.js").read_text(encoding="utf-8")
#: The rights of a page in a browser: to run this script, and to fetch the page again. Nothing is loaded
#: from elsewhere, whatever text an actor has logged.
POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; connect-src 'self'; base-uri 'none'; form-action 'self'; "
    f"script-src 'sha256-{base64.b64encode(hashlib.sha256(SCRIPT.encode()).digest()).decode()}'"
)


def html_document(title: str, body: str, *, live: str | None = None, has_script: bool = True) -> str:
    """Return a whole page with the HTML `body`, and with `title` as the plain text of its tab.

    Args:
        live: makes the page fetch its own address with this suffix again and again, and show what has
            changed.
        has_script: False for a page without curves that is never live.
    """
    attributes = "" if live is None else f' data-live="{escape(live)}"'
    script = f"<script>{SCRIPT}</script>" if has_script else ""
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{text(title)}</title>'
        '<meta name="viewport" content="width=device-width">'
        f'<meta http-equiv="Content-Security-Policy" content="{POLICY}"><style>{STYLE}</style></head>\n'
        f"<body{attributes}><main>\n{body}</main>{script}</body></html>\n"
    )


def live_part(name: str, body: str) -> str:
    """Wrap HTML in a section with the id `name`, by which a live page recognises it in an update."""
    return f'<section class="part" id="{name}">{body}</section>\n'
