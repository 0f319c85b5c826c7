"""The description of a training: its model, its data and its method, apart from its roles."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.library.conductor.helpers import unescaped, varies
from roleml.runs.defaults import with_run_seed
from roleml.runs.json_values import plain
from roleml.shared.collections.nested import value_at

__all__ = ["WRITE_NPZ", "Description", "MethodDescription", "ModelDescription", "coordinating_actor"]

#: the serializer of models that are not torch modules
WRITE_NPZ = "roleml.library.recorder.model_file.write_npz"


def coordinating_actor(roles: Any) -> str:
    """Return the actor with the role `coordinator`, given the key `roles` of a configuration, or ""."""
    actors = ("server", *roles) if isinstance(roles, Mapping) else ()
    return next((actor for actor in actors if value_at(roles, actor, "coordinator") is not None), "")


@dataclass(frozen=True)
class ModelDescription:
    """The server's model."""

    #: the configuration of its element
    element: Mapping[str, Any]
    #: the file to which the server saves it, such as `$run/model.npz`
    file: str | None


@dataclass(frozen=True, kw_only=True)
class MethodDescription:
    """The rounds of a training. Each field is an option of the server; None leaves its default."""

    rounds: int | None = None
    #: the number or the share of the clients in a round
    clients: Any = None
    algorithm: Any = None
    #: the metric that chooses the model
    metric: str | None = None
    patience: int | None = None
    scores: Sequence[str] | None = None
    evaluate_every: int | None = None
    test_at_clients: bool | None = None
    #: the steps for updates, in their order
    updates: Sequence[Any] | None = None
    #: the options of boosted trees
    trees: Mapping[str, Any] | None = None

    @staticmethod
    def of(options: Mapping[str, Any]) -> MethodDescription:
        """Return the method for the options of a server. Its other options are left out."""
        return MethodDescription(**{each.name: options.get(each.name) for each in fields(MethodDescription)})

    def options(self) -> dict[str, Any]:
        return without_empty(vars(self))


@dataclass(frozen=True)
class Description:
    """A training or a study. A study has no model, and scripts may have no data."""

    model: ModelDescription | None
    #: the `source` of all clients' data, and the options to read them
    data: Mapping[str, Any] | None
    method: MethodDescription
    #: True if the model continues one whose run had another test part
    changes_test: bool = False
    #: the line of the architecture for the summary of a run
    architecture: str = ""
    #: the number of training samples of each simulated client, by its actor, if the data have been read
    samples: Mapping[str, int] = field(default_factory=dict, repr=False, compare=False)
    #: the options of the data that have followed from the model and the loss; None without a short form
    assumed: Mapping[str, Any] | None = field(default=None, repr=False, compare=False)

    @staticmethod
    def of_handwritten(config: Any) -> Description:
        """Read a configuration that a user has written or changed, and that has the short form's role names.

        Only such a configuration is the source of these facts. For all others, the compiler returns them.
        """
        server = value_at(config, "roles", coordinating_actor(value_at(config, "roles")), "coordinator")
        element, options = value_at(server, "impl", "model"), value_at(server, "options")
        groups = (value_at(config, "roles") or {}).values()  # on devices, the clients have their names
        roles = (*(value_at(each, "trainer") for each in groups), server)
        datasets = (value_at(each, "impl", "dataset") for each in roles)
        dataset: Mapping[str, Any] = next(
            (each for each in datasets if value_at(each, "constructor") in ("data", "columns")), {}
        )
        reading = {
            name: each
            for name, each in (dataset.get("constructor_args") or {}).items()
            if name not in ("part", "client")
        }
        if reading.get("schema") or dataset.get("constructor") == "columns" or not varies(reading):
            reading = unescaped(reading)
        else:  # each client has other data, and they have no common schema
            reading = {}
        model = None
        if isinstance(element, Mapping):
            model = ModelDescription(unescaped(element), unescaped(element.get("serializer_destination")))
        return Description(model, reading or None, MethodDescription.of(unescaped(options or {})))

    def reads_with(self, arguments: Any) -> bool:
        """Tell whether a dataset with these arguments has a part of the described data."""
        if self.data is None or not isinstance(arguments, Mapping):
            return False
        reading = {name: each for name, each in arguments.items() if name not in ("part", "client")}
        return bool(plain({"seed": 0, **unescaped(reading)}) == plain({"seed": 0, **self.data}))

    def with_seed(self, seed: int) -> Description:
        """Return the model and the data as a run with this seed has them: see `with_run_seed`."""
        model = self.model
        if model is not None:
            model = replace(
                model, element=with_run_seed({"impl": {"model": model.element}}, seed)["impl"]["model"]
            )
        return replace(
            self,
            model=model,
            data=self.data and {"seed": seed % 2**32, **self.data},
        )
