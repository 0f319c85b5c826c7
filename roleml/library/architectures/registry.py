"""Architectures by name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.architectures.asynchronous import Async
from roleml.library.architectures.base import FEATURES, Architecture
from roleml.library.architectures.gossip import Gossip
from roleml.library.architectures.hierarchy import Hierarchy
from roleml.library.architectures.local import Local
from roleml.library.architectures.pooled import Pooled
from roleml.library.architectures.server import Server
from roleml.shared.importing import as_definition
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

ARCHITECTURES: dict[str, type[Architecture]] = {
    "server": Server,
    "hierarchy": Hierarchy,
    "async": Async,
    "gossip": Gossip,
    "local": Local,
    "pooled": Pooled,
}
"""The architectures that a run can select by name."""

OTHER_NAMES = {
    "fedbuff": "async",
    "fedasync": "async",
    "etree": "hierarchy",
    "decentralized": "gossip",
    "decentralised": "gossip",
    "centralized": "pooled",
    "centralised": "pooled",
}
"""The names that papers use for them, for the hints in errors."""


def make_architecture(spec: Any) -> Architecture:
    """Make the architecture that an option names.

    `spec` is a name in `ARCHITECTURES`, or an `Architecture`, its class or its dotted name. It can also be a
    mapping with a name or class as `type`, and the arguments of the constructor as `options`.

    Raises:
        TypeError, ValueError, ModuleNotFoundError, AttributeError: the architecture does not exist, or does
            not accept these options.
    """
    if isinstance(spec, Mapping):
        given = spec
    else:
        given = {"type": spec}
    name = given.get("type")
    options = given.get("options") or {}
    if name is None or given.keys() - {"type", "options"} or not isinstance(options, Mapping):
        raise TypeError(f"{spec!r} is not a name, or of the form {{type: gossip, options: {{graph: ring}}}}")
    if isinstance(name, str) and "." not in name and name.lower() not in ARCHITECTURES:
        hint = did_you_mean(OTHER_NAMES.get(name.lower(), name), ARCHITECTURES, list_all_up_to=10)
        raise ValueError(f"{name!r} is unknown{hint}")
    found = ARCHITECTURES.get(str(name).lower()) or (as_definition(name) if isinstance(name, str) else name)
    if isinstance(found, type) and issubclass(found, Architecture):
        _refuse_unknown_options(options, found)
        found = found(**options)
    elif options or not isinstance(found, Architecture):
        raise TypeError(f"{name} is not a subclass of roleml.library.architectures.Architecture")
    for feature in sorted({*found.supports, *found.reasons} - FEATURES.keys()):
        hint = did_you_mean(feature, FEATURES, list_all_up_to=20)
        raise ValueError(f"{type(found).__name__} names the unknown feature {feature!r}{hint}")
    return found


def _refuse_unknown_options(options: Mapping[str, Any], cls: type) -> None:
    """Raise TypeError for an option that the architecture's constructor does not take."""
    known = signature_of(cls).parameters
    if not any(each.kind is each.VAR_KEYWORD for each in known.values()):
        for name in sorted(map(str, options.keys() - known.keys())):
            if known:
                hint = did_you_mean(name, known, list_all_up_to=10)
            else:
                hint = "; it has no options"
            raise TypeError(f"{cls.__name__} has no option {name!r}{hint}")
