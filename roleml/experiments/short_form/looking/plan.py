"""The options of a training together with its data: the input of `look.decide`."""

from __future__ import annotations

import copy
import math
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.choices.options import DATA_KEYS
from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.experiments.short_form.choices.resolved import Choices, resolve_choices
from roleml.experiments.short_form.compiling.data_facts import DataFacts
from roleml.experiments.short_form.earlier.compat import with_original_files
from roleml.experiments.short_form.earlier.resumed_run import continued_reading
from roleml.experiments.short_form.earlier.sample_format import SampleFormat
from roleml.experiments.short_form.earlier.start_from import EarlierModel
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.experiments.short_form.earlier.stored_model import StoredModel
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.common.guesses import GUESSES
from roleml.library.data.common.options import (
    DETECTOR_OPTIONS,
    DIVISION,
    EARLIER_SPLITS,
    FOUND_SLOW,
    HIDES_RARE_NAMES,
    IF_SLOW,
    IN_STEPS,
    LOG_OPTIONS,
    REBATCHED_PARTS,
    DataOptions,
    check_valid_ranges,
    log_options_in_use,
)
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import Data, read, read_streams
from roleml.library.data.pieces import may_have_streams
from roleml.library.data.rare_names import schema_without_rare_names
from roleml.library.data.series.options import SERIES_OPTIONS, check_schema, check_series_options
from roleml.library.data.series_data import SeriesData
from roleml.library.frameworks.specimens import Specimens
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.files import model_file
from roleml.library.prediction.saved import stored_column_scales
from roleml.names import SHORT_NAMES
from roleml.runs.config_reader import has_noise
from roleml.runs.folder import KNOWN_ROWS
from roleml.runs.run import Run
from roleml.shared.errors import option_error
from roleml.shared.named import with_objects
from roleml.shared.paths import is_file
from roleml.shared.usage import CommandError

#: the number of clients if neither the options nor the data say it
CLIENTS = 10
#: the size of the images that most pretrained models have seen, in pixels
PRETRAINED_SIZE = 224


class Plan(PlanOptions):
    """The options in a configuration's `federated` section, and their data, which are read on first use.

    Args:
        folder: the folder of the configuration. Relative paths start there, or else at the current folder.
        schema: the schema of the data on real sites. With it, nothing is read or divided, and the server
            has no data.
        is_study: true for a section `statistics`, which uses all rows and needs no target.
        same_run_as: a plan that differs only in its data. This one shares its choices and its models.
    """

    def __init__(
        self,
        section: Mapping[str, Any],
        folder: Path,
        schema: Mapping[str, Any] | None = None,
        *,
        is_study: bool = False,
        same_run_as: Plan | None = None,
    ) -> None:
        """Keep the options of a `federated` or `statistics` section, without reading the data yet.

        Raises:
            ValueError: `data` is missing, or whole clients are to be held out on real sites.
        """
        super().__init__(section, is_study=is_study)
        self.folder = folder
        self._schema = schema
        self.assumed: dict[str, Any] = {}
        """The options of the data that follow from the model and the loss."""
        self.stored = StoredDecisions()
        """The decisions of the run that this one resumes. A new run has none."""
        self.sample_format: SampleFormat | None = None
        """The decisions that replace a look at the data of real sites."""
        self._choices: Choices | None = None if same_run_as is None else same_run_as.choices
        self.specimens: Specimens = Specimens() if same_run_as is None else same_run_as.specimens
        """The instances of the user's model, which the copies of this plan share."""
        self.tried_model: ModelChoice | None = None
        """The result of `models.choose_model` for this plan's batches, once it is known."""
        if schema is not None and self.options.holds_out_clients:
            raise option_error(
                "group",
                "is the column of 'by', which holds out whole clients, and each site both trains "
                "and tests; name a column that has several values on each site, and remove 'by'",
            )

    @property
    def choices(self) -> Choices | None:
        """The algorithm, the architecture and their like; None for a test, trees and statistics.

        The first use may import the user's code. Later copies of this plan share the result.
        """
        if self._choices is None and not (self.uses_columns or self.options.test_only):
            self._choices = resolve_choices(self)
        return self._choices

    def require_choices(self) -> Choices:
        """Return `choices`, for code that only serves trainings."""
        assert self.choices is not None
        return self.choices

    def assuming(self, **options: Any) -> Plan:
        """Return a copy with further defaults for reading the data, such as `raw=True`.

        Options that the user has set still win. The copy reads its data again.
        """
        other = copy.copy(self)
        for name, member in vars(Plan).items():
            if isinstance(member, cached_property):
                vars(other).pop(name, None)
        other.assumed = self.assumed | options
        other.tried_model = None
        return other

    def with_sample_format(self, sample_format: SampleFormat) -> Plan:
        """Return a copy that takes its guesses about the sites' data from a sample, a model or a survey."""
        other = self.assuming(**sample_format.options)
        other.sample_format = sample_format
        return other

    def continuing(self, decisions: StoredDecisions) -> Plan:
        """Return a copy that uses earlier guesses about data and model, instead of new ones.

        The plan stays as it is if the decisions do not fit its options or its data. The run cannot continue
        then, and the comparison with its checkpoints tells the user why.
        """
        if decisions == self.stored or not decisions.were_made_for(self.given):
            return self
        continued = self.assuming(**(decisions.assumed or {}))
        continued.stored = decisions
        try:
            _ = continued.data
        except ValueError:
            return self
        return continued

    def located(self, value: Any) -> Any:
        """Return an option's value with absolute paths for the names of existing files and folders."""
        return locate(value, self.folder)

    @property
    def is_raw(self) -> bool:
        """True if the batches of the user's dataset reach the model without RoleML's preprocessing."""
        if self.sample_format is not None:
            return bool(self.assumed.get("raw"))
        return self.data is not None and self.data.source.raw

    @cached_property
    def reading(self) -> dict[str, Any]:
        """The keyword arguments for `roleml.library.data.read`: the `source` of the data, and its options.

        They include the preprocessing of the model of `start_from`, and the stored split of a resumed run.
        """
        options = self._base_read_options()
        if self.options.data is None or self._schema is not None:
            return options
        if self.earlier is not None and not self.stored.has_first_guesses:
            options = self.earlier.read_options(options, self._read, has_loss=self.options.loss is not None)
            known_rows = self.earlier.stored.folder.absolute() / KNOWN_ROWS
            if is_file(known_rows):
                options[EARLIER_SPLITS] = str(known_rows)
        # to find out whether the data name their clients, 5c1518a read them an additional time
        has_default_clients = "clients" in options and not self.given.keys() & {"clients", "sizes"}
        return continued_reading(
            self.stored,
            options,
            passes_before=int(has_default_clients),
            is_of_script=bool(self.options.script),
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
                options[GUESSES] = []
            options = self._data_defaults_for_model() | self._inherited_log_options() | self.assumed | options
        if self._schema is not None:
            return _reading_at_sites(options, self._schema)
        options |= {
            key: self.located(options[key]) for key in ("source", "test", "validation") if key in options
        }
        source = with_objects(options["source"])
        if isinstance(source, Data):  # the result of `read`
            as_released = self.stored.collects_streams
            read_streams(source, in_steps=self._stream_rule(), loads_as_released=as_released)
            if not source.clients:
                raise option_error("data", "are not divided; pass 'clients' or 'by' to 'read'")
            if self._hides_rare_names and not source.options.schema:
                _require_no_rare_names(source)
            for name in (REBATCHED_PARTS, GUESSES, *DETECTOR_OPTIONS):
                if name in self.assumed:
                    options[name] = self.assumed[name]
            return {**options, "seed": source.options.seed}
        if "clients" not in options and isinstance(self.options.sizes, list):
            options["clients"] = len(self.options.sizes)
        rule = self._stream_rule()
        if rule and may_have_streams(source, self.options.reader):
            if rule == IF_SLOW:  # all processes of the run must read alike, so this one decides
                rule = FOUND_SLOW if self._has_slow_stream(options) else False
            if rule:
                options[IN_STEPS] = rule
        if "clients" not in options and not self._data_name_clients(options):
            options["clients"] = 1 if self.options.test_only else CLIENTS
        if "size" in options.keys() - self.given.keys() and self._read(options).source.noun != "images":
            del options["size"]
        if self._hides_rare_names:
            options[HIDES_RARE_NAMES] = True
        return options

    @property
    def _hides_rare_names(self) -> bool:
        """True for a training with noise whose schema comes from its data. An old run keeps its columns."""
        is_guessed = not (self.uses_columns or self.options.schema or self.stored.is_old)
        return is_guessed and has_noise(self.given)

    def _inherited_log_options(self) -> dict[str, Any]:
        """Return the `LOG_OPTIONS` of the model in `start_from`. Sites get them with their `SampleFormat`."""
        if self.options.data is None or self._schema is not None or self.earlier is None:
            return {}
        inherited = log_options_in_use(self.earlier.stored.description["options"])
        if not self.options.window:  # the error on a missing `window` comes later, and says more
            return {name: value for name, value in inherited.items() if name not in SERIES_OPTIONS}
        return inherited

    def _stream_rule(self) -> bool | str:
        """Return the option `in_steps` for the clients' streams. A resumed run keeps its own."""
        if self.options.local_steps:
            return True
        if self.stored.data is not None or self.stored.is_old:
            return FOUND_SLOW if IN_STEPS in (self.stored.data or ()) else False
        return IF_SLOW if self.options.fit and self.options.of != "records" else False

    def _has_slow_stream(self, options: Mapping[str, Any]) -> bool:
        """Read the data, and return True if a client's stream is too slow for a search for its end."""
        if "clients" not in options:
            options = {key: value for key, value in options.items() if key not in DIVISION[1:]}
        try:
            return self._read({**options, IN_STEPS: IF_SLOW}).has_slow_stream
        except ValueError:  # the data may need further options, and else their next reading reports it
            return False

    def _data_name_clients(self, options: Mapping[str, Any]) -> bool:
        """Read the data without dividing them, and return True if they define their own clients."""
        undivided = {key: value for key, value in options.items() if key not in DIVISION[1:]}
        if self.stored.is_old:
            undivided = with_original_files(self.stored, undivided)
        return bool(self._read(undivided).clients)

    @cached_property
    def earlier(self) -> EarlierModel | None:
        """The schema and preprocessing of the saved model in the option `start_from`.

        It is None without that option, with `test_only`, or if the option names a file with only weights.
        """
        start = self.options.start_from
        if start is None or self.options.test_only:
            return None
        if self.uses_columns:
            self.refuse({"start_from"}, "on trees")
        return EarlierModel.beside(model_file(self.located(start)))

    @property
    def warnings(self) -> list[str]:
        """The warnings about the saved model in `start_from`, such as columns that differ in the new data."""
        if self.options.start_from is None or self.data is None:
            return []
        if self.options.test_only:
            stored = StoredModel.at(str(self.located(self.options.start_from)))
            return self.data.source.far_value_warnings(stored_column_scales(stored.description))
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
        if self.data.has_unseen_test:
            return False
        earlier = self.earlier
        if earlier.test_checksum is not None:
            if earlier.test_checksum == self.data.test_checksum:
                return False
            if self._only_continues_series():
                return False
            if self.data.targets.are_whole or self.data.source.is_streamed:  # all releases hash these alike
                return True
            from roleml.library.data.compat import released_test_checksum

            return earlier.test_checksum != released_test_checksum(self.data)
        # earlier versions saved no checksum
        has_same_scales = self.reading.get("schema") == self.given.get("schema")
        return not has_same_scales or earlier.schema.samples != self.data.size("train")

    def _only_continues_series(self) -> bool:
        """Return True if the series of the model in `start_from` have grown, so the test set is later."""
        if (
            not isinstance(self.data, SeriesData)
            or self.earlier is None
            or self.earlier.test_checksum == "mixed"
        ):
            return False
        description = self.earlier.stored.description
        earlier = description.get("beginning") or {}
        now = self.data.beginning
        if now is None:
            return False
        if not self.data.options.latest:
            return bool(earlier.get("checksum") == now["checksum"] and earlier["rows"] <= now["rows"])
        # The series begin elsewhere each time, so their times must tell.
        if "trained_until" not in description or self.data.options.latest > description["options"].get(
            "latest", math.inf
        ):
            return False
        trained_until = description["trained_until"]
        tested = self.data.times_of_split("test")
        are_known = not tested.keys().isdisjoint(trained_until)
        return are_known and all(
            first > trained_until.get(name, -math.inf) for name, (first, _) in tested.items()
        )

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
        return is_pretrained_name(self.options.model, self.folder)

    @cached_property
    def data(self) -> Data | None:
        """The data of all clients, or None if they are on real sites, or only scripts read them."""
        if self.options.data is None or self._schema is not None:
            return None
        return self._read(self.reading)

    def _read(self, options: Mapping[str, Any]) -> Data:
        """Read the data with these options. Their seed defaults to that of the training."""
        return read(**{"seed": max(self.options.seed, 0), IN_STEPS: False, **options})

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

    @cached_property
    def facts(self) -> DataFacts:
        """The facts of the data that the compiler needs."""
        data = self.data
        reading = {} if self.options.data is None else self.reading
        splits = ("validation", "test")
        if data is None:
            on_sites = self._schema is not None
            parts = frozenset(part for part in splits if on_sites and getattr(self.options, part) != 0)
            return DataFacts(reading, self.clients, parts, on_sites=on_sites)
        return DataFacts(
            reading,
            self.clients,
            frozenset(part for part in splits if data.size(part) > 0),
            names=tuple(data.parts.names) if data.parts.has_names else (),
            sizes=tuple(len(data.parts.indices("train", client)) for client in range(self.clients)),
            held_out=tuple(data.parts.held_out),
            empty=tuple(data.parts.empty),
            numbers=tuple(data.parts.numbers),
        )

    @property
    def share(self) -> dict[str, Any]:
        return self.facts.share

    def has(self, part: str) -> bool:
        return part in self.facts.parts

    def dataset(self, part: str, *, of_clients: bool) -> dict[str, Any]:
        return self.facts.dataset(part, of_clients=of_clients)


def _require_no_rare_names(data: Data) -> None:
    """Raise ValueError if a result of `read`, whose schema a run cannot change, names a rare category."""
    if schema_without_rare_names(data) != data.schema:
        raise option_error(
            "data",
            "have a rare category, whose name would be stored without noise; pass the table itself, or list "
            "all categories in 'types' of 'read'",
        )


def _reading_at_sites(options: Mapping[str, Any], schema: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with which each site reads all its data. Raise ValueError if no site could."""
    reading = {key: value for key, value in options.items() if key not in (*DIVISION, *LOG_OPTIONS)}
    reading |= log_options_in_use(options)
    reading["schema"] = dict(schema)
    check_valid_ranges(reading.get("valid"))
    is_series = schema.get("window") or schema.get("reconstructs")
    if is_series or reading.keys() & SERIES_OPTIONS:
        checked = DataOptions(**{key: reading[key] for key in DATA_KEYS if key in reading})
        check_series_options(checked)
        check_schema(Schema.of(schema), checked)
        reading["by"] = False  # a site's files continue each other, and have the same scales
    return reading


def locate(value: Any, folder: Path) -> Any:
    """Make `value` an absolute path if it names an existing file or folder, or else return it unchanged.

    `folder` is searched first, then the current one. Lists and dicts are converted item by item.
    """
    if type(value) is list:
        return [locate(item, folder) for item in value]
    if type(value) is dict:
        return {key: locate(item, folder) for key, item in value.items()}
    if type(value) is str:
        for base in (folder, Path()):
            path = base / os.path.expanduser(value)
            if os.path.exists(path):
                return os.path.abspath(path)
    return value


def is_pretrained_name(name: Any, folder: Path) -> bool:
    """Return True for a value of `model` like `owner/name` at Hugging Face, or the path of a folder."""
    if type(name) is not str or name in (*SHORT_NAMES, "trees") or name.endswith(".py"):
        return False
    return "/" in name or os.path.isdir(locate(name, folder))
