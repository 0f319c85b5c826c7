"""The weights that come with a submitted run, and the rebuilding of objects around them.

Weights travel as data: `.npz`, safetensors, JSON, or arrays in RoleML's codec. A configuration names them
by their checksum and never by a path, so an unsigned run cannot load a site's own files as weights.
"""

from __future__ import annotations

import copy
import os
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.messaging.codec import Body, Codec
from roleml.shared.importing import as_definition
from roleml.shared.paths import is_dir

#: the environment variable with the folder of the weights, which a script's process inherits
WEIGHTS_FOLDER = "ROLEML_SENT_WEIGHTS"
#: a checksum with a suffix, or a file in a folder that is named by a checksum; never a module or a pickle
WEIGHTS_NAME = re.compile(r"[0-9a-f]{32}((/\w[\w.-]*)?\.(npz|safetensors|arrays|json|txt|model))?")


def provide_weights(weights: Mapping[str, bytes], folder: Path) -> None:
    """Write the weights of a submission into a folder, where the models of this process then find them."""
    if not weights:
        return
    os.environ[WEIGHTS_FOLDER] = str(folder.absolute())
    for name, content in weights.items():
        file = path_of_sent(name)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)


def sent_pretrained_folder() -> Path | None:
    """Return the folder of the pretrained model that came with this process's run, if there is just one."""
    root = os.environ.get(WEIGHTS_FOLDER)
    folders = [each for each in Path(root).iterdir() if is_dir(each)] if root else []
    return folders[0] if len(folders) == 1 else None


def path_of_sent(name: str) -> Path:
    """Return the path of sent weights on this machine. Raise ValueError if `name` cannot be one of them."""
    if not os.environ.get(WEIGHTS_FOLDER) or not WEIGHTS_NAME.fullmatch(name):
        raise ValueError("the model needs weights that have not come with a submitted run; use 'start_from'")
    return Path(os.environ[WEIGHTS_FOLDER], name)


class WithSentWeights:
    """The constructor of a model that begins with the weights of its submission.

    Args:
        model: the model's class, or its dotted name.
        weights: the name of the sent file from `start_from`.
        pretrained: the name of the sent folder of a pretrained model. It replaces the argument `name`.
    """

    def __init__(self, model: Any, weights: str | None = None, pretrained: str | None = None) -> None:
        self._model = model
        self._weights = weights
        self._pretrained = pretrained

    def __call__(self, **arguments: Any) -> Any:
        """Construct the model with these arguments, and load the weights into it."""
        from roleml.library.models.files import load_params  # needs NumPy

        if self._pretrained is not None:
            arguments["name"] = str(path_of_sent(self._pretrained))
        model = as_definition(self._model)(**arguments)
        if self._weights is not None:
            load_params(model, path_of_sent(self._weights))
        return model


# The source that `roleml.hub.at_user.object_source` writes calls the following functions at sites, which
# may have a later version. So their names and arguments must stay.


def sent_arrays(name: str) -> list[Any]:
    """Return the tensors and NumPy arrays in a sent file, each with its own writable memory."""
    arrays = Codec().decode(Body.from_frame(path_of_sent(name).read_bytes()))
    return [copy.deepcopy(array) for array in arrays]


def blank(cls: Any, *arguments: Any) -> Any:
    """Create an object without calling its constructor. A torch module gets its empty tables of layers."""
    instance = cls.__new__(cls, *arguments)
    torch_nn = sys.modules.get("torch.nn")
    if torch_nn is not None and isinstance(instance, torch_nn.Module):
        torch_nn.Module.__init__(instance)
    return instance


def set_state(instance: Any, state: Any) -> None:
    """Give a blank object its attributes, as `copy.copy` does."""
    if hasattr(type(instance), "__setstate__"):
        instance.__setstate__(state)
        return
    slots = {}
    if isinstance(state, tuple):
        state, slots = state
    if state:
        vars(instance).update(state)
    for name, value in slots.items():
        setattr(instance, name, value)
