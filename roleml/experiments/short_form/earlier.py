"""The meaning of the model that `start_from` names: the columns, classes and scales that it has learnt."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.library.data.data import Data
from roleml.library.data.options import DataOptions, listed
from roleml.library.data.schema import Input, Schema
from roleml.library.data.sources import key_of, name_of, some
from roleml.library.data.tables.survey import Style
from roleml.library.data.targets import positions
from roleml.shared.errors import option_error
from roleml.shared.named import as_plain, with_objects

__all__ = ["EarlierModel"]

#: the description of a model, beside its file
DESCRIPTION = "predictor.json"
#: the options that decide which numbers a model gets for a sample
_OF_INPUTS = ("normalize", "size", "grey", "pixel_range")


class EarlierModel:
    """A saved model with its description. A run that continues it reads its data as the earlier run did."""

    def __init__(self, description: Mapping[str, Any]) -> None:
        self.schema = Schema.of(description["schema"])
        self.scale: Any = description["model"]["arguments"].get("scale")
        """The means and deviations by which its outputs are converted to the target's unit, or None."""
        self.warnings: list[str] = []
        """The differences that `reading` has found, and that the run cannot avoid."""
        self.test_checksum: str | None = description.get("test_checksum")
        self._options: Mapping[str, Any] = description["options"]
        self._styles: Mapping[str, Style] = description.get("styles", {})

    @staticmethod
    def beside(file: Path) -> EarlierModel | None:
        """Return the model of a run, or None for a file of weights alone. Raises ValueError if damaged."""
        described = file.with_name(DESCRIPTION)
        if file.stem != "model" or not described.is_file():
            return None
        try:
            description = json.loads(described.read_bytes())
            return EarlierModel(description) if "schema" in description else None
        except (LookupError, TypeError, ValueError) as error:
            raise option_error("start_from", f"has a damaged {described}: {error}") from error

    def reading(
        self, given: Mapping[str, Any], read: Callable[[Mapping[str, Any]], Data], *, has_loss: bool
    ) -> dict[str, Any]:
        """Return the options with which data get this model's columns, classes and scales.

        Args:
            has_loss: True with a loss of the user's, for which a module may have more outputs than classes.

        Raises:
            ValueError: the data lack an input of the model, or have more classes.
        """
        if isinstance(with_objects(given["source"]), Data) or given.get("schema"):
            if _meaning(read(given).schema) != _meaning(self.schema):
                self.warnings.append(
                    "these data have other columns, classes or scales than the model of 'start_from', so it "
                    "gets other numbers; pass the source itself, without 'read' and 'schema'"
                )
            return dict(given)
        if self._options.get("raw") and (raw := _attempt(read, {"raw": True, **given})) and raw.source.raw:
            return self._of_raw({"raw": True, **given}, raw.schema)
        completed = self._with_options(given)
        alone = _attempt(read, completed)
        if alone is not None and alone.source.raw:
            return self._of_raw(given, alone.schema)
        given = completed
        if given.get("task", self.schema.task) != self.schema.task:
            return self._of_other_task(given, read(given).schema)
        kept = {**given, "schema": self.schema.to_dict()}
        found = _attempt(read, {**given, "task": self.schema.task})
        if alone and alone.schema.task != self.schema.task and ("target" in given or not alone.schema.target):
            if found is None or len(found.schema.target_mean) != len(self.schema.target_mean):
                return self._of_other_task(given, alone.schema)
            if alone.targets.y.ndim == 1:
                self._warn(f"has learnt {self.schema.task}, so the target is read for it; else set 'task'")
        if found is None:  # without the schema, RoleML may not find the target or the kind of a column
            read(kept)
            return kept
        own = found.schema
        other_target = own.target and key_of(some(own.target)) != key_of(some(self.schema.target))
        chooses = given.keys() & {"columns", "ignore", "classes"} or (other_target and "target" in given)
        if _meaning(own) == _meaning(self.schema) and alone and alone.schema.task == own.task:
            return given
        if not chooses and _attempt(read, kept):
            self._report_unused(own)
            return kept
        if other_target and self.schema.target:
            self._warn(f"has learnt to predict {some(self.schema.target)}, not {some(own.target)}")
        return {**given, "schema": self._adapted(own, given, has_loss=has_loss).to_dict()}

    def other_units(self, data: Data) -> list[str]:
        """Return a warning for each input that has another unit in these data."""
        units = {key_of(name): style.get("unit") for name, style in self._styles.items()}
        return [
            f"the model of 'start_from' has learnt {name!r} with {_in_words(earlier)}, and these data have "
            f"{_in_words(own)}; convert the values if their scale differs"
            for name, style in data.preparation.styles.items()
            if (earlier := units.get(key_of(name))) is not None
            and (own := style.get("unit", earlier)) != earlier
        ]

    def _of_raw(self, given: Mapping[str, Any], own: Schema) -> dict[str, Any]:
        """Return the options for raw batches. Their numbers stay as they are, so only classes are added."""
        classes = self.schema.classes
        are_numbers = classes == list(map(str, range(len(classes))))
        is_renamed = self.schema.task == "classification" and not are_numbers
        if self.schema.inputs or self.schema.mean or is_renamed:
            self._warn("has learnt with other scales or numbers of classes, and raw batches stay as they are")
        lacks_some = own.task == self.schema.task == "classification" and len(own.classes) < len(classes)
        return {"classes": classes, **given} if lacks_some and are_numbers else dict(given)

    def _of_other_task(self, given: Mapping[str, Any], own: Schema) -> dict[str, Any]:
        """Return the options with which the model keeps its inputs, and learns another kind of target."""
        self._warn(f"has learnt {self.schema.task}, not {own.task}")
        return {**given, "schema": self._with_inputs(own).to_dict()}

    def _with_inputs(self, own: Schema) -> Schema:
        """Return a schema with the model's columns and their scales. Images may have another size."""
        inputs, earlier = self._inputs(own), self.schema
        shape = earlier.shape if inputs and earlier.inputs else own.shape
        return replace(own, inputs=inputs, shape=shape, mean=earlier.mean, std=earlier.std)

    def _warn(self, text: str) -> None:
        self.warnings.append(f"the model of 'start_from' {text}")

    def _with_options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Add the earlier options that the user has left out, and warn of those that differ."""
        found = dict(given)
        for name in _OF_INPUTS:
            usual = bool(self.schema.inputs) if name == "normalize" else getattr(DataOptions, name)
            earlier = self._options.get(name, usual)
            if name not in given and earlier != usual:
                found[name] = earlier
            elif given.get(name, earlier) != earlier:
                self._warn(f"has learnt with {name}={earlier}, so it gets other numbers with {given[name]}")
        transforms = as_plain(given.get("transforms"))
        transforms = transforms.get("test") if isinstance(transforms, Mapping) else transforms
        if self._options.get("transforms") and not transforms:
            self._warn("has learnt with 'transforms'; pass them again")
        return found

    def _adapted(self, own: Schema, given: Mapping[str, Any], *, has_loss: bool) -> Schema:
        """Return the model's schema, in which new names have the places of those that the data lack."""
        schema = replace(
            self._with_inputs(own),
            classes=self._classes(own, may_add=has_loss),
            target_mean=self.schema.target_mean,
            target_std=self.schema.target_std,
        )
        if given.get("classes") and list(map(name_of, listed(given["classes"]))) != schema.classes:
            raise option_error(
                "classes",
                f"differ from those of the model of 'start_from', {some(schema.classes)}; remove this option",
            )
        return schema

    def _classes(self, own: Schema, *, may_add: bool) -> list[str]:
        classes = list(self.schema.classes)
        places = positions(own.classes, classes)
        new = [name for name, at in zip(own.classes, places, strict=True) if at < 0]
        free = [at for at in range(len(classes)) if at not in places]
        if (more := new[len(free) :]) and not may_add:
            raise option_error(
                "start_from",
                f"has a model of the classes {some(classes)}, and the data also have "
                f"{some(new)}; use 'rename', or train a new model",
            )
        self._report_replaced("class", [(name, classes[at]) for name, at in zip(new, free, strict=False)])
        for name, at in zip(new, free, strict=False):
            classes[at] = name
        if more:
            self._warn(f"has not learnt the classes {some(more)}, which get its next outputs")
        return classes + more

    def _inputs(self, own: Schema) -> list[Input]:
        present = {key_of(each.name) for each in own.inputs}
        known = {key_of(each.name) for each in self.schema.inputs}
        if bool(present) != bool(known):
            self._warn(f"has learnt {'with' if known else 'without'} named columns; check their order")
            return own.inputs
        new, found = [each for each in own.inputs if key_of(each.name) not in known], list(self.schema.inputs)
        for at, each in enumerate(found):
            if key_of(each.name) not in present:
                other = next((one for one in new if (one.kind, one.width) == (each.kind, each.width)), None)
                if other is None:
                    raise option_error(
                        "start_from",
                        f"has a model that needs the column {each.name!r}, which is not an "
                        "input of these data; use 'rename' or 'columns'",
                    )
                new.remove(other)
                found[at] = (
                    other if set(other.categories) != set(each.categories) else replace(each, name=other.name)
                )
                self._report_replaced("column", [(other.name, each.name)])
        self._report_unused(replace(own, inputs=new))
        return found

    def _report_replaced(self, noun: str, pairs: Sequence[tuple[str, str]]) -> None:
        self.warnings += [
            f"the {noun} {new!r} is new to the model of 'start_from', and takes the place of {old!r}; "
            "if that is wrong, use 'rename'"
            for new, old in pairs
        ]

    def _report_unused(self, own: Schema) -> None:
        known = {key_of(each.name) for each in self.schema.inputs} | set(map(key_of, self.schema.target))
        if unused := [each.name for each in own.inputs if key_of(each.name) not in known]:
            self._warn(f"has no input for the columns {some(unused)}")


def _in_words(unit: str) -> str:
    return f"the unit {unit!r}" if unit else "no unit"


def _meaning(schema: Schema) -> Schema:
    """Return a schema without the counts of samples, which do not change the numbers of a model."""
    return replace(schema, samples=0, inputs=[replace(each, count=0) for each in schema.inputs])


def _attempt(read: Callable[[Mapping[str, Any]], Data], options: Mapping[str, Any]) -> Data | None:
    try:
        return read(options)
    except ValueError:
        return None
