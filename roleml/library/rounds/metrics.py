"""Metrics of tests: their direction, and summaries of the tests that clients make with their own data."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Literal

from roleml.shared.errors import option_error

Mode = Literal["min", "max"]
"""`min` if low values of a metric are better, as for a loss, and `max` if high values are."""
MODES: tuple[Mode, ...] = ("min", "max")

#: the prefix of the names of metrics that the clients measured
CLIENTS = "clients."
#: without a server, the prefixes for the clients' own models and for their mean, as in `test_own_loss`
OWN = "own_"
MEAN_MODEL = "mean_model_"
#: the root of the mean squared difference between their weights and those of the mean
DISTANCE = "distance"
#: the key in a run's result with its comparison with the model in use: see `paired_scores`
COMPARISON = "comparison"
#: the suffixes of names for the distribution over the clients
DETAILS = (".q1", ".median", ".q3", ".worst", ".best")
#: the prefixes of the names of metrics, if the data have a part for validation
PREFIXES = {"validation": "val_", "test": "test_"}

_LOW = """
    loss logloss error err mse mae rmse mape msle rmsle nll cross_entropy crossentropy perplexity ppl
    wer cer eer ece fid seconds bytes
"""
_HIGH = """
    accuracy acc auc auroc auprc precision recall sensitivity specificity f1 fscore r2 iou miou dice
    map top1 top5 kappa mcc ndcg mrr bleu rouge psnr ssim reward score share
"""
USUAL: Mapping[str, Mode] = {**dict.fromkeys(_LOW.split(), "min"), **dict.fromkeys(_HIGH.split(), "max")}
"""The direction of usual metrics. The end of a name defines its meaning: `val_loss` is a loss."""

#: words that may follow, as in `error_rate` and `f1_macro`; numbers may follow, too
_ADDITIONS = frozenset(
    """
    rate score share mean avg average macro micro weighted total top top1 top3 top5 top10 at k q1 median
    q3 worst best train training val valid validation eval test
    """.split()
)
#: words that reverse the direction, as in `neg_mean_squared_error`
_REVERSED = frozenset(("neg", "negative", "minus", "inverse"))


def mode_of(metric: str) -> Mode | None:
    """Return "min" or "max" for a metric's name, as low or high values are better. None if unknown."""
    words = _split_words(metric.removeprefix(CLIENTS))
    while len(words) > 1 and (words[-1] in _ADDITIONS or words[-1].isdigit()):
        words.pop()
    if not _REVERSED.isdisjoint(words):
        return None
    return USUAL.get("_".join(words[-2:])) or USUAL.get("_".join(words[-1:]))


def part_of(metric: str) -> str | None:
    """Return the part on which a metric was measured, `validation` or `test`, if its name tells."""
    name = metric.removeprefix(CLIENTS)
    return next((part for part, prefix in PREFIXES.items() if name.startswith(prefix)), None)


def of_part(part: str | None, metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return metrics with names that tell their part, such as `val_loss` and `clients.test_loss`."""
    if part is None:
        return dict(metrics)
    return {
        CLIENTS * name.startswith(CLIENTS) + PREFIXES[part] + _strip_prefixes(name): value
        for name, value in metrics.items()
    }


def plain_name(metric: str) -> str:
    """Return the name of a metric as a model reports it: `loss` for `clients.val_loss.worst`."""
    name = _strip_prefixes(metric)
    if name.endswith(DETAILS):
        return name.rpartition(".")[0]
    return name


def for_model(metric: str, model: str) -> str:
    """Name a metric for `OWN` or `MEAN_MODEL`: `clients.test_loss` becomes `test_own_loss`."""
    name = _strip_prefixes(metric)
    return metric.removeprefix(CLIENTS).removesuffix(name) + model + name


def _strip_prefixes(metric: str) -> str:
    """Remove `clients.`, and `val_` or `test_`, from the start of a metric's name."""
    return metric.removeprefix(CLIENTS).removeprefix(PREFIXES.get(part_of(metric) or "", ""))


def lower_is_better(metric: str) -> bool:
    """Tell by the name of a metric whether it is known that lower values are better."""
    return mode_of(metric) == "min"


def as_number(value: Any) -> Any:
    """Return a number of NumPy or torch, or an array with only one, as a Python number.

    Other values are returned unchanged.
    """
    if callable(getattr(value, "item", None)) and math.prod(getattr(value, "shape", (0,))) == 1:
        return value.item()
    return value


def sample_count(answer: Mapping[str, Any]) -> float:
    """Return the number of samples that a client claims to have used.

    Raises:
        ValueError: the value is not a valid number of samples.
    """
    size = as_number(answer.get("data_size"))
    if not isinstance(size, int | float) or not 0 <= size < math.inf:
        raise option_error("data_size", f"of the answer is {size!r}, not a number of samples")
    return float(size)


def checked_test(answer: Any) -> tuple[float, dict[str, float]]:
    """Return the number of samples and the metrics of a client's test. Other values are left out.

    Metrics may be NaN, for example if the client's data have only one class.

    Raises:
        ValueError: they are missing, or a loss is not finite.
    """
    if not isinstance(answer, Mapping) or not isinstance(answer.get("metrics"), Mapping):
        raise ValueError("the answer has no 'metrics'")  # noqa: TRY004  # a client's value, not an argument
    numbers = {str(name): as_number(value) for name, value in answer["metrics"].items()}
    metrics = {name: float(value) for name, value in numbers.items() if isinstance(value, int | float)}
    name = failed_loss(metrics)
    if name is not None:
        raise ValueError(f"the metric {name!r} is {metrics[name]}")
    return sample_count(answer), metrics


def failed_loss(metrics: Mapping[str, Any]) -> str | None:
    """Return the name of a loss that is not finite, if there is one."""
    for name, value in metrics.items():
        if "loss" in _split_words(str(name)) and isinstance(value, float) and not math.isfinite(value):
            return name
    return None


def summary(
    tests: Collection[tuple[float, Mapping[str, float]]],
    mode_of: Callable[[str], Mode | None] = mode_of,
) -> dict[str, float]:
    """Return the mean of each metric over all samples, and its distribution over the clients.

    The names are `clients.accuracy`, `clients.accuracy.q1`, `.median`, `.q3`, `.worst`, and `.count` for the
    number of clients. A client without a metric, or with NaN, is left out of that metric. If the direction of
    a metric is unknown, there is no worst value. Metrics of the test part also have `.best`.
    """
    import numpy as np  # `roleml runs` works without it

    found: dict[str, float] = {}
    for name in sorted({name for _, metrics in tests for name in metrics}):
        given = [
            (size, metrics[name]) for size, metrics in tests if not math.isnan(metrics.get(name, math.nan))
        ]
        prefix = f"{CLIENTS}{name}"
        mode = mode_of(name)
        if not given:
            found |= {prefix: math.nan, f"{prefix}.count": 0}
            continue
        sizes, values = zip(*given, strict=True)
        with np.errstate(invalid="ignore"):  # values may be infinite
            mean = np.average(values, weights=sizes if sum(sizes) else None)
            q1, middle, q3 = np.quantile(values, [0.25, 0.5, 0.75])
        found |= {prefix: float(mean), f"{prefix}.q1": float(q1), f"{prefix}.median": float(middle)}
        found |= {f"{prefix}.q3": float(q3), f"{prefix}.count": len(values)}
        if mode is not None:
            if mode == "min":
                found[f"{prefix}.worst"] = max(values)
            else:
                found[f"{prefix}.worst"] = min(values)
            if part_of(name) == "test":
                if mode == "min":
                    found[f"{prefix}.best"] = min(values)
                else:
                    found[f"{prefix}.best"] = max(values)
    return found


def worst_clients(spread: Mapping[str, Any], tests: Mapping[Any, Mapping[str, Any]]) -> dict[str, str]:
    """Return the actor that has the `.worst` value of each metric in `spread`, a result of `summary`.

    `tests` has the metrics of each client's role. Of several with the same value, the first is named.
    """
    actors: dict[str, str] = {}
    for client, metrics in sorted(tests.items()):
        for name, value in metrics.items():
            if isinstance(value, int | float) and spread.get(f"{CLIENTS}{name}.worst") == value:
                actors.setdefault(CLIENTS + name, str(client).partition("/")[0])
    return actors


def _split_words(name: str) -> list[str]:
    """Split a name such as `valLoss`, `val_loss` or `val/loss` into words, in lower case."""
    return re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z][a-z])", " ", name).lower())
