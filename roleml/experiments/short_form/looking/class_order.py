"""The order of a new run's two classes, which the look decides once for all clients."""

from __future__ import annotations

from collections.abc import Sequence

from roleml.experiments.short_form.looking.label_options import loss_has_class_weights
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import listed
from roleml.library.data.common.positive_class import with_positive_last
from roleml.library.data.data import Data
from roleml.library.data.divided_data import count_classes, has_open_class_order
from roleml.library.rounds.metrics import plain_name
from roleml.shared.errors import option_error
from roleml.shared.named import with_objects

#: the scores that depend on which class is positive
_OF_POSITIVE_CLASS = ("f1", "precision", "recall")


def with_positive_class(plan: Plan, kept_orders: Sequence[Sequence[str]] = ()) -> Plan:
    """Return a new run's plan with the option `classes`, if its positive class would not be the last.

    The model of `start_from` keeps its order, and so do classes that are among the `kept_orders`.

    Raises:
        ValueError: the user's code relies on an order, and RoleML cannot tell on which.
    """
    data = plan.data
    if data is None or plan.is_study or not has_open_class_order(data) or plan.earlier is not None:
        return plan
    classes = with_positive_last(data.schema.classes, count_classes(data))
    if classes == data.schema.classes or data.schema.classes in kept_orders:
        return plan
    if isinstance(with_objects(plan.options.data), Data):  # the user may have worked with its class numbers
        asked = {*listed(plan.options.scores), plain_name(plan.options.metric or "")}
        if asked.isdisjoint(_OF_POSITIVE_CLASS):
            return plan
        raise option_error(
            "data",
            f"were read with {classes[0]!r} as the positive class, so the scores would not describe "
            f"{classes[1]!r}; list the positive class last, by passing classes={classes} to 'read'",
        )
    if loss_has_class_weights(plan):
        raise option_error(
            "loss",
            "weights the classes by their numbers, and their order is open; list them in the order of these "
            f"weights, with the positive class last, as in 'classes: [{', '.join(classes)}]'",
        )
    return plan.assuming(classes=classes)


def require_earlier_order(plan: Plan) -> None:
    """Raise ValueError if a fixed schema would swap the two classes of the model in `start_from`."""
    learnt = [] if plan.earlier is None else plan.earlier.schema.classes
    if len(learnt) == 2 and plan.schema.classes == learnt[::-1]:
        raise option_error(
            "start_from",
            f"has a model of the classes {learnt}, and these data have the opposite order; use the model's "
            "order in the 'schema', or as 'classes' of 'read'",
        )
