"""The console summary of a training or a test on real sites, from its downloaded folder."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from roleml.federated.cost_lines import cost_lines
from roleml.federated.overview import (
    as_table,
    format_spread,
    metrics_with_spread,
    own_model_lines,
    worst_clients_of,
)
from roleml.hub.at_user.downloads import result_warnings, stored_outcome
from roleml.hub.site_rules.rules import ANY
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.runs.notes import Line, RunNotes
from roleml.runs.options import OPTIONS
from roleml.runs.place import AT_HUB, FAILED_SITES, SITE_CHECKSUMS, SITE_DATA_SETS
from roleml.runs.report.data import Reader
from roleml.runs.run import Run
from roleml.runs.score_lines import (
    MEASURED_ON_SITES,
    alone_or_together_lines,
    baseline_of_sites,
    format_with_intervals,
    lines_of_test,
    main_prefix_on_sites,
)
from roleml.shared.collections.nested import value_at


def summarise_site_run(run: Run, next_steps: Iterable[Line] = ()) -> str:
    """Return the lines of a simulation's summary, as far as the sites have told, and then `next_steps`."""
    outcome = stored_outcome(run)
    result = outcome.result if isinstance(outcome.result, Mapping) else {}
    if value_at(run.details, OPTIONS, "test_only") and "by_client" in result:
        lines = list(lines_of_test(result, shown_prefix="test_"))
    else:
        lines = list(_training_lines(run, result, worst_clients_of(outcome, RunNotes())))
    lines[1:1] = [("caveat", str(caveat)) for caveat in Reader(run.folder).read().caveats]
    lines += data_set_lines(run)
    if outcome.seconds:
        lines += cost_lines(outcome)
    lines += [("warning", text) for text in result_warnings(run.folder) if not _repeats_failure(text, run)]
    return as_table([*lines, *next_steps])


def _repeats_failure(warning: str, run: Run) -> bool:
    """Return True if a warning only repeats the error in the summary's line for a failed site."""
    failures = run.details.get(FAILED_SITES, {})
    return any(
        f"{site}/" in warning and text.partition(": ")[2] in warning for site, text in failures.items()
    )


def _training_lines(run: Run, result: Mapping[str, Any], worst_clients: Mapping[str, str]) -> Iterator[Line]:
    """Yield the summary lines with a training's scores, baselines, spread over the sites, and epsilon."""
    chosen = "the last model"
    if isinstance(result.get("round"), int):
        chosen = f"the model of round {result['round'] + 1}"
    prefix = main_prefix_on_sites(result)
    if prefix is None:
        yield "result", f"not tested, with {chosen}"
    else:
        scores = format_with_intervals(result, prefix, shown_prefix=prefix.removeprefix(CLIENTS))
        yield "result", f"{scores} {MEASURED_ON_SITES[prefix]}, with {chosen}"
        yield from baseline_of_sites(result, RunNotes.read(run.folder).classes)
    yield from own_model_lines(result, worst_clients)
    with_spread = metrics_with_spread(result, CLIENTS)
    if with_spread and len(run.details[AT_HUB]["devices"]) > 1:
        metric = min(with_spread, key=lambda name: (plain_name(name) != "accuracy", name))
        spread = format_spread(result, metric, worst_clients)
        yield "clients", f"{plain_name(metric)} on their own data: {spread}"
    yield from alone_or_together_lines(result)
    if "epsilon" in result:
        text = f"epsilon {result['epsilon']:.3g} is spent"
        if value_at(run.details, OPTIONS, "start_from"):
            text += " in this run; it does not cover the training of 'start_from'"
        yield "privacy", text


def data_set_lines(run: Run) -> Iterator[Line]:
    """Yield a summary line for each site, with the name and the checksum of the data set that it has read."""
    asked = value_at(run.settings, "fleet", "data")
    label = "data"
    for site in sorted(set(run.details[AT_HUB]["devices"].values())):
        names = value_at(run.details, SITE_DATA_SETS, site)
        failure = value_at(run.details, FAILED_SITES, site)
        if names is None and failure:
            text = f"was asked for {asked!r}"
        elif names is None:  # an earlier version
            text = f"was asked for {asked!r}, and has not said what it used"
        else:
            descriptions = [
                f"its default data set as {asked!r}" if name == ANY else repr(name) for name in names
            ]
            text = f"used {' and '.join(descriptions) or 'none of its data sets'}"
        checksum = value_at(run.details, SITE_CHECKSUMS, site)
        if checksum:
            text += f" (checksum {checksum})"
        if failure:
            text += f", but {failure}"
        yield label, f"{site} {text}"
        label = ""
