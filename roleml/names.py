"""Short names that configurations may use instead of dotted ones.

They work wherever a configuration names a class or a function. Nothing is imported before it is used.
"""

from __future__ import annotations

__all__ = ["SHORT_NAMES", "released_name"]


SHORT_NAMES: dict[str, str] = {
    # roles
    "random-selector": "roleml.library.federated.selector.ClientSelector",
    "configurator": "roleml.library.federated.configurator.ClientConfigurator",
    "aggregator": "roleml.library.federated.aggregator.CollectiveAggregator",
    "weighted-aggregator": "roleml.library.federated.aggregator.WeightedCollectiveAggregator",
    "coordinator": "roleml.library.federated.coordinator.FLCoordinator",
    "epoch": "roleml.library.trainers.epoch.EpochTrainer",
    "gradients": "roleml.library.trainers.gradient.GradientsTrainer",
    "script": "roleml.library.script_clients.roles.ScriptTrainer",
    "script-coordinator": "roleml.library.script_clients.roles.ScriptCoordinator",
    "record-trainer": "roleml.library.trainers.records.RecordTrainer",
    "statistics-server": "roleml.library.statistics.roles.StatisticsServer",
    "statistics-client": "roleml.library.statistics.roles.StatisticsClient",
    "tree-server": "roleml.library.trees.server.TreeServer",
    "tree-client": "roleml.library.trees.client.TreeClient",
    # mergers
    "average": "roleml.library.mergers.numpy.ArrayDictAverager",
    "weighted-average": "roleml.library.mergers.numpy.WeightedArrayDictAverager",
    "median": "roleml.library.mergers.robust.CoordinateMedian",
    "trimmed-mean": "roleml.library.mergers.robust.TrimmedMean",
    # models
    "mlp": "roleml.library.models.sklearn.MLPClassifierModel",
    "trees": "roleml.library.trees.forest.Forest",
    "lenet5": "roleml.library.models.zoo.lenet_5.LeNet5Model",
    "torch-module": "roleml.library.models.torch.wrapped.ModuleModel",
    "pretrained": "roleml.library.models.torch.pretrained.PretrainedModel",
    "estimator": "roleml.library.models.estimators.EstimatorModel",
    "safetensors": "roleml.library.models.saving.write_safetensors",
    # a table for statistics and trees
    "columns": "roleml.library.analytics.table.read_columns",
    # data in batches
    "data": "roleml.library.data.data.batches",
    "table": "roleml.library.data.data.table",
    "digits": "roleml.library.data.digits.digits",
    "mnist": "roleml.library.data.digits.mnist",
    "images": "roleml.library.data.images.images",
}

#: the current and the released path of packages whose classes are named in runs
_RELEASED = {
    "roleml.library.analytics": "roleml.library.tables",
    "roleml.library.script_clients": "roleml.library.scripts",
}
_ALGORITHMS = "roleml.library.algorithms.", "roleml.library.federated.algorithm"


def released_name(dotted: str) -> str:
    """Return the dotted name of a class or function as released actors and stored runs know it."""
    if dotted.startswith(_ALGORITHMS[0]):
        return f"{_ALGORITHMS[1]}.{dotted.rpartition('.')[2]}"
    for current, released in _RELEASED.items():
        if dotted.startswith(f"{current}."):
            return released + dotted.removeprefix(current)
    return dotted
