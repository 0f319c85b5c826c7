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
from roleml.library.data.targets import positions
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
        self._options: Mapping[str, Any] = description["options"]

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
            raise ValueError(f"'start_from' has a damaged {described}: {error}") from error

    def reading(self, given: Mapping[str, Any], read: Callable[[Mapping[str, Any]], Data]) -> dict[str, Any]:
        """Return the options with which data get this model's columns, classes and scales.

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
        if self._options.get("raw"):  # nothing is numbered or scaled
            return {"raw": True, **given}
        given = self._with_options(given)
        if given.get("task", self.schema.task) != self.schema.task:
            self._warn(f"has learnt {self.schema.task}, not {given['task']}")
            return given
        kept = {**given, "schema": self.schema.to_dict()}
        try:
            own = read({**given, "task": self.schema.task}).schema
        except ValueError:  # without the schema, RoleML may not find the target or the kind of a column
            read(kept)
            return kept
        other_target = own.target and key_of(some(own.target)) != key_of(some(self.schema.target))
        chooses = given.keys() & {"columns", "ignore", "classes"} or (other_target and "target" in given)
        if _meaning(own) == _meaning(self.schema) and _succeeds(lambda: read(given), own.task):
            return given
        if not chooses and _succeeds(lambda: read(kept)):
            self._report_unused(own)
            return kept
        if other_target and self.schema.target:
            self._warn(f"has learnt to predict {some(self.schema.target)}, not {some(own.target)}")
        return {**given, "schema": self._adapted(own, given).to_dict()}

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

    def _adapted(self, own: Schema, given: Mapping[str, Any]) -> Schema:
        """Return the model's schema, in which new names have the places of those that the data lack."""
        schema = replace(self.schema, target=own.target, inputs=self._inputs(own), classes=self._classes(own))
        if given.get("classes") and list(map(name_of, listed(given["classes"]))) != schema.classes:
            raise ValueError(
                f"'classes' differ from those of the model of 'start_from', {some(schema.classes)}; remove "
                "this option"
            )
        return schema

    def _classes(self, own: Schema) -> list[str]:
        classes = list(self.schema.classes)
        places = positions(own.classes, classes)
        new = [name for name, at in zip(own.classes, places, strict=True) if at < 0]
        free = [at for at in range(len(classes)) if at not in places]
        if len(new) > len(free):
            raise ValueError(
                f"'start_from' has a model of the classes {some(classes)}, and the data also have "
                f"{some(new)}; use 'rename', or train a new model"
            )
        self._report_replaced("class", [(name, classes[at]) for name, at in zip(new, free, strict=False)])
        for name, at in zip(new, free, strict=False):
            classes[at] = name
        return classes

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
                    raise ValueError(
                        f"'start_from' has a model that needs the column {each.name!r}, which is not an "
                        "input of these data; use 'rename' or 'columns'"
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


def _meaning(schema: Schema) -> Schema:
    """Return a schema without the counts of samples, which do not change the numbers of a model."""
    return replace(schema, samples=0, inputs=[replace(each, count=0) for each in schema.inputs])


def _succeeds(read: Callable[[], Data], task: str | None = None) -> bool:
    try:
        return task in (None, read().schema.task)
    except ValueError:
        return False
