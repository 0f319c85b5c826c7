"""The plan of a sweep at a hub: a draft for each run. The data may be on the sites alone, so none is read."""

from __future__ import annotations

import argparse
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.experiment import Experiment, shift_all_seeds
from roleml.experiments.short_form.choices.options import form_of, is_short
from roleml.hub.at_user.live_runs import settings_without_effect
from roleml.hub.at_user.packing import Draft
from roleml.hub.common.gate import Gate
from roleml.runs.compare.differences import canonical_json
from roleml.runs.settings import replaced
from roleml.shared.collections.nested import value_at
from roleml.shared.paths import is_dir
from roleml.shared.usage import CommandError
from roleml.simulation.command_line import read_experiment
from roleml.simulation.sweep.options import SweepOptions
from roleml.simulation.sweep.plan import (
    PlannedRun,
    combinations_of,
    describe_values,
    folder_name,
    refuse_equal_configs,
    seed_label,
    with_outputs_in_run_folder,
)


@dataclass(frozen=True)
class HubPlan:
    """A run of a sweep at a hub."""

    run: PlannedRun
    draft: Draft
    #: see `RunView.values`
    values: str

    @property
    def name(self) -> str:
        """The name of the run's folder."""
        return self.run.folder.name


def read_for_hub(arguments: argparse.Namespace, options: SweepOptions) -> Experiment:
    """Read the experiment of a sweep. Raises CommandError for each option that a hub cannot honour."""
    refusals = [
        ("--jobs", arguments.jobs, "the hub starts each run when its sites are free"),
        ("--launcher", arguments.launcher, "the hub starts the runs"),
        ("--clock virtual", arguments.clock == "virtual", "real machines work in real time"),
        ("--start-within", arguments.start_within, "only simulated actors start at random times"),
        ("--track", arguments.track, "a hub's runs report to no tracker"),
        ("'end_bad_after'", options.end_bad_after, "the runs go on while this machine is offline"),
    ]
    lines = [
        f"a sweep at a hub cannot have {name}, since {reason}; remove it"
        for name, is_given, reason in refusals
        if is_given
    ]
    if lines:
        raise CommandError("\n  ".join(lines))
    if is_dir(Path(options.config)):
        raise CommandError(f"{options.config} is a folder, but a sweep at a hub needs a configuration file")
    return read_experiment(options.config, seed=arguments.seed)


def plan_for_hub(
    experiment: Experiment,
    values: Mapping[str, Any],
    folder: Path,
    arguments: argparse.Namespace,
    options: SweepOptions,
) -> list[HubPlan]:
    """Return the runs in the order, and with the folders and seeds, of a simulated sweep.

    Raises:
        CommandError: a value is not possible, or has no effect at a hub.
    """
    seeds = arguments.seeds or options.seeds
    try:
        combinations = combinations_of(values, seeds, options.trials, experiment.seed)
        drafts = [_first_draft(experiment, chosen, arguments) for chosen in combinations]
        refuse_equal_configs(zip(combinations, map(_configuration_of, drafts), strict=True))
        _refuse_sweep_without_effect(drafts)
        plans = []
        for repetition in range(seeds):
            for position, (chosen, first) in enumerate(zip(combinations, drafts, strict=True)):
                draft = _reseeded(first, repetition)
                written = _experiment_of(draft)
                seed = seed_label(written.seed, repetition)
                own = folder / folder_name(chosen, seed)
                run = PlannedRun(own, _configuration_of(draft), chosen, None, position, written.sources)
                plans.append(HubPlan(run, draft, ", ".join(describe_values(chosen, seed))))
    except (ValueError, TypeError) as error:
        raise CommandError(str(error), of=error) from error
    return plans


def _first_draft(base: Experiment, chosen: Mapping[str, Any], arguments: argparse.Namespace) -> Draft:
    """Return a combination's draft with the first seed. Only settings for generated roles are left open."""
    key = arguments.sign or os.environ.get("ROLEML_SIGN")
    draft = Draft.read(base.path, Path(key) if key else None, chosen, {}, arguments.purpose or "")
    draft = replace(draft, is_strict=arguments.strict)
    if draft.fleet.deliver_as and not Gate.of(draft.fleet).is_manual:
        raise CommandError(
            "with 'deliver_as', each run of the sweep could replace the model in use; remove it from "
            "'fleet', or add 'deliver_if: manual', and choose a run with 'roleml deliver'"
        )
    written = value_at(base.short or base.config, "fleet", "draw_seed")
    if chosen.get("fleet.draw_seed", chosen.get("draw_seed", written)) == -1:  # each run draws its own
        draft = replace(draft, config=replaced(draft.config, ("fleet", "draw_seed"), -1))
    flags = {"commands": arguments.instructions, "seed": arguments.seed, "clock": arguments.clock}
    if is_short(draft.config):
        return _with_settings_in_options(draft, without_empty(flags))
    experiment = _experiment_of(draft).changed(**flags).changed(settings=draft.settings)
    return replace(draft, config=with_outputs_in_run_folder(experiment.config), settings={})


def _with_settings_in_options(draft: Draft, flags: Mapping[str, Any]) -> Draft:
    """Return the draft of a short form whose section has its seed, and the values of `--set` for it."""
    draft = draft.with_settings_in_options()
    settings = dict(draft.settings)
    section = {**(draft.config.get("experiment") or {}), **flags}
    if "experiment.seed" in settings:
        section["seed"] = settings.pop("experiment.seed")
    seed = _experiment_of(replace(draft, config={**draft.config, "experiment": section})).seed
    section.pop("seed", None)
    name = form_of(draft.config).name
    config = {**draft.config, name: {**draft.config[name], "seed": seed}, "experiment": section}
    return replace(draft, config=config, settings=settings)


def _reseeded(draft: Draft, repetition: int) -> Draft:
    """Return a draft in which each seed is higher by the number of the repetition."""
    if not is_short(draft.config):
        return replace(draft, config=_experiment_of(draft).reseeded(repetition).config)
    settings = {}
    for name, value in draft.settings.items():
        key = name.rpartition(".")[2]
        settings[name] = shift_all_seeds({key: value}, repetition)[key]
    return replace(draft, config=shift_all_seeds(draft.config, repetition), settings=settings)


def _experiment_of(draft: Draft) -> Experiment:
    return Experiment(draft.file, draft.config, draft.marks)


def _configuration_of(draft: Draft) -> dict[str, Any]:
    """Return a draft's configuration with its open settings, to tell whether two runs are the same."""
    return {**draft.config, **draft.settings}


def _refuse_sweep_without_effect(drafts: Sequence[Draft]) -> None:
    """Raise CommandError if the combinations differ in a setting that only a simulation uses."""
    unused = list(map(_simulation_settings, drafts))
    for name in dict.fromkeys(name for each in unused for name in each):
        if len({canonical_json(each.get(name)) for each in unused}) > 1:
            raise CommandError(
                f"{name!r} has no effect on real machines, so all its values would give the same run; remove "
                "it from the sweep, or simulate"
            )


def _simulation_settings(draft: Draft) -> dict[str, Any]:
    """Return the values of a draft that a hub ignores, by their dotted names."""
    if not is_short(draft.config):
        unused = settings_without_effect(_experiment_of(draft))
        return {".".join(map(str, path)): value for path, value in unused.items()}
    form = form_of(draft.config)
    options = draft.config[form.name]
    ignored = {name: value for name, value in options.items() if not form.fields[name].option.on_sites}
    of_simulator = [name for name in draft.settings if name.startswith("experiment.")]
    return ignored | {name: draft.settings[name] for name in of_simulator if name != "experiment.commands"}
