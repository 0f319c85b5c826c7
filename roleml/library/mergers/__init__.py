"""Mergers, which make one model of many: means, the median and other robust means, server optimisers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.mergers.numpy import ArrayDictAverager, ArrayDictCumulator, WeightedArrayDictAverager
    from roleml.library.mergers.robust import (
        CoordinateMedian,
        Krum,
        MultiKrum,
        RobustMerger,
        TrimmedMean,
        least_models,
        merger_factory,
    )
    from roleml.library.mergers.server import FedAdagrad, FedAdam, FedAvgM, FedYogi, ServerOptimizer
    from roleml.library.mergers.torch import (
        TorchStateDictAverager,
        TorchStateDictCumulator,
        WeightedTorchStateDictAverager,
    )
    from roleml.shared.collections.merger import (
        DictKeyValueMerger,
        KeyValueMerger,
        ValueMerger,
        make_kv_merger,
    )

__all__ = [
    "ArrayDictAverager",
    "ArrayDictCumulator",
    "CoordinateMedian",
    "DictKeyValueMerger",
    "FedAdagrad",
    "FedAdam",
    "FedAvgM",
    "FedYogi",
    "KeyValueMerger",
    "Krum",
    "MultiKrum",
    "RobustMerger",
    "ServerOptimizer",
    "TorchStateDictAverager",
    "TorchStateDictCumulator",
    "TrimmedMean",
    "ValueMerger",
    "WeightedArrayDictAverager",
    "WeightedTorchStateDictAverager",
    "least_models",
    "make_kv_merger",
    "merger_factory",
]

export_lazily(__name__)
