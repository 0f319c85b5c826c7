"""The rules of a site: floors in its file that no submitted run can lower."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import (
    Choice,
    Either,
    Field,
    Flag,
    Integer,
    ListOf,
    MappingOf,
    Number,
    Record,
    Text,
    without_empty,
)

#: the name of the data that a site gives to all runs
ANY = "*"
MIN_COUNT_WITH_KEYS = 5
#: With this variable under `environment`, a site withholds identifiers.
IDENTIFIERS = "ROLEML_IDENTIFIERS"
WITHHOLD = "withhold"
#: The rules of an invitation, as they are written in a site's file.
SAFE_RULES: Mapping[str, Any] = {
    "min_count": MIN_COUNT_WITH_KEYS,
    "requires": ["secure-sum"],
    "approve": True,
    "max_seconds": 86400,
    "environment": {IDENTIFIERS: WITHHOLD},
}

_POSITIVE = Number("a number", 0, above=True)
_NAMES = ListOf(Text("the name of a column"), "columns")


@dataclass(frozen=True)
class Columns:
    """The columns of a data set that runs may use."""

    only: Annotated[list[str] | None, Field(_NAMES, "the columns that runs may use; by default all")] = None
    never: Annotated[list[str], Field(_NAMES, "the columns that no run may use")] = field(
        default_factory=list
    )
    group_only: Annotated[
        list[str], Field(_NAMES, "the columns that runs may name in the option 'group', and nowhere else")
    ] = field(default_factory=list)


@dataclass(frozen=True)
class RequiredSum:
    """The options of a required `secure-sum`."""

    sites: Annotated[int, Field(Integer(2), "the fewest sites that must be asked for a secure sum")] = 2
    threshold: Annotated[
        int | None, Field(Integer(2), "the fewest sites whose values must be in a sum; by default 'sites'")
    ] = None


@dataclass(frozen=True)
class RequiredNoise:
    """The options of required `noise`."""

    at: Annotated[
        str,
        Field(Choice(("server", "clients")), "with clients, only noise that this site adds is accepted"),
    ] = "server"
    epsilon: Annotated[float | None, Field(_POSITIVE, "the largest epsilon of one run")] = None


@dataclass(frozen=True)
class Requirements:
    """The steps that each run must have."""

    secure_sum: RequiredSum | None = None
    noise: RequiredNoise | None = None


@dataclass(frozen=True)
class Budget:
    """The privacy budget of each data set."""

    total: Annotated[float, Field(_POSITIVE, "the epsilon of all runs and users together", required=True)]
    delta: Annotated[float, Field(_POSITIVE, "the largest delta of a run")] = 1e-5
    unit: Annotated[str, Field(Choice(("records", "site")), "the protected unit: records, or the site")] = (
        "records"
    )


@dataclass(frozen=True)
class Sandbox:
    """The options of the rule `sandbox`, which the hub can have too."""

    read: Annotated[
        list[str],
        Field(
            ListOf(Text("a path"), "paths"),
            "further files and folders that all runs may read, and devices that they may use",
        ),
    ] = field(default_factory=list)


SANDBOX_RULE = Either((Flag(), Record.of(Sandbox, "sandbox_rule", "the options of the sandbox")))
_COLUMNS_OF_ONE_DATA_SET = Either((_NAMES, Record.of(Columns, "columns_rule", "the columns of a data set")))
_COLUMNS = Either(
    (_NAMES, MappingOf(Text("a name of data"), _COLUMNS_OF_ONE_DATA_SET, "names of data to columns"))
)
_STEPS = {
    "secure-sum": Field(Record.of(RequiredSum, "required_sum", "'secure-sum'"), "secure aggregation"),
    "noise": Field(Record.of(RequiredNoise, "required_noise", "'noise'"), "differential privacy"),
}
_STEP = Either((Choice(tuple(_STEPS)), Record("required_step", "a required step", _STEPS)))
_BUDGET = Either((_POSITIVE, Record.of(Budget, "budget", "a budget")))


@dataclass(frozen=True, kw_only=True)
class Rules:
    """The keys of a site's file that decide what leaves the site."""

    min_count: Annotated[
        int | None,
        Field(
            Integer(1),
            "the fewest rows that a category, a class or a batch needs; "
            "5 with signing keys or 'verify_keys: false'",
        ),
    ] = None
    columns: Annotated[
        dict[str, Columns],
        Field(_COLUMNS, "the columns that runs may use: a list, or 'only' and 'never'; also by name of data"),
    ] = field(default_factory=dict)
    requires: Annotated[
        Requirements | None,
        Field(
            ListOf(_STEP, "steps", or_single=True),
            "the steps that each run must have, such as [{secure-sum: {sites: 3}}, noise]",
        ),
    ] = None
    epsilon: Annotated[
        Budget | None, Field(_BUDGET, "the privacy budget of each data set, over all runs and users")
    ] = None
    approve: Annotated[bool, "each new run waits until the owner has approved it"] = False
    ask_to_trust: Annotated[
        bool, "signed code of a user who is not under 'trusts' waits for the owner to trust that submission"
    ] = False
    max_seconds: Annotated[float | None, Field(_POSITIVE, "end a run this long after it began here")] = None
    allow_identifiers: Annotated[
        list[str], Field(_NAMES, "the columns that runs may use although they look like identifiers")
    ] = field(default_factory=list)
    allow_user_weights: Annotated[
        bool,
        "under 'min_count', also train weights that an untrusted user brings, as with 'start_from'. Designed "
        "weights can reveal whole rows",
    ] = False
    report_data_problems: Annotated[
        bool,
        "tell the hub if the latest rows have mostly no valid reading of a column, or if a new model has "
        "ended most alarms. These are facts about the data: a submitter who varies 'valid' could find a "
        "column's median",
    ] = False


def read_rules(values: Mapping[str, Any], problems: Problems) -> dict[str, Any]:
    """Convert the keys `columns`, `requires` and `epsilon` of a site's file to the fields of `Rules`.

    The caller has checked the types in `values`. Further mistakes are added to `problems`.
    """
    found: dict[str, Any] = {}
    if "columns" in values:
        found["columns"] = _read_columns(values["columns"], values.get("data", {}), problems)
    if values.get("requires"):
        found["requires"] = _read_requirements(values["requires"], problems)
    elif "requires" in values:
        found["requires"] = None
    if values.get("environment", {}).get(IDENTIFIERS, WITHHOLD) != WITHHOLD:
        problems.add(
            ("environment", IDENTIFIERS), f"expected {WITHHOLD}; correct or remove it", at_value=True
        )
    given = values.get("epsilon")
    if given is not None:
        if not isinstance(given, Mapping):
            given = {"total": given}
        given = without_empty(given)
        budget = found["epsilon"] = Budget(**given | {"unit": given.get("unit", Budget.unit).lower()})
        if budget.delta >= 1:
            problems.add(("epsilon", "delta"), "expected a small probability, such as 0.00001", at_value=True)
        if budget.total == math.inf:
            problems.add(("epsilon",), "expected a finite budget; for none, remove the key", at_value=True)
    return found


def _read_columns(given: Any, data: Mapping[str, str], problems: Problems) -> dict[str, Columns]:
    """Return the rule `columns` by the name of each data set. A rule for all data sets has the key `ANY`."""

    def read_rule(rule: Any) -> Columns:
        if not isinstance(rule, Mapping):
            return Columns(only=list(rule))
        if not rule or None in rule.values():  # this would allow all columns
            problems.add(("columns",), "it has an empty key; name a column under 'only' or 'never'")
        return Columns(**without_empty(rule))

    if not isinstance(given, Mapping):
        return {ANY: read_rule(given)}
    for_all = {key: given[key] for key in vars(Columns()) if key in given and key not in data}
    rules = {name: read_rule(rule) for name, rule in given.items() if name not in for_all}
    for key, names in for_all.items():
        if isinstance(names, Mapping):
            problems.add(("columns", key), "expected a list of columns", at_value=True)
    if data and ANY not in data:
        for name in rules.keys() - {*data, ANY}:
            problems.add(("columns", name), f"'data' has no {name!r}; write one of {', '.join(data)}")
    if for_all:
        if ANY in rules:
            problems.add(("columns", ANY), "'only' and 'never' are already for all data; remove one of them")
        rules[ANY] = read_rule(for_all)
    return rules


def _read_requirements(given: Any, problems: Problems) -> Requirements:
    """Convert the value of `requires`, which is one step or a list of steps, each with or without options."""
    steps: dict[str, dict[str, Any]] = {}
    if not isinstance(given, list):
        given = [given]
    for step in given:
        options_by_name = {step.lower(): None} if isinstance(step, str) else step
        for name, options in options_by_name.items():
            if name in steps:
                problems.add(("requires",), f"it has {name} twice; write all of its options in one place")
            steps[name] = without_empty(options or {})
    if "at" in steps.get("noise", ()):
        steps["noise"]["at"] = steps["noise"]["at"].lower()
    return Requirements(
        RequiredSum(**steps["secure-sum"]) if "secure-sum" in steps else None,
        RequiredNoise(**steps["noise"]) if "noise" in steps else None,
    )
