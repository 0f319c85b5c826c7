"""The options of data that follow from a torch module and its loss.

Pairs of one array and one label are preprocessed. If the module or the loss does not fit them, and for all
other items, the batches stay raw. The parameters of `forward` and of the loss then tell who gets which field.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import numpy as np

from roleml.experiments.short_form.models import model_of, module_of, trial_in
from roleml.experiments.short_form.plan import Plan
from roleml.library.data.data import Data, not_warning
from roleml.library.data.dataset_items import fields_of
from roleml.library.data.options import listed
from roleml.library.data.sources import name_of
from roleml.library.data.tables.source import TableSource
from roleml.library.models.fields import IGNORED, LABELS
from roleml.library.rounds.scores import OF_NUMBERS, SCORES
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

if TYPE_CHECKING:
    from roleml.library.models.torch.calls import Parameters

__all__ = ["fitted", "with_labels"]

_OF_DIFFERENCES = ("mse", "mae", "huber", "mseloss", "l1loss", "huberloss", "smoothl1loss")
#: the losses of torch that need the labels -1 and 1
_OF_SIGNS = ("softmarginloss", "hingeembeddingloss")


def fitted(plan: Plan) -> Plan:
    """Return a plan whose data have the form that the model and the loss need."""
    options = plan.options
    if options.model is None or options.data is None or isinstance(with_objects(options.data), Data):
        return plan
    plan = with_labels(plan)
    data = plan.data
    if data is None or not _may_be_raw(plan, data) or (module := module_of(plan)) is None:
        return plan
    with not_warning(data.warnings):
        if data.source.raw:
            return _as_raw(plan, module)
        if _needs_signs(plan, data):
            return _as_raw(plan.assuming(raw=True), module)
        usual = _rank(plan)
        # the model's outputs may stand for tokens or tags that the data lack
        is_renumbered = _has_integers(data) and not options.task and _is_renumbered(data)
        if usual == _FITS and not _has_tokens(data) and not is_renumbered:
            return plan
        try:
            raw = _as_raw(plan.assuming(raw=True), module)
        except ValueError:  # such as a table, or samples that cannot be stacked
            if _has_tokens(data):
                raise
            return plan
        keeps_integers = usual == _UNTESTED and data.schema.task == "regression" and _has_integers(data)
        keeps_integers |= is_renumbered and _shapes(module) == _shapes(module_of(raw))
        return raw if _has_tokens(data) or _rank(raw) + keeps_integers / 2 > usual else plan


_FAILS, _UNTESTED, _CROSSED, _UNSCORED, _FITS = range(5)


def _rank(plan: Plan) -> int:
    """Return how well the model and the loss fit the data."""
    try:
        trial = trial_in(model_of(plan))
    except (TypeError, ValueError):  # the expansion reports it for the plan that is chosen
        return _FAILS
    if "failure" in trial:
        return _UNTESTED
    return _CROSSED if trial.get("crossed") else _UNSCORED if trial.get("match", "each") is None else _FITS


def _may_be_raw(plan: Plan, data: Data) -> bool:
    source, options = data.source, plan.options
    if source.raw:
        return True
    if options.raw is False or options.script or source.files or source.labels is None:
        return False
    is_usual = source.labels.ndim == 1 and source.datasets is None and options.loss is None
    return _has_tokens(data) or not (is_usual or isinstance(source, TableSource))


def _has_tokens(data: Data) -> bool:
    """Tell whether the data are a table with the results of a tokenizer."""
    is_table = isinstance(data.source, TableSource) and not (data.options.columns or data.options.by)
    return is_table and {"input_ids", "attention_mask"} <= data.kinds.keys()


def _needs_signs(plan: Plan, data: Data) -> bool:
    """Tell whether the loss needs labels that would be numbered from 0."""
    loss = plan.options.loss
    if loss is None or (type(loss) is str and "." not in loss) or "-1" not in data.schema.classes:
        return False
    return _name_of(as_definition(loss)) in _OF_SIGNS


def _name_of(loss: Any) -> str:
    name = loss if type(loss) is str else getattr(loss, "__name__", type(loss).__name__)
    return name_of(name).lower().replace("_", "")


def _has_integers(data: Data) -> bool:
    labels = data.source.labels
    return labels is not None and labels.ndim > 1 and labels.dtype.kind == "i"


def _is_renumbered(data: Data) -> bool:
    """Tell whether the model would get other numbers for the labels of sequences."""
    targets = data.targets
    is_sequence = targets.task == "classification" and targets.y.ndim == 2
    return is_sequence and targets.classes != list(map(str, range(len(targets.classes))))


def _shapes(module: Any) -> list[Any]:
    return [getattr(each, "out_features", getattr(each, "out_channels", None)) for each in module.modules()]


def with_labels(plan: Plan) -> Plan:
    """Return a plan that knows the label which the loss ignores, and whether floats are masks."""
    options, data = plan.options, plan.data
    is_short = type(options.loss) is str and "." not in options.loss
    loss = options.loss if is_short else as_definition(options.loss)
    labels = None if data is None else data.source.labels
    if isinstance(ignored := getattr(loss, "ignore_index", None), int) and options.ignore_index is None:
        occurs = labels is not None and labels.dtype != object and bool((labels == ignored).any())
        if occurs or (ignored != IGNORED and (data is None or data.source.raw)):
            return plan.assuming(ignore_index=ignored)
    if labels is None or labels.ndim < 3 or plan.schema.task != "regression" or options.task:
        return plan
    asked = {*listed(options.scores), options.metric}
    compares_numbers = loss is None or _name_of(loss) in _OF_DIFFERENCES
    as_classes = asked & set(SCORES) - set(OF_NUMBERS) or not (compares_numbers or asked & set(OF_NUMBERS))
    return plan.assuming(task="multilabel") if as_classes and np.isin(labels, (0, 1)).all() else plan


def _as_raw(plan: Plan, module: Any) -> Plan:
    """Return a plan with raw batches, whose fields go to the module and the loss that take them."""
    from roleml.library.models.torch.calls import Parameters, is_usual  # needs torch
    from roleml.library.models.torch.losses import criterion_of

    data, options = plan.data, plan.options
    assert data is not None
    assumed: dict[str, Any] = {}
    if data.source.batch_size and "batch_size" not in plan.given:
        assumed["batch_size"] = data.source.batch_size
    if any(each.drop_last for each in data.source.datasets.each) and "drop_last" not in plan.given:
        assumed["drop_last"] = True
    layout = data.source.datasets.layout
    if not plan.given.keys() & {"columns", "target"}:
        loss = options.loss and criterion_of(options.loss)
        takes = None if loss is None else _one_target() if is_usual(loss) else Parameters.of(loss)
        fields = fields_of(data.sample(1).whole) if layout.keys != (0,) else {0: None}
        divide = _by_position if 0 in fields else _by_key
        columns, target = divide(fields, Parameters.of(module), takes)
        if loss is None or is_usual(loss):
            target = target[:1]
        if not target and len(columns) == 1 and (takes is None or takes.required > 1):
            target = columns  # an autoencoder
        if (tuple(columns), tuple(target)) != (layout.columns, layout.target):
            assumed |= {"raw": True, "columns": columns, "target": target or False}
    return plan.assuming(**assumed) if assumed else plan


def _one_target() -> Parameters:
    from roleml.library.models.torch.calls import Parameters

    return Parameters(["outputs", "target"], 2, 2, False)


def _by_position(fields: Mapping[Any, Any], forward: Parameters, loss: Parameters | None) -> tuple[Any, Any]:
    """Return the inputs and targets of a tuple: the loss gets the last fields, and the module the others."""
    keys = list(fields)
    count = len(keys) - (1 if loss is None or not loss.names else loss.required - 1)
    if forward.names[len(keys) - 1 : len(keys)] in (["labels"], ["targets"]) and (
        loss is None or loss.required == 1
    ):
        return keys, keys[-1:]  # the module computes the loss
    count = int(min(max(count, forward.required, 1), max(forward.most, 1), len(keys)))
    if forward.required > 1 and (count == len(keys) == 2) and isinstance(fields[0], tuple | list | Mapping):
        count = 1  # as in ((image, table), label)
    return keys[:count], keys[count:]


def _by_key(fields: Mapping[Any, Any], forward: Parameters, loss: Parameters | None) -> tuple[Any, Any]:
    """Return the inputs and targets of a dict: the module gets the fields that its parameters name."""
    from roleml.library.models.torch.calls import WHOLE

    label = [key for key in LABELS if key in fields][:1]
    numbers = [
        key for key, each in fields.items() if not (isinstance(each, list) and isinstance(each[0], str))
    ]
    others, required = [key for key in numbers if key not in label], forward.names[: forward.required]
    columns = [key for key in fields if key in forward.names]
    if not columns or not set(required) <= set(columns):
        takes_all = not forward.names or (forward.most == 1 and forward.names[0] in WHOLE)
        columns = others if takes_all else others[: max(forward.required, 1)]
    elif loss is not None and loss.required != 1:
        columns = [key for key in columns if key not in label or key in required]
    rest = [key for key in others if key not in columns]
    return columns, label if label and (loss is None or loss.most <= 2) else [*label, *rest]
