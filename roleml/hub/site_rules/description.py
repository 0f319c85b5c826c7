"""The description of a site for its users. It has no paths, no `trusts`, and no names of removed columns."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from importlib.util import find_spec
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.hub.common.messages import SiteDescription
from roleml.hub.site_rules.budget import Ledger, round_budget_down
from roleml.hub.site_rules.enforcement import column_rules, without_columns
from roleml.hub.site_rules.proposal import data_at
from roleml.hub.site_rules.rules import Columns, Requirements
from roleml.hub.site_rules.settings import DeviceSettings


def describe_site(settings: DeviceSettings) -> SiteDescription:
    """Return the names of a site's data sets, its rules and its remaining budget."""
    restricted = []
    columns = {}
    for name, path in settings.data.items():
        own_rules = [rule for rule_path, rule in column_rules(settings) if rule_path == path]
        if own_rules:
            restricted.append(name)
        if own_rules and find_spec("numpy"):  # without it, the site cannot read tables
            columns[name] = _usable_columns(own_rules)
    rules = {
        "min_count": settings.rules_in_force.get("min_count"),
        "columns": {name: usable for name, usable in columns.items() if usable},
        "requires": _required_steps(settings),
        "epsilon": settings.epsilon and asdict(settings.epsilon),
        "max_seconds": settings.max_seconds,
        "approve": settings.approve,
        "ask_to_trust": settings.ask_to_trust,
        "signed_only": settings.signed_only,
        "sandbox": settings.sandbox is not None,
        "report_data_problems": settings.report_data_problems,
    }
    in_force = {key: rule for key, rule in rules.items() if rule}
    if not settings.verify_keys:
        in_force["verify_keys"] = False
    return SiteDescription(list(settings.data), in_force, restricted, _budget_left(settings))


def _usable_columns(rules: list[Columns]) -> dict[str, list[str]]:
    """Return the lists `only` and `group_only` of one data set, without the columns that any rule removes."""
    only = [name for rule in rules for name in rule.only or ()]
    group_only = [name for rule in rules for name in rule.group_only]
    removed = [name for rule in rules for name in rule.never]
    for rule in rules:
        if rule.only is not None:
            removed += without_columns(only + group_only, rule.only + rule.group_only)
    usable = {
        "only": without_columns(only, removed + group_only),
        "group_only": without_columns(group_only, removed),
    }
    return {key: names for key, names in usable.items() if names}


def _required_steps(settings: DeviceSettings) -> list[Any]:
    """Return the rule `requires` as a file has it. Signing keys require a secure sum too."""
    required = settings.requires or Requirements()
    steps: list[Any] = []
    if required.secure_sum is not None:
        steps.append({"secure-sum": without_empty(asdict(required.secure_sum))})
    elif settings.has_keys:
        steps.append("secure-sum")
    if required.noise is not None:
        steps.append({"noise": without_empty(asdict(required.noise))})
    return steps


def _budget_left(settings: DeviceSettings) -> dict[str, float]:
    """Return the rounded epsilon that is left for each data set, if the site has a budget."""
    if settings.epsilon is None:
        return {}
    total = settings.epsilon.total
    ledger = Ledger(settings.own_folder)
    left = {}
    with suppress(OSError, ValueError):  # the refusal of each run says that the ledger cannot be read
        for name, path in settings.data.items():
            (name_in_ledger,) = data_at(path, {name: path})
            left[name] = round_budget_down(total - ledger.spent(name_in_ledger, path), total)
    return left
