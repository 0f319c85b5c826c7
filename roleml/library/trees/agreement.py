"""The beginning of a training: the server learns the columns, categories and classes of its clients."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import combinations
from typing import Literal

from roleml.core.logs import warn_once
from roleml.library.analytics.search import find_categories
from roleml.library.analytics.server import TableServer
from roleml.library.analytics.table import by_name, common_kinds, lacking
from roleml.library.data.common.strings import is_code
from roleml.library.data.splits.targets import positions
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.problem import Problem
from roleml.shared.errors import option_error

#: two classes with the positive one last, or "auto" for `with_positive_last`
ClassOrder = Sequence[str] | Literal["auto"]


def agree(server: TableServer, options: TreeOptions, *, directly: bool, order: ClassOrder = ()) -> Problem:
    """Return the problem of the server's members. `directly` asks each one for its categories, in one call.

    Raises:
        ValueError: the tables do not fit together, or trees cannot learn from them.
    """
    if directly:
        tables = by_name(server.each("name-categories", {"min_count": options.min_count}, some=server.waits))
    else:
        tables = by_name(server.each("describe", {}))
    inputs, train = common_kinds(tables), partial(server.total, part="train")
    targets = {table["target"]: client for client, table in tables.items()}
    if len(targets) > 1 or None in targets:
        found = " and ".join(f"{name!r} at {client}" for name, client in targets.items())
        raise ValueError(f"the column to predict is {found}; set 'target'")
    [target] = targets
    least = {name: options.min_count for name, kind in inputs.items() if kind == "category"}
    if directly:
        named = [table["categories"] for table in tables.values()]
        categories = {name: sorted({each for own in named for each in own.get(name, ())}) for name in least}
    else:
        categories = find_categories(server.total, {target: 1}) if least.pop(target, None) else {}
        categories |= find_categories(train, least)
    classes = sorted_classes(categories.pop(target, []))
    for first, second in combinations(classes, 2):  # each site only joins the spellings in its own table
        if first.lower() == second.lower() and not is_code(first):
            raise ValueError(
                f"the column {target!r} has the classes {first!r} and {second!r}; use one spelling"
            )
    if len(classes) == 1:
        raise ValueError(
            f"the column {target!r} has only the class {classes[0]!r}; choose another 'target', "
            "or check whether the sites' rule 'min_count' leaves out a rare class"
        )
    if options.scale_pos_weight != 1 and len(classes) != 2:
        raise option_error("scale_pos_weight", "needs a target with two classes; remove it")
    del inputs[target]
    for name in [name for name, each in categories.items() if not each]:
        warn_once(
            server.logger,
            f"the column {name!r} is ignored: no category has {options.min_count} rows ('min_count')",
        )
        del inputs[name], categories[name]
    if not inputs:
        raise ValueError(f"the tables have no columns from which to predict {target!r}; check 'columns'")
    for name in inputs:
        if clients := lacking(tables, name):
            warn_once(server.logger, f"the column {name!r} is treated as missing at {', '.join(clients)}")
    if order != "auto" and positions(classes, order).tolist() == [1, 0]:
        classes.reverse()
    problem = Problem(inputs, categories, target, classes)
    return problem.with_base(train, options.scale_pos_weight, orders_classes=order == "auto")


def sorted_classes(classes: Sequence[str]) -> list[str]:
    """Return classes in the order of their numbers if all are integers, or else of the alphabet."""
    are_integers = all(each.removeprefix("-").isdecimal() for each in classes)
    return sorted(classes, key=int) if are_integers else sorted(classes)


def check_columns(server: TableServer, problem: Problem) -> None:
    """Raise ValueError if a member that was not part of the agreement reads a column in another way."""
    model = {"kinds": problem.inputs, "target": problem.target}
    common_kinds({"the server": model, **by_name(server.each("describe", {}, some=server.waits))})
