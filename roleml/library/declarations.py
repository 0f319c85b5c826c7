"""The library's assumptions about a class, which may be a user's subclass of one of its own.

A class declares what it supports in attributes, such as `is_plain_mean`. A subclass need not declare
anything, and an inherited declaration may be wrong for the methods that it overrides. `declared` knows which.
Give each new declaration a row in `_IMPLIED`.

Elsewhere, never test which module defines a class, or whether it overrides a method. The exceptions are:

- other libraries' classes, which cannot declare anything;
- checks and warnings that must tell the user's code from ours;
- released behaviour, as in the `compat.py` files and for `Runnable.stop`.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from types import CodeType
from typing import Any

#: For each declaration: the methods that it describes, and its value for a subclass that overrides one of
#: them without declaring it again. Without methods, a declaration holds only for the class that makes it.
_IMPLIED: dict[str, tuple[tuple[str, ...], Any]] = {
    # algorithms and models
    "changes_training": (("train",), True),
    "acts_at_server": (("state", "travelling", "check", "next_model"), True),
    "checks_answers": (("check",), True),
    "has_personal_model": (("train",), None),
    "stacks_as": (("train",), None),
    "names_its_tensors": (("train",), False),
    "keeps_only_copies": ((), False),
    "trains_as_usual": (("train",), False),
    "applies_lr": (("train",), False),
    "trains_in_stacks": (("train", "adjusted", "set_params", "update_params"), False),
    "can_drop_gradients": (("drop_gradients",), False),
    "params_are_state_dict": (("get_params",), False),
    "allows_views": (("get_params", "set_params", "update_params", "params_in_place"), False),
    "observed_test": (("test", "scores", "outputs"), None),
    "test_metrics": (("test",), ()),
    # datasets
    "has_plain_items": (("__getitem__",), False),
    # trainers
    "counts_its_dataset": (("get_data_size",), False),
    "only_sets_params": (("apply_update",), False),
    "evaluates_as_usual": (("evaluate",), False),
    "tests_kept_layers": (("evaluate", "store_personal_model"), False),
    "reads_gradients": ((), True),
    "trains_in_groups": ((), False),
    # the roles beside them
    "asks_only_pools": ((), False),
    # aggregators, mergers and steps for updates
    "adds_any": (("add",), None),
    "accepts_mean": (("add",), False),
    "merges_with_weights": (("make_merger",), True),
    "needs_numbers": (("push", "_push", "merge"), False),
    "merges_only_models": ((), False),
    "is_plain_mean": (("push", "_push"), False),
    "is_only_mean_and_step": (("push", "merge"), False),
    "converts_plainly": (("arrays", "as_first"), False),
    "_reads_blocks": (("encode", "decode", "terms", "_limited", "_positions"), False),
    "call_of_merged": (("merged",), "needed"),
    "_tells_senders": (("tell",), True),
    # coordinators and peers
    "_sends_to_all_neighbours": (("receivers",), False),
    "_records_use_of_epochs": (("epochs",), False),
    # Conductors
    "deploys_as_configured": (("deploy",), False),
    "only_runs_commands": (("run",), False),
}


def declared(value: object, name: str) -> Any:
    """Return what an object or a class declares in an attribute, or the cautious value if it has not."""
    methods, cautious = _IMPLIED[name]
    for cls in (value if isinstance(value, type) else type(value)).__mro__:
        body = cls.__dict__
        if name in body:
            return getattr(value, name)
        if not methods or not body.keys().isdisjoint(methods):
            break
    return cautious


def may_be_edited(cls: type) -> bool:
    """Return True unless a class is the library's own.

    No declaration can tell: an edited copy of a released file declares all that the original does.
    """
    return not cls.__module__.startswith("roleml.library.")


def may_reach_into_models(role: Any) -> bool:
    """Return True for the configuration of a user's own role with elements.

    Such a role may compute with `model.module` outside the model's turns, and expects it on its accelerator.
    """
    if not isinstance(role, Mapping) or not role.get("impl"):
        return False
    cls = role.get("class")
    if isinstance(cls, type):
        return may_be_edited(cls)
    return "." in str(cls) and not str(cls).startswith("roleml.")


def may_use_device_anywhere(cls: type) -> bool:
    """Return True if a torch model has its own constructor, or public methods that the library lacks.

    Such code may expect the module on its accelerator, and runs outside the model's turns. So do its own
    ways to read or load weights, which may keep a copy of them for `train`.
    """
    known = {name for base in cls.__mro__ if not may_be_edited(base) for name in vars(base)}
    known |= {"train", "test", "scores", "compute_gradients", "apply_gradients"}
    known -= {"get_params", "set_params", "update_params", "state_dict", "load_state_dict"}
    for base in filter(may_be_edited, cls.__mro__):
        for name, member in vars(base).items():
            is_new = name == "__init__" or not (name in known or name.startswith("_"))
            if is_new and inspect.isfunction(member):
                return True
    return False


def names_in(code: CodeType) -> set[str]:
    """Return the names that a function uses, also in the functions within it."""
    inner = (names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return set(code.co_names).union(*inner)
