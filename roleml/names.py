"""The names of the library's classes and functions in configurations, messages and stored runs.

A short name works wherever a configuration names a class or a function. Nothing is imported before its use.
"""

from __future__ import annotations

from typing import Any

from roleml.exports import exports_of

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
    "tester": "roleml.library.external_validation.roles.ModelTester",
    "score-collector": "roleml.library.external_validation.roles.ScoreCollector",
    # mergers
    "average": "roleml.library.mergers.numpy.ArrayDictAverager",
    "weighted-average": "roleml.library.mergers.numpy.WeightedArrayDictAverager",
    "median": "roleml.library.mergers.robust.CoordinateMedian",
    "trimmed-mean": "roleml.library.mergers.robust.TrimmedMean",
    "krum": "roleml.library.mergers.robust.Krum",
    # models
    "mlp": "roleml.library.models.sklearn.MLPClassifierModel",
    "trees": "roleml.library.trees.forest.Forest",
    "lenet5": "roleml.library.models.zoo.lenet_5.LeNet5Model",
    "torch-module": "roleml.library.models.torch.wrapped.ModuleModel",
    "lightning-module": "roleml.library.frameworks.lightning.model.LightningModel",
    "keras-model": "roleml.library.frameworks.keras.model.KerasModel",
    "pretrained": "roleml.library.frameworks.hugging_face.model.PretrainedModel",
    "estimator": "roleml.library.frameworks.scikit_learn.model.EstimatorModel",
    "safetensors": "roleml.library.models.saving.write_safetensors",
    # a table for statistics and trees
    "columns": "roleml.library.analytics.table.read_columns",
    # data in batches
    "data": "roleml.library.data.data.batches",
    "table": "roleml.library.data.data.table",
    "digits": "roleml.library.data.builtin.digits.digits",
    "mnist": "roleml.library.data.builtin.digits.mnist",
    "images": "roleml.library.data.images.images",
}

#: The current path of a package, a module or a class -> the path under which releases store and send it.
#: Older actors resolve a class by that name, so add a row when you move a class that is stored or sent.
STORED_PATHS: dict[str, str] = {
    "roleml.library.algorithms": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.base": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.ditto": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.fedbn": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.fednova": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.fedprox": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.registry": "roleml.library.federated.algorithm",
    "roleml.library.algorithms.scaffold": "roleml.library.federated.algorithm",
    "roleml.library.analytics": "roleml.library.tables",
    "roleml.library.data.batching.array_views": "roleml.library.data.batches",
    "roleml.library.data.batching.batches": "roleml.library.data.loading",
    "roleml.library.data.builtin.cifar_10": "roleml.library.data.cifar_10",
    "roleml.library.data.builtin.digits": "roleml.library.data.digits",
    "roleml.library.data.builtin.mnist": "roleml.library.data.mnist",
    "roleml.library.data.common.reading": "roleml.library.data.reading",
    "roleml.library.data.divided_data": "roleml.library.data.data",
    "roleml.library.data.generic.bases": "roleml.library.data.bases",
    "roleml.library.data.generic.counting": "roleml.library.data.counting",
    "roleml.library.data.generic.samplers": "roleml.library.data.samplers",
    "roleml.library.data.generic.templates": "roleml.library.data.templates",
    "roleml.library.data.generic.views": "roleml.library.data.views",
    "roleml.library.data.image_files.pixels": "roleml.library.data.pixels",
    "roleml.library.data.in_python.leaf": "roleml.library.data.leaf",
    "roleml.library.data.splits.partition": "roleml.library.data.partition",
    "roleml.library.external_validation": "roleml.library.testing",
    "roleml.library.frameworks.hugging_face.model": "roleml.library.models.torch.pretrained",
    "roleml.library.frameworks.keras.copies": "roleml.library.models.keras_copies",
    "roleml.library.frameworks.keras.model": "roleml.library.models.keras",
    "roleml.library.frameworks.lightning.model": "roleml.library.models.lightning",
    "roleml.library.frameworks.scikit_learn.model": "roleml.library.models.estimators",
    "roleml.library.frameworks.scikit_learn.pipelines": "roleml.library.models.pipelines",
    "roleml.library.models.torch.stacks.losses": "roleml.library.models.torch.stacked_losses",
    "roleml.library.peers.meeting.Arrival": "roleml.library.roles.peers.meeting.Arrival",
    "roleml.library.peers.meeting.Outcome": "roleml.library.roles.peers.meeting.Outcome",
    "roleml.library.rounds.results.personal_models": "roleml.library.rounds.personal_models",
    "roleml.library.rounds.schedules": "roleml.library.federated.schedules",
    "roleml.library.rounds.transfers.change_history": "roleml.library.rounds.change_history",
    "roleml.library.rounds.transfers.model_version": "roleml.library.rounds.model_version",
    "roleml.library.script_clients": "roleml.library.scripts",
    "roleml.library.trainers.current_client.Client": "roleml.library.scripts.loop.Client",
    "roleml.library.trainers.local_training": "roleml.library.rounds.local_training",
    "roleml.library.trainers.memory": "roleml.library.rounds.memory",
    "roleml.library.trainers.planner": "roleml.library.rounds.planner",
}


def released_name(dotted: str) -> str:
    """Return the dotted name under which released actors and stored runs know a class or function.

    The argument is its public name, or its name in the module that defines it. Any other string is returned
    unchanged. Nothing is imported.
    """
    package, _, name = dotted.rpartition(".")
    defining_module = exports_of(package).get(name)
    if defining_module is not None:
        dotted = f"{defining_module}.{name}"
    if not dotted.startswith("roleml."):
        return dotted
    rows = [path for path in STORED_PATHS if dotted == path or dotted.startswith(f"{path}.")]
    if not rows:
        return dotted
    most_specific = max(rows, key=len)
    return STORED_PATHS[most_specific] + dotted.removeprefix(most_specific)


def with_released_names(config: Any) -> Any:
    """Return a copy of a configuration that released actors can read: see `released_name`."""
    if type(config) is str:
        return released_name(config)
    if type(config) in (list, tuple):
        return type(config)(map(with_released_names, config))
    if type(config) is dict:
        return {key: with_released_names(value) for key, value in config.items()}
    return config
