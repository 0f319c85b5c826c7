"""The labels that occur at any client, from a sum that does not tell which client has them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import numpy as np

from roleml.library.analytics.terms import Terms
from roleml.library.data.data import Data
from roleml.library.floors import floors

#: the labels that can be found; the sum has one number for each
LABELS = [str(number) for number in range(-1, 10_000)]


def count_samples_by_label(data: Data) -> Counter[str]:
    """Count the samples that have each class. A mask or a sequence counts once for each class in it."""
    counts = Counter[str]()
    for index in data.parts.indices("all"):
        for number in np.unique(data.targets.y[index]):
            if number >= 0 and number != data.targets.ignored:
                counts[data.schema.classes[int(number)]] += 1
    return counts


def label_terms(counts: Mapping[str, int]) -> Terms:
    """Return 1 for each of the `LABELS` whose count reaches the site's `min_count`, and 0 for the others."""
    frequent = {label for label, count in counts.items() if count >= floors().min_count}
    return {"labels": np.array([label in frequent for label in LABELS], np.int64)}


def labels_in(terms: Terms) -> list[str]:
    """Return the labels that occur in the terms of one client, or in the sum over all clients."""
    return [label for label, count in zip(LABELS, terms["labels"], strict=True) if count]
