"""The comparison of the inputs that a user has named with those that the model gets."""

from __future__ import annotations

from collections.abc import Iterator

from roleml.core.advisories import advisory
from roleml.experiments.short_form.looking.models import framework_for, trial_of
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import DataOptions, column_options, listed
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import key_of, some, without
from roleml.library.data.data import Data
from roleml.library.data.divided_data import describe_outliers
from roleml.library.data.in_python.item_sources import ItemSource
from roleml.library.data.series_data import SeriesData
from roleml.library.data.tables.renaming import UNKNOWN_COLUMNS
from roleml.library.data.tables.table_source import TableSource, table_behind
from roleml.library.data.tables.valid_ranges import columns_with_invalid_scale
from roleml.shared.errors import option_error

#: Data other than tables may have these too, and their readers refuse one that they lack.
_CHECKED_BY_READERS = ("group", "time_column")


def input_warnings(plan: Plan, data: Data | None) -> list[str]:
    """Return a warning with a remedy for each way in which a run may use its data against expectation.

    `data` is None if only real sites have them. Raise ValueError if `scale_pixels` cannot be honoured,
    or if a new training has outliers.
    """
    warnings = [*_time_warnings(plan, data), *_range_warnings(plan, data)]
    if data is None:
        return warnings
    if plan.given.get("scale_pixels") is False:
        _require_unscaled_pixels(data)
    table = table_behind(data.source)
    if table is None:
        warnings += _unused_option_warnings(data)
    else:
        warnings += _unused_column_warnings(table, data.options)
        if not plan.is_study:
            warnings += _check_outliers(plan, data)
    if not plan.options.test_only:
        warnings += _idle_client_warnings(data)
        if "batch_size" not in plan.given:
            warnings += data.loader_notes
        if isinstance(data, SeriesData):
            warnings += data.threshold_warnings
    warnings += _stacking_warnings(plan, data)
    hidden_labels = hidden_labels_warning(plan, data)
    return [*warnings, hidden_labels] if hidden_labels else warnings


def _check_outliers(plan: Plan, data: Data) -> list[str]:
    """Raise ValueError if a new training has outliers. A test, and work that has begun, get a warning."""
    message = describe_outliers(data, only_targets=plan.uses_columns)  # trees only sort their inputs
    has_begun = not plan.stored.is_new or plan.stored.classes_of_sweep is not None
    if message and not (has_begun or plan.options.test_only):
        raise ValueError(message)
    return [message] if message else []


def hidden_labels_warning(plan: Plan, data: Data) -> str | None:
    """Return a warning if an autoencoder's own `evaluate` does not get the labels that the items have."""
    layout = data.source.layout
    if not plan.options.evaluate or layout is None or data.source.raw or data.options.raw is False:
        return None
    if layout.columns != layout.target or len(layout.keys) < 2:
        return None
    return (
        "'target' is the input, so 'evaluate' gets the batches (x, x); to get the dataset's own batches, "
        "with their labels, write 'raw: true'"
    )


@advisory("the form of the batches")
def _stacking_warnings(plan: Plan, data: Data) -> Iterator[str]:
    """Yield a warning if the user's code gets one tensor where a loader would give it a list of tensors."""
    source = data.source
    if not isinstance(source, ItemSource) or data.options.raw is False or plan.options.test_only:
        return
    fields = source.stacked_fields
    if fields and plan.options.model is not None and framework_for(trial_of(plan)).takes_raw_batches:
        yield (
            f"the field {fields[0]!r} of each item has several entries, which RoleML stacks into one tensor, "
            "so [0] of a batch is the first sample, and not the first entry of all samples; for the batches "
            "of a DataLoader, write 'raw: true', or 'raw: false' to keep this form"
        )


@advisory("the time column")
def _time_warnings(plan: Plan, data: Data | None) -> Iterator[str]:
    """Yield a warning if the column of `time_column` is an input, and `columns` has not asked for that."""
    options = plan.options if data is None else data.options
    name = options.time_column
    if name is None or options.columns or plan.options.start_from is not None:
        return
    if data is None:
        inputs = [column["name"] for column in plan.reading.get("schema", {}).get("inputs", ())]
    else:
        inputs = [column.name for column in data.schema.inputs]
    if key_of(name) in map(key_of, inputs):
        yield (
            f"the time column {name!r} is also an input, so the model must extrapolate to later times; write "
            f"'ignore: [{name}]', or list it in 'columns' to keep it"
        )


@advisory("the valid ranges")
def _range_warnings(plan: Plan, data: Data | None) -> Iterator[str]:
    """Yield warnings if `valid` names columns that a given schema lacks, or if its scales are not valid."""
    given = plan.reading.get("schema") if data is None else data.options.schema
    ranges = plan.options.valid
    if not given or not ranges:
        return
    schema = Schema.of(given)
    used = {key_of(name) for name in (*(column.name for column in schema.inputs), *schema.target)}
    unused = [name for name in ranges if key_of(name) not in used]
    if unused:
        yield (
            f"the option 'valid' has a range for {some(map(repr, unused))}, which the model does not use; "
            "remove the range, or correct the column's name"
        )
    spoilt = columns_with_invalid_scale(schema, ranges)
    if spoilt and not plan.options.test_only:
        origin = "'start_from'" if plan.options.start_from else "'schema'"
        yield (
            f"the scale of {some(map(repr, spoilt))} comes from {origin}, and was measured on values outside "
            f"the range that the option 'valid' allows; to measure it again, train once without {origin}"
        )


def _require_unscaled_pixels(data: Data) -> None:
    """Raise ValueError if the samples are not images, or were scaled before RoleML got them."""
    source = data.source
    if source.has_pixels or source.files or source.raw:
        return
    if source.noun in ("images", "samples") and data.sample(data.options.batch_size)[0].max() > 1:
        return
    raise option_error(
        "scale_pixels",
        f"is false, but these {source.noun} have no pixels from 0 to 255; remove it, or pass image files "
        "or arrays of uint8",
    )


@advisory("the options of the data")
def _unused_option_warnings(data: Data) -> Iterator[str]:
    """Yield a warning for each option that names columns, and that data other than a table do not use."""
    source = data.source
    for option in without(column_options(), _CHECKED_BY_READERS):
        value = getattr(data.options, option)
        names = list(value) if isinstance(value, dict) else listed(value)
        if not names or option in source.field_options or (option == "by" and value in ("file", "folder")):
            continue
        remedy = "remove it, or pass a table"
        if option in ("ignore", "text", "files") and source.layout is not None:
            remedy = "name the model's fields only in 'columns'"
        elif option == "target" and names == [0] and not source.files:
            remedy = "for an autoencoder, pass (x, x), or add 'raw: true'"
        yield f"{option!r} names {some(map(repr, names))}, but has no effect on these {source.noun}; {remedy}"


@advisory("the named columns")
def _unused_column_warnings(table: TableSource, options: DataOptions) -> Iterator[str]:
    """Yield a warning for each named column of a table that another option, or a schema, has overruled."""
    yield from (note for note in table.notes if note.startswith(UNKNOWN_COLUMNS))
    inputs = set(map(key_of, [*table.inputs, *listed(options.files)]))
    target = set(map(key_of, table.target))
    present = {key_of(name) for grid in table.table.grids for name in grid.names}
    honoured = {"target": target, "columns": inputs | target, "text": inputs, "ignore": present - inputs}
    for option, keys in honoured.items():
        unused = [name for name in listed(getattr(options, option)) if key_of(name) not in keys]
        if unused:
            yield (
                f"{option!r} names {some(map(repr, unused))} without effect: the model gets "
                f"{some(table.inputs) or 'the images'}, and the target is {some(table.target) or 'absent'}; "
                "remove or correct it"
            )


@advisory("the clients' sizes")
def _idle_client_warnings(data: Data) -> Iterator[str]:
    """Yield a warning if RoleML has held out all training samples of some clients."""
    parts = data.parts
    if not parts.natural:
        return
    idle = [
        name
        for number, name in enumerate(data.clients)
        if not len(parts.indices("train", number)) and 0 in data.source.parts[parts.indices("all", number)]
    ]
    if idle:
        yield (
            f"{len(idle)} of {len(data.clients)} clients do not train, since their few samples are all held "
            f"out ({some(idle, 5)}); write 'test: 0' and 'validation: 0', or pass data for both. For one "
            "graph at each client, these may be the same graphs with other masks"
        )
