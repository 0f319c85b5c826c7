"""Data in the pickles up to 2fab5f2. A pickled result of `train` has them, beside its model."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Any

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.item_sources import PairSource, RawSource
from roleml.library.data.in_python.stacking import gather, stack_samples
from roleml.library.data.in_python.stored_items import StoredItems


class PickledSamples:
    """The joined arrays and datasets of a source. Only unpickling creates this object."""

    _sets: Sequence[Any]
    _bounds: Sequence[int]
    _options: ReadOptions

    #: A pickle looks this method up, but `PairSource` now does its work.
    take_pairs = None

    def take(self, indices: Array) -> Array:
        """Return the samples with these indices, as one array."""
        return gather(self._bounds, indices, self._read_object)[0]

    def _read_object(self, at: int, positions: Array) -> tuple[Array]:
        return (stack_samples(self._sets[at].take(positions), self._options),)

    def fields_of_pair_source(self) -> dict[str, Any]:
        """Return the fields with which a `PairSource` reads these samples."""
        numbers = count()
        return {
            "options": self._options,
            "bounds": self._bounds,
            "dataset_indices": [next(numbers) if each.pairs else None for each in self._sets],
            "class_names": [each.classes for each in self._sets],
        }


def upgrade_pickled_image_data(state: dict[str, Any]) -> None:
    """Bring the attributes of `Data` up to 8cd27e4 into today's form. Only image files could be pickled."""
    source = state["source"]
    _upgrade_source(source)
    state.setdefault("_inputs_error", state.pop("_unfit", None))
    state.setdefault("_division_error", None)
    state.update(_given=None, _samples={}, rebatched_parts=())
    targets = vars(state["targets"])
    targets.setdefault("_listed_classes", targets.pop("_given", []))
    targets.setdefault("ignored", None)
    targets.update(_source=source, are_whole=True, counts=None)
    vars(state["parts"]).setdefault("held_out", [])


def upgrade_pickled_data(state: dict[str, Any]) -> None:
    """Bring the attributes of `Data` of 2fab5f2 into today's form."""
    collect_streams = state.pop("_collect")
    state["_given"] = None if collect_streams is None else collect_streams.args[0]
    state["rebatched_parts"] = ()
    _upgrade_source(state["source"])


def _upgrade_source(source: Source) -> None:
    """Give a source today's class and fields. It changes in place, since several objects refer to it."""
    source.field_options = {"target", "columns", "text", "files", "by"}  # none is known to be unused
    state = vars(source)
    datasets = state.get("datasets")
    if datasets is None:
        return
    if datasets.raw:
        source.__class__ = RawSource
    else:
        source.__class__ = PairSource
        state.update(state["take"].__self__.fields_of_pair_source())
    datasets.restarts_each_pass = True
    datasets.of_streams = []
    for items in datasets.each:
        if isinstance(items.dataset, StoredItems):
            items.dataset = _upgraded_items(vars(items.dataset))
            datasets.of_streams.append(items.dataset)


def _upgraded_items(state: dict[str, Any]) -> StoredItems:
    items = StoredItems(state["_content"], dict(zip(state["places"], state["_spans"], strict=True)))
    items.stream = state["stream"]
    return items
