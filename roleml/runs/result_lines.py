"""A run's result as the lines of a summary, which are the same for a simulation and for real sites."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping

from roleml.library.caveats import describe_absences
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, PREFIXES, part_of, plain_name
from roleml.runs.notes import Line
from roleml.runs.reading.contributions import describe_imbalance
from roleml.runs.reading.result import Cost, FleetSummary, RunResult
from roleml.runs.reading.scores import Basis, Score, Scores
from roleml.shared.printable import LONGEST_TITLE, printable, shortened
from roleml.shared.units import counted, duration, size

#: the number of clients that get a line of their own
_MOST_CLIENTS = 10
#: The rounds' time is named separately if it is less than this share of the simulated time.
_USUAL_SHARE = 0.95


def score_lines(
    result: RunResult, baseline: Iterable[Line], *, has_held_out_clients: bool = False
) -> Iterator[Line]:
    """Yield the scores of a training or a test, with their caveats and all else that they rest on.

    `baseline` has the lines on a constant prediction and on rare classes: see `baseline_lines.py`.
    """
    yield "result", _describe_headline(result)
    yield from caveat_lines(result)
    if result.by_client:
        clients = counted(len(result.by_client), "client")
        yield (
            "tested on",
            f"{_format_samples(result.scores.headline)} from {clients}; ranges are 95% confidence intervals",
        )
    if result.personal_round is not None:
        which = f"round {result.personal_round}" + " (the last)" * (result.personal_round == result.last_step)
        yield "personal", f"the clients' test scores are for their personal models, from {which}"
    yield from _own_model_lines(result.scores)
    yield from baseline
    yield from _each_client_lines(result.by_client)
    yield from _spread_lines(result, has_held_out_clients)
    yield from participation_lines(result)
    if result.baselines:
        yield "vs. local", result.baselines.verdict
        yield from (("", line) for line in result.baselines.lines())
    if result.privacy:
        text = f"epsilon {result.privacy.epsilon:.3g} spent"
        if result.privacy.total is not None:
            text += f" in this run; {result.privacy.total}"
        elif result.privacy.starts_from_model:
            text += " in this run; this does not cover how the 'start_from' model was trained"
        yield "privacy", text


def caveat_lines(result: RunResult) -> list[Line]:
    return [("caveat", str(caveat)) for caveat in result.caveats]


def participation_lines(result: RunResult) -> Iterator[Line]:
    """Yield an open run's numbers of sites, and a line if some clients have no update, or a few dominate."""
    if result.fleet is not None and result.fleet.trained:
        yield from fleet_lines(result.fleet)
    imbalance = describe_imbalance(result.contributions)
    if imbalance:
        yield "took part", "since the checkpoint, " * result.starts_from_checkpoint + imbalance


def fleet_lines(fleet: FleetSummary) -> Iterator[Line]:
    """Yield how many sites an open run had, how many trained and tested, and why others were absent."""
    text = (
        f"{fleet.fitting:,} in the fleet; {fleet.trained:,} trained, and {fleet.tested:,} evaluated the model"
    )
    if fleet.tested and fleet.fitting > fleet.sample_size:
        text += f" (a sample of up to {fleet.sample_size:,}; to use more, raise 'sample_size')"
    yield "sites", f"{text}; sites that are often online have more influence"
    if fleet.absent:
        by_count = sorted(fleet.absent.items(), key=lambda item: -item[1])
        yield "absent", f"sites at the end of the run: {describe_absences(dict(by_count))}"


def cost_lines(cost: Cost | None) -> Iterator[Line]:
    """Yield the line `cost` of a finished run, and lines on what its rounds have waited for."""
    if cost is None:
        return
    took = format_run_time(cost.seconds, cost.real_seconds)
    rounds_s = cost.learning_seconds
    if rounds_s is not None and cost.is_resumed:
        took = f"{duration(rounds_s)} in all rounds; since resuming, {took}"
    elif rounds_s is not None and cost.real_seconds is not None and rounds_s < _USUAL_SHARE * cost.seconds:
        took += f"; the rounds took {duration(rounds_s)}"
    if cost.learning_bytes is None:
        yield "cost", f"{size(cost.broker_bytes)} of messages sent, {took}"
    else:
        yield "cost", f"{size(cost.learning_bytes)} sent, {took}"
    if cost.slowest:
        yield "straggler", cost.slowest
    if cost.advice:
        yield "faster", cost.advice


def as_table(lines: Iterable[Line]) -> str:
    """Format (label, text) pairs as two aligned columns. A long path as a label is cut to its last name."""
    rows = [
        (os.path.basename(label.rstrip("/")) if len(label) > 20 else label, text) for label, text in lines
    ]
    width = max(len(label) for label, _ in rows)
    return "\n".join(printable(f"{label:{width}}  {shortened(text)}") for label, text in rows)


def format_run_time(seconds: float, real_seconds: float | None) -> str:
    """Format a duration as `4.2 s`, or with the virtual clock as `7.0 d simulated in 41.3 s`."""
    if real_seconds is None:
        return f"{seconds:.1f} s"
    return f"{duration(seconds)} simulated in {real_seconds:.1f} s"


def format_scores(scores: Scores, prefix: str = "", *, intervals: bool = False) -> str:
    """Format the main scores as "accuracy 0.950 (0.920 to 0.970), loss 0.120". Names get the `prefix`."""
    texts = []
    for name, score in scores.main.items():
        text = f"{prefix}{shortened(name, LONGEST_TITLE)} {score.text(format_number)}"
        if intervals and score.interval is not None:
            text += f" ({' to '.join(map(format_number, score.interval))})"
        texts.append(text)
    return ", ".join(texts)


def format_number(value: float) -> str:
    """Format a score with a precision that suits its size: "12,345", "0.950" or "0.00123"."""
    if abs(value) >= 1000:
        return f"{value:,.0f}"
    if abs(value) >= 0.01:
        return f"{value:.3f}"
    return f"{value:.3g}"


def _describe_headline(result: RunResult) -> str:
    """Return the most telling scores, and for a training also their data and the model's round."""
    model = "last model" if result.chosen_round is None else f"best model, from round {result.chosen_round}"
    basis = result.scores.basis
    if basis is None:
        return f"not evaluated ({model})"
    # programs search the output of `roleml submit` for names such as `test_loss`
    prefix = PREFIXES.get(basis.part or "", "") if result.is_of_sites else ""
    scores = format_scores(
        result.scores.on(basis), prefix, intervals=result.is_of_sites or bool(result.by_client)
    )
    if result.by_client:
        return scores
    if basis.place == "server" and not result.is_of_sites:
        return f"{basis.part or 'test'} {scores} ({model})"
    return f"{scores} {_describe_basis(result, basis)} ({model})"


def _describe_basis(result: RunResult, basis: Basis) -> str:
    """Return words for the data of some scores, such as "on the clients' test sets"."""
    if result.fleet is not None and basis.place == "clients" and basis.part != "test":
        return f"on the {basis.part or 'test'} sets of only the last round's sites"
    if result.is_of_sites and (basis.place == "clients" or not result.server_has_data):
        return f"on the sites' {basis.part} sets" if basis.part else "as reported by the sites"
    if basis.place == "server":
        return f"on the {basis.part or 'test'} set"
    if basis.part is None and result.is_from_scripts:
        return "as reported by the scripts"
    return f"on the clients' {basis.part or 'test'} sets"


def _format_samples(scores: Scores) -> str:
    return f"{scores.numbers['samples'].value:,} samples"


def _each_client_lines(by_client: Mapping[str, Scores | None]) -> Iterator[Line]:
    """Yield each client's scores in an external validation, or the reason why they are not shown."""
    known = {name: scores for name, scores in by_client.items() if scores is not None}
    if len(known) < len(by_client):
        yield "clients", "secure aggregation hides their individual scores"
    elif len(known) > _MOST_CLIENTS:
        yield "clients", "their individual scores are in the result's 'by_client'"
    elif len(known) > 1:
        for name, scores in known.items():
            yield name, f"{format_scores(scores, intervals=True)} on {_format_samples(scores)}"


def _own_model_lines(scores: Scores) -> Iterator[Line]:
    """Yield how much the clients' own models differ and how their average scores, if they keep any."""
    if DISTANCE not in scores.numbers:
        return
    tested = scores.on(Basis("test", "server"))
    distance = format_number(scores.numbers[DISTANCE].value)
    text = f"their weights differ from the mean model's by {distance} (root mean square)"
    names = [name for name, score in tested.numbers.items() if score.best is not None]
    if names:
        metric = min(names, key=lambda name: not name.endswith("accuracy"))
        text = f"{metric.removeprefix(OWN)} on the test set: {_format_spread(tested.numbers[metric])}; {text}"
    yield "local models", text
    mean = format_scores(tested.under(MEAN_MODEL))
    if mean:
        yield "mean model", f"{mean} on the test set; predictions use this average of the local models"


def _spread_lines(result: RunResult, has_held_out_clients: bool) -> Iterator[Line]:
    """Yield a line with the best, median and worst client's score, if the result has them."""
    scores = result.scores.under(CLIENTS).numbers
    names = [name for name, score in scores.items() if score.best is not None]
    if not names or len(result.sites) == 1:
        return
    main_metric = plain_name(result.metric or "accuracy")
    metric = min(names, key=lambda name: (part_of(name) != "test", plain_name(name) != main_metric, name))
    if has_held_out_clients:
        if scores[metric].best == scores[metric].worst:  # one client has tested all samples
            return
        where = "on each client's share of the test set, including held-out clients' samples"
    elif result.is_from_scripts:
        where = "as last reported"
    else:
        where = f"on each client's {part_of(metric) or 'test'} set"
    has_own_models = any(plain_name(name).startswith(OWN) for name in result.scores.numbers)
    if has_own_models and not plain_name(metric).startswith(OWN):
        where = f"of the mean model {where}"
    yield "clients", f"{plain_name(metric)} {where}: {_format_spread(scores[metric])}"


def _format_spread(score: Score) -> str:
    """Format a score's range over the clients, as in "best 0.950, median 0.900, worst 0.700 (north)"."""
    ends = {"best": score.best, "median": score.median, "worst": score.worst}
    text = ", ".join(f"{end} {format_number(value)}" for end, value in ends.items() if value is not None)
    if score.worst_client and score.best != score.worst:
        text += f" ({score.worst_client})"
    return text
