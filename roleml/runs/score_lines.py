"""The lines of a summary with a run's scores, and with those of the trivial baseline."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from roleml.library.data.baseline import baseline_of, rare_shares
from roleml.library.data.data import Data
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN
from roleml.library.scoring.sums import one_against_rest
from roleml.runs.baselines import baselines_in
from roleml.runs.notes import Line
from roleml.runs.privacy import MODEL_EPSILON
from roleml.shared.intervals import ENDS
from roleml.shared.units import counted

#: the number of clients that get a line of their own
_MOST_CLIENTS = 10
#: the prefixes of the scores that a summary may begin with, the most telling first
MEASURED_ON_SITES = {
    f"{CLIENTS}test_": "on the sites' test parts",
    "test_": "on the sites' test parts",
    f"{CLIENTS}val_": "on the sites' validation parts",
    "val_": "on the sites' validation parts",
    CLIENTS: "as the sites have reported",
    "": "as the sites have reported",
}


def format_scores(metrics: Mapping[str, Any], prefix: str) -> str:
    """Format the scores whose names begin with a prefix, without it: "accuracy 0.950, loss 0.120".

    Details such as `accuracy.worst`, the privacy budget and the metrics of clients' own models are left out.
    """
    texts = []
    for full_name, value in metrics.items():
        if not full_name.startswith(prefix) or not isinstance(value, float):
            continue
        name = full_name.removeprefix(prefix)
        has_own_line = name in ("epsilon", MODEL_EPSILON, DISTANCE) or name.startswith((OWN, MEAN_MODEL))
        if "." not in name and not has_own_line:
            texts.append(f"{name} {format_number(value)}")
    return ", ".join(texts)


def format_number(value: float) -> str:
    """Format a score with a precision that suits its size: "12,345", "0.950" or "0.00123"."""
    if abs(value) >= 1000:
        return f"{value:,.0f}"
    if abs(value) >= 0.01:
        return f"{value:.3f}"
    return f"{value:.3g}"


def format_with_intervals(result: Mapping[str, Any], prefix: str, shown_prefix: str = "") -> str:
    """Format the scores whose names begin with a prefix: "accuracy 0.950 (0.920 to 0.970), loss 0.120"."""
    texts = []
    for name, value in result.items():
        text = format_scores({name: value}, prefix)
        if not text:
            continue
        if all(name + end in result for end in ENDS):
            low, high = (format_number(result[name + end]) for end in ENDS)
            text += f" ({low} to {high})"
        texts.append(shown_prefix + text)
    return ", ".join(texts)


def lines_of_test(result: Mapping[str, Any], shown_prefix: str = "") -> Iterator[Line]:
    """Yield the summary of a run with `test_only`: its scores, the baseline, and each client's scores."""
    by_client = result["by_client"]
    yield "result", format_with_intervals(result, "test_", shown_prefix)
    yield (
        "tested on",
        f"{result['test_samples']:,} samples of {counted(len(by_client), 'client')}; 95% intervals",
    )
    yield from baseline_lines(result, "test_", result["classes"])
    if None in by_client.values():
        yield "clients", "a secure sum hides their own scores"
    elif len(by_client) > _MOST_CLIENTS:
        yield "clients", "the result has their own scores as 'by_client'"
    elif len(by_client) > 1:
        for name, scores in by_client.items():
            yield name, f"{format_with_intervals(scores, '')} on {scores['samples']:,} samples"


def baseline_of_data(data: Data, split: str, model: Any) -> Iterator[Line]:
    """Yield the scores on the "test" or "validation" split of the best constant for the training data."""
    baseline = baseline_of(data, split, model)
    if baseline:
        yield "baseline", f"{format_scores(baseline.scores, '')} by always predicting {baseline.answer}"


def baseline_of_sites(result: Mapping[str, Any], classes: Sequence[str]) -> Iterator[Line]:
    """Yield the `baseline_lines` for the most telling scores in the result of a run on real sites."""
    prefix = main_prefix_on_sites(result)
    if prefix is not None:
        yield from baseline_lines(result, prefix, result.get("classes") or classes)


def main_prefix_on_sites(result: Mapping[str, Any]) -> str | None:
    """Return the first prefix in `MEASURED_ON_SITES` for which a result has scores, or else None."""
    return next((prefix for prefix in MEASURED_ON_SITES if format_scores(result, prefix)), None)


def alone_or_together_lines(result: Mapping[str, Any]) -> Iterator[Line]:
    """Yield the verdict and the table of a run with the option `baselines`."""
    baselines = baselines_in(result)
    if baselines:
        yield "or alone?", baselines.verdict
        yield from (("", line) for line in baselines.lines())


def baseline_lines(result: Mapping[str, Any], prefix: str, classes: Sequence[str]) -> Iterator[Line]:
    """Yield the scores of a constant prediction, and those of up to three rare classes.

    They follow from the scores `confusion`, or `rmse` and `r2`, whose names begin with `prefix`. The
    constant is the best one for the tested samples, since the clients do not count their other labels.
    """
    confusion = result.get(f"{prefix}confusion")
    if not confusion or not isinstance(confusion, list):
        rmse = result.get(f"{prefix}rmse")
        r2 = result.get(f"{prefix}r2")
        if isinstance(rmse, float) and isinstance(r2, float) and r2 < 1:
            deviation = format_number(rmse / math.sqrt(1 - r2))  # exact for one target
            yield "baseline", f"r2 0, and rmse about {deviation}, by always predicting the mean"
        return
    tables = one_against_rest(confusion)
    if isinstance(confusion[0][0], list):  # each sample has several labels
        accuracy = format_number(tables.sum(axis=2).max(axis=1).sum() / tables.sum())
        yield "baseline", f"accuracy {accuracy} by always predicting the most common value of each label"
        if len(tables) == 1 and f"{prefix}f1" in result:
            share = tables[0, 1].sum() / tables.sum()
            yield "", f"f1 {format_number(2 * share / (1 + share))} by always predicting that it is present"
        return
    counts = tables[:, 1].sum(axis=1)
    names = [*classes, *map(str, range(len(classes), len(counts)))]  # a model may have further outputs
    accuracy = format_number(counts.max() / counts.sum())
    most_common = names[counts.argmax()]
    yield "baseline", f"accuracy {accuracy} by always predicting the most common class, {most_common!r}"
    for label, share in list(rare_shares(counts).items())[:3]:
        (_, false_alarms), (misses, hits) = tables[label].tolist()
        scores = {
            "recall": hits / (hits + misses),
            "precision": hits / max(hits + false_alarms, 1),
            "f1": 2 * hits / (2 * hits + misses + false_alarms),
        }
        text = f"{names[label]!r} is {100 * share:.2g}% of the tested labels"
        yield "rare class", f"{text}: {format_scores(scores, '')}, with {hits + misses:,} of them"
