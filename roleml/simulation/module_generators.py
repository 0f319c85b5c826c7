"""The search for random generators that modules have created, as in `rng = np.random.default_rng()`.

A new interpreter imports such a module again, and so gets a generator of its own. Forked workers would
inherit one state, and all draw the same noise. A seeded generator looks the same, so it counts too.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from roleml.shared.module_files import is_user_file
from roleml.shared.referents import referents_of

#: No training draws from a generator in a variable of these packages, except for the global generators.
_HARMLESS_PACKAGES = sys.stdlib_module_names | {
    "numpy",
    "pandas",
    "roleml",
    "scipy",
    "sklearn",
    "sympy",
    "torch",
}
#: The search follows chains of up to this many references from a variable of the user's modules.
MOST_REFERENCES = 8
#: It follows only so many references of one object, since a module may hold a whole dataset.
MOST_ITEMS = 200


def find_module_generator() -> str | None:
    """Return the name of a variable that holds a random generator, such as "noise.rng", or None.

    In the user's modules, the search includes the contents of objects, classes and functions. In installed
    packages, it covers only the variables themselves.
    """
    generator_types = _generator_types()
    seen = {id(generator): generator for generator in _global_generators()}
    for module_name, variables in _namespaces_to_search():
        depth = MOST_REFERENCES if is_user_file(variables.get("__file__")) else 0
        for name, value in variables.items():
            if name.startswith("__") and name.endswith("__"):
                continue
            for kind in map(type, _unseen_contents(value, module_name, depth, seen)):
                if issubclass(kind, generator_types) and not issubclass(kind, random.SystemRandom):
                    return f"{module_name}.{name}"
    return None


def _namespaces_to_search() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the names and variables of the imported modules, without the main script and harmless packages.

    No worker imports the main script. Even a new interpreter gets copies of its generators.
    """
    for name, module in sys.modules.copy().items():
        if name.partition(".")[0] in _HARMLESS_PACKAGES or module is sys.modules.get("__main__"):
            continue
        if issubclass(type(module), ModuleType):
            # a lazy module would import itself in `vars`
            yield name, ModuleType.__getattribute__(module, "__dict__").copy()


def _unseen_contents(value: Any, module_name: str, depth: int, seen: dict[int, Any]) -> Iterator[Any]:
    """Yield a module's value and its contents, down to a depth. `seen` has the searched objects by id."""
    level = [value]
    for _ in range(depth):
        next_level = []
        for holder in level:
            if id(holder) in seen:
                continue
            yield holder
            if not issubclass(type(holder), type):
                next_level += referents_of(holder)[:MOST_ITEMS]
                seen[id(holder)] = holder
            elif vars(holder).get("__module__") == module_name:
                next_level += vars(holder).values()
                seen[id(holder)] = holder
        level = next_level
    yield from (item for item in level if id(item) not in seen)


def _generator_types() -> tuple[type, ...]:
    """Return the classes of Python's generators, and those of NumPy and torch if they are imported."""
    types: list[type] = [random.Random]
    numpy_random = sys.modules.get("numpy.random")
    if numpy_random is not None:
        types += [
            numpy_random.Generator,
            numpy_random.RandomState,
            numpy_random.BitGenerator,
            numpy_random.SeedSequence,
        ]
    torch = sys.modules.get("torch")
    if torch is not None:
        types.append(torch.Generator)
    return tuple(types)


def _global_generators() -> Iterator[object]:
    """Yield the generators behind functions such as `random.random`, which each forked child seeds anew."""
    for name in ("random", "numpy.random"):
        module = sys.modules.get(name)
        if module is not None:
            yield getattr(module.random, "__self__", None)
    torch = sys.modules.get("torch")
    if torch is not None:
        yield torch.default_generator
