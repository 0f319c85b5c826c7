"""Code that can tell the models of clients apart, in a group and in separate actors."""

from __future__ import annotations

import functools
import weakref
from pathlib import Path

import pytest
import torch
from torch import nn

from roleml.core.role.elements import Element
from roleml.library.algorithms import Algorithm
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.epoch import EpochTrainer
from tests.simulation.test_groups import CLIENTS, Model, configuration, groups, simulate

__all__ = ["groups"]

HERE = __name__
BY_OBJECT: dict = {}
BY_WEAK_KEY: weakref.WeakKeyDictionary = weakref.WeakKeyDictionary()
MADE: list = []
LOSS_OF_ALL = nn.CrossEntropyLoss()


@pytest.fixture(autouse=True)
def _forget_models():
    yield
    for collection in (BY_OBJECT, BY_WEAK_KEY, MADE):
        collection.clear()
    cached_optimizer.cache_clear()


def with_momentum(module):
    return torch.optim.SGD(module.parameters(), 0.1, momentum=0.9)


cached_optimizer = functools.cache(with_momentum)


def run_epoch(module, batches, optimizer, factor=1.0):
    for x, y in batches:
        (factor * nn.functional.cross_entropy(module(x), y)).backward()
        optimizer.step()
        optimizer.zero_grad()


def count(table, key):
    table[key] = table.get(key, 0) + 1
    return table[key]


def fit_without_state(module, batches, optimizer):
    run_epoch(module, batches, optimizer)


def fit_with_dict(module, batches):
    run_epoch(module, batches, BY_OBJECT.setdefault(module, with_momentum(module)))


def fit_with_cache(module, batches):
    run_epoch(module, batches, cached_optimizer(module))


def fit_with_weak_key(module, batches, optimizer):
    run_epoch(module, batches, optimizer, 1 / count(BY_WEAK_KEY, module))


def name_of(module):
    return id(module)


def fit_with_id(module, batches, optimizer):
    run_epoch(module, batches, optimizer, 1 / count(BY_OBJECT, name_of(module)))


def fit_with_key_of_optimizer(module, batches, optimizer):
    run_epoch(module, batches, optimizer, 1 / count(BY_OBJECT, optimizer))


def fit_with_key_of_weight(module, batches, optimizer):
    run_epoch(module, batches, optimizer, 1 / count(BY_OBJECT, module.weight))


def fit_with_attribute(module, batches, optimizer):
    run_epoch(module, batches, optimizer, 1 / count(vars(module), "rounds"))


def linear():
    return nn.Linear(4, 2)


def weakly_registered():
    module = linear()
    MADE.append(weakref.ref(module, lambda _: None))
    return module


def fading(layer, _, outputs):
    return outputs / count(BY_OBJECT, layer) if layer.training else outputs


def hooked():
    module = linear()
    module.register_forward_hook(fading)
    return module


class FadingLoss(nn.Module):
    def forward(self, outputs, y):
        return nn.functional.cross_entropy(outputs, y) / count(BY_OBJECT, self)


def registered_optimizer(parameters, lr):
    """Return an optimiser whose state is registered outside of it, before any task."""
    optimizer = torch.optim.SGD(parameters, lr)
    BY_OBJECT[optimizer] = 0
    return optimizer


def with_client_model(**arguments):
    config = configuration()
    arguments = {"module": linear, "shape": [4], "outputs": 2, "lr": 0.1, **arguments}
    impl = config["roles"]["client.*"]["trainer"]["impl"]
    impl["model"] = {"class": ModuleModel, "constructor_args": arguments}
    return config


def sharing_clients(group):
    clients = [group.roster.get_or_create(f"client{number + 1}") for number in range(CLIENTS)]
    return sum(not each.borrowers["trainer"].owns_model for each in clients)


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    "arguments",
    [
        {"fit": fit_with_dict},
        {"fit": fit_with_id},
        {"module": hooked},
        {"fit": fit_with_cache},
        {"fit": fit_with_weak_key},
        {"fit": fit_with_key_of_optimizer},
        {"fit": fit_with_key_of_weight},
        {"fit": fit_with_attribute},
        {"fit": fit_with_key_of_optimizer, "optimizer": registered_optimizer},
        {"loss": FadingLoss},
    ],
    ids=lambda arguments: "-".join(each.__name__ for each in arguments.values()),
)
def test_a_state_that_is_kept_for_each_model_stays_with_its_client(arguments, groups):
    grouped = simulate(with_client_model(**arguments)).result
    assert groups
    BY_OBJECT.clear()  # new models may have the ids of the old ones
    separate = simulate(with_client_model(**arguments), separate_actors=True).result
    assert grouped["weights"] == separate["weights"]


@pytest.mark.each_value
@pytest.mark.parametrize(
    ("arguments", "algorithm"),
    [
        ({}, "fedavg"),
        ({"fit": fit_without_state}, "fedavg"),
        ({"loss": f"{HERE}.LOSS_OF_ALL"}, "fedavg"),
        ({}, "fedprox"),
        ({}, "scaffold"),
    ],
)
@pytest.mark.parametrize("batch", [1, 5])
def test_clients_still_share_a_model_that_nobody_keeps(arguments, algorithm, batch, groups):
    config = with_client_model(**arguments)
    config["roles"]["server"]["coordinator"]["options"]["algorithm"] = algorithm
    simulate(config, batch=batch)
    assert sharing_clients(groups[0]) == CLIENTS


def evaluate_and_keep(module, batches):
    BY_OBJECT[module] = None
    return {"loss": 0.0}


def test_evaluate_sees_a_model_for_each_client(groups):
    config = with_client_model(evaluate=evaluate_and_keep)
    config["roles"]["server"]["coordinator"]["options"]["evaluate_every"] = 1
    impl = config["roles"]["client.*"]["trainer"]["impl"]
    impl["dataset_test"] = impl["dataset"]
    simulate(config)
    assert groups
    assert len(BY_OBJECT) == CLIENTS


class Listed(Model):
    def build_model(self):
        MADE.append(self)
        return super().build_model()


def test_a_list_of_all_models_has_one_for_each_client(groups):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["impl"]["model"] = Listed
    simulate(config)
    assert groups
    assert len({str(each.module.weight.tolist()) for each in MADE}) == CLIENTS


class CountingById(Algorithm):
    def train(self, local, state):
        count(BY_OBJECT, id(local.model))
        return super().train(local, state)


def test_an_algorithm_sees_a_model_for_each_client(groups):
    config = configuration(algorithm=f"{HERE}.CountingById")
    config["roles"]["client.*"]["trainer"]["options"] = {"algorithms": [f"{HERE}.CountingById"]}
    simulate(config)
    assert groups
    assert list(BY_OBJECT.values()) == [3] * CLIENTS


def save_model(model, file):
    file.write(str(model.get_params()["weight"].tolist()).encode())


def save_data(data, file):
    file.write(str(data[0][0].tolist()).encode())


def files_of(folder: Path, element: str, **section):
    """Return the files that the clients write for an element. Some clients never train."""
    config = configuration()
    config["roles"]["server"]["coordinator"]["options"]["clients"] = 3
    config["roles"]["client.*"]["trainer"]["impl"][element] |= {
        "serializer": f"{HERE}.save_model" if element == "model" else f"{HERE}.save_data",
        "serializer_destination": str(folder / f"client$c[1-{CLIENTS}]"),
    }
    assert not simulate(config, **section).warnings
    return {file.name: file.read_text() for file in folder.iterdir()}


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("element", "section"),
    [("model", {}), ("dataset", {}), ("model", {"workers": 2}), ("model", {"idle_models_mb": 0})],
    ids=str,
)
@pytest.mark.system
def test_each_client_that_has_trained_writes_its_file(element, section, tmp_path):
    files = files_of(tmp_path / "usual", element, **section)
    assert files == files_of(tmp_path / "separate", element, separate_actors=True)
    assert 3 <= len(set(files.values())) == len(files) < CLIENTS


@pytest.mark.parametrize("element", ["model", "dataset"])
def test_the_destructor_gets_the_object_of_each_client(element):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["impl"][element]["destructor"] = keep
    assert "destructed at the end" in simulate(config).why_separate
    assert len(set(map(id, MADE))) == CLIENTS


def keep(value):
    MADE.append(value)


def note_initialised(_):
    MADE.append(None)


class Initialising(EpochTrainer):
    trains_in_groups = made_on_demand = True
    model = Element(object, default_initializer=note_initialised)


def test_a_declared_initializer_runs_for_each_client(groups):
    config = configuration()
    config["roles"]["client.*"]["trainer"]["class"] = Initialising
    assert simulate(config).why_separate == "client1/trainer (Initialising) is a custom trainer"
    assert not groups
    assert len(MADE) == CLIENTS


@pytest.mark.parametrize("is_registered", [False, True])
def test_an_earlier_compilation_does_not_stop_the_sharing_of_models(is_registered, groups):
    torch.compile(linear(), backend="eager")(torch.zeros(1, 4))  # torch now refers weakly to each new module
    simulate(with_client_model(module=weakly_registered if is_registered else linear))
    assert sharing_clients(groups[0]) == (0 if is_registered else CLIENTS)
