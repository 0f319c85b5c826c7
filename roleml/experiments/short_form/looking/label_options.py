"""Facts about labels that follow from the loss: an ignored label, binary masks, and signed labels."""

from __future__ import annotations

from typing import Any

import numpy as np

from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import listed
from roleml.library.data.common.strings import name_of
from roleml.library.data.data import Data
from roleml.library.data.tables.table_source import TableSource
from roleml.library.models.fields import IGNORED
from roleml.library.scoring.tally import OF_NUMBERS, SCORES
from roleml.shared.importing import as_definition

_REGRESSION_LOSSES = ("mse", "mae", "huber", "mseloss", "l1loss", "huberloss", "smoothl1loss")
_CLASS_LOSSES = (
    *("cross-entropy", "crossentropy", "crossentropyloss", "nll", "nllloss", "binary", "bceloss"),
    *("bcewithlogitsloss", "binarycrossentropy", "binarycrossentropywithlogits"),
)
#: the losses of torch that need the labels -1 and +1
_SIGNED_LABEL_LOSSES = ("softmarginloss", "hingeembeddingloss")


def with_label_options(plan: Plan) -> Plan:
    """Return `plan` with the data option that its loss implies for the labels, if there is one.

    That is the loss's `ignore_index`, or else `task="multilabel"` for floating-point masks of 0 and 1.
    """
    data = plan.data
    if data is not None and _is_table_without_labels(plan, data):
        return plan.assuming(reconstruct=True)
    loss = plan.options.loss
    if not _is_builtin_loss_name(loss):
        loss = as_definition(loss)
    ignore_index = getattr(loss, "ignore_index", None)
    may_inherit = plan.options.ignore_index is None
    if isinstance(ignore_index, int) and may_inherit and _needs_ignore_index(data, ignore_index):
        return plan.assuming(ignore_index=ignore_index)
    if data is not None and _labels_are_binary_masks(plan, data, loss):
        return plan.assuming(task="multilabel")
    return plan


def loss_needs_signed_labels(plan: Plan, data: Data) -> bool:
    """Return True if the data have the class -1, and the training's loss expects the labels -1 and +1."""
    loss = plan.options.loss
    if loss is None or _is_builtin_loss_name(loss) or "-1" not in data.schema.classes:
        return False
    return _normalized_loss_name(as_definition(loss)) in _SIGNED_LABEL_LOSSES


def loss_has_class_weights(plan: Plan) -> bool:
    """Return True for a loss such as `CrossEntropyLoss(weight=...)`, whose weights follow class numbers."""
    loss = plan.options.loss
    if loss is None or _is_builtin_loss_name(loss):
        return False
    return any(getattr(as_definition(loss), name, None) is not None for name in ("weight", "pos_weight"))


def task_of_loss(plan: Plan) -> str | None:
    """Return "regression" or "classification" if the option `loss` is a usual loss of that task."""
    loss = plan.options.loss
    if loss is None:
        return None
    name = _normalized_loss_name(loss if _is_builtin_loss_name(loss) else as_definition(loss))
    if name in _REGRESSION_LOSSES:
        return "regression"
    return "classification" if name in _CLASS_LOSSES else None


def _is_table_without_labels(plan: Plan, data: Data) -> bool:
    """Return True if a model would get a table's rows, and `target: false` leaves it nothing to predict."""
    is_table = isinstance(data.source, TableSource) and data.schema.task == "none"
    return is_table and plan.options.target is False and not plan.names_pretrained


def _needs_ignore_index(data: Data | None, ignore_index: int) -> bool:
    """Return True if the data reader must be told which label the loss ignores.

    It must if that label occurs. Where RoleML cannot see all labels (on real sites, and in batches that
    are not preprocessed), it must unless the label is torch's default.
    """
    if data is None:
        return ignore_index != IGNORED
    labels = data.source.labels
    if labels is not None and labels.dtype != object and (labels == ignore_index).any():
        return True
    return ignore_index != IGNORED and (data.source.raw or not data.source.is_scanned)


def _labels_are_binary_masks(plan: Plan, data: Data, loss: Any) -> bool:
    """Guess whether image-shaped labels that RoleML has taken for a regression are segmentation masks.

    They are if all values are 0 or 1, and the requested scores or the loss point to a classification.
    """
    labels = data.source.labels
    if labels is None or labels.ndim < 3 or plan.schema.task != "regression" or plan.options.task:
        return False
    scores = {*listed(plan.options.scores), plan.options.metric}
    has_class_score = not scores.isdisjoint(set(SCORES) - set(OF_NUMBERS))
    has_regression_score = not scores.isdisjoint(OF_NUMBERS)
    has_regression_loss = loss is None or _normalized_loss_name(loss) in _REGRESSION_LOSSES
    if not has_class_score and (has_regression_loss or has_regression_score):
        return False
    return bool(np.isin(labels, (0, 1)).all())


def _is_builtin_loss_name(loss: Any) -> bool:
    """Return True for a name such as "mse", and False for an import path or an object."""
    return type(loss) is str and "." not in loss


def _normalized_loss_name(loss: Any) -> str:
    """Return the lower-case name of a loss without underscores: "mseloss" for `MSELoss()` and `mse_loss`."""
    name = loss
    if type(loss) is not str:
        name = getattr(loss, "__name__", type(loss).__name__)
    return name_of(name).lower().replace("_", "")
