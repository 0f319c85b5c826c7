"""The lines of a summary with the scores of the trivial baseline, from the data or from a test's totals."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from roleml.library.data.baseline import baseline_of, rare_shares
from roleml.library.data.data import Data
from roleml.library.scoring.intervals import one_against_rest
from roleml.runs.notes import Line
from roleml.runs.reading.scores import Scores
from roleml.runs.result_lines import format_number, format_scores


def baseline_of_data(data: Data, split: str, model: object) -> Iterator[Line]:
    """Yield the scores on the "test" or "validation" split of the best constant for the training data."""
    baseline = baseline_of(data, split, model)
    if baseline:
        yield (
            "baseline",
            f"{format_scores(Scores.of(baseline.scores))} by always predicting {baseline.answer}",
        )


def baseline_of_totals(tested: Scores, classes: Sequence[str]) -> Iterator[Line]:
    """Yield the scores of a constant prediction, and those of up to three rare classes.

    They follow from the scores `confusion`, or `rmse` and `r2`. The constant is the best one for the
    tested samples, since the clients do not count their other labels.
    """
    last_value = tested.last_value_scores()
    if last_value:
        yield "baseline", f"{format_scores(Scores.of(last_value))} by always predicting the last value"
        return
    confusion = tested.confusions.get("confusion")
    if not confusion or None in confusion:
        rmse = tested.baseline_rmse()
        if rmse is None:
            return
        if tested.numbers["rmse"].baseline is None:
            yield "baseline", f"r2 0, and rmse about {format_number(rmse)}, by always predicting the mean"
        else:  # its r2 is above 0 if some pixels or targets are constant
            yield "baseline", f"rmse {format_number(rmse)} by always predicting the mean"
        return
    tables = one_against_rest(confusion)
    if isinstance(confusion[0][0], list):  # each sample has several labels
        accuracy = format_number(tables.sum(axis=2).max(axis=1).sum() / tables.sum())
        yield "baseline", f"accuracy {accuracy} by always predicting the most common value of each label"
        if len(tables) == 1 and "f1" in tested.numbers:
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
        text = f"{names[label]!r} is {100 * share:.2g}% of the evaluated labels"
        yield "rare class", f"{text}: {format_scores(Scores.of(scores))}, with {hits + misses:,} of them"
