"""The public names of the packages in `roleml.library`, each with the module that defines it.

A package imports a name when a program first uses it. So `roleml.library.models` can export classes for
torch, and still be imported on a device without torch.

After you change the table, run `make schema`. It writes each package's `__all__`, the imports that editors
and type checkers read, and the API reference.
"""

from __future__ import annotations

import importlib
import sys
from typing import Any

#: package in `roleml.library` -> module -> the names that the package exports from that module.
#: A module that begins with a dot is within the package.
EXPORTS: dict[str, dict[str, list[str]]] = {
    "algorithms": {
        ".base": ["Algorithm", "LocalTraining"],
        ".ditto": ["Ditto"],
        ".fedbn": ["FedBN"],
        ".fednova": ["FedNova", "walked"],
        ".fedprox": ["FedProx", "near"],
        ".registry": ["ALGORITHMS", "make_algorithm", "name_of", "saved_state"],
        ".scaffold": ["Scaffold"],
    },
    "architectures": {
        ".active_peer": ["ActivePeer"],
        ".asynchronous": ["Async"],
        ".base": ["Architecture", "FEATURES", "RoundShape"],
        ".coordinator": ["Coordinator"],
        ".gossip": ["Gossip"],
        ".graphs": ["check_graph", "neighbours_in"],
        ".hierarchy": ["Hierarchy"],
        ".local": ["Local"],
        ".neighbourhoods": ["NeighbourQuorum"],
        ".observer": ["Observer"],
        ".peer": ["BasePeer", "PeerModels"],
        ".pooled": ["Pooled"],
        ".registry": ["ARCHITECTURES", "make_architecture"],
        ".round_peer": ["RoundPeer"],
        ".server": ["Server"],
        ".serverless": ["Serverless"],
        ".setup": ["ClientNames", "Setup"],
        ".turns": ["Turns"],
        "roleml.core.context": ["check_name"],
        "roleml.library.rounds.round": ["Round"],
        "roleml.shared.errors": ["option_error"],
        "roleml.shared.options": ["Option"],
    },
    "conductor": {
        ".base": ["Conductor"],
        ".deployment": ["AbsentError", "DeploymentError"],
        ".peers": ["PeersConductor"],
    },
    "data": {
        ".generic.bases": ["Dataset", "IterableDataset"],
        ".batching.array_views": ["combine"],
        ".data": ["read"],
        ".builtin.digits": ["DigitsDataset", "MNIST5kDataset"],
        ".divided_data": ["Data"],
        ".common.reading": ["read_once"],
        ".generic.templates": ["XYDataset"],
        ".generic.views": ["DatasetView", "DatasetViewFactory"],
    },
    "federated": {
        ".aggregator": ["CollectiveAggregator", "WeightedCollectiveAggregator"],
        ".configurator": ["ClientConfigurator", "WarmUpClientConfigurator"],
        ".coordinator": ["FLCoordinator"],
        ".selector": ["ClientSelector"],
    },
    "initiator": {
        ".client": ["ClientInitiator"],
        ".server": ["ServerInitiator"],
    },
    "mergers": {
        ".numpy": ["ArrayDictAverager", "ArrayDictCumulator", "WeightedArrayDictAverager"],
        ".robust": [
            "CoordinateMedian",
            "Krum",
            "MultiKrum",
            "RobustMerger",
            "TrimmedMean",
            "least_models",
            "merger_factory",
        ],
        ".server": ["FedAdagrad", "FedAdam", "FedAvgM", "FedYogi", "ServerOptimizer"],
        ".torch": ["TorchStateDictAverager", "TorchStateDictCumulator", "WeightedTorchStateDictAverager"],
        "roleml.shared.collections.merger": [
            "DictKeyValueMerger",
            "KeyValueMerger",
            "ValueMerger",
            "make_kv_merger",
        ],
    },
    "models": {
        ".bases": ["GradientsOperableModel", "TestableModel", "TrainableModel"],
        ".entries": ["Entries"],
        ".parameters": ["validate_update"],
        ".sklearn": ["MLPClassifierModel"],
        ".torch.base": ["SimpleTorchModel"],
        ".torch.classification": ["SimpleTorchXYModel"],
    },
    "peers": {
        ".base": ["Peers"],
        ".consensus": ["spread"],
        ".group": ["PeerGroup"],
    },
    "recorder": {
        ".base": ["MetricsRecorder"],
    },
    "rounds": {
        ".aggregation": ["Aggregation"],
        ".clients.answers": ["Answer", "Answers", "messages_for"],
        ".clients.participation": ["Participation", "answers_needed"],
        ".clients.pool": ["ClientPool"],
        ".quorum": ["AnswerCount"],
        ".round": ["Round"],
        ".runner": ["RoundRunner"],
        ".sums.partial_sum": ["PartialSum"],
        ".sums.secure_sums": ["SecureSums"],
        "roleml.core.actor.meter": ["counting", "restore_caused_bytes"],
        "roleml.library.secure.messages": ["ForgeryError", "TooFewClientsError"],
        "roleml.library.secure.role": ["Summand"],
    },
    "trainers": {
        ".epoch": ["EpochTrainer"],
        ".gradient": ["GradientsTrainer"],
        ".local_training": ["LocalTrainer", "Request"],
    },
    "updates": {
        ".merger": ["UnpackingMerger"],
        ".pipeline": ["Pipeline", "STEPS", "size_of_update"],
        ".sender": ["Sender"],
        ".step": ["Cohort", "Stage", "Step", "Transfer"],
    },
}

#: Exports that only the library needs. A release has offered them, but the API reference leaves them out.
UNLISTED = frozenset(
    {
        "AnswerCount",
        "NeighbourQuorum",
        "STEPS",
        "answers_needed",
        "check_graph",
        "check_name",
        "least_models",
        "size_of_update",
        "validate_update",
    }
)


def exports_of(package: str) -> dict[str, str]:
    """Return the defining module of each name that a package of the library exports.

    The argument is a full name, such as `roleml.library.data`. The result is empty for any other package.
    """
    parent, _, subject = package.rpartition(".")
    if parent != "roleml.library":
        return {}
    modules = {}
    for module, names in EXPORTS.get(subject, {}).items():
        if module.startswith("."):
            module = package + module
        modules.update(dict.fromkeys(names, module))
    return modules


def export_lazily(package: str, modules: dict[str, str] | None = None) -> None:
    """Let a package import each of its public names on first use (PEP 562).

    `modules` has the defining module of each name. A package of the library gets it from the table.
    """
    namespace = vars(sys.modules[package])
    modules = modules or exports_of(package)

    def import_name(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(importlib.import_module(modules[name]), name)

    def list_names() -> list[str]:
        return sorted({*namespace, *modules, *namespace.get("__all__", ())})

    namespace.update(__getattr__=import_name, __dir__=list_names)
