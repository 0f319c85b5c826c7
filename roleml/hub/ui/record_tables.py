"""A record in words: the lines that an owner reads before she approves a run, and tables for the console."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from roleml.hub.at_site.delivered_models import delivered_folder, key_in_use_in
from roleml.hub.common.delivery import model_key
from roleml.hub.common.reasons import display_reason
from roleml.hub.common.record import Line
from roleml.hub.common.site_use import HUBS_WORD
from roleml.hub.common.status_text import align_columns
from roleml.hub.site_rules.readers_and_tests import FORMAT_DESCRIBER
from roleml.hub.site_rules.run_files import personal_model_folder, scores_file
from roleml.hub.site_rules.site_record import SiteRecord, SiteRun
from roleml.hub.site_rules.tracebacks import first_error_in
from roleml.runs.config_reader import is_class
from roleml.shared.paths import exists, is_dir, is_file
from roleml.shared.printable import printable, shortened
from roleml.shared.units import size

#: the work of the library's roles, for an owner who does not know their names
_WORK = {
    "epoch": "trains a model and sends its weights and scores",
    "record-trainer": "trains a model with record-level DP and sends its weights",
    "script": "trains with a script and sends its weights and scores",
    "tester": "evaluates a finished model and sends the counts and sums behind its scores",
    "statistics-client": "sends counts, sums and category names of the table's columns",
    "tree-client": "grows decision trees and sends sums over groups of rows, or the trees",
}
#: the labels of the lines that say how a run has ended
_OUTCOME = ("reason", "first error", "tracebacks", "site scores", "stored in")


def run_details(record: SiteRecord, run: SiteRun) -> list[tuple[str, str]]:
    """Return labelled lines that say what a run does at the site, and its outcome."""
    lines = [("transfer", record.transfer_of(run))]
    if run.use is not None:
        work = [text for short, text in _WORK.items() if any(is_class(role, short) for role in run.use.roles)]
        if FORMAT_DESCRIBER in run.use.roles:
            work.append(
                "sends the task and the shape of the samples, and adds the labels that occur to a sum"
            )
        evidence = HUBS_WORD
        if run.use.signed and not run.use.code_digest:
            evidence = "(signed with a key that you trust)"
        lines += [("submitter", f"{run.owner} {evidence}"), ("task", "; ".join(work)), *run.use.lines()]
        lines.append(("files", str(record.files_of(run))))
    if run.is_open:
        lines.append(
            ("attention", _compare_sites(run, record.runs()) or _earlier_failure(run, record.runs()))
        )
        if run.needs_trust:
            lines.append(("known code", _earlier_trust(record, run)))
    lines += [("trusted by", run.trusted_by), ("approved by", run.approved_by)]
    lines.append(("reason", shortened(display_reason(run.reason))))
    if run.began and exists(record.error_log_of(run)):
        lines.append(("first error", shortened(first_error_in(record.error_log_of(run)))))
        lines.append(("tracebacks", str(record.error_log_of(run))))
    # a sandbox keeps both places empty until the run writes them
    with suppress(OSError):
        if run.began and scores_file(record.folder, run.id).stat().st_size:
            lines.append(("site scores", str(scores_file(record.folder, run.id))))
    if run.began and any(personal_model_folder(record.folder, run.id).glob("*")):
        lines.append(("local model", str(personal_model_folder(record.folder, run.id))))
    model = _stored_model(record, run)
    if model is not None:
        is_in_use = is_model_in_use(record, run)
        lines.append(("stored in", f"{model.parent} (in use)" if is_in_use else f"{model} (not in use)"))
    return [(label, text) for label, text in lines if text]


def with_interruptions(runs: Sequence[SiteRun], *, is_down: bool) -> list[SiteRun]:
    """Return the runs as the owner sees them. The record of a site that is down still says "running"."""
    return [
        replace(run, state="interrupted", may_lack_bytes=True) if is_down and run.state == "running" else run
        for run in runs
    ]


def sent_size(runs: Sequence[SiteRun]) -> str:
    """Return the bytes that a site has sent for these runs. A running run records them only now and then."""
    is_lower_bound = any(run.may_lack_bytes or run.state == "running" for run in runs)
    total = size(sum(run.nbytes for run in runs))
    return f"at least {total}" if is_lower_bound else total


def is_model_in_use(record: SiteRecord, run: SiteRun) -> bool:
    """Return True if the site predicts with the model that a run has delivered."""
    model = _stored_model(record, run)
    return model is not None and key_in_use_in(model.parent) == model.name


def _stored_model(record: SiteRecord, run: SiteRun) -> Path | None:
    """Return the folder of a run's delivered model, unless the site has never had it or has deleted it."""
    if not run.delivered or run.use is None:
        return None
    folder = delivered_folder(record.folder, run.owner, run.use.delivers) / model_key(run.number, run.digest)
    return folder if is_dir(folder) else None


def _compare_sites(run: SiteRun, all_runs: Sequence[SiteRun]) -> str:
    """Return a warning if another run on the same data has other sites, or else an empty text.

    Runs that have begun or still may begin count. The warning names the one whose sites differ least.
    """
    use = run.use
    for other in reversed(all_runs):
        if use is None or other.use is None or other.id == run.id or not (other.began or other.is_open):
            continue
        if (use.is_open or other.use.is_open) and _share_data(run, other):
            return (
                f"run {other.id} on the same data may have other sites, because sites come and go in an "
                "open run. Comparing the two results can reveal one site's contribution"
            )
    if use is None or use.other_sites is None:
        return ""
    sites = set(use.other_sites)
    differing = {}
    for other in reversed(all_runs):
        if other.use is None or other.use.other_sites is None or not (other.began or other.is_open):
            continue
        if _share_data(run, other) and other.id != run.id and set(other.use.other_sites) != sites:
            differing[other.id] = set(other.use.other_sites)
    if not differing:
        return ""
    closest = min(differing, key=lambda other_id: len(differing[other_id] ^ sites))
    changes = {"with": sites - differing[closest], "without": differing[closest] - sites}
    words = " and ".join(f"{word} {', '.join(sorted(names))}" for word, names in changes.items() if names)
    return (
        f"unlike run {closest} on the same data, this run is {words}. Comparing the two results can reveal "
        "one site's contribution"
    )


def _earlier_failure(run: SiteRun, all_runs: Sequence[SiteRun]) -> str:
    """Return a warning if this site has failed in another run on the same data, or else an empty text."""
    for other in reversed(all_runs):
        if other.id != run.id and other.state == "failed" and _share_data(run, other):
            return (
                f"run {other.id} on the same data may have finished without this site, which failed in it. "
                "Comparing the two results can reveal one site's contribution"
            )
    return ""


def _share_data(one: SiteRun, other: SiteRun) -> bool:
    """Return True if two runs use a data set with the same name or path."""
    if one.use is None or other.use is None:
        return False
    return bool({*one.use.data, *one.use.data.values()} & {*other.use.data, *other.use.data.values()})


def _earlier_trust(record: SiteRecord, run: SiteRun) -> str:
    """Return a remark if the owner has trusted a run with the same source files, or else an empty text."""

    def sources_of(each: SiteRun) -> dict[Path, bytes]:
        folder = record.files_of(each) / "code"
        return {file.relative_to(folder): file.read_bytes() for file in folder.rglob("*") if is_file(file)}

    own = sources_of(run)
    for other in reversed(record.runs()):
        if own and other.trusted_by and other.id != run.id and sources_of(other) == own:
            return f"you trusted these modules in run {other.id}; read config.yaml, which can run code too"
    return ""


def site_table(record: SiteRecord, runs: Sequence[SiteRun], *, in_full: bool = False) -> list[str]:
    """Return a row for each run, with its details.

    Unless `in_full` is set, ended runs only have their outcome, except for the newest if no run waits.
    """
    if not runs:
        return [f"no run has been offered to the site in {record.folder} yet"]
    runs = with_interruptions(runs, is_down=record.is_down())
    rows = [[run.id, run.owner, run.name, run.state, *run_figures(run)] for run in runs]
    header = ["ID", "SUBMITTER", "NAME", "STATE", "DATE", "ENDED", "UPLOADED", "EPSILON SPENT"]
    head, *rest = align_columns([header, *rows])
    lines = [head]
    one_waits = any(run.state == "waiting" for run in runs)
    for run, row in zip(runs, rest, strict=True):
        details = run_details(record, run)
        is_in_focus = run.is_open or (run is runs[-1] and not one_waits)
        if not (in_full or is_in_focus):
            details = [(label, text) for label, text in details if label in _OUTCOME]
        lines += [row, *(printable(f"    {label:<12}{text}") for label, text in details)]
    return lines


def line_table(lines: Sequence[Line]) -> list[str]:
    """Return a row for each event."""
    if not lines:
        return ["the audit log is empty"]
    rows = [
        [
            _format_time(each.time, 19),
            str(each.number or ""),
            each.owner,
            each.name,
            each.event,
            each.by,
            _event_remark(each),
        ]
        for each in lines
    ]
    return align_columns([[*"TIME ID SUBMITTER NAME EVENT BY".split(), ""], *rows])


def run_figures(run: SiteRun) -> list[str]:
    """Return the start, the end, the bytes and the spent epsilon. Each may be empty."""
    sent = sent_size([run]) if run.began else ""
    spent = "" if run.epsilon is None else f"{run.epsilon:.3g}"
    return [
        _format_time(run.began or run.asked),
        _format_time(run.began and run.ended),
        sent,
        spent,
    ]


def _event_remark(line: Line) -> str:
    """Return the reason, the bytes and the epsilon of an event, as far as it has them."""
    sent = "" if line.nbytes is None else f"{size(line.nbytes)} in total"
    spent = "" if line.epsilon is None else f"epsilon {line.epsilon:.3g}"
    reason = display_reason(line.reason) or ("for the owner's decision" if line.event == "asked" else "")
    return ", ".join(filter(None, [reason, sent, spent]))


def _format_time(text: str, length: int = 16) -> str:
    """Shorten a time in ISO 8601 to `length` characters, as in `2026-12-26 17:12`."""
    return text[:length].replace("T", " ")
