"""The choice between preprocessed and raw batches for a torch module.

RoleML normally *preprocesses* samples of one array and one label: for example, it numbers the classes from 0.
All other samples stay *raw*, so the module gets the batches as the user's dataset yields them. If both
formats are possible, the module and its loss are tried on the preprocessed batches, and if those do not suit
them, on the raw ones.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from roleml.experiments.short_form.looking.batch_fields import with_loader_options, with_raw_batch_options
from roleml.experiments.short_form.looking.held_out_batches import with_held_out_batch_sizes
from roleml.experiments.short_form.looking.label_options import loss_needs_signed_labels, with_label_options
from roleml.experiments.short_form.looking.models import choose_model, framework_for, trial_of
from roleml.experiments.short_form.looking.plan import Plan
from roleml.experiments.short_form.looking.task_choice import with_task_of_model
from roleml.library.data.common.sample_values import SampleValues
from roleml.library.data.data import Data
from roleml.library.data.in_python.keras_data import is_keras_dataset
from roleml.library.data.tables.table_source import TableSource
from roleml.library.models.arrays import leaves
from roleml.library.models.own_code import OwnCode
from roleml.library.models.recognition import is_data_module
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects


class _Fit(IntEnum):
    """The result of trying a module and its loss on a few samples, from worst to best."""

    #: the trial raises an error
    FAILS = 0
    #: the trial fails, but the user's own training loop may still work
    UNTESTED = 1
    #: the loss works, but outputs cannot be matched with labels to compute scores
    UNSCORED = 2
    FITS = 3


def adapt_data_to_model(plan: Plan) -> Plan:
    """Return `plan` with the data options that its model and loss need, such as `raw` and `task`.

    This reads the data, and may run the model on a few samples. Options that the user has set are kept.
    """
    return with_held_out_batch_sizes(with_task_of_model(plan, _with_batch_format))


def _with_batch_format(plan: Plan) -> Plan:
    """Return `plan` with the options that decide on the labels and fields of a batch."""
    options = plan.options
    if options.model is None or options.data is None or isinstance(with_objects(options.data), Data):
        return plan
    plan = with_label_options(plan)
    if _brings_batch_size(with_objects(options.data)):
        plan = with_loader_options(plan)
    data = plan.data
    if data is None or not _may_need_raw_batches(plan, data):
        return plan
    trial = trial_of(plan)
    framework = framework_for(trial)
    if not framework.takes_raw_batches:
        return plan
    module = trial.specimen.example
    if data.source.raw:
        return with_raw_batch_options(plan, module)
    if loss_needs_signed_labels(plan, data) or _fit_needs_own_items(plan, data):
        return _switch_to_raw_batches(plan, module)
    if framework.has_own_loop and _preprocessing_changes_labels(data):
        raw_plan = _switch_to_raw_batches(plan, module)
        if _try_model(raw_plan) != _Fit.FAILS:
            return raw_plan
    return _choose_format_by_trial(plan, data, module)


def _fit_needs_own_items(plan: Plan, data: Data) -> bool:
    """Tell whether `fit` gives the items to a `Trainer` of transformers, for which they must stay dicts."""
    layout = data.source.layout
    if not plan.options.fit or layout is None or 0 in layout.keys:
        return False
    is_of_transformers = hasattr(trial_of(plan).specimen.example, "save_pretrained")
    return is_of_transformers and OwnCode(as_definition(plan.options.fit)).names_class_ending("Trainer")


def _preprocessing_changes_labels(data: Data) -> bool:
    """Tell whether a loss that is written for the user's labels could misread the preprocessed ones.

    That is so if a column becomes a vector, or if floats or signed labels become the numbers of classes.
    """
    labels = data.source.labels
    if labels is None or labels.dtype == object or isinstance(data.source, TableSource):
        return False
    encoded = data.targets.y
    if labels.shape != encoded.shape:
        return True
    are_quantities = labels.dtype.kind == "f" or "-1" in data.schema.classes
    return data.schema.task == "classification" and are_quantities and bool((labels != encoded).any())


def _brings_batch_size(source: Any) -> bool:
    """Tell whether the option `data` is a data module or a dataset of Keras, or has one for each client."""
    first = next(leaves(source), None)
    return is_data_module(first) or is_keras_dataset(first)


def _choose_format_by_trial(plan: Plan, data: Data, module: Any) -> Plan:
    """Return `plan` if preprocessed batches suit the torch module best, or else a copy with raw batches."""
    # 1. Try the preprocessed batches.
    preprocessed_fit = _try_model(plan)
    if _is_tokenized_table(data):
        return _switch_to_raw_batches(plan, module)
    # the model's outputs may stand for tokens or tags that the data lack
    renumbers_labels = (
        _has_integer_label_arrays(data) and not plan.options.task and _renumbers_sequence_labels(data)
    )
    if preprocessed_fit == _Fit.FITS and not renumbers_labels:
        return plan

    # 2. Try the raw batches.
    try:
        raw_plan = _switch_to_raw_batches(plan, module)
    except ValueError:  # such as a table, or samples that cannot be stacked
        return plan
    has_fixed_outputs = renumbers_labels and _layer_widths(plan) == _layer_widths(raw_plan)
    raw_fit = _try_model(raw_plan)

    # 3. Take the better format. In a tie, raw batches win if the integer labels must stay as they are.
    converts_to_floats = data.schema.task == "regression" and _has_integer_label_arrays(data)
    raw_wins_tie = has_fixed_outputs or (preprocessed_fit == _Fit.UNTESTED and converts_to_floats)
    if raw_fit > preprocessed_fit or (raw_fit == preprocessed_fit and raw_wins_tie):
        return raw_plan
    return plan


def _switch_to_raw_batches(plan: Plan, module: Any) -> Plan:
    """Return a copy of `plan` whose batches reach the torch module without preprocessing.

    Raises:
        ValueError: the data cannot be read in that way.
    """
    return with_raw_batch_options(plan.assuming(raw=True), module)


def _try_model(plan: Plan) -> _Fit:
    """Run the training's model and loss on a few samples, and grade how well that works."""
    try:
        findings = choose_model(plan).findings
    except TypeError, ValueError:  # `decide` reports it for the plan that is chosen
        return _Fit.FAILS
    if "failure" in findings:
        return _Fit.UNTESTED
    if findings.get("match", "each") is None:
        return _Fit.UNSCORED
    return _Fit.FITS


def _may_need_raw_batches(plan: Plan, data: Data) -> bool:
    """Return True if skipping RoleML's preprocessing is possible for these data, and might be needed.

    It is False for files, ordinary tables, and arrays with one label per sample and the default loss.
    """
    source = data.source
    options = plan.options
    if source.raw:
        return True
    if options.raw is False or options.script or source.files or source.labels is None:
        return False
    if isinstance(source, TableSource):
        return _is_tokenized_table(data)
    if source.labels.ndim != 1 or source.layout is not None or options.loss is not None:
        return True
    return framework_for(trial_of(plan)).has_own_loop  # it has its own loss


def _is_tokenized_table(data: Data) -> bool:
    """Return True if the data are a table with a tokenizer's columns `input_ids` and `attention_mask`.

    It is False if the user has named columns in `columns` or `by`.
    """
    options = data.options
    names_columns = options.columns or (options.by and not isinstance(options.by, SampleValues))
    is_table = isinstance(data.source, TableSource) and not names_columns
    return is_table and {"input_ids", "attention_mask"} <= data.kinds.keys()


def _has_integer_label_arrays(data: Data) -> bool:
    """Return True if the label of each sample is an array of integers, such as a sequence of tags."""
    labels = data.source.labels
    return labels is not None and labels.ndim > 1 and labels.dtype.kind == "i"


def _renumbers_sequence_labels(data: Data) -> bool:
    """Return True if the labels are sequences of classes, and numbering the classes from 0 changes them."""
    targets = data.targets
    is_sequence = targets.task == "classification" and targets.y.ndim == 2
    return is_sequence and targets.classes != list(map(str, range(len(targets.classes))))


def _layer_widths(plan: Plan) -> list[Any]:
    """Return `out_features` or `out_channels` for each layer of the module; None if it has neither."""
    module = trial_of(plan).specimen.example
    return [
        getattr(layer, "out_features", getattr(layer, "out_channels", None)) for layer in module.modules()
    ]
