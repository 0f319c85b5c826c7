"""The runs of a sweep: one for each combination of values and each repetition, in a folder of its own."""

from __future__ import annotations

import copy
import hashlib
import itertools
import json
import math
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from roleml.experiments.detectors import lacks_detector_defaults
from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.earlier.compat import FIRST_SWEEP
from roleml.experiments.short_form.earlier.recorded_options import are_same_options, short_options
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.experiments.validation import require_valid
from roleml.library.data.common.options import IN_STEPS
from roleml.library.frameworks.arguments import SOLVER
from roleml.library.frameworks.table import ModelChoice
from roleml.runs.compare.differences import (
    canonical_json,
    differences,
    format_distinctly,
    format_setting,
    relevant_settings,
)
from roleml.runs.compare.versions import keys_of_one_version
from roleml.runs.compat import LossUnit
from roleml.runs.folder import CODE, CONFIG, IN_RUN, OUTCOME, RUN, file_name, holds_run
from roleml.runs.input_files import (
    DATA_CHECKSUM,
    INPUT_CHECKSUMS,
    changed_inputs,
    data_checksum,
    with_moved_paths,
)
from roleml.runs.json_values import plain
from roleml.runs.lock import locked
from roleml.runs.notes import RunNotes
from roleml.runs.options import IN_SWEEP, OPTIONS
from roleml.runs.run import Run, has_first_guesses, set_aside
from roleml.runs.settings import SettingError, replaced, settings
from roleml.runs.user_code import changed_modules, differing_modules
from roleml.shared.limits import check_limit
from roleml.shared.paths import exists
from roleml.shared.printable import without_passwords
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml, save_yaml
from roleml.simulation.sweep.search import random_combinations

#: the name of a model, and of a rule by which it trains
Rule = tuple[str, str]

#: A string that no other value is shown as, and that is unique in file systems that ignore case.
_WORD = re.compile(r"(?!(true|false|none|inf|nan)$)[a-z][a-z0-9_.-]*")
#: The end of the name of a folder that a repetition of its run has replaced: see `set_aside`.
_REPLACED = re.compile(r"\.\d{8}-\d{6}(-\d+)?$")
#: The keys of an actor for files that it writes. Roles and models may read a file with such a key.
_WRITTEN_BY_ACTOR = ("log_file_path", "checkpoint")


@dataclass(frozen=True)
class PlannedRun:
    """A run of a sweep. Its folder has the configuration, and the outcome as soon as it is complete."""

    folder: Path
    #: with the folder of its classes, so that it can be run from anywhere
    config: Mapping[str, Any]
    #: the values of the sweep's settings
    settings: Mapping[str, Any] = field(default_factory=dict)
    #: the options of the short form, if the sweep has changed only those
    options: Mapping[str, Any] | None = None
    #: the position of its combination among those of the sweep
    position: int = 0
    #: the folders of the user's code
    sources: Sequence[str] = ()
    #: True if an unnoticed failure of a handler fails the run
    is_strict: bool = True

    @property
    def label(self) -> str:
        """The run's settings as JSON. Runs that differ only in their seed have the same label."""
        return canonical_json(self.settings)

    @property
    def ended_early(self) -> bool:
        """True if the sweep has stopped this run because it was worse than the others."""
        return holds_run(self.folder) and "ended_early" in Run.read(self.folder).details

    def mark_ended_early(self, reason: str) -> None:
        """Save why the sweep has stopped the run. Its process must have ended."""
        run = Run.read(self.folder)
        run.details["ended_early"] = True
        run.end("interrupted", reason)

    def save_options(self) -> None:
        """Store the training options and the position in the sweep in a complete run's `run.json`.

        The run's own process cannot do that, since it knows only the expanded configuration.
        """
        run = Run.read(self.folder)
        known: dict[str, Any] = {IN_SWEEP: self.position}
        if self.options is not None:
            known[OPTIONS] = self.options
        if exists(self.folder / RUN) and any(run.details.get(name) != known[name] for name in known):
            run.details.update(known)
            run.save()

    @property
    def done(self) -> bool:
        """True if the folder has a complete run."""
        return exists(self.folder / OUTCOME) and Run.read(self.folder).state == "complete"

    @property
    def failures(self) -> list[str] | None:
        """The `Outcome.failures` of a complete run, or None for one of RoleML 1.3.0 or earlier."""
        if Run.read(self.folder).began_before((1, 4)):
            return None
        with reading(self.folder / OUTCOME):
            return list(json.loads((self.folder / OUTCOME).read_bytes()).get("failures", ()))

    @property
    def workers(self) -> int:
        """The number of cores that the run needs. With `workers: auto`, it adapts to its share."""
        workers = (self.config.get("experiment") or {}).get("workers")
        if isinstance(workers, int):
            return workers
        return 1

    @property
    def is_virtual(self) -> bool:
        """True if the run has the virtual clock, so that its configuration repeats it exactly."""
        return str((self.config.get("experiment") or {}).get("clock")).lower() == "virtual"

    def refuse_other_results(self) -> None:
        """Raise CommandError if the folder has the results of another configuration, data or code."""
        if not (self.done or self.ended_early):
            return
        run = Run.read(self.folder)
        is_same = are_same_options(run.details.get(OPTIONS), self.options)
        changed = _changed_settings(self.folder, self.config, has_same_options=is_same)
        saved = (run.settings or {}).get(DATA_CHECKSUM)
        if not changed and saved is not None and saved != data_checksum(self.config):
            changed.append("its data files have changed")
        inputs = changed_inputs(run.details.get(INPUT_CHECKSUMS, {}), run.settings, self.config)
        changed += [f"{path} has changed" for path in inputs]
        edited = changed_modules(self.folder / CODE, self.sources, self.config)
        changed += [f"{name} has been edited" for name in edited]
        if changed:
            raise CommandError(
                f"{self.folder} has results of another configuration ({', '.join(changed[:5])}); "
                "add --again to repeat the runs, or -o with another folder"
            )

    def prepare(self) -> None:
        """Make the folder with the configuration. An earlier run is moved beside it."""
        with locked(self.folder):
            set_aside(self.folder)
        save_yaml(self.folder / CONFIG, self.config)


def with_guesses_of_earlier_runs(experiment: Experiment, folder: Path) -> Experiment:
    """Return the experiment with the data guesses of the release that began the sweep, if they differ.

    New runs in the sweep's `folder` are then comparable with its complete ones.
    """
    folders = [outcome.parent for outcome in sorted(folder.glob(f"*seed=*/{OUTCOME}"))]
    complete = [own for own in folders if exists(own / RUN) and not _REPLACED.search(own.name)]
    earlier_runs = list(map(Run.read, complete))
    earlier_settings = [run.settings for run in earlier_runs]
    if any(map(has_first_guesses, earlier_settings)):
        return experiment.with_decisions(FIRST_SWEEP)
    if not complete or not experiment.short:
        return experiment
    decisions = StoredDecisions(
        lacks_detector_defaults=any(map(lacks_detector_defaults, earlier_settings)),
        lacks_guesses=any(run.began_before((2, 0)) for run in earlier_runs),
        classes_of_sweep=list(map(_classes_of, complete)),
    )
    return experiment.with_decisions(decisions)


def _classes_of(folder: Path) -> list[str]:
    """Return the classes of a complete run in their order. Trees have them only in the model's file."""
    from roleml.library.prediction.saved import MODEL_FILE  # needs NumPy
    from roleml.library.trees.forest import Forest

    if exists(folder / MODEL_FILE):
        return Forest.load(folder / MODEL_FILE).classes
    return list(RunNotes.read(folder).classes)


def lacking_rules(runs: Sequence[PlannedRun]) -> set[Rule]:
    """Return those rules of training that the release which began a sweep lacked.

    Its further runs do without them, so that a difference between two runs comes from their settings.
    """
    lacking: set[Rule] = set()
    for each in runs:
        rules = _rules_in(each.config) if each.done else set()
        if each.options is None:  # the user may have set any other rule in the roles
            rules = {rule for rule in rules if rule[1] == SOLVER}
        elif rules and not are_same_options(Run.read(each.folder).details.get(OPTIONS), each.options):
            continue
        if rules:
            with reading(each.folder / CONFIG):
                lacking |= rules - _rules_in(load_yaml(each.folder / CONFIG))
    return lacking


def _wrapped_models(config: Mapping[str, Any]) -> Iterator[tuple[str, ModelChoice]]:
    """Yield the name of each user's model in a configuration, and its wrapper."""
    for each in settings(config):
        if each.names[-1:] == ("model",) and isinstance(each.value, Mapping):
            choice = ModelChoice.of_handwritten(each.value)
            name = choice.arguments.get(choice.framework.model_key)
            if name:
                yield str(name), choice


def _rules_in(config: Mapping[str, Any]) -> set[Rule]:
    """Return the rules by which the models of a configuration train."""
    rules: set[Rule] = set()
    for model, choice in _wrapped_models(config):
        rules.update((model, name) for name in choice.framework.rules_in(choice.arguments))
        if choice.framework.solves(choice.arguments):
            rules.add((model, SOLVER))
    return rules


def _with_settings(
    experiment: Experiment, chosen: Mapping[str, Any], lacking: Collection[Rule]
) -> Experiment:
    """Return a valid experiment with these settings, whose roles are those of a run resumed without rules."""
    changed = require_valid(copy.copy(experiment).changed(settings=chosen))  # the original stays unexpanded
    for model, choice in _wrapped_models(changed.config) if lacking else ():
        names = {name for owner, name in lacking if owner == model}
        if names:
            kept = plain(choice.framework.kept_without(choice.arguments, names))
            decisions = replace(experiment.decisions() or StoredDecisions(), model_arguments=kept)
            return require_valid(experiment.with_decisions(decisions).changed(settings=chosen))
    return changed


def refuse_mixed_code(runs: Sequence[PlannedRun]) -> None:
    """Raise CommandError if the complete runs have used different versions of a source file."""
    if edited := differing_modules(each.folder / CODE for each in runs if each.done):
        raise CommandError(
            f"the runs have different code, since {', '.join(edited)} changed during the sweep; add --again "
            "to repeat them, or see the results of each version with 'roleml compare'"
        )


def incomparable(runs: Sequence[PlannedRun]) -> list[PlannedRun]:
    """Return the complete runs of an older release whose loss cannot be converted to the others' unit."""
    earlier = [each for each in runs if each.done and _has_loss_in_other_unit(Run.read(each.folder))]
    if len(earlier) < len(runs):
        return earlier
    return []


def _has_loss_in_other_unit(run: Run) -> bool:
    return has_first_guesses(run.settings) and LossUnit(run).factor is None


def number_of_runs(values: Mapping[str, Any], seeds: int, trials: int | None) -> int:
    """Return the largest number of runs that a sweep can have, without planning them."""
    has_range = any(isinstance(each, Mapping) for each in values.values())
    if has_range and trials:
        return seeds * trials
    points = math.prod(map(len, values.values()))
    return seeds * min(points, trials or points)


def combinations_of(
    values: Mapping[str, Any], seeds: int, trials: int | None, seed: int
) -> list[dict[str, Any]]:
    """Return the different combinations of a sweep's values. With `trials`, the `seed` draws them.

    Raises:
        ValueError: there are too many runs.
    """
    count = number_of_runs(values, seeds, trials)
    advice = "use fewer values or seeds, or draw some points at random with 'trials'"
    check_limit("sweep runs", count, f"the sweep has {count:,} runs", advice)
    if trials is None:
        combinations = [dict(zip(values, each, strict=True)) for each in itertools.product(*values.values())]
    else:
        combinations = random_combinations(values, count // seeds, seed)
    return list({canonical_json(each): each for each in combinations}.values())


def planned(
    experiment: Experiment,
    values: Mapping[str, Any],
    seeds: int,
    folder: Path,
    trials: int | None = None,
    lacking: Collection[Rule] = (),
) -> list[PlannedRun]:
    """Plan a run for each combination of `values` and each seed, in subfolders of `folder`.

    All combinations of one seed come first, so that early results cover all values.

    With `trials`, this many combinations are drawn at random, and values may be ranges. The runs train
    without the `lacking` rules.

    Raises:
        ConfigError, SettingError: a value is not possible, the name of a setting fits none, or one
            setting replaces another.
        ValueError: there are too many runs.
    """
    combinations = combinations_of(values, seeds, trials, experiment.seed)
    experiments = [(each, _with_settings(experiment, each, lacking)) for each in combinations]
    refuse_equal_configs((chosen, [each.config, each.short]) for chosen, each in experiments)
    runs = []
    # earlier versions had other names for some folders
    undescribed = [each.parent for each in sorted(folder.glob(f"*seed=*/{OUTCOME}"))]
    undescribed = [each for each in undescribed if exists(each / CONFIG) and not exists(each / RUN)]
    for number in range(seeds):
        for position, (chosen, first) in enumerate(experiments):
            changed = first.reseeded(number).portable()
            own = folder / folder_name(chosen, seed_label(changed.seed, number))
            config = with_outputs_in_run_folder(changed.config)
            if not holds_run(own):
                own = next((each for each in undescribed if not _changed_settings(each, config)), own)
            runs.append(PlannedRun(own, config, chosen, short_options(first.short), position, first.sources))
    return runs


def _changed_settings(
    folder: Path, config: Mapping[str, Any], *, has_same_options: bool = False
) -> list[str]:
    """Return a text like "lr was 0.1" for each setting in which the run in `folder` differs from `config`.

    With `has_same_options`, both configurations were generated from the same options.
    """
    with reading(folder / CONFIG):
        before = relevant_settings(load_yaml(folder / CONFIG))
        now = relevant_settings(config)
    before = with_moved_paths(before, now, [folder, Path.cwd()], has_checksum=exists(folder / RUN))
    if not exists(folder / RUN):  # earlier versions added no seed to the other parts of a dataset
        written = {each.path for each in settings(before)}
        for each in settings(now):
            if each.path[-1] == "seed" and each.path not in written and each.path[:-2] in written:
                before = replaced(before, each.path, each.value)
    for path in keys_of_one_version([before, now], [before, now], has_same_options=has_same_options):
        before = replaced(before, path, None)
        now = replaced(now, path, None)
    found = differences([before, now])
    found.pop(IN_STEPS, None)  # RoleML derives it, and a resume ignores it too
    drawn = any(name.endswith("seed") and new == "-1" for name, (_, new) in found.items())
    return [f"{name} was {old}" for name, (old, _) in found.items() if not (drawn and name.endswith("seed"))]


def columns_of(runs: Sequence[PlannedRun]) -> dict[Path, dict[str, str]]:
    """Return the settings of each run as texts, by its folder. Seeds are left out: they only repeat."""
    names = [name for name in runs[0].settings if name.split(".")[-1] != "seed"]
    texts = {name: format_distinctly([run.settings[name] for run in runs]) for name in names}
    return {run.folder: {name: texts[name][i] for name in names} for i, run in enumerate(runs)}


def refuse_equal_configs(configs: Iterable[tuple[Mapping[str, Any], Any]]) -> None:
    """Raise SettingError if two combinations give the same configuration: their labels would be untrue."""
    seen: dict[str, Mapping[str, Any]] = {}
    for chosen, config in configs:
        first = seen.setdefault(canonical_json(config), chosen)
        lost = [name for name in chosen if canonical_json(chosen[name]) != canonical_json(first[name])]
        if lost:
            raise SettingError(f"{lost[0]!r} has no effect, because a later setting replaces it; remove one")


def with_outputs_in_run_folder(config: Any) -> Any:
    """Return a configuration whose actors write their files to the folder of their run."""
    for each in settings(config):
        *around, key = each.path
        of_actor = around == ["experiment", "actor"] or around[:-1] == ["profiles"]
        is_written = key == "serializer_destination" or (of_actor and key in _WRITTEN_BY_ACTOR)
        if is_written and each.value and isinstance(each.value, str) and not each.value.startswith(IN_RUN):
            path = Path(each.value)
            name = path.name if path.is_absolute() or ".." in path.parts else each.value
            config = replaced(config, each.path, f"{IN_RUN}{name}")
    return config


def seed_label(seed: int, repetition: int) -> str:
    """Return the text for a run's seed in its name. Runs that draw their seeds are numbered."""
    return f"random{repetition + 1}" if seed == -1 else str(seed)


def describe_values(chosen: Mapping[str, Any], seed: str) -> list[str]:
    """Return texts like "lr=0.1" for a run's settings and its seed, without the passwords of URLs."""
    texts = [without_passwords(f"{name}={format_setting(value)}") for name, value in chosen.items()]
    return [*texts, f"seed={seed}"]


def folder_name(chosen: Mapping[str, Any], seed: str) -> str:
    """Return a run's folder name, like "lr=0.1,seed=0". A hash is added if the text could be ambiguous."""
    text = ",".join(describe_values(chosen, seed))
    if file_name(text) == text and all(
        isinstance(each, int | float) or (isinstance(each, str) and _WORD.fullmatch(each))
        for each in chosen.values()
    ):
        return text
    return f"{file_name(text).lstrip('.')},{hashlib.sha256(canonical_json(chosen).encode()).hexdigest()[:10]}"
