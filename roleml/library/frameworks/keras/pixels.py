"""The warnings for a Keras model that may expect pixels in another range than it gets."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from roleml.core.advisories import advisory
from roleml.library.data.data import Data
from roleml.library.frameworks.keras.model import layers_of
from roleml.library.frameworks.trial import Trial


@advisory("the range of the pixels")
def keras_pixel_warnings(trial: Trial, data: Data | None, model: Any) -> Iterator[str]:
    """Yield a warning if a Keras model gets pixels from 0 to 1, and may expect them from 0 to 255."""
    if data is None:
        has_pixels = len(trial.schema.shape) == 3
        choice = trial.reading.get("scale_pixels")
    else:
        has_pixels = data.source.has_pixels or bool(data.source.files)
        choice = data.options.scale_pixels
    if data is not None and _rescales_again(data, model):
        remedy = "write 'scale_pixels: false'" if has_pixels else "pass arrays of floats from 0 to 255"
        yield (
            "the samples are scaled already, and the model's layer Rescaling shrinks them again; remove "
            f"that layer, or {remedy}, without 'normalize'"
        )
    elif has_pixels and choice is None:
        yield (
            "RoleML divides pixels by 255, and Keras does not; if the model scales them itself, as with "
            "preprocess_input, write 'scale_pixels: false'. Otherwise, write 'scale_pixels: true'"
        )


def _rescales_again(data: Data, model: Any) -> bool:
    """Return True if a layer `Rescaling` shrinks samples that are from 0 to 1, or standardised."""
    scales = [layer.scale for layer in layers_of(model, "Rescaling")]
    if not any(isinstance(scale, float) and scale < 0.01 for scale in scales):
        return False
    samples = data.sample(data.options.batch_size)[0]
    return bool(samples.max() <= 1 or data.schema.mean)
