"""The keys beside `federated`, which change single parts of the complete configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.description import coordinating_actor
from roleml.library.conductor.helpers import match_actors, one_by_one
from roleml.shared.collections.nested import value_at

__all__ = ["changed"]

CLIENTS = "client.*"
#: the keys of an element that say how its object is made
_MAKERS = frozenset({"class", "constructor", "impl"})


def changed(template: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return a template with the user's changes.

    Mappings are merged, null removes a key, and `profiles` are added. An element with another class loses its
    arguments. If the clients get another dataset, the validation and test parts of the former one are left
    out. A pattern that selects some of the clients changes only these.
    """
    rest, roles = dict(changes), changes.get("roles")
    if isinstance(rest.get("profiles"), list):
        rest["profiles"] = [*template["profiles"], *rest["profiles"]]
    if not isinstance(roles, Mapping):  # the check of the template reports other values
        return dict(_merged(template, {key: value for key, value in rest.items() if value is not None}))
    if _is_new(value_at(roles, CLIENTS, "trainer", "impl", "dataset")):
        server = {"coordinator": {"impl": {"dataset": None, "dataset_validation": None}}}
        clients = {"trainer": {"impl": {"dataset_test": None, "dataset_validation": None}}}
        template = _merged(
            template, {"roles": {coordinating_actor(template["roles"]): server, CLIENTS: clients}}
        )
    names = [each["name"] for each in one_by_one(template["profiles"][:1])]
    some = {
        key: each for key, each in roles.items() if key != CLIENTS and value_at(each, "trainer") is not None
    }
    some = {key: each for key, each in some.items() if match_actors(names, key)}
    rest["roles"] = {key: each for key, each in roles.items() if key not in some}
    result = dict(_merged(template, rest))
    for pattern, change in some.items():
        for name in match_actors(names, pattern):
            usual = _of_client(result["roles"][CLIENTS], f"$c[0-{len(names) - 1}]", names.index(name))
            result["roles"][name] = _merged(result["roles"].get(name, usual), change, ("roles", name))
    return result


def _merged(old: Any, new: Any, path: tuple[str, ...] = ()) -> Any:
    is_role, is_element = len(path) == 3 and path[0] == "roles", path[-2:-1] == ("impl",)
    if is_role and isinstance(new, str) and isinstance(old, Mapping):
        new = {"class": new}
    if (is_role or is_element) and isinstance(old, str):
        old = {"class": old}
    if not isinstance(old, Mapping) or not isinstance(new, Mapping):
        return new
    result = dict(old)
    if is_element and any(new[key] != old.get(key) for key in _MAKERS & new.keys()):
        result = {key: value for key, value in old.items() if key not in {*_MAKERS, "constructor_args"}}
    for given, value in new.items():
        key = next(
            (each for each in result if str(each).replace("-", "_") == str(given).replace("-", "_")), given
        )
        if value is None:
            result.pop(key, None)
        else:
            result[key] = _merged(result.get(key), value, (*path, key))
    return result


def _of_client(value: Any, template: str, number: int) -> Any:
    if isinstance(value, Mapping):
        return {key: _of_client(each, template, number) for key, each in value.items()}
    return number if value == template else value


def _is_new(element: Any) -> bool:
    return isinstance(element, str) or (isinstance(element, Mapping) and not _MAKERS.isdisjoint(element))
