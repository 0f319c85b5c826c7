"""A user's Keras model, with batch normalisation, dropout, Adam and a layer that is not registered."""

from __future__ import annotations

import os
from typing import Any

os.environ.setdefault("KERAS_BACKEND", "torch")

import keras


class Doubling(keras.layers.Layer):
    def call(self, x: Any) -> Any:
        return 2 * x


def build(dropout_seed: int | None = 2, **settings: Any) -> Any:
    layers = keras.layers
    weights = keras.initializers.GlorotUniform(seed=1)
    hidden = [
        layers.Dense(8, use_bias=False, kernel_initializer=weights),
        layers.BatchNormalization(momentum=0.5),
    ]
    head = [
        layers.Dropout(0.1, seed=dropout_seed),
        Doubling(),
        layers.Dense(3, "softmax", kernel_initializer=weights),
    ]
    model = keras.Sequential([keras.Input((4,)), *hidden, *head])
    adam = keras.optimizers.Adam(keras.optimizers.schedules.ExponentialDecay(0.05, 10, 0.8))
    model.compile(**{"optimizer": adam, "loss": "sparse_categorical_crossentropy", **settings})
    return model


def numbered() -> Any:
    """Return a model with the name that Keras gives to a program's second one."""
    layer = keras.layers.Dense(3, kernel_initializer="zeros", name="dense_1")
    return keras.Sequential([keras.Input((4,)), layer], name="sequential_1")
