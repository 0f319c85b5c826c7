"""The file with the parameters of a run's model. Only the format safetensors needs torch."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.models.arrays import as_array, as_like, is_numeric, named
from roleml.library.models.frozen import first_frozen_values
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

__all__ = ["load_params", "model_file", "restoring"]


def model_file(place: str | os.PathLike[str]) -> Path:
    """Return a file, or the model in the folder of a run. Raises FileNotFoundError if there is none."""
    for file in (Path(place), Path(place, "model.safetensors"), Path(place, "model.npz")):
        if file.is_file():
            return file
    raise FileNotFoundError(f"there is no saved model in {place}; name the folder of a run")


def load_params(model: Any, file: str | os.PathLike[str], *, complete: bool = False) -> None:
    """Load saved parameters into a model. With `complete`, the file must have all of its numbers.

    Raises:
        ValueError: the parameters belong to another model.
    """
    if Path(file).suffix == ".npz":
        with np.load(file) as arrays:
            saved = dict(arrays)
    else:
        from safetensors.torch import load_file

        saved = load_file(file)
    if hasattr(model, "upgraded_params"):  # an earlier version of the model may have had other parameters
        saved = model.upgraded_params(saved)
    params = model.get_params()
    own = named(params) if isinstance(params, Mapping | list | tuple) else {"params": params}
    if complete and (lacking := [name for name in own if name not in saved and is_numeric(own[name])]):
        raise ValueError(f"{file} is of another model: it has no {lacking[0]!r}")
    own = {**first_frozen_values(model), **own}  # the run may have changed frozen weights
    for name, value in saved.items() if own else ():
        if name not in own or np.shape(own[name]) != np.shape(value):
            raise ValueError(
                f"{file} is of another model: this one has no {name!r} of shape {tuple(value.shape)}"
            )
        saved[name] = as_like(as_array(value), own[name])
    if isinstance(params, Mapping):
        model.set_params({**params, **saved})
    else:
        model.set_params(list(saved.values()) if isinstance(params, list | tuple) else saved["params"])


def restoring(model: Any, file: str | None = None, *, objects: bool = False) -> Callable[..., Any]:
    """Return a constructor of a model that begins with the parameters in a file, if there is one.

    With `objects`, the model gets the object of each `Named` among its arguments.
    """

    def construct(**arguments: Any) -> Any:
        made = as_definition(model)(**(with_objects(arguments) if objects else arguments))
        if file is not None:
            load_params(made, file)
        return made

    return construct
