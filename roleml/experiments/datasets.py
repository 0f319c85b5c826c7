"""The data that the roles of an experiment will read, described before it runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.experiments.experiment import Experiment
from roleml.experiments.in_steps import has_local_steps, with_reading_for_fit, with_reading_in_steps
from roleml.library.data.common.options import IF_SLOW
from roleml.names import SHORT_NAMES
from roleml.shared.importing import as_definition, importing_from

if TYPE_CHECKING:
    from roleml.library.data.data import Data


_READERS = [name for short in ("data", "table", "images") for name in (short, SHORT_NAMES[short])]
_DEFAULT_CONSTRUCTOR = "roleml.library.data.generic.views.DatasetViewFactory"
_MOST_LISTED = 40


class _Dataset(NamedTuple):
    """A dataset in a configuration. Its name is like "client1/trainer dataset"."""

    name: str
    constructor: Any
    arguments: Mapping[str, Any]


def data_of(experiment: Experiment, most: int = _MOST_LISTED) -> list[Data]:
    """Load up to `most` distinct data sources that an experiment's roles read with RoleML's own readers.

    These are the constructors `data`, `table` and `images`.

    Actors in this process then get them without reading again. Raises the errors of `read`.
    """
    if has_local_steps(experiment.config):
        experiment = experiment.with_config(with_reading_in_steps(experiment.config))
    elif experiment.short is None:
        experiment = experiment.with_config(with_reading_for_fit(experiment.config, IF_SLOW))
    by_source: dict[str, Data] = {}
    with importing_from([experiment.path.parent]):
        for _, constructor, arguments in _configured_datasets(experiment):
            name = str([arguments.get(key) for key in ("source", "file", "folder")])
            if constructor in _READERS and name not in by_source and len(by_source) < most:
                by_source[name] = as_definition(constructor)(**arguments).dataset.data
    return list(by_source.values())


def other_datasets(experiment: Experiment) -> list[tuple[str, str]]:
    """Build the datasets that do not use RoleML's readers, and return a name and a summary for each.

    An example is `("client1/trainer dataset", "600 samples")`. After 40 datasets, a last row counts the rest.
    """
    from roleml.library.data.generic.counting import count_samples
    from roleml.library.data.splits.partition import describe_labels

    lines = []
    with importing_from([experiment.path.parent]):
        others = [config for config in _configured_datasets(experiment) if config.constructor not in _READERS]
        for name, constructor, arguments in others[:_MOST_LISTED]:
            dataset = as_definition(constructor)(**arguments)
            labels = getattr(getattr(dataset, "dataset", dataset), "y", None)
            size = count_samples(dataset)
            if size is None:
                size_text = "a stream, which is counted in training"
            else:
                size_text = f"{size} samples"
            lines.append((name, size_text if labels is None else describe_labels(labels)))
    omitted = len(others) - _MOST_LISTED
    if omitted > 0:
        lines.append((f"and {omitted:,} more", ""))
    return lines


def first_lines(experiment: Experiment) -> Iterator[str]:
    """Yield the lines that summarise an experiment's data, to be printed when its run begins.

    There are none if the roles do not use RoleML's readers, or if the data cannot be read here.
    """
    for lines in data_summaries(experiment):
        from roleml.library.data.description import aligned  # needs NumPy, as such data do

        yield from aligned(lines)


def data_summaries(experiment: Experiment) -> Iterator[list[tuple[str, str]]]:
    """Yield the pairs of a label and a text that describe each of an experiment's first three data sets."""
    for data in first_data(experiment):
        yield data.describe()


def first_data(experiment: Experiment) -> list[Data]:
    """Return an experiment's first three data sets, or none if they cannot be read here."""
    if not _mentions_reader(experiment.config):
        return []
    try:
        return data_of(experiment, most=3)
    except OSError, ValueError, TypeError, ImportError:
        return []  # the role reports the error with its position, and other clients may have their data


def _mentions_reader(value: Any) -> bool:
    """Return True if a configuration uses the constructor `data`, `table` or `images` at any depth."""
    if isinstance(value, Mapping):
        return value.get("constructor") in _READERS or any(map(_mentions_reader, value.values()))
    return isinstance(value, list) and any(map(_mentions_reader, value))


def _configured_datasets(experiment: Experiment) -> list[_Dataset]:
    """List the datasets in an experiment's roles. Those of clients come first, as they show the partition."""
    datasets = []
    for actor, config in experiment.with_run_seed().complete_configs().items():
        for role, spec in (config.get("roles") or {}).items():
            elements = None
            if isinstance(spec, Mapping):
                elements = spec.get("impl")
            for name, element in (elements or {}).items():
                if isinstance(element, Mapping):
                    impl = element
                else:
                    impl = {"constructor": element}
                if name.startswith("dataset") and "impl" not in impl:
                    constructor = impl.get("constructor") or impl.get("class") or _DEFAULT_CONSTRUCTOR
                    datasets.append(
                        _Dataset(f"{actor}/{role} {name}", constructor, impl.get("constructor_args") or {})
                    )
    return sorted(datasets, key=lambda dataset: "client" not in dataset.arguments)
