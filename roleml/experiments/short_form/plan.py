"""The options of a training, together with the facts of its data."""

from __future__ import annotations

import copy
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.earlier import EarlierModel
from roleml.experiments.short_form.options import DATA_KEYS, TRAINING, Training
from roleml.library.conductor.helpers import Template
from roleml.library.data.data import Data, read
from roleml.library.data.options import DIVISION
from roleml.library.data.schema import Schema
from roleml.library.models.files import model_file
from roleml.names import SHORT_NAMES
from roleml.runs.run import Run
from roleml.shared.errors import option_error
from roleml.shared.named import with_objects
from roleml.shared.usage import CommandError

__all__ = ["Plan"]

#: the number of clients if neither the options nor the data say it
CLIENTS = 10
#: the size of the images that most pretrained models have seen, in pixels
PRETRAINED_SIZE = 224


class Plan:
    """A section `federated`, with its data read.

    Args:
        folder: the folder of the configuration. Relative paths start there, or else at the current folder.
        schema: the schema of the data on real devices. With it, nothing is read or divided, and the server
            has no data.
        is_study: true for a section `statistics`, which uses all rows and needs no target.
    """

    def __init__(
        self,
        section: Mapping[str, Any],
        folder: Path,
        schema: Mapping[str, Any] | None = None,
        *,
        is_study: bool = False,
    ) -> None:
        self.given = without_empty(section)
        """The options that the user has written."""
        self.options = Training(**{key: each for key, each in self.given.items() if key in TRAINING.fields})
        self.is_study = is_study
        self.folder = folder
        self._schema = schema
        self.assumed: dict[str, Any] = {}
        """The options of the data that follow from the model and the loss."""
        self.decisions = Decisions()
        """The decisions of the run that this plan continues. A new run has none."""
        if self.options.data is None and self.options.script is None:
            raise option_error("data", "is missing; name a folder or a file, or try 'digits'")
        if self.options.data is None:
            self.refuse(set(DATA_KEYS) - {"clients"}, "without 'data'")
        if schema is not None and self.options.holds_out_clients:
            raise option_error(
                "group",
                "is the column of 'by', which holds out whole clients, and each device both trains "
                "and tests; name a column that has several values on each device, and remove 'by'",
            )

    def assuming(self, **options: Any) -> Plan:
        """Return this plan with further options for the data. Those that the user has written win."""
        other = copy.copy(self)
        for name, member in vars(Plan).items():
            if isinstance(member, cached_property):
                vars(other).pop(name, None)
        other.assumed = self.assumed | options
        return other

    def continuing(self, decisions: Decisions) -> Plan:
        """Return this plan with the decisions of a run in place of new guesses.

        The plan stays as it is if the decisions do not fit its options or its data. The run cannot continue
        then, and the comparison with its checkpoints tells the user why.
        """
        if decisions == self.decisions or not decisions.rest_on(self.given):
            return self
        continued = self.assuming(**(decisions.assumed or {}))
        continued.decisions = decisions
        try:
            _ = continued.data
        except ValueError:
            return self
        return continued

    def refuse(self, names: Any, reason: str) -> None:
        """Raise ValueError if one of these options is given."""
        for name in sorted(self.given.keys() & names):
            raise option_error(name, f"has no effect {reason}; remove it")

    def located(self, value: Any) -> Any:
        """Return the absolute path of a file or folder that exists, or else the value as it is."""
        if type(value) is list:
            return [self.located(each) for each in value]
        if type(value) is dict:
            return {key: self.located(each) for key, each in value.items()}
        places = (
            [base / os.path.expanduser(value) for base in (self.folder, Path())] if type(value) is str else []
        )
        return next((os.path.abspath(place) for place in places if os.path.exists(place)), value)

    @property
    def is_raw(self) -> bool:
        """True if the model gets the batches of a dataset as they are."""
        return self.data is not None and self.data.source.raw

    @cached_property
    def reading(self) -> dict[str, Any]:
        """The `source` of the data, and the options to read them."""
        found = self._own_reading()
        if self.options.data is None or self._schema is not None:
            return found
        if self.earlier is not None and not self.decisions.has_first_guesses:
            found = self.earlier.reading(found, self._read, has_loss=self.options.loss is not None)
        # to find out whether the data name their clients, 5c1518a read them an additional time
        has_default_clients = "clients" in found and not self.given.keys() & {"clients", "sizes"}
        return self.decisions.applied_to(
            found, passes_before=int(has_default_clients), is_of_script=bool(self.options.script)
        )

    def _own_reading(self) -> dict[str, Any]:
        found = {
            "source": self.options.data,
            **{key: self.given[key] for key in DATA_KEYS if key in self.given},
        }
        if not isinstance(with_objects(self.options.data), Data):
            if self.is_study:
                found = {**found, "target": found.get("target", False), "test": 0, "validation": 0}
            found = self._for_model() | self.assumed | found
        if self._schema is not None:
            return {
                **{key: each for key, each in found.items() if key not in DIVISION},
                "schema": dict(self._schema),
            }
        found |= {key: self.located(found[key]) for key in ("source", "test", "validation") if key in found}
        if isinstance(ready := with_objects(found["source"]), Data):  # the result of `read`
            if not ready.clients:
                raise option_error("data", "are not divided; pass 'clients' or 'by' to 'read'")
            return {**found, "seed": ready.options.seed}
        if "clients" not in found and isinstance(self.options.sizes, list):
            found["clients"] = len(self.options.sizes)
        undivided = {key: each for key, each in found.items() if key not in DIVISION[1:]}
        if "clients" not in found and not self._read(undivided).clients:
            found["clients"] = CLIENTS
        if "size" in found.keys() - self.given.keys() and self._read(found).source.noun != "images":
            del found["size"]
        return found

    @cached_property
    def earlier(self) -> EarlierModel | None:
        """The model of `start_from`, if its run has described it."""
        start = self.options.start_from
        return None if start is None else EarlierModel.beside(model_file(self.located(start)))

    @property
    def warnings(self) -> list[str]:
        """The ways in which the data differ from those of the model of `start_from`."""
        if self.options.start_from is None or self.data is None:
            return []
        if self.earlier is not None:
            doubt = (
                "these data or their parts differ from those of 'start_from', so its model may have been "
                "trained on the test part; for an honest score, use a 'test' that no run has trained on"
            )
            differences = [*self.earlier.warnings, *self.earlier.other_units(self.data)]
            return [*differences, *[doubt] * (self.has("test") and self.changes_test)]
        unchecked = "its columns, classes and scales are not checked"
        with suppress(CommandError):  # there is no run
            state = Run.read(model_file(self.located(self.options.start_from)).parent).state
            if state != "complete":
                text = f"the run of 'start_from' is not complete, but {state}"
                return [f"{text}, so its model may be untrained, and {unchecked}"]
        text = f"the file of 'start_from' has only weights, so {unchecked}"
        return [f"{text}; name the folder of its run, if there is one"]

    @cached_property
    def changes_test(self) -> bool:
        """True if an earlier run of the model of `start_from` has had another test part."""
        if self.data is None or (earlier := self.earlier) is None:
            return False
        if earlier.test_checksum is not None:
            return earlier.test_checksum != self.data.test_checksum
        # earlier versions saved no checksum
        has_same_scales = self.reading.get("schema") == self.given.get("schema")
        return not has_same_scales or earlier.schema.samples != self.data.size("train")

    def _for_model(self) -> dict[str, Any]:
        """Return the defaults for the data that depend on the model."""
        if self.names_pretrained and (self._schema is None or len(self.schema.shape) == 3):
            return {"size": PRETRAINED_SIZE}
        pipelines = sys.modules.get("sklearn.pipeline")
        is_pipeline = pipelines and isinstance(with_objects(self.options.model), pipelines.Pipeline)
        return {"normalize": False} if is_pipeline else {}  # its own steps scale the numbers

    @property
    def names_pretrained(self) -> bool:
        """True if the model is `owner/name` of Hugging Face, or a folder."""
        name = self.options.model
        if type(name) is not str or name in (*SHORT_NAMES, "trees") or name.endswith(".py"):
            return False
        return "/" in name or os.path.isdir(self.located(name))

    @cached_property
    def data(self) -> Data | None:
        """The data, unless only the clients have them."""
        return None if self.options.data is None or self._schema is not None else self._read(self.reading)

    def _read(self, reading: Mapping[str, Any]) -> Data:
        return read(**{"seed": max(self.options.seed, 0), **reading})

    @cached_property
    def schema(self) -> Schema:
        if self._schema is not None:
            return Schema.of(self._schema)
        if self.data is None:
            raise option_error(
                "model", "is for tests at the server, which need 'data'; add them, or remove it"
            )
        return self.data.schema

    @property
    def clients(self) -> int:
        return len(self.data.clients) if self.data is not None else self.options.clients or 2

    @property
    def share(self) -> dict[str, Any]:
        """The argument that tells each simulated client its number."""
        return {} if self._schema is not None else {"client": Template(f"$c[0-{self.clients - 1}]")}

    def has(self, part: str) -> bool:
        """Tell whether the data have a `validation` or `test` part."""
        if self.data is None:
            return self._schema is not None and getattr(self.options, part) != 0
        return self.data.size(part) > 0

    def dataset(self, part: str, *, of_clients: bool) -> dict[str, Any]:
        """Return the configuration of an element with a part of the data: all of it, or a client's share."""
        arguments = {**self.reading, "part": part, **(self.share if of_clients else {})}
        return {"constructor": "data", "constructor_args": arguments}
