"""The console lines of a downloaded run: its result, the sites' data sets, and the warnings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from roleml.hub.at_user.downloads import without_round
from roleml.hub.common.status_text import describe_classes, plain_error
from roleml.hub.site_rules.rules import ANY
from roleml.library.data.common.positive_class import positive_class_note
from roleml.runs.notes import Line
from roleml.runs.options import OPTIONS
from roleml.runs.pages.charts import number
from roleml.runs.paired_scores import PairedScores
from roleml.runs.reading.reader import Run
from roleml.runs.reading.result import Site
from roleml.runs.report.result import result_of, returned_by_role
from roleml.runs.result_lines import caveat_lines, cost_lines, participation_lines, score_lines
from roleml.runs.series_result import SeriesResult
from roleml.shared.collections.nested import value_at
from roleml.shared.printable import LONGEST_TITLE, shortened
from roleml.shared.units import counted, some_of

#: the sites' warnings about their data, such as the notes on leaks, that stand below a result
_MOST_OF_DATA = 10
#: the words for a data set that a site offers under any name
_DEFAULT_DATA = "its local data"


def summary_lines(run: Run) -> Iterator[Line]:
    """Yield the summary of a training or a test, with the lines of a simulation."""
    from roleml.runs.baseline_lines import baseline_of_totals  # needs NumPy, unlike other runs

    result = run.result
    baseline = baseline_of_totals(result.scores.headline, result.classes)
    yield from score_lines(result, [*baseline, *SeriesResult.of(run.returned).lines()])
    paired = PairedScores.of(run.returned)
    if paired is not None:
        yield "compared", str(paired)
    if run.digest.has_converged:
        yield "rounds", f"the weights have converged after {run.digest.progress.done} rounds"
    model = value_at(run.description and run.description.details, OPTIONS, "model")
    if model == "trees" and result.classes and not result.by_client:  # no study has printed their classes
        yield "note", describe_classes(result.classes)
        if note := positive_class_note(result.classes):
            yield "note", note
    yield from data_set_lines(result.sites)
    if result.fleet is not None and result.fleet.data_sets:
        yield "data", _describe_data_sets(result.fleet.data_sets)
    yield from cost_lines(result.cost)
    yield from (("warning", text) for text in _warnings(run) if not _repeats_failure(text, result.sites))


def report_lines(run: Run) -> list[str]:
    """Return the result of any run as its report begins with it, or else the figures of its study."""
    if run.statistics:
        return repr(run.statistics).splitlines()
    arranged = result_of(run)
    lines = []
    for caption, scores in arranged.groups.items():
        numbers = [
            f"{shortened(name, LONGEST_TITLE)} {score.text(number)}" for name, score in scores.numbers.items()
        ]
        if numbers:
            lines.append(f"{caption.partition(':')[0]}: {', '.join(numbers)}")
    result = run.result
    lines += map(": ".join, (*caveat_lines(result), *participation_lines(result)))
    if result.baselines:
        lines += [result.baselines.verdict, *result.baselines.lines()]
    if lines:
        lines.insert(0, arranged.title)
    caption, values = returned_by_role(run) or ("", {})
    if values:
        lines.append(f"{caption}: {', '.join(f'{name} {value}' for name, value in values.items())}")
    return [*lines, *(f"warning: {text}" for text in _warnings(run))]


def data_set_lines(sites: Iterable[Site]) -> Iterator[Line]:
    """Yield a summary line for each site, with the name and the checksum of the data set that it has read."""
    label = "data"
    for site in sites:
        asked = repr(site.asked_for)
        if site.data_sets is not None:
            names = [_DEFAULT_DATA if name == ANY else repr(name) for name in site.data_sets]
            text = f"used {' and '.join(names) or 'none of its data sets'}"
        elif site.failure:
            text = f"was asked for {asked}"
        else:
            text = f"was asked for {asked}, but did not report what it used"
        if site.checksum:
            text += f" (checksum {site.checksum})"
        if site.failure:
            text += f", but {site.failure}"
        yield label, f"{site.name} {text}"
        label = ""


def _describe_data_sets(sites_by_name: Mapping[str, int]) -> str:
    """Name the data sets that the sites of an open run read. A restart of the hub can lose some reports."""
    texts = []
    for name, count in sorted(sites_by_name.items(), key=lambda item: -item[1]):
        sites = "each site" if len(sites_by_name) == 1 else f"each of at least {counted(count, 'site')}"
        texts.append(f"{sites} used {_DEFAULT_DATA if name == ANY else repr(name)}")
    return some_of(texts)


def _warnings(run: Run) -> list[str]:
    """Return the warnings that belong below a fetched run's result: the server's, and those about data."""
    about_data = [line.text for line in run.logs if line.is_warning and line.logger == "roleml.data"]
    about_data = list(dict.fromkeys(about_data))[:_MOST_OF_DATA]
    repetitions: dict[str, list[str]] = {}
    for text in dict.fromkeys([*map(plain_error, run.warnings), *about_data]):
        repetitions.setdefault(without_round(text), []).append(text)
    return [first + " (also in later rounds)" * bool(later) for first, *later in repetitions.values()]


def _repeats_failure(warning: str, sites: Iterable[Site]) -> bool:
    """Return True if a warning only repeats the error in the summary's line for a failed site."""
    return any(
        f"{site.name}/" in warning and site.failure.partition(": ")[2] in warning
        for site in sites
        if site.failure
    )
