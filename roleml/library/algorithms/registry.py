"""Algorithms by name, and warnings about usual mistakes in an algorithm of one's own."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once
from roleml.library.algorithms.base import Algorithm
from roleml.library.algorithms.ditto import Ditto, only_inherits_declaration
from roleml.library.algorithms.fedbn import FEDPER_ADVICE, FedBN
from roleml.library.algorithms.fednova import FedNova
from roleml.library.algorithms.fedprox import FedProx
from roleml.library.algorithms.scaffold import Scaffold
from roleml.library.declarations import declared, names_in
from roleml.shared.importing import as_definition, load
from roleml.shared.signatures import functions_of
from roleml.shared.suggestions import nearest
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.algorithms")

ALGORITHMS: dict[str, type[Algorithm]] = {
    "fedavg": Algorithm,
    "fedprox": FedProx,
    "scaffold": Scaffold,
    "ditto": Ditto,
    "fedbn": FedBN,
    "fednova": FedNova,
}
"""The algorithms that configurations can select by name."""


def name_of(algorithm: type[Algorithm]) -> str:
    """Return the name in `ALGORITHMS`, or the dotted name if it is not listed there."""
    names = [name for name, each in ALGORITHMS.items() if each is algorithm]
    return names[0] if names else f"{algorithm.__module__}.{algorithm.__qualname__}"


def make_algorithm(spec: Any = None) -> Algorithm:
    """Make the algorithm that a configuration names.

    `spec` is a name in `ALGORITHMS` or the dotted name of a subclass of `Algorithm`. It can also be a mapping
    with such a name as `type`, and the arguments of the constructor as `options`. None is federated
    averaging.

    Raises:
        TypeError, ValueError, ModuleNotFoundError, AttributeError: the algorithm does not exist, or does not
            accept these options.
    """
    if (spec.get("type") if isinstance(spec, Mapping) else spec) == "fedper":
        raise ValueError(f"the algorithm 'fedper' is unknown; {FEDPER_ADVICE}")
    algorithm: Algorithm = load(spec or "fedavg", Algorithm, builtin_sources=ALGORITHMS)
    options = spec.get("options") if isinstance(spec, Mapping) else None
    algorithm.spec = {"type": name_of(type(algorithm)), "options": dict(options or {})}
    algorithm._initial_attributes = _attributes(algorithm)
    _warn_of_misspelt_methods(type(algorithm))
    _check_personalization(algorithm)
    return algorithm


def personalizes(algorithm: Algorithm) -> bool:
    """Return True if an algorithm's clients adapt the model before they test it."""
    return algorithm.personalizes_before_tests is True


def personalization_args(algorithm: Algorithm) -> dict[str, Any]:
    """Return the args with which a client's test, or its storing of a model, calls `personalize_copy`."""
    return {"personalize_with": algorithm.spec} if personalizes(algorithm) else {}


def has_personal_models(algorithm: Algorithm) -> bool:
    """Return True if an algorithm declares personal layers or a personal model."""
    return algorithm.partial is True or algorithm.has_personal_model is True or personalizes(algorithm)


def is_validated_by_clients(algorithm: Algorithm) -> bool:
    """Return True if the scores of the clients' personal models choose a run's round, not the server's."""
    if algorithm.partial is True or personalizes(algorithm):
        return True
    return algorithm.has_personal_model is True and not only_inherits_declaration(algorithm)


def may_set_personal(algorithm: Algorithm) -> bool:
    """Return True if an algorithm has its own `train`, and does not declare whether that sets `personal`."""
    return declared(algorithm, "has_personal_model") is None


def needs_fixed_clients(algorithm: Algorithm) -> str:
    """Return why an algorithm cannot work with the changing clients of an open run, or ""."""
    if isinstance(algorithm, Scaffold):
        return "resets its correction whenever a client leaves"
    if personalizes(algorithm):
        return "stores a personal model at each site, and most sites of a fleet are absent at the end"
    if has_personal_models(algorithm):
        return "gives each site a personal model, and most sites of a fleet would have none, or an old one"
    return ""


def has_own_travelling(spec: Any) -> bool:
    """Tell whether the algorithm of a `spec` may send other entries in each round, without making it."""
    named = (spec.get("type") if isinstance(spec, Mapping) else spec) or "fedavg"
    if isinstance(named, str) and named in ALGORITHMS:
        return False
    try:
        found = as_definition(named)
    except ImportError, AttributeError, ValueError:  # making the algorithm reports it
        return False
    method = getattr(type(found) if isinstance(found, Algorithm) else found, "travelling", None)
    return method not in (Algorithm.travelling, FedBN.travelling)


def server_state(algorithm: Algorithm) -> dict[str, Any]:
    """Return the algorithm's entries in a coordinator's checkpoint."""
    state: dict[str, Any] = {"algorithm": saved_state(algorithm)}
    if isinstance(algorithm, FedBN) and algorithm.local_covers_layers:
        state["local_covers_layers"] = True
    return state


def load_server_state(algorithm: Algorithm, checkpoint: Mapping[str, Any]) -> None:
    """Restore the entries that `server_state` has returned."""
    if "algorithm" in checkpoint:  # format 1 has no algorithms
        algorithm.load_state_dict(checkpoint["algorithm"])
    if isinstance(algorithm, FedBN):
        algorithm.local_covers_layers = checkpoint.get("local_covers_layers", False)


def saved_state(algorithm: Algorithm) -> dict[str, Any]:
    """Return the state for a checkpoint. Warn if the algorithm has changed attributes that it would lose."""
    if changed := unsaved_attributes(algorithm):
        warn_once(
            logger,
            f"checkpoints lose {', '.join(map(repr, changed))} of the algorithm {name_of(type(algorithm))}, "
            f"so a resumed run may have other results; write {' and '.join(_lacking(type(algorithm)))}",
        )
    return algorithm.state_dict()


def unsaved_attributes(algorithm: Algorithm) -> list[str]:
    """Return the attributes that have changed, if the algorithm has no methods to save and load them."""
    initial = algorithm._initial_attributes
    if initial is None or not _lacking(type(algorithm)):
        return []
    attributes = _attributes(algorithm)
    if algorithm.has_personal_model is True:  # the client saves it
        attributes.pop("personal", None)
    return [
        name
        for name, (value, length) in attributes.items()
        if name not in initial or initial[name][0] is not value or initial[name][1] != length
    ]


@OptionalSearch("the layers that the algorithm leaves out")
def warn_of_undeclared_layers(algorithm: Algorithm, names: Collection[str], travelling: Any) -> None:
    """Warn if `travelling` lacks some of a model's `names`, and the algorithm does not set `partial`."""
    if _is_set(algorithm, "partial") or not isinstance(travelling, Mapping):
        return
    left_out = [repr(name) for name in names if name not in travelling]
    if left_out:
        warn_once(
            logger,
            f"{type(algorithm).__qualname__}.travelling leaves out {some_of(left_out)}, so the run may test "
            "and return the server's untrained values. If these are personal layers, declare "
            "'partial = True'; if later rounds send them, declare 'partial = False'",
        )


def warn_of_unset_personal_model(algorithm: Algorithm) -> None:
    """Warn if an algorithm that declares a personal model has none after `train`."""
    if algorithm.personal is None:
        warn_once(
            logger,
            f"{type(algorithm).__qualname__} declares 'has_personal_model', but its 'train' has not set "
            "'self.personal'; until it does, the shared model stands in for a client's personal one",
        )


def _check_personalization(algorithm: Algorithm) -> None:
    """Raise TypeError for `personalizes_before_tests` without its method."""
    cls = type(algorithm)
    if personalizes(algorithm) and _inherits(cls, "personalize_copy"):
        raise TypeError(
            f"{cls.__qualname__} declares 'personalizes_before_tests'; give it the method "
            "'personalize_copy(self, local)'"
        )


def _is_set(algorithm: Algorithm, name: str) -> bool:
    """Return True if an algorithm or its subclass sets an attribute, even to the default."""
    owners = (algorithm, *type(algorithm).__mro__)
    return any(name in vars(owner) for owner in owners if owner is not Algorithm)


def _lacking(cls: type[Algorithm]) -> list[str]:
    return [name for name in ("state_dict", "load_state_dict") if _inherits(cls, name)]


def _attributes(algorithm: Algorithm) -> dict[str, tuple[Any, int | None]]:
    """Return the algorithm's own attributes. The length of a container shows that it was filled."""
    return {
        name: (value, len(value) if isinstance(value, Mapping | list | set | deque) else None)
        for name, value in vars(algorithm).items()
        if name not in ("spec", "_initial_attributes", "local_covers_layers", "entries", "clients")
    }


def _inherits(cls: type[Algorithm], method: str) -> bool:
    return getattr(cls, method) is getattr(Algorithm, method)


@OptionalSearch("the methods of the algorithm")
def _warn_of_misspelt_methods(cls: type[Algorithm]) -> None:
    """Warn of a method that nothing calls, and whose name is like that of a step which the class lacks."""
    added = {name for name in set(dir(cls)) - set(dir(Algorithm)) if name[0] != "_"}
    if not added:  # the search takes long, and each client makes its own algorithm
        return
    methods = functions_of(cls)
    steps = [name for name in methods if name[0] != "_" and name not in added and _inherits(cls, name)]
    used = {name for each in methods.values() for name in names_in(each.__code__)}
    for name in methods:
        if name in added and name not in used and (meant := nearest(name, steps)):
            warn_once(logger, f"nothing calls {cls.__qualname__}.{name}; did you mean {meant!r}?")
