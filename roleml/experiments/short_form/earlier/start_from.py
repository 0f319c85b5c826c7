"""The saved model that the option `start_from` names, and the data options that keep its inputs valid.

Its weights only make sense with the column order, class order and scaling that it was trained with.
`EarlierModel.read_options` therefore makes the new run preprocess its data as the earlier run did.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.advisories import advisory
from roleml.experiments.short_form.earlier.schema_matching import SchemaMatcher
from roleml.experiments.short_form.earlier.stored_model import StoredModel
from roleml.library.data.common.options import DataOptions, listed
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import key_of, name_of, some, without
from roleml.library.data.common.time_steps import canonical_step
from roleml.library.data.data import Data
from roleml.library.data.tables.survey import Style
from roleml.library.data.tables.table_source import TableSource
from roleml.library.frameworks.table import framework_of
from roleml.library.frameworks.trial import Inherited
from roleml.runs.folder import PREDICTOR
from roleml.shared.errors import option_error
from roleml.shared.named import as_plain, with_objects
from roleml.shared.paths import is_file

#: the options that decide which numbers a model gets for a sample
_PREPROCESSING_OPTIONS = ("normalize", "size", "grey", "pixel_range", "scale_pixels")
#: a function that reads the new run's data with some options
ReadData = Callable[[Mapping[str, Any]], Data]


class EarlierModel:
    """The schema and preprocessing of a saved model from which a new run starts."""

    def __init__(self, stored: StoredModel) -> None:
        self.stored = stored
        description = stored.description
        self.schema = Schema.of(description["schema"])
        model = description["model"]
        has_own_loop = framework_of(model["class"]).has_own_loop
        self.inherited = Inherited(has_own_loop, self.schema.task, model["arguments"].get("scale"))
        self.warnings: list[str] = []
        """The differences between model and data that `read_options` has found, and cannot avoid."""
        self._matcher = SchemaMatcher(self.schema, self.warnings.append)
        self.test_checksum: str | None = description.get("test_checksum")
        self._options: Mapping[str, Any] = description["options"]
        self._styles: Mapping[str, Style] = description.get("styles", {})

    @staticmethod
    def beside(file: Path) -> EarlierModel | None:
        """Load the `predictor.json` beside a run's file of weights. Return None if no schema is stored there.

        Raises:
            ValueError: `predictor.json` is damaged.
        """
        predictor_file = file.with_name(PREDICTOR)
        if file.stem != "model" or not is_file(predictor_file):
            return None
        stored = StoredModel.at(str(file))
        if "schema" not in stored.description:
            return None
        try:
            return EarlierModel(stored)
        except (LookupError, TypeError, ValueError) as error:
            raise option_error("start_from", f"has a damaged {predictor_file}: {error}") from error

    def read_options(
        self, user_options: Mapping[str, Any], read: ReadData, *, has_loss: bool
    ) -> dict[str, Any]:
        """Return the options that preprocess new data with this model's columns, classes and scaling.

        Differences that no option can remove are added to `warnings`.

        Args:
            user_options: the `source` of the new data, and the options that the run would use otherwise.
            read: reads the new data with some options.
            has_loss: True with a loss of the user's, for which a module may have more outputs than classes.

        Raises:
            ValueError: the data lack an input of the model, or have more classes.
        """
        for name in ("window", "horizon"):
            learnt = getattr(self.schema, name)
            if (
                not isinstance(with_objects(user_options["source"]), Data)
                and user_options.get(name, 0) != learnt
            ):
                advice = (
                    f"with '{name}: {learnt}'; write that too" if learnt else f"without {name!r}; remove it"
                )
                raise option_error("start_from", f"has a model that was trained {advice}")

        step = canonical_step(user_options.get("resample"))
        if step != self.schema.resample and not isinstance(with_objects(user_options["source"]), Data):
            trained = (
                f"with 'resample: {self.schema.resample}'" if self.schema.resample else "without 'resample'"
            )
            self._warn(f"was trained {trained}, so its windows may have had another step")
            self.schema = replace(self.schema, resample=step)

        # 1. Data whose schema the user has fixed can only be compared.
        if isinstance(with_objects(user_options["source"]), Data) or user_options.get("schema"):
            self._warn_if_schema_differs(read(user_options).schema)
            return dict(user_options)

        # 2. A model that was trained without preprocessing goes on without it, if the data allow that.
        if self._options.get("raw"):
            raw_options = {"raw": True, **user_options}
            raw_data = _try_read(read, raw_options)
            if raw_data is not None and raw_data.source.raw:
                return self._options_for_raw_batches(raw_options, raw_data.schema)

        # 3. Inherit the preprocessing, and see what RoleML would guess about the data without the model.
        options = self._inherit_preprocessing(user_options)
        read = partial(self._read_with_model_inputs, read)
        guessed = _try_read(read, options)
        if guessed is not None and guessed.source.raw:
            return self._options_for_raw_batches(user_options, guessed.schema)
        are_language_tasks = guessed is not None and guessed.schema.task == self.schema.task == "text"
        if guessed and are_language_tasks and (guessed.schema.conversations or self.schema.conversations):
            return options  # a language model's weights do not depend on the columns

        # 4. Keep the model's task, unless the user names another one, or the target does not allow it.
        if options.get("task", self.schema.task) != self.schema.task:
            return self._options_for_other_task(options, read(options).schema)
        with_model_task = _try_read(read, {**options, "task": self.schema.task})
        if guessed is not None and self._suggests_other_task(guessed.schema, options):
            if not self._has_fitting_target(with_model_task):
                return self._options_for_other_task(options, guessed.schema)
            if guessed.targets.y.ndim == 1:
                self._warn(
                    f"was trained for {self.schema.task}, so the target is read for that task. To change "
                    "that, set 'task'"
                )

        # 5. Give the data the model's schema, unless they get the same one anyway.
        if with_model_task is None:  # without a schema, RoleML may not find the target or a column's type
            options = self._with_model_schema(options)
            read(options)  # raises if the schema does not help
            return options
        data_schema = with_model_task.schema
        guesses_same_task = guessed is not None and guessed.schema.task == data_schema.task
        guesses_same_inputs = "columns" in options or with_model_task.options.columns is None
        if guesses_same_task and guesses_same_inputs and self._has_same_schema(data_schema):
            return options
        return self._options_for_other_schema(options, data_schema, read, has_loss=has_loss)

    @advisory("the units of the columns")
    def unit_warnings(self, data: Data) -> list[str]:
        """Return a warning for each column whose unit, such as "kg", differs from that in the earlier run."""
        model_units = {key_of(name): style.get("unit") for name, style in self._styles.items()}
        warnings = []
        for name, style in data.preparation.styles.items():
            model_unit = model_units.get(key_of(name))
            if model_unit is None:
                continue
            data_unit = style.get("unit", model_unit)
            if data_unit != model_unit:
                warnings.append(
                    f"the model of 'start_from' has learnt {name!r} with {_describe_unit(model_unit)}, and "
                    f"these data have {_describe_unit(data_unit)}; convert the values if their scale differs"
                )
        return warnings

    def _read_with_model_inputs(self, read: ReadData, options: Mapping[str, Any]) -> Data:
        """Read the data. An input of the model stays one, even if it looks like a `group` or a row number."""
        data = read(options)
        if not (data.guess_notes and isinstance(data.source, TableSource)):
            return data
        ignored = set(map(key_of, listed(options.get("ignore"))))
        needed = {key_of(column.name) for column in self.schema.inputs} - ignored
        left_out = without(data.source.table.columns, [*data.source.inputs, *data.source.target])
        lacking = [name for name in left_out if key_of(name) in needed]
        if not lacking or "columns" in options:
            return data
        return read({**options, "columns": [*data.source.inputs, *lacking]})

    def _has_same_schema(self, data_schema: Schema) -> bool:
        """Return True if the new data have exactly the saved model's columns, classes and scaling."""
        return _without_counts(data_schema) == _without_counts(self.schema)

    def _warn_if_schema_differs(self, data_schema: Schema) -> None:
        """Add a warning if the new data have other columns, classes or scaling than the saved model."""
        if not self._has_same_schema(data_schema):
            self.warnings.append(
                "these data have other columns, classes or scales than the model of 'start_from', so it gets "
                "different inputs; pass the source itself, without 'read' and 'schema'"
            )

    def _suggests_other_task(self, data_schema: Schema, options: Mapping[str, Any]) -> bool:
        """Return True if the new data look like another task than the saved model's, such as a regression.

        This does not count if RoleML has only guessed which column is the target.
        """
        is_target_certain = "target" in options or not data_schema.target
        return is_target_certain and data_schema.task != self.schema.task

    def _has_fitting_target(self, data: Data | None) -> bool:
        """Return True if the data could be read, and have as many regression targets as the saved model."""
        return data is not None and data.schema.target_size == self.schema.target_size

    def _with_model_schema(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options for reading data, with the saved model's schema as the option `schema`."""
        return {**options, "schema": self.schema.to_dict()}

    def _options_for_other_schema(
        self, options: Mapping[str, Any], data_schema: Schema, read: ReadData, *, has_loss: bool
    ) -> dict[str, Any]:
        """Return the options for data with the saved model's task, but other columns, classes or scaling.

        They have the model's own schema if the data can be read with it, and the user has not selected
        columns or classes. Otherwise, new columns and classes take the places of missing ones.
        """
        data_target = some(data_schema.target)
        model_target = some(self.schema.target)
        has_other_target = bool(data_schema.target) and key_of(data_target) != key_of(model_target)
        selecting_options = {"columns", "ignore", "classes"}
        if has_other_target:
            selecting_options.add("target")
        if selecting_options.isdisjoint(options):
            with_model_schema = self._with_model_schema(options)
            if _try_read(read, with_model_schema) is not None:
                self._matcher.warn_of_unused_columns(data_schema.inputs)
                return with_model_schema
        if has_other_target and self.schema.target:
            self._warn(f"was trained to predict {model_target}, not {data_target}")
        schema = self._matcher.match_inputs_and_target(data_schema, may_add_classes=has_loss)
        if options.get("classes") and list(map(name_of, listed(options["classes"]))) != schema.classes:
            raise option_error(
                "classes",
                f"differ from the classes of the 'start_from' model, {some(schema.classes)}; remove this "
                "option",
            )
        return {**options, "schema": schema.to_dict()}

    def _options_for_raw_batches(self, options: Mapping[str, Any], data_schema: Schema) -> dict[str, Any]:
        """Return the options for reading data whose batches reach the model without preprocessing.

        The saved model's `classes` are added if the data lack some of them. If the model was trained with
        preprocessing, this adds a warning.
        """
        classes = self.schema.classes
        are_numbers = classes == list(map(str, range(len(classes))))
        is_renamed = self.schema.task == "classification" and not are_numbers
        if self.schema.inputs or self.schema.mean or is_renamed:
            self._warn(
                "was trained with other scales or numbers of classes, and raw batches stay as they are"
            )
        lacks_classes = data_schema.task == self.schema.task == "classification" and len(
            data_schema.classes
        ) < len(classes)
        if lacks_classes and are_numbers:
            return {"classes": classes, **options}
        return dict(options)

    def _options_for_other_task(self, options: Mapping[str, Any], data_schema: Schema) -> dict[str, Any]:
        """Warn that the task changes, and return data options that keep only the saved model's inputs."""
        self._warn(f"was trained for {self.schema.task}, not {data_schema.task}")
        return {**options, "schema": self._matcher.match_inputs(data_schema).to_dict()}

    def _warn(self, text: str) -> None:
        """Add a warning. `text` continues the sentence "the model of 'start_from' ..."."""
        self.warnings.append(f"the model of 'start_from' {text}")

    def _inherit_preprocessing(self, user_options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the user's data options, completed by the earlier run's `normalize`, `size` and the like.

        Add a warning for each such option that the user has set differently, and for missing `transforms`.
        """
        options = dict(user_options)
        if self._options.get("valid"):
            options.setdefault("valid", self._options["valid"])
        implied = {"normalize": bool(self.schema.inputs), "scale_pixels": True}
        for name in _PREPROCESSING_OPTIONS:
            default = implied.get(name, getattr(DataOptions, name))
            earlier = self._options.get(name, default)
            if name not in user_options and earlier != default:
                options[name] = earlier
            elif user_options.get(name, earlier) != earlier:
                value = user_options[name]
                self._warn(f"was trained with {name}={earlier}, so it gets different inputs with {value}")
        transforms = as_plain(user_options.get("transforms"))
        if isinstance(transforms, Mapping):
            transforms = transforms.get("test")
        if self._options.get("transforms") and not transforms:
            self._warn("was trained with 'transforms'; pass them again")
        return options


def _describe_unit(unit: str) -> str:
    """Return "the unit 'kg'" for "kg", and "no unit" for an empty string."""
    if unit:
        return f"the unit {unit!r}"
    return "no unit"


def _without_counts(schema: Schema) -> Schema:
    """Return a schema whose sample counts are 0, so that a comparison sees only its preprocessing."""
    inputs = [replace(column, count=0) for column in schema.inputs]
    return replace(schema, samples=0, class_counts=(), inputs=inputs)


def _try_read(read: ReadData, options: Mapping[str, Any]) -> Data | None:
    """Return `read(options)`, or None if the data cannot be read with these options."""
    try:
        return read(options)
    except ValueError:
        return None
