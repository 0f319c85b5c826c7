"""The file with the parameters of a run's model. Only the format safetensors needs torch."""

from __future__ import annotations

import os
import zipfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.models.arrays import as_array, as_like, is_numeric, named
from roleml.library.models.frozen import first_frozen_values
from roleml.library.models.parameters import params_to_read
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects
from roleml.shared.paths import is_file


def model_file(place: str | os.PathLike[str]) -> Path:
    """Return the file of saved weights: `place` itself, or the model file in the run folder `place`.

    Raises FileNotFoundError if there is no such file.
    """
    for file in (Path(place), Path(place, "model.safetensors"), Path(place, "model.npz")):
        if is_file(file):
            return file
    raise FileNotFoundError(f"there is no saved model in {place}; name the folder of a run")


def load_params(model: Any, file: str | os.PathLike[str], *, complete: bool = False) -> None:
    """Load the weights in an `.npz` or safetensors file into a model.

    Parameters that the file lacks keep their values. With `complete`, a missing numeric one is an error.

    Raises:
        ValueError: the parameters belong to another model.
    """
    if Path(file).suffix == ".json" and hasattr(model, "load_file"):  # boosted trees
        model.load_file(file)
        return
    set_saved_params(model, read_params(file), str(file), complete=complete)


def read_params(file: str | os.PathLike[str]) -> dict[str, Any]:
    """Return the weights in an `.npz` or safetensors file, by name. Raises ValueError if it is damaged."""
    if Path(file).suffix == ".npz":
        try:
            with open(file, "rb") as stream, np.load(stream) as arrays:
                return dict(arrays)
        except (zipfile.BadZipFile, EOFError) as error:
            raise ValueError(f"{file} is damaged: {error}") from error
    from safetensors import SafetensorError
    from safetensors.torch import load_file

    try:
        return load_file(file)
    except SafetensorError as error:
        raise ValueError(f"{file} is damaged, or is not a safetensors file: {error}") from error


def set_saved_params(model: Any, saved: dict[str, Any], origin: str, *, complete: bool = False) -> None:
    """Give a model the arrays of a file, as `load_params` does. `origin` names them in errors."""
    if hasattr(model, "upgraded_params"):  # an earlier version of the model may have had other parameters
        saved = model.upgraded_params(saved)
    params = params_to_read(model)
    if isinstance(params, Mapping | list | tuple):
        expected = named(params)
    else:
        expected = {"params": params}
    if complete:
        for name in expected:
            if name not in saved and is_numeric(expected[name]):
                raise ValueError(f"{origin} belongs to a different model: it has no {name!r}")
    expected = {**first_frozen_values(model), **expected}  # the run may have changed frozen weights
    if expected:
        for name, value in saved.items():
            if name not in expected or np.shape(expected[name]) != np.shape(value):
                raise ValueError(
                    f"{origin} belongs to a different model: this one has no {name!r} of shape "
                    f"{tuple(value.shape)}"
                )
            saved[name] = as_like(as_array(value), expected[name])
    if isinstance(params, Mapping):
        model.set_params({**params, **saved})
    elif isinstance(params, list | tuple):
        model.set_params(list(saved.values()))
    else:
        model.set_params(saved["params"])


def restoring(model: Any, file: str | None = None, *, objects: bool = False) -> Callable[..., Any]:
    """Return a function that constructs a model, and then loads the weights in `file`, if one is given.

    Args:
        model: the model's class or factory function, or its dotted name.
        objects: replace each `Named` argument (a string that stands for a Python object) with its object.
    """

    def construct(**arguments: Any) -> Any:
        """Construct the model with `arguments`, and load the saved weights if a file was given."""
        constructor = as_definition(model)
        if objects:
            arguments = with_objects(arguments)
        instance = constructor(**arguments)
        if file is not None:
            load_params(instance, file)
        return instance

    return construct
