"""The rules for combining a merger with steps for updates, which hold in every architecture."""

from __future__ import annotations

from roleml.library.declarations import declared
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import CoordinateMedian, RobustMerger, TrimmedMean
from roleml.library.updates.pipeline import Pipeline

_ADVICE = "use the merger 'average' or 'weighted-average', or remove the option 'merger'"


def merger_conflict(
    merger: type, *, secure: bool = False, private: bool = False, scattered: bool = False
) -> str:
    """Return why a class of mergers cannot merge updates with these properties of a `Pipeline`, or ""."""
    name = merger.__name__
    if secure and not declared(merger, "is_plain_mean"):
        return f"the merger {name} needs single updates, which 'secure-sum' hides; {_ADVICE}"
    if private and not issubclass(merger, ArrayDictAverager | WeightedArrayDictAverager):
        return f"noise protects clients in a mean, and the merger is {name}; {_ADVICE}"
    if scattered and issubclass(merger, RobustMerger):
        return f"with 'random-k', each client sends other numbers, which {name} cannot compare; {_ADVICE}"
    return ""


def conflict_with_steps(merger: type, steps: Pipeline) -> str:
    """Return why a class of mergers cannot merge the updates that have passed these steps, or ""."""
    return merger_conflict(
        merger, secure=bool(steps.secure), private=steps.private, scattered=steps.scattered
    )


def sparse_update_warning(merger: type, steps: Pipeline) -> str:
    """Return a warning if the merger would discard most of the updates that `top-k` leaves, or else ""."""
    if "top-k" not in steps.names or not issubclass(merger, CoordinateMedian | TrimmedMean):
        return ""
    return (
        f"{merger.__name__} changes only numbers that most clients send, which are few with 'top-k'; "
        "use a large 'share', or the merger 'average'"
    )
