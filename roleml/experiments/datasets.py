"""The data that the roles of an experiment will read, described before it runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.experiments.experiment import Experiment
from roleml.names import SHORT_NAMES
from roleml.shared.importing import as_definition, importing_from

if TYPE_CHECKING:
    from roleml.library.data.data import Data

__all__ = ["data_of", "first_lines", "other_datasets"]

_READERS = [name for short in ("data", "table", "images") for name in (short, SHORT_NAMES[short])]
_DEFAULT = "roleml.library.data.views.DatasetViewFactory"
_MOST_LISTED = 40


class _Dataset(NamedTuple):
    name: str
    constructor: Any
    arguments: Mapping[str, Any]


def data_of(experiment: Experiment, most: int = _MOST_LISTED) -> list[Data]:
    """Read the first different data of the constructors `data`, `table` and `images`.

    Actors in this process then get them without reading again. Raises the errors of `read`.
    """
    found: dict[str, Data] = {}
    with importing_from([experiment.path.parent]):
        for _, constructor, arguments in _datasets(experiment):
            name = str([arguments.get(key) for key in ("source", "file", "folder")])
            if constructor in _READERS and name not in found and len(found) < most:
                found[name] = as_definition(constructor)(**arguments).dataset.data
    return list(found.values())


def other_datasets(experiment: Experiment) -> list[tuple[str, str]]:
    """Make the first datasets of other constructors, and return the name and the samples of each."""
    from roleml.library.data.counting import count_samples
    from roleml.library.data.partition import describe_labels

    lines = []
    with importing_from([experiment.path.parent]):
        others = [each for each in _datasets(experiment) if each.constructor not in _READERS]
        for name, constructor, arguments in others[:_MOST_LISTED]:
            made = as_definition(constructor)(**arguments)
            labels, size = getattr(getattr(made, "dataset", made), "y", None), count_samples(made)
            counted = "a stream, which is counted in training" if size is None else f"{size} samples"
            lines.append((name, counted if labels is None else describe_labels(labels)))
    left = len(others) - _MOST_LISTED
    return lines + [(f"and {left:,} more", "")] * (left > 0)


def first_lines(experiment: Experiment) -> Iterator[str]:
    """Yield what was understood of the data, for the beginning of a run."""
    if not _mentions_reader(experiment.config):
        return
    from roleml.library.data.description import aligned

    try:
        found = data_of(experiment, most=3)
    except (OSError, ValueError, TypeError, ImportError):
        return  # the role reports the error with its position, and other clients may have their data
    for data in found:
        yield from aligned(data.describe())


def _mentions_reader(value: Any) -> bool:
    if isinstance(value, Mapping):
        return value.get("constructor") in _READERS or any(map(_mentions_reader, value.values()))
    return isinstance(value, list) and any(map(_mentions_reader, value))


def _datasets(experiment: Experiment) -> list[_Dataset]:
    """Return the datasets of all roles. Those of clients come first, since they have the division."""
    found = []
    for actor, config in experiment.with_run_seed().complete_configs().items():
        for role, spec in (config.get("roles") or {}).items():
            elements = spec.get("impl") if isinstance(spec, Mapping) else None
            for name, given in (elements or {}).items():
                impl = given if isinstance(given, Mapping) else {"constructor": given}
                if name.startswith("dataset") and "impl" not in impl:
                    constructor = impl.get("constructor") or impl.get("class") or _DEFAULT
                    found.append(
                        _Dataset(f"{actor}/{role} {name}", constructor, impl.get("constructor_args") or {})
                    )
    return sorted(found, key=lambda each: "client" not in each.arguments)
