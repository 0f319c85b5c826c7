"""Each model of the library learns real digits with its default options."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
import pytest
import torch
from sklearn.linear_model import SGDClassifier

from roleml.library import models
from roleml.library.data.builtin.digits import DigitsDataset, MNIST5kDataset
from roleml.library.frameworks.hugging_face.model import PretrainedModel
from roleml.library.frameworks.keras.model import KerasModel
from roleml.library.frameworks.lightning.model import LightningModel
from roleml.library.models import bases
from roleml.library.models.zoo.vgg import VGGModel


class Goal(NamedTuple):
    """Images for a model, and the accuracy that it must reach with images that it has not seen."""

    dataset: type[DigitsDataset]
    shape: tuple[int, ...]
    batches: int
    batch_size: int
    accuracy: float
    #: the digits, from 0
    classes: int = 10
    #: the options without a default
    required: Mapping[str, Any] = MappingProxyType({})


GOALS = {
    "MLPClassifierModel": Goal(DigitsDataset, (64,), 300, 16, 0.9),
    "LeNet5Model": Goal(MNIST5kDataset, (1, 28, 28), 200, 32, 0.75),
    "LeNet5RGBModel": Goal(MNIST5kDataset, (3, 32, 32), 300, 32, 0.6),
    "VGGLiteModel": Goal(DigitsDataset, (1, 32, 32), 12, 16, 0.8, classes=2),
    "EstimatorModel": Goal(
        DigitsDataset,
        (64,),
        300,
        16,
        0.85,
        required={"estimator": SGDClassifier, "features": 64, "outputs": 10},
    ),
    "ModuleModel": Goal(
        DigitsDataset,
        (64,),
        300,
        16,
        0.85,
        required={"module": lambda: torch.nn.Linear(64, 10), "shape": (64,), "outputs": 10},
    ),
}


def all_models() -> Iterator[type[Any]]:
    """Return the models in all modules of the library, except templates without a network."""
    for module in pkgutil.walk_packages(models.__path__, f"{models.__name__}."):
        for cls in vars(importlib.import_module(module.name)).values():
            if not inspect.isclass(cls) or cls.__module__ != module.name or inspect.isabstract(cls):
                continue
            if not getattr(cls, "_is_protocol", False) and issubclass(cls, bases.TrainableModel):
                yield cls


def scaled(x: Any, shape: tuple[int, ...]) -> Any:
    """Scale images up to a shape, and repeat them for each channel."""
    if len(shape) == 1:
        return x.reshape(len(x), -1)
    larger = torch.nn.functional.interpolate(torch.as_tensor(x), size=shape[1:], mode="bilinear")
    return larger.repeat(1, shape[0], 1, 1)


def images(goal: Goal, part: Any) -> tuple[Any, Any]:
    digits = goal.dataset(part=part, as_images=True)
    chosen = digits.y < goal.classes
    return digits.x[chosen], digits.y[chosen]


# Pretrained models read texts. They learn in tests/examples/test_lora.py.
# Models of Keras and Lightning bring their own settings. They learn in tests/frameworks.
@pytest.mark.parametrize(
    "cls",
    [each for each in all_models() if each not in (VGGModel, PretrainedModel, KerasModel, LightningModel)],
    ids=lambda cls: cls.__name__,
)
def test_a_model_learns_with_its_defaults(cls: type[Any]) -> None:
    assert cls.__name__ in GOALS, "add a row for this model"
    goal = GOALS[cls.__name__]
    model, (x, y), order = cls(seed=0, **goal.required), images(goal, "train"), np.random.default_rng(0)
    for _ in range(goal.batches):
        batch = order.integers(len(y), size=goal.batch_size)
        model.train([(scaled(x[batch], goal.shape), y[batch])])
    x, y = images(goal, "test")
    assert model.test([(scaled(x, goal.shape), y)])["accuracy"] > goal.accuracy


@pytest.mark.long
@pytest.mark.slow
def test_the_large_vgg_begins_to_learn_with_its_defaults() -> None:
    """It has 130 million parameters, so a few steps with two images have to do."""
    digits = DigitsDataset(as_images=True)
    two = [int(np.flatnonzero(digits.y == label)[0]) for label in (0, 1)]
    data = [(scaled(digits.x[two], (1, 224, 224)), digits.y[two])]
    model = VGGModel(seed=0)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)  # for dropout
        for _ in range(4):
            model.train(data)
    result = model.test(data)
    assert result["accuracy"] == 1
    assert result["loss"] < 0.6
