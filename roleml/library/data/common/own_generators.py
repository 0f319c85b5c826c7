"""The random generators that a dataset and its transforms keep for themselves.

Each new worker gets a copy of them, and would draw the same numbers as the worker before it.
"""

from __future__ import annotations

import inspect
import pickle
import random
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

from roleml.shared.collections.frozen import DICT_TYPES
from roleml.shared.lazy_imports import import_modules_of

Seeder = Callable[[int], object]

#: the methods with which the transforms of MONAI and Albumentations seed their own generators
_SEEDING_METHODS = ("set_random_seed", "set_random_state")
#: the longest chain of attributes and entries from a dataset to a generator
_SEARCH_DEPTH = 8
#: a longer list or dict has samples, and is not searched
_MOST_ENTRIES = 256


def seeding_methods(dataset: Any) -> list[Seeder]:
    """Return the methods that seed the generators of a dataset's transforms, also within a `Subset`."""
    attributes = getattr(dataset, "__dict__", {})
    methods = []
    for owner in (dataset, *attributes.values()):
        methods += [getattr(owner, name) for name in _SEEDING_METHODS if hasattr(type(owner), name)][:1]
    inner = attributes.get("datasets")
    if not isinstance(inner, list):
        inner = [attributes["dataset"]] if "dataset" in attributes else []
    return methods + [method for each in inner for method in seeding_methods(each)]


def generator_seeders(datasets: Sequence[Any]) -> list[Seeder]:
    """Return a function for each generator of Python, NumPy or torch that these datasets refer to.

    Generators in the same state get the same seed, since one may move an image, and the other its mask.
    """
    seeders: list[Seeder] = []
    numbers: dict[bytes, int] = {}
    # the global generators have their seeds already
    torch_generator = getattr(sys.modules.get("torch"), "default_generator", None)
    known = [torch_generator, *(getattr(each.random, "__self__", None) for each in (random, np.random))]
    visited = {id(each): each for each in known}
    level = list(datasets)
    for _ in range(_SEARCH_DEPTH):
        unvisited = {id(each): each for each in level if id(each) not in visited}
        visited |= unvisited
        level = []
        for value in unvisited.values():
            state = _generator_state(value)
            if state is None:
                level += _referents(value)
            else:
                number = numbers.setdefault(pickle.dumps(state), len(numbers))
                seeders.append(partial(_seed_generator, value, number))
    return seeders


def _referents(value: Any) -> Iterable[Any]:
    """Return the entries or attributes of a value, or the outer variables that a function uses."""
    if type(value) in (list, tuple, *DICT_TYPES):
        entries = value.values() if type(value) in DICT_TYPES else value
        return list(entries) if len(value) <= _MOST_ENTRIES else ()
    if isinstance(value, str | int | float | type | ModuleType):
        return ()
    if isinstance(value, MethodType):
        return value.__self__, value.__func__
    if isinstance(value, partial):
        return value.func, value.args, value.keywords
    if isinstance(value, FunctionType):
        import_modules_of(value)
        try:
            variables = inspect.getclosurevars(value)
        except ValueError:  # an outer variable has no value yet
            return ()
        named = {**variables.globals, **variables.nonlocals}
        return [named[name] for name in sorted(named)]
    methods = [vars(type(value)).get(name) for name in ("__getitem__", "__call__", "forward")]
    return [*getattr(value, "__dict__", {}).values(), *methods]


def _generator_state(value: Any) -> Any:
    """Return the state of a random generator, or None for any other value."""
    if isinstance(value, np.random.Generator):
        return value.bit_generator.state
    if isinstance(value, np.random.RandomState):
        return value.get_state(legacy=False)
    if type(value) is random.Random:
        return value.getstate()
    if type(value) is getattr(sys.modules.get("torch"), "Generator", None):
        return value.get_state().tolist()
    return None


def _seed_generator(generator: Any, number: int, seed: int) -> None:
    """Seed a generator in place. Its `number` sets it apart from the others that get this seed."""
    seed = random.Random(f"{seed} {number}").getrandbits(32)
    if isinstance(generator, np.random.Generator):
        generator.bit_generator.state = type(generator.bit_generator)(seed).state
    elif isinstance(generator, np.random.RandomState):
        algorithm = getattr(np.random, generator.get_state(legacy=False)["bit_generator"])
        generator.set_state(algorithm(seed).state)
    elif isinstance(generator, random.Random):
        generator.seed(seed)
    else:
        generator.manual_seed(seed)
