"""The matching of new data's columns and classes to the inputs and outputs of the model of `start_from`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from roleml.library.data.common.schema import Input, Schema
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.splits.targets import positions
from roleml.shared.errors import option_error


@dataclass(frozen=True)
class SchemaMatcher:
    """A builder of schemas in which columns and classes keep the positions that a saved model has learnt."""

    model_schema: Schema
    #: called with the text of each warning
    warn: Callable[[str], None]

    def match_inputs(self, data_schema: Schema) -> Schema:
        """Return the new data's schema with the saved model's input columns and their scaling.

        Images keep their own size. Raises ValueError if the data lack a column that the model needs.
        """
        inputs = self._match_columns(data_schema.inputs)
        shape = data_schema.shape
        if inputs and self.model_schema.inputs:
            shape = self.model_schema.shape
        model = self.model_schema
        return replace(
            data_schema,
            inputs=inputs,
            shape=shape,
            mean=model.mean,
            std=model.std,
            channel_axis=model.channel_axis,
        )

    def match_inputs_and_target(self, data_schema: Schema, *, may_add_classes: bool) -> Schema:
        """Return the new data's schema with the saved model's inputs, class order and target scaling.

        Raises:
            ValueError: the data lack a column, or have too many classes and `may_add_classes` is False.
        """
        return replace(
            self.match_inputs(data_schema),
            classes=self._match_classes(data_schema.classes, may_add=may_add_classes),
            target_mean=self.model_schema.target_mean,
            target_std=self.model_schema.target_std,
        )

    def warn_of_unused_columns(self, columns: Sequence[Input]) -> None:
        """Warn of those `columns` that are neither an input nor the target of the saved model."""
        known = {key_of(column.name) for column in self.model_schema.inputs}
        known.update(map(key_of, self.model_schema.target))
        unused = [column.name for column in columns if key_of(column.name) not in known]
        if unused:
            self.warn(f"the model of 'start_from' has no input for the columns {some(unused)}")

    def _match_classes(self, data_classes: list[str], *, may_add: bool) -> list[str]:
        """Return the saved model's classes, with new classes in the places of those that the data lack.

        Further new classes are appended if `may_add` is True. Otherwise, they raise ValueError.
        """
        classes = list(self.model_schema.classes)
        indices = positions(data_classes, classes)
        new_classes = [name for name, index in zip(data_classes, indices, strict=True) if index < 0]
        free_indices = [index for index in range(len(classes)) if index not in indices]
        surplus = new_classes[len(free_indices) :]
        if surplus and not may_add:
            raise option_error(
                "start_from",
                f"has a model of the classes {some(classes)}, and the data also have "
                f"{some(new_classes)}; use 'rename', or train a new model",
            )
        for name, index in zip(new_classes, free_indices, strict=False):
            self._warn_of_replacement("class", name, classes[index])
            classes[index] = name
        if surplus:
            self.warn(
                f"the model of 'start_from' has not learnt the classes {some(surplus)}, "
                "which get its next outputs"
            )
        return classes + surplus

    def _match_columns(self, data_columns: list[Input]) -> list[Input]:
        """Return the saved model's input columns, with new columns in the places of those that the data lack.

        If only one side has named columns, warn and return `data_columns`.
        """
        data_names = {key_of(column.name) for column in data_columns}
        model_names = {key_of(column.name) for column in self.model_schema.inputs}
        if bool(data_names) != bool(model_names):
            preposition = "with" if model_names else "without"
            self.warn(f"the model of 'start_from' has learnt {preposition} named columns; check their order")
            return data_columns
        new_columns = [column for column in data_columns if key_of(column.name) not in model_names]
        columns = []
        for column in self.model_schema.inputs:
            if key_of(column.name) in data_names:
                columns.append(column)
                continue
            substitute = _find_substitute(column, new_columns)
            new_columns.remove(substitute)
            if set(substitute.categories) == set(column.categories):
                columns.append(replace(column, name=substitute.name))
            else:
                columns.append(substitute)
            self._warn_of_replacement("column", substitute.name, column.name)
        self.warn_of_unused_columns(new_columns)
        return columns

    def _warn_of_replacement(self, noun: str, new_name: str, old_name: str) -> None:
        """Warn that a new "column" or "class" (`noun`) takes the place of one that the saved model knows."""
        self.warn(
            f"the {noun} {new_name!r} is new to the model of 'start_from', and takes the place of "
            f"{old_name!r}; if that is wrong, use 'rename'"
        )


def _find_substitute(missing: Input, candidates: Sequence[Input]) -> Input:
    """Return the first candidate with the type and width of a missing column, or raise ValueError."""
    for candidate in candidates:
        if (candidate.kind, candidate.width) == (missing.kind, missing.width):
            return candidate
    raise option_error(
        "start_from",
        f"has a model that needs the column {missing.name!r}, which is not an "
        "input of these data; use 'rename' or 'columns'",
    )
