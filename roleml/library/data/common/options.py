"""The options that say what data are. All sources share them, in Python, in YAML and on the command line."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Set, Sized
from dataclasses import dataclass, fields
from functools import cache
from numbers import Integral, Real
from typing import Annotated, Any, Literal, get_args

from roleml.core.builders.option_values import check_range
from roleml.library.data.common.time_steps import canonical_step
from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit
from roleml.shared.options import ColumnUse, HelpGroup, Option, declared_options
from roleml.shared.suggestions import did_you_mean, row_filter_advice

Part = Literal["train", "validation", "test"]
Task = Literal["classification", "regression", "multilabel", "text"]
PARTS: tuple[Part, ...] = get_args(Part)
#: the options that divide data among simulated clients
DIVISION = ("by", "clients", "alpha", "classes_per_client", "sizes", "division")
#: the options that take an array with a value for each sample, in place of the name of a column
PER_SAMPLE = ("by", "group")
#: the options of data that say how a table is written
OF_FILES = (
    *("header", "delimiter", "decimal", "dates", "encoding", "bad_lines"),
    *("missing", "valid", "sheet", "rename"),
)
#: the options for logs that are still being written, each with the value that switches it off
LOG_OPTIONS = {"resample": 0, "latest": 0, "bad_lines": "error"}
#: the options of an anomaly detector that get their defaults when a run begins: see `detector_defaults`
DETECTOR_OPTIONS = ("threshold_without_anomalies", "calibrate")
#: the argument of `read` with which a continued run gets its schema and parts: see `decisions.py`
STORED_DECISIONS = "stored_decisions"
#: the argument of `batches` with which a real site shuffles like the simulated client of that number
SHUFFLED_AS = "shuffled_as"
#: the argument of `read` which says that the training has `local_steps`, so that a stream may have no end
IN_STEPS = "in_steps"
#: Further values of `IN_STEPS`, for a user's `fit`, which may take only some batches of an endless stream.
#: The first one reads like False, and turns into the second, which reads like True, if a stream is slow.
IF_SLOW = "if slow"
FOUND_SLOW = "slow"
#: the key in the state of a stream's batches which says that the stream was not read `IN_STEPS`
SOUGHT_END = "sought_end"
#: the argument of `read` with the parts in which the run's batch size replaces a loader's size of one
REBATCHED_PARTS = "rebatched_parts"
#: the argument of `read` with which a run with noise leaves rare categories out of its schema
HIDES_RARE_NAMES = "hides_rare_names"
#: the argument of `read` with the rows that the model of `start_from` knows: see `known_rows.py`
EARLIER_SPLITS = "earlier_splits"
NEW_DATA = (*OF_FILES, "transforms")
"""The options of data that may be different for new samples."""


@dataclass(frozen=True, kw_only=True)
class ReadOptions:
    """The options that decide which samples a source has."""

    target: Annotated[
        Any,
        Option(
            "the column or field to predict, or a list of them; false for none",
            group=HelpGroup.USUAL,
            names_columns="read",
            for_statistics=True,
        ),
    ] = None
    task: Annotated[
        Task | None,
        Option(
            "classification, regression, multilabel or text",
            group=HelpGroup.READING,
            choices=get_args(Task),
            for_statistics=True,
        ),
    ] = None
    classes: Annotated[
        list[Any] | None,
        Option(
            "the names of all classes, in the order of their numbers; of two, the last is positive",
            group=HelpGroup.READING,
            for_statistics=True,
        ),
    ] = None
    by: Annotated[
        Any,
        Option(
            "the column, array or key of an .npz file that assigns each sample to a client, or 'folder' or "
            "'file'",
            group=HelpGroup.DIVIDING,
            names_columns="read",
            on_sites=False,
            for_statistics=True,
        ),
    ] = None
    test: Annotated[
        Any,
        Option(
            "the test set: a fraction of the samples, or a path",
            group=HelpGroup.TESTING,
            in_tests="refused",
        ),
    ] = 0.2
    validation: Annotated[
        Any,
        Option(
            "the validation set, which selects the model: a fraction of the samples, or a path",
            group=HelpGroup.TESTING,
            in_tests="refused",
        ),
    ] = 0.1
    group: Annotated[
        str | None,
        Option(
            "a column such as the patient, an array, or a key of an .npz file; samples with the same value "
            "stay in one split",
            group=HelpGroup.TESTING,
            names_columns="grouping",
            in_tests="used",
            python_type="str | Sequence[Any] | Array",
        ),
    ] = None
    time_column: Annotated[
        str | None,
        Option(
            "a column of dates or numbers; the latest rows form the test set",
            group=HelpGroup.TESTING,
            names_columns="read",
            in_tests="refused",
        ),
    ] = None
    window: Annotated[
        int | None,
        Option(
            "the number of consecutive rows in a sample; with it, a table is a time series",
            group=HelpGroup.SERIES,
            minimum=1,
            in_tests="used",
        ),
    ] = None
    horizon: Annotated[
        int | None,
        Option(
            "the number of rows after a window whose target is forecast",
            group=HelpGroup.SERIES,
            minimum=1,
            in_tests="used",
        ),
    ] = None
    stride: Annotated[
        int | None,
        Option(
            "the number of rows between the starts of two windows; by default 1",
            group=HelpGroup.SERIES,
            minimum=1,
            in_tests="used",
        ),
    ] = None
    series: Annotated[
        str | None,
        Option(
            "the column that names each row's series, or 'file'; each series is split in time",
            group=HelpGroup.SERIES,
            names_columns="grouping",
            in_tests="used",
        ),
    ] = None
    resample: Annotated[
        str | float | None,
        Option(
            "the step of a regular grid for each series, such as 15min or 1h; a number if the times are "
            "numbers",
            group=HelpGroup.SERIES,
            in_tests="used",
        ),
    ] = None
    latest: Annotated[
        int | None,
        Option(
            "the number of latest readings of each series that are used; 0 for all",
            group=HelpGroup.SERIES,
            minimum=0,
            in_tests="used",
        ),
    ] = None
    reconstruct: Annotated[
        bool | None,
        Option(
            "learn to reconstruct a table's rows or windows; the default with 'target: false'",
            group=HelpGroup.SERIES,
            in_tests="used",
        ),
    ] = None
    anomalies: Annotated[
        str | None,
        Option(
            "a column that marks known anomalies with 1; it is never an input, and the test reports the AUC",
            group=HelpGroup.SERIES,
            names_columns="read",
            in_tests="used",
        ),
    ] = None
    anomaly_quantile: Annotated[
        float | None,
        Option(
            "the quantile of a client's validation scores above which it flags an anomaly; by default 0.99",
            group=HelpGroup.SERIES,
            above=0,
            maximum=1,
        ),
    ] = None
    threshold_without_anomalies: Annotated[
        bool | None,
        Option(
            "measure the threshold without the samples that contain a row which 'anomalies' marks; on by "
            "default",
            group=HelpGroup.SERIES,
        ),
    ] = None
    calibrate: Annotated[
        Literal["client", "series"] | None,
        Option(
            "whether each client or each series has its own scales and anomaly threshold; by default each "
            "series, or each client without 'series' or with 'group'",
            group=HelpGroup.SERIES,
            in_tests="used",
        ),
    ] = None
    schema: Annotated[
        dict[str, Any] | None,
        Option(
            "the classes, columns and scaling that all clients use",
            group=HelpGroup.READING,
            in_tests="refused",
        ),
    ] = None

    columns: Annotated[
        list[Any] | None,
        Option(
            "the columns or fields that the model gets; by default all others",
            group=HelpGroup.TABLES,
            names_columns="read",
            for_statistics=True,
        ),
    ] = None
    ignore: Annotated[
        list[str] | None,
        Option("columns to ignore", group=HelpGroup.TABLES, names_columns="ignored", for_statistics=True),
    ] = None
    types: Annotated[
        dict[str, Any] | None,
        Option(
            "number, date, category or a list of categories, by column",
            group=HelpGroup.TABLES,
            names_columns="described",
            for_statistics=True,
        ),
    ] = None
    rename: Annotated[
        dict[Any, Any] | None,
        Option(
            "new names of columns and values, as in {Gender: Sex, Sex: {female: F}}",
            group=HelpGroup.TABLES,
            names_columns="described",
            for_statistics=True,
        ),
    ] = None
    text: Annotated[
        str | list[str] | None,
        Option(
            "the column with texts or messages; for a prompt with answers, also a list of columns",
            group=HelpGroup.TABLES,
            names_columns="read",
            in_tests="used",
        ),
    ] = None
    files: Annotated[
        str | None,
        Option(
            "the column with the names of image files",
            group=HelpGroup.TABLES,
            names_columns="read",
            in_tests="used",
        ),
    ] = None
    header: Annotated[
        int | None,
        Option(
            "the line with the column names, counted from 1; 0 for none",
            group=HelpGroup.TABLES,
            minimum=0,
            for_statistics=True,
        ),
    ] = None
    delimiter: Annotated[
        str | None,
        Option("the character between the cells of a row", group=HelpGroup.TABLES, for_statistics=True),
    ] = None
    decimal: Annotated[
        str | None,
        Option(
            "the decimal separator: '.' or ','",
            group=HelpGroup.TABLES,
            choices=(".", ","),
            for_statistics=True,
        ),
    ] = None
    dates: Annotated[
        str | None,
        Option(
            "day-first or month-first, for dates such as 01/02/2024",
            group=HelpGroup.TABLES,
            choices=("day-first", "month-first"),
            for_statistics=True,
        ),
    ] = None
    encoding: Annotated[
        str | None,
        Option(
            "the encoding of text files that are not UTF-8, such as cp1252 or utf-16",
            group=HelpGroup.TABLES,
            for_statistics=True,
        ),
    ] = None
    bad_lines: Annotated[
        str | None,
        Option(
            "skip leaves out the torn lines of a text table; by default, they are an error",
            group=HelpGroup.TABLES,
            choices=("error", "skip"),
            for_statistics=True,
        ),
    ] = None
    missing: Annotated[
        list[Any] | None,
        Option(
            "additional markers of a missing value, such as -999",
            group=HelpGroup.TABLES,
            for_statistics=True,
        ),
    ] = None
    valid: Annotated[
        dict[str, Any] | None,
        Option(
            "the valid range by column, as in {temp: [-40, 125]}; other values are treated as missing. Its "
            "flag is --valid-ranges",
            group=HelpGroup.TABLES,
            names_columns="read",
            for_statistics=True,
        ),
    ] = None
    sheet: Annotated[
        str | None, Option("the sheet of an Excel workbook", group=HelpGroup.TABLES, for_statistics=True)
    ] = None

    size: Annotated[
        int,
        Option(
            "the width and height to which images are scaled, in pixels",
            group=HelpGroup.IMAGES,
            in_tests="used",
            minimum=1,
        ),
    ] = 32
    grey: Annotated[
        bool, Option("read images with one channel instead of three", group=HelpGroup.IMAGES, in_tests="used")
    ] = False
    pixel_range: Annotated[
        list[float] | None,
        Option(
            "the values of black and white, for images with over 8 bits",
            group=HelpGroup.IMAGES,
            in_tests="used",
        ),
    ] = None
    scale_pixels: Annotated[
        bool | None,
        Option(
            "false leaves pixels from 0 to 255, for a model that scales them itself; by default 0 to 1",
            group=HelpGroup.IMAGES,
            in_tests="used",
        ),
    ] = None
    keep: Annotated[
        bool, Option("keep up to 256 MB of scaled images in memory", group=HelpGroup.IMAGES, in_tests="used")
    ] = True

    raw: Annotated[
        bool | None,
        Option(
            "pass on a dataset's batches as they are, without any preprocessing",
            group=HelpGroup.READING,
            in_tests="used",
        ),
    ] = None
    ignore_index: Annotated[
        int | None,
        Option(
            "the label to ignore; by default the loss function's ignore_index",
            group=HelpGroup.READING,
            in_tests="used",
        ),
    ] = None
    reader: Annotated[
        Any,
        Option(
            "your class or function that gets each path of the data, and returns a dataset, a loader, "
            "arrays, or a pair of them for training and testing",
            group=HelpGroup.READING,
            for_statistics=True,
            python_type="str | Callable[..., Any]",
        ),
    ] = None
    loader_workers: Annotated[
        int | None,
        Option(
            "the number of processes that read a dataset or images for a client; by default its loader's "
            "num_workers",
            group=HelpGroup.RUNNING,
            in_tests="used",
            minimum=0,
        ),
    ] = None
    reread_streams: Annotated[
        bool | None,
        Option(
            "false trains on the stored copy of each stream; by default, each epoch checks it for changes",
            group=HelpGroup.READING,
        ),
    ] = None

    @property
    def white_level(self) -> int:
        """The value that a model gets for a white pixel."""
        return 255 if self.scale_pixels is False else 1

    @property
    def skips_bad_lines(self) -> bool:
        return self.bad_lines == "skip"

    @property
    def reconstructs(self) -> bool:
        """True if the targets are the inputs. `target: false` alone only reads a table without labels."""
        if self.target is not False or self.reconstruct is False:
            return False
        has_such_schema = (self.schema or {}).get("reconstructs")
        return bool(self.reconstruct or self.window or self.anomalies or has_such_schema)


@dataclass(frozen=True, kw_only=True)
class BatchOptions:
    """The options for batching, shuffling and transforming samples."""

    batch_size: Annotated[
        int, Option("the number of samples in a batch", group=HelpGroup.ROUNDS, in_tests="used", minimum=1)
    ] = 32
    shuffle: Annotated[bool, Option("reshuffle the samples in each epoch", group=HelpGroup.ROUNDS)] = True
    drop_last: Annotated[
        bool, Option("drop the last batch of an epoch if it is incomplete", group=HelpGroup.ROUNDS)
    ] = False
    prefetch: Annotated[
        int,
        Option(
            "the number of batches that a thread reads ahead",
            group=HelpGroup.RUNNING,
            in_tests="used",
            minimum=0,
        ),
    ] = 0
    augment: Annotated[
        list[Any] | None, Option("torchvision transforms for the training set", group=HelpGroup.IMAGES)
    ] = None
    transforms: Annotated[
        Any,
        Option(
            "torchvision transforms: one list for all splits, or one per split",
            group=HelpGroup.IMAGES,
            in_tests="used",
        ),
    ] = None


@dataclass(frozen=True, kw_only=True)
class DataOptions(BatchOptions, ReadOptions):
    """All options of data. An option that is None is found from the data.

    Raises:
        ValueError: an option is invalid, or contradicts another one.
    """

    clients: Annotated[
        int | None,
        Option(
            "the number of clients among which the samples are divided",
            group=HelpGroup.USUAL,
            on_sites=False,
            minimum=1,
            for_statistics=True,
        ),
    ] = None
    alpha: Annotated[
        float | None,
        Option(
            "the Dirichlet parameter for non-IID clients; with 0.1, each has few classes",
            group=HelpGroup.DIVIDING,
            on_sites=False,
            above=0,
            advice="a number above 0, such as 0.1, or remove it",
            for_statistics=True,
        ),
    ] = None
    classes_per_client: Annotated[
        int | None,
        Option(
            "the number of classes that each client has",
            group=HelpGroup.DIVIDING,
            on_sites=False,
            minimum=1,
            for_statistics=True,
        ),
    ] = None
    sizes: Annotated[
        Any,
        Option(
            "unequal sizes: a weight for each client, or their spread, such as 1.0",
            group=HelpGroup.DIVIDING,
            on_sites=False,
            for_statistics=True,
        ),
    ] = None
    division: Annotated[
        Any,
        Option(
            "your own way to divide the samples: a subclass of Division",
            group=HelpGroup.DIVIDING,
            on_sites=False,
            for_statistics=True,
        ),
    ] = None
    seed: Annotated[
        int,
        Option(
            "the seed for dividing the samples among clients and for the batch order",
            group=HelpGroup.USUAL,
            copied_to_sweeps=False,
            for_statistics=True,
        ),
    ] = 0
    normalize: Annotated[
        bool | None,
        Option(
            "scale inputs to mean 0 and standard deviation 1; default for tables",
            group=HelpGroup.READING,
            in_tests="used",
        ),
    ] = None
    channel_axis: Annotated[
        int | None,
        Option(
            "the axis whose entries 'normalize' scales separately; 1 if the channels come first, and -1 for "
            "arrays such as (samples, steps, sensors)",
            group=HelpGroup.READING,
            in_tests="used",
        ),
    ] = None

    def __post_init__(self) -> None:
        """Validate the options. Raise ValueError if one is invalid, or contradicts another."""
        for name in PER_SAMPLE:
            if has_sample_values(getattr(self, name)):
                from roleml.library.data.common.sample_values import SampleValues  # needs NumPy

                object.__setattr__(self, name, SampleValues.of(name, getattr(self, name)))
        axis: object = self.channel_axis  # a configuration may have any type here
        if not isinstance(axis, Integral | None):
            raise option_error("channel_axis", f"is {axis!r}; write a number, such as -1")
        for declared in declared_options(DataOptions):
            value = getattr(self, declared.name)
            if value is not None:
                check_range(declared, value)
        object.__setattr__(self, "resample", canonical_step(self.resample))
        object.__setattr__(self, "latest", self.latest or None)
        for name, limit in (("clients", "clients"), ("size", "pixels")):
            value = int(getattr(self, name) or 0)
            check_limit(limit, value, f"{name!r} is {value:,}", "lower it")
        test = self.share("test")
        validation = self.share("validation")
        if min(test, validation) < 0 or test + validation >= 1:
            raise option_error(
                "test",
                f"is {test:g} and 'validation' {validation:g}; write shares between 0 and 1 that "
                "leave samples for training, such as 0.2 and 0.1",
            )
        for name in ("group", "time_column"):
            value = getattr(self, name)
            if value is not None and not (isinstance(value, str) and value):
                raise option_error(name, "must be the name of one column; pass a table that has it")
        for name in ("series", "anomalies"):
            value = getattr(self, name)
            if value is not None and not (isinstance(value, str) and value):
                raise option_error(name, "must be the name of one column")
        ends = listed(self.pixel_range)
        if ends and (len(ends) != 2 or ends[0] == ends[1]):
            raise option_error(
                "pixel_range", f"is {self.pixel_range}; write black and white, as in [0, 4095]"
            )
        _check_renaming(self.rename)
        check_valid_ranges(self.valid)
        if len(self.ways) > 1:
            raise option_error(self.ways[0], f"and {self.ways[1]!r} both divide the samples; remove one")
        if isinstance(self.transforms, Mapping):
            for part in self.transforms:
                check_part(part)

    @staticmethod
    def checked(given: Mapping[str, Any]) -> DataOptions:
        """Build the options from a mapping of keyword arguments. Raise TypeError for an unknown name."""
        known = [each.name for each in fields(DataOptions)]
        for name in given.keys() - known:
            hint = row_filter_advice(name) or did_you_mean(name, known)
            raise TypeError(f"data have no option {name!r}{hint}")
        return DataOptions(**given)

    @property
    def ways(self) -> list[str]:
        """The names of the options in use that divide samples among clients, such as `["alpha"]`."""
        names = ("alpha", "classes_per_client", "sizes", "division")
        ways = [name for name in names if getattr(self, name) is not None]
        if self.by:
            ways.insert(0, "by")
        return ways

    @property
    def holds_out_clients(self) -> bool:
        """True if `group` and `by` name the same column, so that whole clients are held out for testing."""
        return self.group is not None and _normalise_name(self.group) in map(_normalise_name, listed(self.by))

    def share(self, part: str) -> float:
        """Return the fraction of the samples to hold out for `part`, which is "test" or "validation".

        Return 0 if that option names separate data, such as a file.
        """
        value = getattr(self, part)
        return float(value) if isinstance(value, int | float) else 0.0


@cache
def column_options(*uses: ColumnUse) -> tuple[str, ...]:
    """Return the options that name columns for one of these uses, or for any use without arguments."""
    wanted = uses or get_args(ColumnUse)
    return tuple(each.name for each in declared_options(DataOptions) if each.option.names_columns in wanted)


def columns_named(options: Mapping[str, Any], *uses: ColumnUse) -> list[Any]:
    """Return the names in the `column_options` with these uses. A mapping has them as its keys."""
    values = (options.get(name) for name in column_options(*uses))
    return [name for value in values for name in (value if isinstance(value, Mapping) else listed(value))]


def schema_columns(schema: Mapping[str, Any] | None) -> list[Any]:
    """Return the names of the inputs and of the target in the option `schema`."""
    schema = schema or {}
    return [*(each["name"] for each in schema.get("inputs", ())), *listed(schema.get("target"))]


def detector_defaults(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values that a new run gives to those `DETECTOR_OPTIONS` which are not set.

    The run stores them. In a stored run or model that lacks them, marked rows count for the threshold, and
    each client has one calibration.
    """
    defaults: dict[str, Any] = {}
    if options.get("anomalies"):
        defaults["threshold_without_anomalies"] = True
    is_detector = options.get("target") is False and options.get("reconstruct") is not False
    if is_detector and options.get("series") is not None and options.get("group") is None:
        defaults["calibrate"] = "series"
    return {name: value for name, value in defaults.items() if options.get(name) is None}


def log_options_in_use(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `LOG_OPTIONS` that are switched on, with their values."""
    return {name: options[name] for name, off in LOG_OPTIONS.items() if options.get(name) not in (None, off)}


def _check_renaming(rename: object) -> None:
    """Raise ValueError unless the option `rename` is None, or has new names of columns or of values."""
    if rename is None:
        return
    if not (
        isinstance(rename, Mapping) and all(isinstance(each, str | int | Mapping) for each in rename.values())
    ):
        raise option_error("rename", f"is {rename!r}; write {{Gender: Sex}}, or {{Sex: {{female: F}}}}")
    for name, new in rename.items():
        new_names = new.values() if isinstance(new, Mapping) else [new]
        if any(isinstance(new_name, bool) for new_name in new_names):
            raise option_error(
                "rename", f"has true or false for {name!r}; put yes, no and the like in quotes"
            )


def check_valid_ranges(ranges: object) -> None:
    """Raise ValueError unless the option `valid` is None, or has a lower and an upper end for each column."""
    if not isinstance(ranges, Mapping | None):
        raise option_error(
            "valid", f"is {ranges!r}; write a range for each column, as in {{temp: [-40, 125]}}"
        )
    for name, given in (ranges or {}).items():
        ends = [end for end in listed(given) if end is not None]
        numbers = [float(end) for end in ends if not isinstance(end, bool) and isinstance(end, Real)]
        is_pair = isinstance(given, list | tuple) and len(given) == 2 and len(numbers) == len(ends)
        if not (is_pair and all(map(math.isfinite, numbers)) and numbers == sorted(numbers)):
            raise option_error(
                "valid", f"has {given!r} for {name!r}; write [low, high], with null for an open end"
            )


def has_sample_values(value: Any) -> bool:
    """Return True if the value of `by` or `group` is an array. A list with one item names a column."""
    if isinstance(value, str | bytes | Mapping | Set) or getattr(value, "ndim", None) == 0:
        return False
    return isinstance(value, Sized) and len(value) > 1


def _normalise_name(name: object) -> str:
    """Lower-case a column name, and treat spaces, `_` and `-` alike, for comparison."""
    return re.sub(r"[ _-]+", " ", str(name).casefold())


def check_part(part: str, validation: float | None = None) -> None:
    """Raise ValueError unless `part` is "train", "validation" or "test".

    Also raise it for "validation" if the fraction `validation` is 0, since that split then does not exist.
    """
    if part not in PARTS:
        raise ValueError(f"unknown part {part!r}: choose 'train', 'validation' or 'test'")
    if part == "validation" and validation == 0:
        raise ValueError("there is no validation set; add 'validation: 0.1' to the options of all splits")


def listed(value: Any) -> list[Any]:
    """Return an option's value as a list: None and False give `[]`, and `"a"` gives `["a"]`."""
    if value is None or value is False:
        return []
    if hasattr(value, "__iter__") and not isinstance(value, str | Mapping):
        return list(value)
    return [value]
