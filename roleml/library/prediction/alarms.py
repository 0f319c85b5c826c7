"""The comparison of a device's present alarms under the model in use and under its successor."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from roleml.library.data.series.new_rows import with_latest
from roleml.library.prediction.ended_alarms import EndedAlarm
from roleml.library.prediction.predictor import Predictor

#: the latest samples of each series that are compared
LATEST_SAMPLES = 200
#: A series has present alarms if this share of its last samples is flagged, and these are at least so many.
ALARM_SHARE = 0.25
FEWEST_ALARMS = 10

#: the flag of each sample by its file and row, in the order of time, for each series by its name
Flags = Mapping[str | None, Mapping[tuple[str | None, int], bool]]


def latest_flags(predictor: Predictor, samples: Any) -> Flags:
    """Return the flags that a model gives to the `LATEST_SAMPLES` of each series that it has calibrated."""
    if predictor.preparation is not None and predictor.preparation.schema.window:
        samples = with_latest(samples, LATEST_SAMPLES, has_windows=True)
    latest: dict[str | None, deque[dict[str, Any]]] = defaultdict(lambda: deque(maxlen=LATEST_SAMPLES))
    for answers, _ in predictor.answer_blocks(samples, only_calibrated=True):
        for answer in answers:
            latest[answer.get("series")].append(answer)
    return {
        series: {(each.get("file"), each["row"]): each["anomaly"] for each in answers}
        for series, answers in latest.items()
    }


def find_ended_alarms(before: Flags, after: Flags, earlier: Iterable[EndedAlarm]) -> list[EndedAlarm]:
    """Return the series that lose most of their present alarms, and the `earlier` ones that stay silent."""
    ended = {each.series: each for each in earlier if not _present_alarms(after.get(each.series, {}))}
    # The two models may name their series differently. A sample without an answer is not silenced.
    new_flags = {sample: flag for flags in after.values() for sample, flag in flags.items()}
    for series, flags in before.items():
        alarms = [sample for sample in _present_alarms(flags) if sample in new_flags]
        remaining = sum(new_flags[sample] for sample in alarms)
        if 2 * remaining < len(alarms):
            ended[series] = EndedAlarm(series, time.time(), len(alarms), remaining)
    return list(ended.values())


def _present_alarms(flags: Mapping[tuple[str | None, int], bool]) -> list[tuple[str | None, int]]:
    """Return the flagged samples in the final stretch whose flags exceed `ALARM_SHARE` by the most."""
    newest_first = list(reversed(list(flags)))
    excess = np.cumsum([0, *(flags[sample] - ALARM_SHARE for sample in newest_first)])
    alarms = [sample for sample in newest_first[: excess.argmax()] if flags[sample]]
    return alarms if len(alarms) >= FEWEST_ALARMS else []
