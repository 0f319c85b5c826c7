"""The options that say what data are. All sources share them, in Python, in YAML and on the command line."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Annotated, Any, Literal, SupportsIndex, get_args

from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit
from roleml.shared.suggestions import did_you_mean

__all__ = [
    "DIVISION",
    "NEW_DATA",
    "OF_FILES",
    "PARTS",
    "STORED_DECISIONS",
    "BatchOptions",
    "DataOptions",
    "Part",
    "ReadOptions",
    "Task",
    "check_part",
    "listed",
]

Part = Literal["train", "validation", "test"]
Task = Literal["classification", "regression", "multilabel", "text"]
PARTS: tuple[Part, ...] = get_args(Part)
#: the options that divide data among simulated clients
DIVISION = ("by", "clients", "alpha", "classes_per_client", "sizes", "division")
#: the options of data that say how a table is written
OF_FILES = ("header", "delimiter", "decimal", "dates", "encoding", "missing", "sheet", "rename")
#: the argument of `read` with which a continued run gets its schema and parts: see `decisions.py`
STORED_DECISIONS = "stored_decisions"
NEW_DATA = (*OF_FILES, "transforms")
"""The options of data that may be different for new samples."""


@dataclass(frozen=True, kw_only=True)
class ReadOptions:
    """The options that decide which samples a source has."""

    target: Annotated[Any, "the column or field to predict, or a list of them; false for none"] = None
    task: Annotated[Task | None, "classification, regression, multilabel or text"] = None
    classes: Annotated[list[Any] | None, "the names of all classes, in the order of their numbers"] = None
    by: Annotated[Any, "the column that names the client of a row, or 'folder' or 'file'"] = None
    test: Annotated[Any, "the share of the samples that tests the chosen model, or a path"] = 0.2
    validation: Annotated[Any, "the share of the samples that chooses the model, or a path"] = 0.1
    group: Annotated[str | None, "a column such as the patient; rows with one value stay in one part"] = None
    time_column: Annotated[str | None, "a column of dates or numbers; the latest rows test the model"] = None
    schema: Annotated[dict[str, Any] | None, "the classes, columns and scales that all clients use"] = None

    columns: Annotated[
        list[Any] | None, "the columns or fields that the model gets; by default all others"
    ] = None
    ignore: Annotated[list[str] | None, "columns to leave out"] = None
    types: Annotated[dict[str, Any] | None, "number, date, category or a list of categories, by column"] = (
        None
    )
    rename: Annotated[
        dict[Any, Any] | None, "new names of columns and values, as in {Gender: Sex, Sex: {female: F}}"
    ] = None
    text: Annotated[str | None, "the column with texts, which the model gets as strings"] = None
    files: Annotated[str | None, "the column with the names of image files"] = None
    header: Annotated[int | None, "the line with the names of the columns, from 1; 0 for none"] = None
    delimiter: Annotated[str | None, "the character between the cells of a row"] = None
    decimal: Annotated[str | None, "the decimal sign: '.' or ','"] = None
    dates: Annotated[str | None, "day-first or month-first, for dates such as 01/02/2024"] = None
    encoding: Annotated[str | None, "the encoding of text files, such as cp1251"] = None
    missing: Annotated[list[Any] | None, "further values that mark a missing value, such as -999"] = None
    sheet: Annotated[str | None, "the sheet of an Excel workbook"] = None

    size: Annotated[int, "the width and height to which images are scaled, in pixels"] = 32
    grey: Annotated[bool, "read images with one channel instead of three"] = False
    pixel_range: Annotated[
        list[float] | None, "the values of black and white, for images with over 8 bits"
    ] = None
    keep: Annotated[bool, "keep up to 256 MB of scaled images in memory"] = True

    raw: Annotated[bool | None, "pass on a dataset's batches as they are, without any preprocessing"] = None
    ignore_index: Annotated[int | None, "the label that is not a class; by default that of the loss"] = None


@dataclass(frozen=True, kw_only=True)
class BatchOptions:
    """The options for the way of the samples to the model."""

    batch_size: Annotated[int, "the number of samples in a batch"] = 32
    shuffle: Annotated[bool, "train in a new order in each pass"] = True
    drop_last: Annotated[bool, "leave out the last batch of a training pass if it is smaller"] = False
    prefetch: Annotated[int, "the number of batches that a thread reads ahead"] = 0
    augment: Annotated[list[Any] | None, "transforms of torchvision for the training part"] = None
    transforms: Annotated[Any, "transforms of torchvision: a list for all parts, or a list by part"] = None


@dataclass(frozen=True, kw_only=True)
class DataOptions(BatchOptions, ReadOptions):
    """All options of data. An option that is None is found from the data.

    Raises:
        ValueError: an option is invalid, or contradicts another one.
    """

    clients: Annotated[int | None, "the number of clients among which the samples are divided"] = None
    alpha: Annotated[
        float | None, "the Dirichlet parameter for non-IID clients; with 0.1, each has few classes"
    ] = None
    classes_per_client: Annotated[int | None, "the number of classes that each client has"] = None
    sizes: Annotated[Any, "unequal sizes: a weight for each client, or their spread, such as 1.0"] = None
    division: Annotated[Any, "your own way to divide the samples: a subclass of Division"] = None
    seed: Annotated[int, "changes the division among clients and the order of batches"] = 0
    normalize: Annotated[bool | None, "scale inputs to mean 0 and deviation 1; default for tables"] = None

    def __post_init__(self) -> None:
        choices = {"task": get_args(Task), "decimal": (".", ","), "dates": ("day-first", "month-first")}
        for name, allowed in choices.items():
            if (value := getattr(self, name)) not in (None, *allowed):
                raise option_error(name, f"is {value!r}; write {' or '.join(map(repr, allowed))}")
        least = {
            "size": 1,
            "batch_size": 1,
            "clients": 1,
            "classes_per_client": 1,
            "prefetch": 0,
            "header": 0,
        }
        for name, low in least.items():
            value = getattr(self, name)
            if value is not None and (not isinstance(value, SupportsIndex) or int(value) < low):
                raise option_error(name, f"is {value!r}; write a whole number of at least {low}")
        for name, limit in (("clients", "clients"), ("size", "pixels")):
            value = int(getattr(self, name) or 0)
            check_limit(limit, value, f"{name!r} is {value:,}", "lower it")
        if isinstance(self.alpha, int | float) and not 0 < self.alpha < math.inf:
            raise option_error("alpha", f"is {self.alpha}; write a number above 0, such as 0.1, or remove it")
        test, validation = self.share("test"), self.share("validation")
        if min(test, validation) < 0 or test + validation >= 1:
            raise option_error(
                "test",
                f"is {test:g} and 'validation' {validation:g}; write shares between 0 and 1 that "
                "leave samples for training, such as 0.2 and 0.1",
            )
        for name in ("group", "time_column"):
            if (value := getattr(self, name)) is not None and not (isinstance(value, str) and value):
                raise option_error(name, "must be the name of one column; pass a table that has it")
        ends = listed(self.pixel_range)
        if ends and (len(ends) != 2 or ends[0] == ends[1]):
            raise option_error(
                "pixel_range", f"is {self.pixel_range}; write black and white, as in [0, 4095]"
            )
        rename: object = self.rename  # a configuration may have any type here
        if rename is not None and not (
            isinstance(rename, Mapping)
            and all(isinstance(each, str | int | Mapping) for each in rename.values())
        ):
            raise option_error(
                "rename", f"is {self.rename!r}; write {{Gender: Sex}}, or {{Sex: {{female: F}}}}"
            )
        for name, new in (self.rename or {}).items():
            if any(isinstance(each, bool) for each in (new.values() if isinstance(new, Mapping) else [new])):
                raise option_error(
                    "rename", f"has true or false for {name!r}; put yes, no and the like in quotes"
                )
        if len(self.ways) > 1:
            raise option_error(self.ways[0], f"and {self.ways[1]!r} both divide the samples; remove one")
        if isinstance(self.transforms, Mapping):
            for part in self.transforms:
                check_part(part)

    @staticmethod
    def checked(given: Mapping[str, Any]) -> DataOptions:
        """Return the options in a mapping. Raises TypeError for an unknown name."""
        known = [each.name for each in fields(DataOptions)]
        for name in given.keys() - known:
            raise TypeError(f"data have no option {name!r}{did_you_mean(name, known)}")
        return DataOptions(**given)

    @property
    def ways(self) -> list[str]:
        """The names of the given options that say how the samples are divided."""
        names = ("alpha", "classes_per_client", "sizes", "division")
        return ["by"] * bool(self.by) + [name for name in names if getattr(self, name) is not None]

    @property
    def holds_out_clients(self) -> bool:
        """True if the groups are the clients."""
        return self.group is not None and _plain(self.group) in map(_plain, listed(self.by))

    def share(self, part: str) -> float:
        """Return the share of the samples for `test` or `validation`: 0 if the part has its own source."""
        value = getattr(self, part)
        return float(value) if isinstance(value, int | float) else 0.0


def _plain(name: object) -> str:
    return re.sub(r"[ _-]+", " ", str(name).casefold())


def check_part(part: str, validation: float | None = None) -> None:
    """Raise ValueError unless data with this share for validation have the part."""
    if part not in PARTS:
        raise ValueError(f"unknown part {part!r}: choose 'train', 'validation' or 'test'")
    if part == "validation" and validation == 0:
        raise ValueError("there is no part 'validation'; add 'validation: 0.1' to the options of all parts")


def listed(value: Any) -> list[Any]:
    """Return the values of an option that takes none, one or several."""
    if value is None or value is False:
        return []
    return list(value) if hasattr(value, "__iter__") and not isinstance(value, str | Mapping) else [value]
