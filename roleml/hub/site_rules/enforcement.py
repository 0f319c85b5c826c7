"""A site's rules, applied to a run: the check of its configuration, and the floors for its process."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice, permutations
from pathlib import Path
from typing import Any

from roleml.hub.common.site_use import SMALL_ROUND
from roleml.hub.common.status_text import ALSO
from roleml.hub.site_rules.advice import any_noise_advice, secure_sum_advice, site_noise_advice
from roleml.hub.site_rules.budget import LEDGER, ROUNDING, Ledger, Payer, round_budget_down
from roleml.hub.site_rules.proposal import (
    DEFAULT_BATCH_SIZE,
    SOURCES,
    Proposal,
    columns_in,
    data_at,
    readings_in,
    reconstructs,
)
from roleml.hub.site_rules.readers_and_tests import (
    FORMAT_DESCRIBER,
    NO_EXACT_SCORES,
    READER_SEES_ALL,
    is_model_test,
)
from roleml.hub.site_rules.rules import ANY, Columns, RequiredNoise, RequiredSum, Requirements
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.trainable_models import smallest_batch_to_learn
from roleml.library.data.common.options import column_options
from roleml.library.floors import Floors
from roleml.runs.config_reader import element_of, is_class, is_named, options_of
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.units import ago

#: Noise with at most this epsilon and delta protects rows better than `min_count` does.
STRONG_EPSILON = 10.0
STRONG_DELTA = 1e-3
#: the servers that hide small groups, and their option that has `min_count`
_HIDING = {
    "statistics-server": ("statistics", "min_count: {}"),
    "tree-server": ("trees", "model_args: {{min_count: {}}}"),
}
_DEFAULT_MIN_COUNT = 5
#: the constructors that keep the floors
_READERS = ("data", "table", "columns", "images")
_TRAINERS = ("epoch", "record-trainer", "script")
#: the library's roles that a site with keys runs only with the step `secure-sum`
SUMMING_CLIENTS = (*_TRAINERS, "statistics-client", "tree-client")


def check_rules(settings: DeviceSettings, run: Proposal, digest: str) -> None:
    """Raise ValueError if the configuration of a run breaks rules of the site. The error names them all.

    `digest` names the run in the ledger.
    """
    checks: dict[str, Callable[[DeviceSettings, Proposal], Iterator[str]]] = {
        "columns": _column_objections,
        "epsilon": lambda *_: islice(_budget_objections(settings, run, digest), 1),
        "requires": _required_step_objections,
        "min_count": _min_count_objections,
        "max_seconds": _time_limit_objections,
    }
    rule_by_objection: dict[str, str] = {}
    for rule in (rule for rule in checks if rule in settings.rules_in_force):
        objections = list(checks[rule](settings, run))
        if rule in ("min_count", "columns", "epsilon"):
            objections += _reader_objections(settings, run)
        for text in objections:
            rule_by_objection.setdefault(text, rule)
    if rule_by_objection:
        raise ValueError(ALSO.join(f"its rule {rule!r} {text}" for text, rule in rule_by_objection.items()))


def record_privacy_obstacle(roles: Iterable[Any]) -> str:
    """Return an objection to DP-SGD on samples in which a row has more effect than the noise hides, or ""."""
    for role in (role for role in roles if is_class(role, "record-trainer")):
        if any(reading.get("window") or reconstructs(reading) for reading in readings_in(role)):
            return "record-level DP cannot protect a row in windows or in its own scales; use client-level DP"
    return ""


def require_secure_sum(settings: DeviceSettings, run: Proposal) -> None:
    """Raise ValueError if the library's clients would withhold all answers, as the site has keys."""
    if run.secure_sum is None and any(is_class(role, name) for role in run.own for name in SUMMING_CLIENTS):
        advice = secure_sum_advice(settings, run)
        cause = "signing keys" if settings.verify_keys else "the rule 'verify_keys: false'"
        raise ValueError(f"it has {cause}, so it answers only in secure sums; {advice}")


def _column_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield an objection for each column that the run names although the rule `columns` removes it."""
    from roleml.library.data.common.strings import key_of  # needs NumPy, as data do

    for reading in readings_in(run.own):
        rules = [rule for path, rule in column_rules(settings) if data_at(reading, {ANY: path})]
        if rules and reading.get("reader") is not None:
            yield READER_SEES_ALL
            return
        renamed = reading.get("rename") if isinstance(reading.get("rename"), Mapping) else {}
        original = {key_of(new): old for old, new in (renamed or {}).items() if isinstance(new, str)}
        used_otherwise = set(columns_in({**reading, **dict.fromkeys(column_options("grouping"))})[0])
        for name in columns_in(reading)[0]:
            spellings = [name, original.get(key_of(name), name)]
            objection = _objection_to_column(spellings, rules, only_groups=name not in used_otherwise)
            if objection:
                yield objection


def _objection_to_column(spellings: list[str], rules: list[Columns], *, only_groups: bool) -> str:
    """Return why a run may not use a column, or an empty text.

    Args:
        spellings: the column's name in the run, and its name before `rename`.
        rules: all rules `columns` for its table.
        only_groups: True if the run names the column in `group` or `series`, and nowhere else.
    """
    from roleml.library.data.common.strings import key_of  # needs NumPy, as data do

    def is_in(names: list[str]) -> bool:
        return not set(map(key_of, spellings)).isdisjoint(map(key_of, names))

    name = spellings[0]
    never = [each for rule in rules for each in rule.never]
    ask_owner = "to split by it, ask the site's owner to list it under 'group_only' instead"
    if is_in(never):
        return f"forbids the column {name!r}; {ask_owner if only_groups else 'choose other columns'}"
    for rule in rules:
        if is_in(rule.group_only):
            if not only_groups:
                return f"has the column {name!r} under 'group_only'; name it only in 'group'"
        elif rule.only is not None and not is_in(rule.only):
            choose = f"choose from {', '.join(without_columns(rule.only, never)) or 'none'}"
            return f"does not allow the column {name!r}; {ask_owner if only_groups else choose}"
    return ""


def without_columns(names: list[str], removed: list[str]) -> list[str]:
    """Return the distinct `names` that are not among `removed`, ignoring case, spaces and underscores."""
    from roleml.library.data.common.strings import key_of  # needs NumPy, as data do

    removed_keys = set(map(key_of, removed))
    return [name for name in dict.fromkeys(names) if key_of(name) not in removed_keys]


def column_rules(settings: DeviceSettings) -> list[tuple[str, Columns]]:
    """Return each path of data with each rule for it. Data for all runs are under any name."""
    return [
        (path, rule)
        for name, path in settings.data.items()
        for key, rule in settings.columns.items()
        if key in (name, ANY) or (name == ANY and key not in settings.data)
    ]


def _budget_objections(settings: DeviceSettings, run: Proposal, digest: str) -> Iterator[str]:
    """Yield the reasons why the run's noise does not satisfy the rule `epsilon`, or exceeds the budget."""
    if is_model_test(run):
        yield NO_EXACT_SCORES
        return
    budget = settings.epsilon
    noise = run.noise
    assert budget is not None
    if budget.unit == "site" and not (noise and noise.is_own and noise.unit == "site"):
        yield f"needs noise that this site adds for the whole site; {site_noise_advice(settings, run)}"
    if noise is None or not _adds_noise(run):
        advice = "train a torch model with 'epsilon' and 'of: records'"
        if run.is_handwritten:
            advice = site_noise_advice(settings, run)
        yield f"needs noise that this site adds; {advice}"
        return
    if noise.epsilon is None:
        yield "needs a limit for the run; give 'noise' an 'epsilon', without 'together'"
        return
    if noise.delta > budget.delta:
        yield f"allows a delta of {budget.delta:g}, and the run has {noise.delta:g}; lower 'delta'"
    for reading in readings_in(run.own):
        schema = reading.get("schema")
        lacks_classes = value_at(schema, "task") == "classification" and not value_at(schema, "classes")
        if not value_at(schema, "task") or lacks_classes:
            yield "needs a public 'schema', since classes and scales from its data have no noise; add one"
    for name, path in data_at(run.own, settings.data).items():
        try:
            left = budget.total - Ledger(settings.own_folder).spent(name, path, without=digest)
        except OSError as error:
            yield f"cannot be checked, since its file {LEDGER} cannot be read: {error.strerror}"
        except ValueError as error:
            yield f"cannot be checked, since {error}"
        else:
            if noise.epsilon > left + budget.total * (ROUNDING - 1):
                rest = round_budget_down(left, budget.total)
                yield (
                    f"has about {rest:.3g} of its budget of {budget.total:g} left, and the run costs "
                    f"{noise.epsilon:.3g}" + ("; lower 'epsilon'" if rest else "")
                )


def _adds_noise(run: Proposal) -> bool:
    """Tell whether each role of the site adds noise to all that it sends."""
    if run.noise is None or not run.noise.is_own:
        return False
    return run.noise.step is not None or all(is_class(role, "record-trainer") for role in run.with_data)


def _required_step_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield the reasons why the run lacks the secure aggregation or noise of the rule `requires`."""
    assert settings.requires is not None
    sums = settings.requires.secure_sum
    if sums is not None:
        threshold = _required_threshold(sums)
        asked = (run.secure_sum or {}).get("threshold")
        if run.secure_sum is None:
            yield f"needs the step secure-sum; {secure_sum_advice(settings, run)}"
        if isinstance(asked, int) and asked < threshold:
            yield f"needs a secure sum with a 'threshold' of {threshold}, not {asked}; raise or remove it"
        sites = max(sums.sites, threshold)
        if run.sites is not None and run.sites < sites:
            yield f"needs {sites} sites, and the run has {run.sites}; write 'at_least: {sites}' in 'fleet'"
        cohort = run.stated_options.get("per_round")
        if run.is_open and isinstance(cohort, int) and cohort < sites:
            yield f"needs {sites} sites in each sum, and a round has {cohort}; write 'per_round: {sites}'"
        if run.group is not None and run.group < sites:
            yield f"needs {sites} sites, and its group has {run.group}; use fewer 'aggregators'"
    if settings.requires.noise is not None:
        yield from islice(
            _noise_objections(settings.requires.noise, run, site_noise_advice(settings, run)), 1
        )


def _noise_objections(wanted: RequiredNoise, run: Proposal, example: str) -> Iterator[str]:
    """Yield the reasons why the run's noise is weaker than `wanted`. The advice quotes `example`."""
    if is_model_test(run):
        yield NO_EXACT_SCORES
        return
    trainers = [role for role in run.own if not is_class(role, "statistics-client")]
    is_study = len(trainers) < len(run.own)
    noise = run.noise
    if any(is_class(role, "tree-client") for role in trainers):
        yield "needs noise, which trees do not have; train another model"
    if wanted.at == "clients" and (is_study or not _adds_noise(run)):
        for_records = "" if run.is_handwritten else "write 'epsilon' with 'of: records', or "
        yield f"needs noise that this site adds; {for_records}{example}"
    has_noisy_updates = _adds_noise(run) or (noise is not None and noise.step is not None)
    if (trainers and not has_noisy_updates) or (is_study and not _has_noisy_study(run)):
        yield f"needs noise; {example if run.is_handwritten and trainers else any_noise_advice(run)}"
    epsilons = [options_of(role, "statistics").get("epsilon", 0) for role in run.at_hub]
    if noise:
        epsilons.append(noise.epsilon or math.inf)
    if wanted.epsilon and not all(
        isinstance(each, int | float) and each <= wanted.epsilon for each in epsilons
    ):
        yield f"allows an epsilon of {wanted.epsilon:g} for a run; write that 'epsilon', or less"


def _required_threshold(sums: RequiredSum) -> int:
    return sums.threshold or sums.sites


def _has_noisy_study(run: Proposal) -> bool:
    """Return True if the run computes statistics, and all its servers for tables add noise."""
    servers = [role for role in run.at_hub if any(is_class(role, name) for name in _HIDING)]
    return bool(servers) and all(options_of(role, "statistics").get("epsilon") for role in servers)


def _min_count_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield an objection if the run's own `min_count` or batch size is below the site's `min_count`."""
    least = settings.least_rows
    for short, (key, example) in _HIDING.items():
        for role in (role for role in (*run.own, *run.at_hub) if is_class(role, short)):
            asked = options_of(role, key).get("min_count", _DEFAULT_MIN_COUNT)
            if not (isinstance(asked, int | float) and asked >= least):
                yield f"is {least}, but the run's is {asked}; write '{example.format(least)}'"
    if _has_strong_noise(settings, run):
        return
    if limits_training(settings, run):
        yield from _small_round_objections(settings, run)
        yield from _small_batch_objections(settings, run)
        if run.has_user_weights and not (run.signed or settings.allow_user_weights):
            yield (
                "trains a user's weights only if it trusts her, since designed weights reveal rows; begin "
                "without them, also in commands, or with a model that this hub has trained from scratch, "
                "sign the run with a key that the site trusts, or ask its owner for "
                "'allow_user_weights: true'"
            )
    training_sets = [each for each in readings_in(run.own) if each.get("part", "train") == "train"]
    for reading in (*training_sets, *_training_readings(run)):
        size = reading.get("batch_size", DEFAULT_BATCH_SIZE if "part" in reading else least)
        if isinstance(size, int) and size < least:
            yield f"needs batches of {least} rows, since a gradient reveals fewer; raise 'batch_size'"
    datasets = [element_of(role, "dataset") for role in run.own if not is_class(role, "tester")]
    for reading in readings_in(datasets):
        if reading.get("window") and reading.get("part", "train") != "train":
            yield "lets only the windows of the training set train; write 'part: train' for the 'dataset'"


def limits_training(settings: DeviceSettings, run: Proposal) -> bool:
    """Return True if the rule `min_count` has to keep single rows out of the weights that a run trains."""
    return settings.least_rows > 1 and not run.only_delivers and can_reveal_rows(settings, run)


def _small_round_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield an objection for each setting that limits a round to few rows, however large the table is."""
    needs = f"needs {SMALL_ROUND} rows in a round, since a model reveals fewer"
    steps = run.fewest_local_steps
    sizes = [reading.get("batch_size", DEFAULT_BATCH_SIZE) for reading in run.training_readings]
    # a script's own loader may have any size
    size = min((each for each in sizes if isinstance(each, int) and each > 0), default=settings.least_rows)
    if steps is not None and steps * size < SMALL_ROUND:
        or_larger_batches = f", or 'batch_size: {math.ceil(SMALL_ROUND / steps)}'" if sizes else ""
        yield f"{needs}; write 'local_steps: {math.ceil(SMALL_ROUND / size)}'{or_larger_batches}"
    if run.latest_training_rows < SMALL_ROUND:
        yield f"{needs}; raise 'latest', or lower 'test', 'validation' or 'stride'"


def _small_batch_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield an objection if too few rows of a batch would activate the hidden units of an `mlp`."""
    least = settings.least_rows
    for role in run.own:
        needed = smallest_batch_to_learn(role, least)
        for reading in readings_in(element_of(role, "dataset")):
            size = reading.get("batch_size", DEFAULT_BATCH_SIZE)
            if needed > 1 and isinstance(size, int) and size < needed:
                yield (
                    f"lets a hidden unit learn only from {least} rows of a batch, so this 'mlp' needs larger "
                    f"batches; write 'batch_size: {needed}' or more"
                )


def _training_readings(run: Proposal) -> Iterator[Mapping[str, Any]]:
    """Yield the options of the data from which the site computes gradients, whichever split they name."""
    trainers = [role for role in run.with_data if _may_train(role) and not is_class(role, "tree-client")]
    return readings_in([element_of(role, "dataset") for role in trainers])


def _may_train(role: Any) -> bool:
    """Return True for any role except the library's roles that only test or describe the data."""
    return not any(is_class(role, name) for name in ("tester", "statistics-client", FORMAT_DESCRIBER))


def can_reveal_rows(settings: DeviceSettings, run: Proposal) -> bool:
    """Return True if the run trains a model on the site's data, without strong noise that the site adds."""
    return any(map(_may_train, run.with_data)) and not _has_strong_noise(settings, run)


def _has_strong_noise(settings: DeviceSettings, run: Proposal) -> bool:
    """Tell whether the site's own noise protects each row. Leaving out rare ones would then weaken it."""
    if run.noise is None or not _adds_noise(run):
        return False
    is_strong = (run.noise.epsilon or math.inf) <= STRONG_EPSILON and run.noise.delta <= STRONG_DELTA
    are_trainers = all(any(is_class(role, name) for name in _TRAINERS) for role in run.with_data)
    return (is_strong and are_trainers) or settings.epsilon is not None  # see `require_honoured`


def _time_limit_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Yield an objection if the run asks for more time than the rule `max_seconds` allows."""
    assert settings.max_seconds is not None
    if run.max_seconds is not None and run.max_seconds > settings.max_seconds:
        yield f"allows {ago(settings.max_seconds)}; write 'max_seconds: {settings.max_seconds:g}' in 'fleet'"


def _reader_objections(settings: DeviceSettings, run: Proposal) -> Iterator[str]:
    """Object to each way of reading the site's data that would not keep the floors, or count a row twice."""
    has_own_readers = run.signed or (bool(settings.allow) and _has_only_default_rules(settings))
    for role in run.own:
        for element in mapping_at(role, "impl").values():
            given = value_at(element, "constructor_args")
            if is_class(role, "script"):
                given = value_at(given, "data")
            elif not any(is_named(value_at(element, "constructor"), each) for each in _READERS):
                if data_at(element, settings.data) and not has_own_readers:
                    yield "only holds if the constructor 'data' or 'columns' reads its data; use one of them"
                continue
            if data_at(given, settings.data) and not _has_distinct_paths(given):
                yield "needs one path each for 'source', 'validation' and 'test', with different rows"
        if data_at(options_of(role), settings.data) and not has_own_readers:
            yield "only holds if an element reads its data; remove them from the options of the role"


def _has_distinct_paths(reading: Mapping[str, Any]) -> bool:
    """Return True if the parts of the data have one path each, and none of them lies inside another."""
    given = [reading.get(key) for key in (*SOURCES, "validation", "test")]
    paths = [each for each in given if not isinstance(each, int | float | None)]
    return all(isinstance(each, str) for each in paths) and not any(
        Path(one).is_relative_to(other) for one, other in permutations(paths, 2)
    )


def _has_only_default_rules(settings: DeviceSettings) -> bool:
    """Return True if the owner has written no rule about the data, so that only defaults apply."""
    return settings.min_count is None and set(settings.rules_in_force) <= {"min_count", "max_seconds"}


def require_honoured(settings: DeviceSettings, roles: Mapping[str, type | None]) -> None:
    """Raise ValueError unless the class of each role itself lists the site's rules in `honours`.

    The default `min_count` needs no declaration: it only holds with keys, which need `answers_in_sums`.
    """
    for name, cls in roles.items():
        require_listed(settings, name, vars(cls).get("honours", ()) if cls else ())


def require_listed(settings: DeviceSettings, role: str, honours: Collection[str]) -> None:
    """Raise ValueError if a rule of the site is not in `honours`, the rules that a role declares to keep."""
    covered = {"max_seconds", *honours}
    if settings.min_count is None:
        covered.add("min_count")
    missing = [rule for rule in settings.rules_in_force if rule not in covered]
    if missing:
        raise ValueError(
            f"its rule {missing[0]!r} may not hold in the role {role!r}; use a role whose class lists the "
            f"rule in 'honours', such as epoch. If your own class keeps the rules, write in it: "
            f"honours = {(*honours, *missing)!r}"
        )


def floors_for(settings: DeviceSettings, run: Proposal) -> Floors:
    """Translate a site's rules into the limits that the library keeps in the process of an accepted run."""
    has_strong_noise = _has_strong_noise(settings, run)
    splits = [str(reading.get("part", "train")) for reading in _training_readings(run)]
    required = settings.requires or Requirements()
    steps = []
    if run.noise and run.noise.step is not None and (has_strong_noise or required.noise):
        steps.append({"noise": dict(run.noise.step)})
    sums = floors_of_sums(settings, run)
    round_rows = SMALL_ROUND if limits_training(settings, run) else 1
    return replace(
        sums,
        active=True,
        min_count=settings.least_rows,
        least_rows=1 if has_strong_noise else settings.least_rows,
        least_training_set=round_rows if run.trains_on_small_share else 1,
        least_round=round_rows,
        least_step_rows=math.ceil(round_rows / (run.fewest_local_steps or round_rows)),
        blur=1 if _has_noisy_study(run) else settings.least_rows,  # its noise counts on exact bins
        columns=[{"path": path, **vars(rule)} for path, rule in column_rules(settings)],
        steps=[*steps, *sums.steps],
        withholds_identifiers=settings.withholds_identifiers,
        allowed_identifiers=settings.allow_identifiers,
        training_splits=[split for split in splits if split != "train"],
    )


def floors_of_sums(settings: DeviceSettings, run: Proposal) -> Floors:
    """Return the limits for secure sums: those of the rule `requires`, and an open run's smallest sum."""
    required = (settings.requires or Requirements()).secure_sum
    steps = [{"secure-sum": dict(run.secure_sum or {})}]
    if run.is_open and run.secure_sum is not None:  # the owner has read that number
        smallest = run.smallest_sum(settings)
        return Floors(steps=steps, sites=required.sites if required else smallest, threshold=smallest)
    if required:
        return Floors(steps=steps, sites=required.sites, threshold=_required_threshold(required))
    return Floors()


def payer_for(settings: DeviceSettings, run: Proposal, digest: str) -> Payer | None:
    """Return a run's account in the site's ledger, or None unless the site adds noise with an epsilon."""
    if not (run.noise and run.noise.is_own and run.noise.epsilon):
        return None
    total = settings.epsilon.total if settings.epsilon else math.inf
    limit = run.noise.epsilon if settings.rules_in_force else math.inf
    data = data_at(run.own, settings.data)
    return Payer(Ledger(settings.own_folder), digest, data, limit, run.noise.delta, total)


def describe_rules(settings: DeviceSettings) -> Iterator[str]:
    """Yield the lines that tell the owner of a starting site what its rules are."""
    if not set(settings.rules_in_force) - {"max_seconds"}:
        yield (
            "this site has no rules for its data: whoever submits a run can read every value in them, "
            "also names and identifiers. To limit that, set 'min_count', 'columns', 'requires' or 'epsilon' "
            "in its file"
        )
        return
    meanings = {
        "min_count": f"a minimum group size of {settings.least_rows} rows",
        "columns": "restricted columns",
        "requires": "mandatory protection",
        "epsilon": "a privacy budget",
        "max_seconds": "a time limit",
        "approve": "your approval of each run",
        "report_data_problems": "reports of invalid readings and ended alarms",
    }
    switches = [rule for rule in ("approve", "report_data_problems") if getattr(settings, rule)]
    rules = [*settings.rules_in_force, *switches]
    yield f"this site's rules: {', '.join(f'{meanings[rule]} ({rule})' for rule in rules)}"
    if settings.epsilon is not None:
        yield f"this site tracks its spent epsilon in {settings.own_folder / LEDGER}; never delete that file"
