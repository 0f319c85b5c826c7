"""The HTML of a site's pages, on which its owner reads the record and makes her decisions."""

from __future__ import annotations

from dataclasses import replace
from html import escape
from importlib.util import decode_source
from pathlib import Path

from roleml.hub.common.reasons import display_reason
from roleml.hub.common.site_use import SANDBOX_LIMIT
from roleml.hub.site_rules.keyring import (
    UNVERIFIED_NOTICE,
    KeyChange,
    KeysInUse,
    keys_in_use,
    pending_key_change,
    trusts_hub,
)
from roleml.hub.site_rules.site_record import SiteRecord, SiteRun
from roleml.hub.site_rules.tracebacks import first_error_in
from roleml.hub.ui.layout import (
    ALL_RUNS,
    RunFilter,
    code_block,
    ended_runs_section,
    folded_row,
    join_facts,
    labelled_list,
    note,
    page_header,
    state_badge,
)
from roleml.hub.ui.record_tables import (
    is_model_in_use,
    run_details,
    run_figures,
    sent_size,
    with_interruptions,
)
from roleml.shared.paths import is_file
from roleml.shared.printable import LONGEST_TITLE, printable, shortened
from roleml.shared.units import size

#: the most ended runs on a page
MOST_ROWS = 200
_BACK = '<a class="back" href="../../">Back</a>'


def site_page(record: SiteRecord, run_filter: RunFilter = ALL_RUNS) -> str:
    """Return the HTML of all that waits for the owner, the open runs, and the ended runs that match."""
    is_down = record.is_down()
    runs = with_interruptions(record.runs(), is_down=is_down)
    waiting = [run for run in runs if run.state == "waiting"]
    others = [run for run in runs if run.is_open and run.state != "waiting"]
    ended = [_with_failure(record, run) for run in reversed(runs) if not run.is_open]
    change = pending_key_change(record.folder)
    figures = {
        "waiting for you": len(waiting) + (change is not None and not change.only_removes),
        "running": sum(run.state == "running" for run in runs),
        "ended": len(ended),
        "sent in total": sent_size(runs),
    }
    page = page_header(record.folder.absolute().name, figures, is_down=is_down)
    if is_down:
        page += (
            '<div class="alarm"><h2>This site is down</h2>It takes part in no run until you start '
            "<code>roleml join</code> again. The hub may have ended the runs listed as current.</div>"
        )
    page += "".join(note(fault, "bad") for fault in record.faults())
    if change is not None:
        page += _key_change_card(change)
    for title, group in (("Waiting for your approval", waiting), ("Current runs", others)):
        if group:
            cards = "".join(_run_card(record, run) for run in group)
            page += f'<h2>{title}</h2><div class="cards one-column">{cards}</div>'
    matching = [run for run in ended if run_filter.matches(run.state, _searchable_texts(run))]
    rows = [_ended_row(record, run) for run in matching[:MOST_ROWS]]
    page += ended_runs_section(run_filter, [run.state for run in ended], rows)
    if len(matching) > MOST_ROWS:
        page += note("Use the filter to find earlier runs.")
    if not runs:
        page += note("No run has been offered to this site yet.")
    if trusts_hub(record.folder):
        page += "<h2>No signing keys</h2>" + note(f"{UNVERIFIED_NOTICE[0].upper()}{UNVERIFIED_NOTICE[1:]}.")
    in_use = keys_in_use(record.folder)
    if in_use is not None:
        page += _keys_in_use_card(in_use)
    return page


def _with_failure(record: SiteRecord, run: SiteRun) -> SiteRun:
    """Mark an ended run as failed if it has logged an error. The record only knows of a failed process."""
    if run.state == "ended" and run.began and first_error_in(record.error_log_of(run)):
        return replace(run, state="failed")
    return run


def confirmation_page(record: SiteRecord, run: SiteRun, action: str) -> str:
    """Return the HTML of the page on which the owner confirms the action `approve`, `try` or `stop`."""
    if not run.is_open or (action == "approve" and run.state != "waiting"):
        news = "no longer waits for your approval" if run.is_open else "has already ended"
        state = state_badge(_with_failure(record, run).state)
        return f"{_BACK}<h1>Run {run.id} {news}</h1><p>Its state is: {state}</p>"
    verb, effect = {
        "approve": ("Approve", "may then use this site once"),
        "try": ("Try", "runs on one batch of your data. RoleML sends nothing, not even the outcome"),
        "stop": (_stop_verb(run), "continues without this site, if it can"),
    }[action]
    if run.use is not None and run.use.only_delivers:
        effect = "may then store its model here" if action == "approve" else "then stores no model here"
    reason = ""
    if action == "stop":
        reason = (
            '<label class="reason">A message for the submitter (optional)'
            '<input name="reason" maxlength="1000"></label>'
        )
    return (
        f"<h1>{verb} run {run.id}?</h1><p>{escape(run.owner)}'s run {escape(run.name)} {effect}.</p>"
        f'{labelled_list(run_details(record, run))}<form method="post">{reason}<div class="row">{_BACK}'
        f'<button class="button {action}">{verb} the run</button></div></form>'
    )


def code_page(record: SiteRecord, run: SiteRun) -> str:
    """Return the HTML of a run's code and configuration, and a button if they need the owner's trust."""
    page = f"{_BACK}<h1>The code of run {run.id}</h1>"
    if run.is_sandboxed:
        page += f'<p class="bad">Trusted code runs in a sandbox. {escape(SANDBOX_LIMIT)}.</p>'
    elif run.use is not None and run.use.signed:
        page += (
            '<p class="bad">Trusted code gets the full permissions of this site. It can read, change and '
            "send any file that the site can, and it can ignore your rules.</p>"
        )
    page += labelled_list(run_details(record, run))
    folder = record.files_of(run)
    for file in sorted(filter(is_file, folder.rglob("*"))):
        name = printable(file.relative_to(folder).as_posix())
        page += f"<h3>{escape(name)}</h3>{code_block(_numbered_source(file))}"
    if run.use is not None and run.needs_trust and run.state == "waiting":
        scope = "in the sandbox" if run.is_sandboxed else "with all permissions"
        page += (
            note("Your trust covers only this submission. The run will still need your approval.")
            + f'<form class="row" method="post" action="trust?digest={escape(run.use.code_digest)}">{_BACK}'
            f'<button class="button stop">Trust this code {scope}</button></form>'
        )
    return page


def trial_page(run: SiteRun, has_worked: bool, output: str) -> str:
    """Return the HTML of the outcome of the owner's trial."""
    outcome = "succeeded" if has_worked else "failed"
    return (
        f"{_BACK}<h1>The trial of run {run.id} {outcome}</h1><p>RoleML sent nothing. This output may "
        f"contain values from your data.</p>{code_block(output)}"
    )


def _numbered_source(file: Path) -> str:
    """Return a file's text with line numbers, decoded as Python would: an encoding could hide code."""
    try:
        text = decode_source(file.read_bytes())
    except SyntaxError, ValueError, LookupError:
        return f"This file of {size(file.stat().st_size)} is not text. It may be code that you cannot read."
    return "\n".join(f"{number:4}  {line}" for number, line in enumerate(text.rstrip("\n").split("\n"), 1))


def _keys_in_use_card(keys: KeysInUse) -> str:
    """Return the HTML with the fingerprint of the accepted keys, and a button until it is confirmed."""
    button = '<button class="button approve">Confirm</button>' if keys.needs_confirmation else ""
    return (
        '<h2>Keys in use</h2><div class="card">'
        + labelled_list([("sites", keys.site_names), ("fingerprint", keys.fingerprint)])
        + f'<form class="row" method="post" action="keys?fingerprint={keys.fingerprint}">'
        + note(" ".join(keys.describe_trust()))
        + f"{button}</form></div>"
    )


def _key_change_card(change: KeyChange) -> str:
    """Return the HTML that asks for the owner's consent to new keys, or offers to drop removed ones."""
    title = "Keys waiting for your consent"
    if change.only_removes:
        title = "Keys that the hub removed, but this site still accepts"
    return (
        f'<h2>{title}</h2><div class="card">'
        + labelled_list([("sites", change.summary), ("fingerprint", change.fingerprint)])
        + f'<form class="row" method="post" action="keys?fingerprint={escape(change.fingerprint)}">'
        + note(
            "The hub could forge keys. First compare the fingerprint with the other sites' owners, for "
            "example by phone."
        )
        + '<button class="button approve">Accept the keys</button></form></div>'
    )


def _run_card(record: SiteRecord, run: SiteRun) -> str:
    return (
        f'<div class="card"><div class="row"><b>{run.id} {escape(run.name)}</b>{state_badge(run.state)}</div>'
        f"{note(_summary_line(run))}{labelled_list(run_details(record, run))}{_action_buttons(run)}</div>"
    )


def _ended_row(record: SiteRecord, run: SiteRun) -> str:
    details = run_details(record, run)
    error = dict(details).get("first error") or (display_reason(run.reason) if run.state == "failed" else "")
    summary = join_facts(
        error and f"failed here: {shortened(error, LONGEST_TITLE)}",
        "model in use" if is_model_in_use(record, run) else "",
        _summary_line(run),
    )
    content = labelled_list(details) + _action_buttons(run)
    return folded_row(f"run-{run.id}", f"{run.id} {run.name}", run.state, printable(summary), content)


def _action_buttons(run: SiteRun) -> str:
    """Return the HTML of the buttons for all that the owner can do with a run in its state."""
    labels = {}
    if run.use is not None and run.use.signed:
        labels["code"] = "Read the code"
    if run.state == "waiting" and run.needs_trust:
        labels["code"] = "Review the code"
    elif run.state == "waiting" and run.use is not None and run.use.only_delivers:
        labels["approve"] = "Approve"
    elif run.state == "waiting":
        labels |= {"try": "Try one batch", "approve": "Approve"}
    if run.is_open:
        labels["stop"] = _stop_verb(run)
    links = (
        f'<a class="button {page}" href="runs/{run.id}/{page}">{text}</a>' for page, text in labels.items()
    )
    return f'<div class="row actions">{"".join(links)}</div>'


def _stop_verb(run: SiteRun) -> str:
    return "Decline" if run.state == "waiting" else "Stop"


def _summary_line(run: SiteRun) -> str:
    """Return a run's sent bytes, spent epsilon, submitter and times in one line."""
    since, until, sent, epsilon = run_figures(run)
    if until not in ("", since):
        since += f" to {until.removeprefix(since.partition(' ')[0]).strip()}"
    return join_facts(sent and f"{sent} sent", epsilon and f"epsilon {epsilon} spent", run.owner, since)


def _searchable_texts(run: SiteRun) -> list[str]:
    texts = [run.id, run.name, display_reason(run.reason), _summary_line(run)]
    if run.use is not None:
        texts += [text for _, text in run.use.lines()]
    return texts
