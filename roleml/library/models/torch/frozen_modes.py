"""The frozen layers of a user's module that `train()` takes out of evaluation mode."""

from __future__ import annotations

from typing import NamedTuple

from torch import nn

from roleml.core.advisories import OptionalSearch
from roleml.library.declarations import names_in

_DROPOUT = (nn.Dropout, nn.Dropout1d, nn.Dropout2d, nn.Dropout3d, nn.AlphaDropout, nn.FeatureAlphaDropout)


class FrozenInEval(NamedTuple):
    """The names of frozen layers in evaluation mode that behave differently in training mode."""

    with_statistics: tuple[str, ...] = ()
    with_dropout: tuple[str, ...] = ()
    #: True if the whole module is in evaluation mode, like the result of a run
    is_whole_module: bool = False


def frozen_layers_in_eval(module: nn.Module) -> FrozenInEval:
    """Return the frozen layers that are in evaluation mode now, and would not be in a training."""
    with OptionalSearch("the modes of frozen layers"):
        return _find_frozen_layers(module)
    return FrozenInEval()


def _find_frozen_layers(module: nn.Module) -> FrozenInEval:
    layers = dict(module.named_modules())
    modes = {name: layer.training for name, layer in layers.items()}
    names = [
        name
        for name, layer in layers.items()
        if not layer.training and _depends_on_mode(layer) and _is_frozen_without_own_mode(name, layers)
    ]
    if not names:
        return FrozenInEval()
    if any(type(layer).train is not nn.Module.train or "train" in vars(layer) for layer in layers.values()):
        try:
            module.train()
            names = [name for name in names if layers[name].training]
            module.train(modes[""])  # a layer's own method may do more than to set the flag
        finally:
            for name, layer in layers.items():
                layer.training = modes[name]
    with_dropout = tuple(name for name in names if isinstance(layers[name], _DROPOUT))
    with_statistics = tuple(name for name in names if name not in with_dropout)
    return FrozenInEval(with_statistics, with_dropout, is_whole_module=not modes[""])


def calls_eval(function: object) -> bool:
    """Return True if the code of a function mentions `eval`, so that it may choose the modes itself."""
    code = getattr(getattr(function, "func", function), "__code__", None)
    return code is not None and "eval" in names_in(code)


def _depends_on_mode(layer: nn.Module) -> bool:
    if isinstance(layer, _DROPOUT):
        return layer.p > 0
    return bool(getattr(layer, "track_running_stats", False))


def _is_frozen_without_own_mode(name: str, layers: dict[str, nn.Module]) -> bool:
    """Return True if a layer is frozen, and no `forward` around it calls `eval`.

    A layer without parameters is frozen if the smallest block with parameters around it is.
    """
    path = name.split(".")
    blocks = [layers[".".join(path[:depth])] for depth in range(len(path), -1, -1)]
    if any(calls_eval(getattr(block, "forward", None)) for block in blocks):  # a scripted list has none
        return False
    owner = next((block for block in blocks if next(block.parameters(), None) is not None), None)
    return owner is not None and not any(weight.requires_grad for weight in owner.parameters())
