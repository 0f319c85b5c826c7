"""Classification of the entries of torch state dicts as trained weights, statistics or other values."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from torch import Tensor, nn

from roleml.library.models.bases import Kind
from roleml.library.models.torch.memory import is_extra

BATCH_NORM = (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.SyncBatchNorm)


class Origin(NamedTuple):
    """An entry in the state dict of one of a model's modules."""

    #: the attribute of the model that has the module
    owner: str
    name: str
    shape: tuple[int, ...]
    #: never `tied`: a second name has the kind of the first one
    kind: Kind
    #: True if it belongs to batch normalisation
    normalises: bool


def module_kinds(module: nn.Module) -> dict[str, Kind]:
    """Map each name in `module.state_dict()` to "trained", "statistics", "other" or "tied".

    `ParametersDescribed` defines these categories.
    """
    seen: set[int] = set()
    kinds: dict[str, Kind] = {}
    for name, value in module.state_dict(keep_vars=True).items():
        if id(value) in seen and not is_extra(name):
            kinds[name] = "tied"
        else:
            kinds[name] = _classify_entry(name, value)
        seen.add(id(value))
    return kinds


def modules_of(model: Any) -> dict[str, nn.Module]:
    """Return the torch modules in a model's attributes, also within lists and dicts, by attribute name.

    A model that is a module itself gives `{"": model}`.
    """
    if isinstance(model, nn.Module):
        return {"": model}
    modules = {}
    for name, value in getattr(model, "__dict__", {}).items():
        if isinstance(value, nn.Module):
            modules[name] = value
        elif isinstance(value, dict | list | tuple):
            if isinstance(value, dict):
                items = value
            else:
                items = dict(enumerate(value))
            modules |= {f"{name}.{key}": item for key, item in items.items() if isinstance(item, nn.Module)}
    return modules


def origins(model: Any, params: Mapping[Any, Any]) -> dict[Any, Origin]:
    """Match each name in a model's `params` with an entry in the state dict of one of its torch modules.

    The match tells whether the parameter is trained. Names without a match are left out.

    Names may have a prefix, and other separators than dots. Numbered parameters are those of a module that
    has the same shapes in the same order. If several modules fit, such as a network and a frozen copy of it,
    the prefix decides. Otherwise, it is the one that is trained.
    """
    modules = [list(_describe_state_dict(owner, module)) for owner, module in modules_of(model).items()]
    by_words: dict[tuple[str, ...], list[Origin]] = {}
    for entries in modules:
        for entry in entries:
            by_words.setdefault(_split_name(entry.name), []).append(entry)
    matched = {}
    for name in params:
        origin = _match_by_suffix(_split_name(name), by_words)
        if origin is not None:
            matched[name] = origin
    shapes = [_shape(value) for value in params.values()]
    same_shapes = [entries for entries in modules if [entry.shape for entry in entries] == shapes]
    if matched or not same_shapes:
        return matched
    trained = max(same_shapes, key=lambda entries: sum(entry.kind == "trained" for entry in entries))
    return dict(zip(params, trained, strict=True))


def _match_by_suffix(words: tuple[str, ...], known: Mapping[tuple[str, ...], list[Origin]]) -> Origin | None:
    """Return the state dict entry whose name is the longest suffix of a parameter's name, or None.

    Args:
        words: the parameter's name in words, such as `("net", "fc", "weight")`.
        known: the entries of all modules of the model, by the words of their names.
    """
    start = next((i for i in range(len(words)) if words[i:] in known), None)
    if start is None:
        return None
    prefix = set(words[:start])
    return max(
        known[words[start:]],
        key=lambda entry: (len(prefix.intersection(_split_name(entry.owner))), entry.kind == "trained"),
    )


def _describe_state_dict(owner: str, module: nn.Module) -> Iterator[Origin]:
    """Yield the name, shape and category of each entry in a module's state dict.

    `owner` is the name of the model's attribute that holds the module.
    """
    norms = {
        path
        for path, layer in module.named_modules(remove_duplicate=False)
        # variants of batch normalisation have its attributes, but no public base class
        if isinstance(layer, BATCH_NORM) or getattr(layer, "running_mean", None) is not None
    }
    for name, value in module.state_dict(keep_vars=True).items():
        yield Origin(
            owner, name, _shape(value), _classify_entry(name, value), name.rpartition(".")[0] in norms
        )


def _classify_entry(name: str, value: Any) -> Kind:
    """Classify a state dict entry: "trained" (trainable), "statistics" (float buffer) or "other"."""
    if is_extra(name) or not isinstance(value, Tensor):
        return "other"
    if isinstance(value, nn.Parameter):
        if value.requires_grad:
            return "trained"
        return "other"
    if value.is_floating_point():
        return "statistics"
    return "other"


def _shape(value: Any) -> tuple[int, ...]:
    """Return a tensor's shape, or `()` for an uninitialised lazy parameter or a value without a shape."""
    if nn.parameter.is_lazy(value):
        return ()
    return tuple(getattr(value, "shape", ()))


def _split_name(name: Any) -> tuple[str, ...]:
    """Split a name at dots, underscores and other separators: "fc_1.bias" gives `("fc", "1", "bias")`."""
    return tuple(re.findall(r"[^\W_]+", str(name)))
