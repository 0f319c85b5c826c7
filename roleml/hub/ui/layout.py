"""The building blocks of the pages of `roleml ui`, in the style of the report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from html import escape
from urllib.parse import urlencode

from roleml.runs.pages.charts import tiles
from roleml.runs.pages.frame import html_document, live_part
from roleml.shared.printable import printable

#: The name that a live page appends to its address when it fetches itself.
LIVE = "now"

PAGE_STYLE = """<style>
.cards { display: grid; gap: .6rem; grid-template-columns: repeat(auto-fill, minmax(min(100%, 21rem), 1fr)); }
.cards.small { grid-template-columns: repeat(auto-fill, minmax(9.5rem, 1fr)); }
.card { background: var(--card); border: 1px solid var(--edge); border-radius: 10px; overflow-wrap: anywhere;
  padding: .7rem .9rem; }
.card p { margin: .2rem 0 0; } .card .progress { margin: .5rem 0; }
.cards p { -webkit-box-orient: vertical; -webkit-line-clamp: 8; display: -webkit-box; overflow: hidden; }
.row { align-items: center; display: flex; gap: .6rem; } .row > :first-child { margin-right: auto; }
.row a, .back, td a { color: var(--ink); font-weight: 600; text-decoration-color: var(--soft); }
.mark { color: var(--soft); flex: none; font-size: .8rem; }
.mark.running, .mark.busy { color: var(--accent); } .mark.paused, .mark.waiting { color: var(--warn); }
.mark.failed, .mark.refused, .mark.interrupted, .mark.offline { color: var(--bad); }
.row .button { background: var(--page); border: 1px solid var(--edge); border-radius: 8px; color: var(--ink);
  cursor: pointer; flex: none; font-size: .85rem; padding: .45rem .8rem; text-decoration: none; }
.row .button.stop { color: var(--bad); }
.row .button.approve { color: var(--accent); font-weight: 600; }
.use { display: grid; font-size: .85rem; gap: .15rem .8rem; grid-template-columns: auto 1fr;
  margin: .6rem 0; }
.use dt { color: var(--soft); } .use dd { margin: 0; overflow-wrap: anywhere; }
.banner pre { overflow-wrap: anywhere; white-space: pre-wrap; }
.banner { margin: .8rem 0 1.5rem; }
.cards { align-items: start; } .cards.one-column { grid-template-columns: 1fr; }
.cards.small:has(.use) { grid-template-columns: repeat(auto-fill, minmax(min(100%, 17rem), 1fr)); }
.row.actions { flex-wrap: wrap; } .row.actions > :first-child { margin-right: 0; }
.filter { margin-bottom: .6rem; }
.reason { display: block; margin: 1rem 0; } .reason input { display: block; margin-top: .3rem; width: 100%; }
.filter input, .filter select, .reason input { background: var(--card); border: 1px solid var(--edge);
  border-radius: 8px; color: var(--ink); font: inherit; font-size: .85rem; min-width: 0;
  padding: .4rem .6rem; }
.filter input { flex: 1; }
details.run { border-bottom: 1px solid var(--edge); margin: 0; overflow-wrap: anywhere; padding: .45rem 0; }
details.run > summary { align-items: baseline; color: var(--ink); cursor: pointer; display: flex;
  flex-wrap: wrap; gap: 0 .8rem; margin: 0; }
details.run > summary::before { color: var(--soft); content: "+"; width: .6rem; }
details.run[open] > summary::before { content: "-"; }
details.run > summary .faint { margin-left: auto; }
.problems details.run > summary .faint { flex: 1 1 14rem; margin-left: 0; }
.problems details.run > summary b { min-width: 5.5rem; }
.mark.in-use, tr:has(.in-use) { color: var(--accent); font-weight: 600; }
pre.code { background: var(--card); border: 1px solid var(--edge); border-radius: 10px; font-size: .8rem;
  max-height: none; overflow-wrap: anywhere; padding: .7rem .9rem; white-space: pre-wrap; }
</style>"""


@dataclass(frozen=True)
class RunFilter:
    """The ended runs that a page lists: those in one `state`, and with all words of `search`."""

    search: str = ""
    state: str = ""

    def matches(self, state: str, texts: Iterable[str]) -> bool:
        """Return True if a run with this state, and with these texts on the page, is to be listed."""
        text = " ".join([state, *texts]).lower()
        return self.state in ("", state) and all(word in text for word in self.search.lower().split())

    @property
    def query(self) -> str:
        """The end of a page's address that selects this filter."""
        if self == ALL_RUNS:
            return ""
        return f"?{urlencode(vars(self))}"

    def form(self, states: Iterable[str]) -> str:
        """Return the HTML form that changes the filter, given the state of each ended run."""
        options = '<option value="">all states</option>'
        for state, count in sorted(Counter(states).items()):
            selected = " selected" if state == self.state else ""
            name = escape(state)
            options += f'<option id="only-{name}" value="{name}"{selected}>{name} ({count})</option>'
        return (
            '<form class="row filter" id="filter" action="./#ended">'
            f'<input name="search" value="{escape(self.search)}" '
            'type="search" aria-label="Search" placeholder="Name, user, site, date or error">'
            f'<select name="state" aria-label="State">{options}</select>'
            '<button class="button">Filter</button></form>'
        )


ALL_RUNS = RunFilter()


def document(title: str, body: str, *, live: bool, query: str = "") -> str:
    """Return a whole HTML page. A `live` page fetches itself again and again, with this `query`."""
    return html_document(title, PAGE_STYLE + live_part("top", body), live=LIVE + query if live else None)


def page_header(name: str, figures: Mapping[str, object], *, is_down: bool = False) -> str:
    """Return the HTML of the title with a user's or site's name, and of large figures by their labels."""
    state = f'<span class="state {"down" if is_down else "connected"}">{escape(name)}</span>'
    return f'<div class="title"><h1>RoleML</h1>{state}</div>{tiles(figures)}'


def ended_runs_section(run_filter: RunFilter, all_states: list[str], rows: list[str]) -> str:
    """Return the HTML of the filter and of the rows that match it, or nothing if no run has ended."""
    if not all_states:
        return ""
    listing = "".join(rows) or note("No run matches this filter.")
    return f'<h2 id="ended">Ended runs</h2>{run_filter.form(all_states)}{listing}'


def folded_row(key: str, title: str, state: str, facts: str, content: str) -> str:
    """Return the HTML of one line, which opens to show the HTML `content`. For `key`, see `folded`."""
    return (
        f'<details class="run" id="{escape(key)}"><summary><b>{escape(title)}</b>{state_badge(state)}'
        f'<span class="faint">{escape(facts)}</span></summary>{content}</details>'
    )


def state_badge(state: str) -> str:
    """Return the HTML of a state such as `running`, in its colour."""
    return f'<span class="mark {escape(state)}">{escape(state)}</span>'


def note(text: str, css_class: str = "") -> str:
    """Return the HTML of a paragraph in small print, or nothing for an empty text."""
    return text and f'<p class="faint {css_class}">{escape(text)}</p>'


def labelled_list(lines: Iterable[tuple[str, str]]) -> str:
    """Return the HTML of pairs of a label and a plain text, or nothing if there are none."""
    rows = "".join(f"<dt>{escape(label)}</dt><dd>{escape(printable(text))}</dd>" for label, text in lines)
    return rows and f'<dl class="use">{rows}</dl>'


def code_block(text: str) -> str:
    """Return the HTML of source code or output. Characters that could hide text are spelled out."""
    return f'<pre class="code">{escape(printable(text, indent=""))}</pre>'


def join_facts(*texts: str) -> str:
    """Join the texts that are not empty with centred dots."""
    return " \N{MIDDLE DOT} ".join(filter(None, texts))
