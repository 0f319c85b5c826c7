"""The options of a training together with its data: the input of the compiler."""

from __future__ import annotations

import copy
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.options import DATA_KEYS, TRAINING, Training
from roleml.experiments.short_form.schedules import epochs_by_round, is_schedule, rates_by_round
from roleml.experiments.short_form.start_from import EarlierModel
from roleml.library.caveats import Caveat, CaveatKind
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

#: the number of clients if neither the options nor the data say it
CLIENTS = 10
#: the size of the images that most pretrained models have seen, in pixels
PRETRAINED_SIZE = 224


@dataclass(frozen=True)
class SampleFormat:
    """The decisions about data and model that all real sites of a run get: see `sample_format.py`."""

    schema: dict[str, Any]
    #: the data options that RoleML has chosen, such as `raw`
    options: dict[str, Any] = field(default_factory=dict)
    #: the arguments for the wrapper of a torch module that its trial has given; None without a trial
    module_arguments: dict[str, Any] | None = None


class Plan:
    """The options in a configuration's `federated` section, and their data, which are read on first use.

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
        """Keep the options of a `federated` or `statistics` section, without reading the data yet.

        Raises:
            ValueError: `data` is missing, or whole clients are to be held out on real devices.
        """
        self.given = without_empty(section)
        """The options that the user has written."""
        self.options = Training(**{key: value for key, value in self.given.items() if key in TRAINING.fields})
        self.is_study = is_study
        self.folder = folder
        self._schema = schema
        self.assumed: dict[str, Any] = {}
        """The options of the data that follow from the model and the loss."""
        self.sample_format: SampleFormat | None = None
        """For a submitted run, the decisions that replace a look at the sites' data."""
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
        """Return a copy with further defaults for reading the data, such as `raw=True`.

        Options that the user has set still win. The copy reads its data again.
        """
        other = copy.copy(self)
        for name, member in vars(Plan).items():
            if isinstance(member, cached_property):
                vars(other).pop(name, None)
        other.assumed = self.assumed | options
        return other

    def with_sample_format(self, sample_format: SampleFormat) -> Plan:
        """Return a copy of a plan for real sites, with the decisions that a sample of the data has given."""
        other = self.assuming(**sample_format.options)
        other.sample_format = sample_format
        return other

    def continuing(self, decisions: Decisions) -> Plan:
        """Return a copy that uses a resumed run's stored guesses about data and model, instead of new ones.

        The plan stays as it is if the decisions do not fit its options or its data. The run cannot continue
        then, and the comparison with its checkpoints tells the user why.
        """
        if decisions == self.decisions or not decisions.were_made_for(self.given):
            return self
        continued = self.assuming(**(decisions.assumed or {}))
        continued.decisions = decisions
        try:
            _ = continued.data
        except ValueError:
            return self
        return continued

    def refuse(self, names: Any, reason: str) -> None:
        """Raise ValueError if the user has set one of the options in `names`.

        `reason` continues the message "... has no effect", as in "without 'data'".
        """
        for name in sorted(self.given.keys() & names):
            raise option_error(name, f"has no effect {reason}; remove it")

    def located(self, value: Any) -> Any:
        """Make `value` an absolute path if it names an existing file or folder, or else return it unchanged.

        The configuration's folder is searched first, then the current one. Lists and dicts are converted item
        by item.
        """
        if type(value) is list:
            return [self.located(item) for item in value]
        if type(value) is dict:
            return {key: self.located(item) for key, item in value.items()}
        if type(value) is str:
            for base in (self.folder, Path()):
                path = base / os.path.expanduser(value)
                if os.path.exists(path):
                    return os.path.abspath(path)
        return value

    @cached_property
    def epochs(self) -> int | list[int]:
        """The epochs of a round, or with a schedule `epochs_by_round`. Raises ValueError if it is wrong."""
        if is_schedule(self.options.epochs):
            return epochs_by_round(self.options.epochs, self.options.rounds)
        return int(self.options.epochs)

    @property
    def total_epochs(self) -> int:
        """The epochs of a client that takes part in all rounds."""
        if isinstance(self.epochs, list):
            later_rounds = self.options.rounds - len(self.epochs)  # for a very long run, this is an estimate
            return sum(self.epochs) + later_rounds * self.epochs[-1]
        return self.options.rounds * self.epochs

    @cached_property
    def rates(self) -> list[float] | None:
        """The result of `rates_by_round`, or None without a schedule. Raises ValueError if it is wrong."""
        if is_schedule(self.options.lr):
            return rates_by_round(self.options.lr, self.options.rounds)
        return None

    @property
    def is_raw(self) -> bool:
        """True if the batches of the user's dataset reach the model without RoleML's preprocessing."""
        if self.sample_format is not None:
            return bool(self.sample_format.options.get("raw"))
        return self.data is not None and self.data.source.raw

    @cached_property
    def reading(self) -> dict[str, Any]:
        """The keyword arguments for `roleml.library.data.read`: the `source` of the data, and its options.

        They include the preprocessing of the model of `start_from`, and the stored split of a resumed run.
        """
        options = self._base_read_options()
        if self.options.data is None or self._schema is not None:
            return options
        if self.earlier is not None and not self.decisions.has_first_guesses:
            options = self.earlier.read_options(options, self._read, has_loss=self.options.loss is not None)
        # to find out whether the data name their clients, 5c1518a read them an additional time
        has_default_clients = "clients" in options and not self.given.keys() & {"clients", "sizes"}
        return self.decisions.applied_to(
            options, passes_before=int(has_default_clients), is_of_script=bool(self.options.script)
        )

    def _base_read_options(self) -> dict[str, Any]:
        """Return the user's options for reading the data, with defaults and absolute paths filled in.

        This may read the data, to see whether they define their own clients, and whether they are images.
        """
        options = {
            "source": self.options.data,
            **{key: self.given[key] for key in DATA_KEYS if key in self.given},
        }
        if not isinstance(with_objects(self.options.data), Data):
            if self.is_study:
                options = {**options, "target": options.get("target", False), "test": 0, "validation": 0}
            options = self._data_defaults_for_model() | self.assumed | options
        if self._schema is not None:
            return {
                **{key: value for key, value in options.items() if key not in DIVISION},
                "schema": dict(self._schema),
            }
        options |= {
            key: self.located(options[key]) for key in ("source", "test", "validation") if key in options
        }
        source = with_objects(options["source"])
        if isinstance(source, Data):  # the result of `read`
            if not source.clients:
                raise option_error("data", "are not divided; pass 'clients' or 'by' to 'read'")
            return {**options, "seed": source.options.seed}
        if "clients" not in options and isinstance(self.options.sizes, list):
            options["clients"] = len(self.options.sizes)
        undivided = {key: value for key, value in options.items() if key not in DIVISION[1:]}
        if "clients" not in options and not self._read(self.decisions.with_original_files(undivided)).clients:
            options["clients"] = 1 if self.options.test_only else CLIENTS
        if "size" in options.keys() - self.given.keys() and self._read(options).source.noun != "images":
            del options["size"]
        return options

    @cached_property
    def earlier(self) -> EarlierModel | None:
        """The schema and preprocessing of the saved model in the option `start_from`.

        It is None without that option, with `test_only`, or if the option names a file with only weights.
        """
        start = self.options.start_from
        if start is None or self.options.test_only:
            return None
        return EarlierModel.beside(model_file(self.located(start)))

    @property
    def warnings(self) -> list[str]:
        """The warnings about the saved model in `start_from`, such as columns that differ in the new data."""
        if self.options.start_from is None or self.options.test_only or self.data is None:
            return []
        unfinished = []
        with suppress(CommandError):  # there is no run
            run = Run.read(model_file(self.located(self.options.start_from)).parent)
            if run.state != "complete" and run.earlier_files is None:
                unfinished.append(
                    f"the run of 'start_from' is not complete, but {run.state}, so its model may be untrained"
                )
        if self.earlier is not None:
            warnings = [*unfinished, *self.earlier.warnings, *self.earlier.unit_warnings(self.data)]
            if self.has("test") and self.changes_test:
                warnings.append(str(Caveat(CaveatKind.MAY_TEST_ON_TRAINED_ROWS)))
            return warnings
        unchecked = "its columns, classes and scales are not checked"
        if unfinished:
            return [f"{unfinished[0]}, and {unchecked}"]
        text = f"the file of 'start_from' has only weights, so {unchecked}"
        return [f"{text}; name the folder of its run, if there is one"]

    @cached_property
    def changes_test(self) -> bool:
        """True if the saved model in `start_from` had another test split, so it may have trained on ours."""
        if self.data is None or self.earlier is None:
            return False
        earlier = self.earlier
        if earlier.test_checksum is not None:
            return earlier.test_checksum != self.data.test_checksum
        # earlier versions saved no checksum
        has_same_scales = self.reading.get("schema") == self.given.get("schema")
        return not has_same_scales or earlier.schema.samples != self.data.size("train")

    def _data_defaults_for_model(self) -> dict[str, Any]:
        """Return an image `size` for a pretrained model, or `normalize=False` for a scikit-learn pipeline."""
        if self.names_pretrained and (self._schema is None or len(self.schema.shape) == 3):
            return {"size": PRETRAINED_SIZE}
        pipelines = sys.modules.get("sklearn.pipeline")
        is_pipeline = pipelines and isinstance(with_objects(self.options.model), pipelines.Pipeline)
        # its own steps scale the numbers
        if not is_pipeline:
            return {}
        return {"normalize": False}

    @property
    def names_pretrained(self) -> bool:
        """True if the option `model` names a pretrained model: `owner/name` at Hugging Face, or a folder."""
        name = self.options.model
        if type(name) is not str or name in (*SHORT_NAMES, "trees") or name.endswith(".py"):
            return False
        return "/" in name or os.path.isdir(self.located(name))

    @cached_property
    def data(self) -> Data | None:
        """The data of all clients, or None if they are on real devices, or only scripts read them."""
        if self.options.data is None or self._schema is not None:
            return None
        return self._read(self.reading)

    def _read(self, options: Mapping[str, Any]) -> Data:
        """Read the data with these options. Their seed defaults to that of the training."""
        return read(**{"seed": max(self.options.seed, 0), **options})

    @cached_property
    def schema(self) -> Schema:
        """The columns, input shape, classes and task of the data. Raises ValueError if there are no data."""
        if self._schema is not None:
            return Schema.of(self._schema)
        if self.data is None:
            raise option_error(
                "model", "is for tests at the server, which need 'data'; add them, or remove it"
            )
        return self.data.schema

    @property
    def clients(self) -> int:
        """The number of clients: that of the data if they are read here, else the option `clients`, or 2."""
        if self.data is not None:
            return len(self.data.clients)
        return self.options.clients or 2

    @property
    def share(self) -> dict[str, Any]:
        """The constructor argument `client`, as a template that expands to each simulated client's index.

        The dict is empty for real devices, each of which has only its own data.
        """
        if self._schema is not None:
            return {}
        return {"client": Template(f"$c[0-{self.clients - 1}]")}

    def has(self, part: str) -> bool:
        """Return True if the data have the split `part`, which is "validation" or "test"."""
        if self.data is None:
            return self._schema is not None and getattr(self.options, part) != 0
        return self.data.size(part) > 0

    def dataset(self, part: str, *, of_clients: bool) -> dict[str, Any]:
        """Return the configuration of a role's dataset for the split `part`: "train", "validation" or "test".

        With `of_clients`, each client gets its own samples. Otherwise, the dataset has those of all clients.
        """
        arguments = {**self.reading, "part": part}
        if of_clients:
            arguments |= self.share
        return {"constructor": "data", "constructor_args": arguments}
