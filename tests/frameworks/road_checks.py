"""The cost of a run's preparation, for each kind of model. `test_frameworks.py` runs this file."""

from __future__ import annotations

from collections import Counter

import pytest
import torch
from sklearn.linear_model import SGDClassifier
from torch import nn

from roleml import federated
from roleml.federated import training
from tests import four_methods
from tests.frameworks import keras_models, lightning_models
from tests.frameworks.contract_checks import classes, numbers, one_hot

pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")

keras = keras_models.keras
COUNTS = Counter()


class Counted:
    """A base class that counts its instances, whether they are built or copied."""

    def __new__(cls, *_, **__):
        COUNTS["models"] += 1
        return super().__new__(cls)


class Module(Counted, nn.Sequential):
    def __init__(self, outputs=3, is_frozen=False):
        super().__init__(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Linear(8, outputs))
        self[0].requires_grad_(not is_frozen)


class LightningClassifier(Counted, lightning_models.Classifier):
    pass


class LightningRegressor(Counted, lightning_models.Regressor):
    pass


class FourMethods(Counted, four_methods.Linear):
    pass


class Dense(keras.layers.Dense):
    def build(self, shape):
        COUNTS["models"] += 1
        super().build(shape)


def keras_model(outputs=3):
    return keras.Sequential([keras.Input((4,)), Dense(outputs)])


def estimator():
    COUNTS["models"] += 1
    return SGDClassifier()


class Items(torch.utils.data.Dataset):
    def __init__(self, samples):
        self.x, self.y = samples(2000, 1)

    def __len__(self):
        return len(self.x)

    def __getitem__(self, index):
        COUNTS["items"] += 1
        return self.x[index], self.y[index]


class ActorsStart(BaseException):
    pass


@pytest.fixture
def prepare(monkeypatch):
    """Return a function that calls `train` up to the start of the actors."""

    def stop(*_, **__):
        raise ActorsStart

    def prepare(model, data, **options):
        COUNTS.clear()
        with pytest.raises(ActorsStart):
            federated.train(model, data, clients=2, batch_size=8, **options)

    monkeypatch.setattr(training, "run", stop)
    return prepare


KINDS = {
    "torch": (lambda: Module(), classes, {}),
    "torch, numbers": (lambda: Module(1), numbers, {}),
    "torch, frozen": (lambda: Module(1, is_frozen=True), numbers, {"seed": 3}),
    "torch, one-hot": (lambda: Module(), one_hot, {"loss": nn.CrossEntropyLoss()}),
    "torch, raw": (lambda: Module(), classes, {"raw": True}),
    "torch, both formats": (lambda: Module(5), numbers, {"loss": lambda outputs, _: outputs.square().mean()}),
    "lightning": (lambda: LightningClassifier(), classes, {}),
    "lightning, numbers": (lambda: LightningRegressor(), numbers, {"optimizer": "sgd"}),
    "keras": (keras_model, classes, {}),
    "keras, one-hot": (keras_model, one_hot, {"loss": "cross-entropy"}),
    "keras, numbers": (lambda: keras_model(1), numbers, {}),
}


@pytest.mark.each_value
@pytest.mark.parametrize("is_built", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_a_model_is_built_or_copied_at_most_twice_and_the_data_are_scanned_once(prepare, kind, is_built):
    build, samples, options = KINDS[kind]
    items = Items(samples)
    prepare(build() if is_built else build, items, **options)
    assert 1 <= COUNTS["models"] <= 2
    assert 0 < COUNTS["items"] < 1.25 * len(items)  # the trials read a few batches


@pytest.mark.parametrize(("model", "count"), [(estimator, 2), (FourMethods, 1)])
def test_other_models_are_built_at_most_twice(prepare, model, count):
    prepare(model, Items(classes))
    assert COUNTS["models"] == count
