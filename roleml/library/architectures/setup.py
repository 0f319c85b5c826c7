"""The facts from which an architecture builds a run: the clients, and the roles that train the model."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.library.conductor.clients import ClientNames
from roleml.library.frameworks.table import framework_of
from roleml.shared.importing import as_definition
from roleml.shared.named import UNSAVED, as_plain
from roleml.shared.signatures import signature_of

__all__ = ["ClientNames", "Setup"]

Config = dict[str, Any]


@dataclass(frozen=True, kw_only=True)
class Setup:
    """A training apart from its architecture."""

    clients: ClientNames
    seed: int
    uses: frozenset[str]
    """The `FEATURES` that the run uses."""
    options: Mapping[str, Any]
    """The options of a `Coordinator`, such as `rounds`, `epochs`, `algorithm`, `merger` and `updates`."""
    per_round: int | float | None
    """The number or the share of the clients that train in a round, if the run limits it."""
    elements: Mapping[str, Any]
    """The elements of the coordinator: the model that the run saves, and the data to test it."""
    client_role: Mapping[str, Any]
    """The trainer of each client, with its share of the data."""
    pooled_role: Mapping[str, Any] | None
    """A trainer with the data of all clients. None on real sites."""

    def trainer(
        self, *callers: str, role_class: type | str | None = None, model_args: Mapping[str, Any] | None = None
    ) -> Config:
        """Return the configuration of the clients' role `trainer`, with their model and data.

        Args:
            callers: the actors that may call the trainer.
            role_class: a subclass of `EpochTrainer` to use instead, such as one with further tasks.
            model_args: arguments of the model's class that replace those of the run, such as its width.

        Raises:
            ValueError: `role_class` would replace a trainer that runs a script, or adds noise for records.
        """
        role = {**self.client_role, "callers": callers[0] if len(callers) == 1 else list(callers)}
        if role_class is not None:
            if self.uses & {"records", "script"}:
                raise ValueError(
                    "its own trainer cannot replace the one that 'script' or 'of: records' needs"
                )
            role["class"] = self.role(role_class)["class"]
        if model_args:
            model = copy.deepcopy(role["impl"]["model"])
            arguments = model.setdefault("constructor_args", {})
            if framework_of(model["class"]).nests_arguments:
                arguments = arguments.setdefault("arguments", {})
            arguments.update(as_plain(dict(model_args)))
            role["impl"] = {**role["impl"], "model": model}
        return role

    def coordinator(self, role_class: type | str, **options: Any) -> Config:
        """Return the role `coordinator`. `options` are added to those of the run, and None removes one."""
        own = {**self.options, **options}
        return {**self.role(role_class, **own), "callers": [], "impl": dict(self.elements)}

    @staticmethod
    def role(role_class: type | str, **options: Any) -> Config:
        """Return any other role, with the arguments of its class. None stands for an argument's default.

        An argument without a default gets the value None.
        """
        given = {
            key: value for key, value in options.items() if value is not None or _is_required(key, role_class)
        }
        name = as_plain(role_class)  # with its class, which no message can carry
        if not name.startswith(UNSAVED):
            name = str(name)
        return {"class": name, "options": as_plain(given)}


def _is_required(argument: str, role_class: type | str) -> bool:
    """Return True if a role's constructor, or one that gets its `**options`, requires an argument."""
    if isinstance(role_class, str) and "." in role_class:
        role_class = as_definition(role_class)
    for cls in getattr(role_class, "__mro__", ()):
        parameters = signature_of(cls.__init__).parameters
        if argument in parameters:
            return parameters[argument].default is inspect.Parameter.empty
        if not any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
            break
    return False
