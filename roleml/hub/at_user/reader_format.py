"""The format of a reader's samples, if `data` is not on this machine: from a simulation, or the sites."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.choices.options import DATA_KEYS
from roleml.experiments.short_form.earlier.sample_format import SampleFormat, require_only_guesses
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.schema_study import exact_sum_options
from roleml.hub.at_user.short_form import SAMPLE_ADVICE, with_placeholders
from roleml.hub.common.submission import CLIENTS, Submission
from roleml.hub.site_rules.readers_and_tests import FORMAT_DESCRIBER
from roleml.library.conductor.helpers import escaped
from roleml.library.data.common.options import DIVISION
from roleml.runs.config_reader import has_noise
from roleml.runs.finding import runs_in
from roleml.runs.options import OPTIONS
from roleml.runs.place import AT_HUB
from roleml.runs.run import Run
from roleml.runs.settings import settings as values_in
from roleml.shared.usage import CommandError

_COLLECTOR = "roleml.hub.execution.format_survey.FormatCollector"
#: the options, besides those of the data, on which the format depends
_MODEL_OPTIONS = ("model", "model_args", "loss", "fit", "evaluate", "scores", "metric", "scale_target")


def last_simulation(options: Mapping[str, Any]) -> Run | None:
    """Return the newest simulation below this folder with the same reader and model, whose data are here."""
    for run in reversed(runs_in()):
        earlier = run.details.get(OPTIONS) or {}
        if run.state != "complete" or AT_HUB in run.details or earlier.get("test_only"):
            continue
        paths = [
            each.value for each in values_in({"data": earlier.get("data")}) if isinstance(each.value, str)
        ]
        is_same = all(earlier.get(name) == options.get(name) for name in ("reader", "model"))
        if is_same and paths and all(map(os.path.exists, paths)):
            return run
    return None


def survey_submission(draft: Draft) -> Submission:
    """Return the run in which the sites describe their samples for a draft with a `reader`.

    Raises:
        CommandError: the draft has noise, which the descriptions would lack, or has no signature.
    """
    if has_noise(draft.options) or draft.key_file is None:
        raise CommandError(
            f"{draft.options['data']} is not on this machine, and only a signed run without noise may ask "
            f"the sites for the format of their samples; simulate the run first, or {SAMPLE_ADVICE}"
        )
    section, fleet = with_placeholders(draft.options, draft.fleet_of_first_run)
    relevant = {*DATA_KEYS, *_MODEL_OPTIONS} - set(DIVISION)
    training = {name: value for name, value in section.items() if name in relevant}
    protection = exact_sum_options(section)
    options = escaped({"training": {**training, "source": section["data"]}, **protection})
    config = {
        "profiles": [{"name": "client", "count": 2}, {"name": "server"}],
        "roles": {
            CLIENTS: {"trainer": {"class": FORMAT_DESCRIBER, "callers": "server", "options": options}},
            "server": {"coordinator": {"class": _COLLECTOR, "callers": [], "options": protection}},
        },
        "relationship_rules": {
            "server": {"client": f"{CLIENTS}/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"]},
        "fleet": fleet,
    }
    file = draft.file.absolute().with_stem(f"{draft.file.stem}-format")
    return draft.pack(Experiment(file, config), is_generated=True)


def common_format(formats: Mapping[str, Mapping[str, Any]]) -> SampleFormat:
    """Return the format for all sites, given each site's own.

    Raises:
        CommandError: the sites differ in their task, their classes, or the shape of their samples.
    """
    by_site = {site: SampleFormat(**fields) for site, fields in formats.items()}
    # only a site that has a label to ignore knows of it
    chosen_site = max(by_site, key=lambda site: len(by_site[site].options))
    chosen = by_site[chosen_site]
    require_only_guesses(chosen)
    for site, other in by_site.items():
        if chosen.options.get("raw") and other.schema["shape"] != chosen.schema["shape"]:
            chosen.schema["shape"] = []  # raw samples may have any shape
            other.schema["shape"] = []
        for key in ("task", "shape", "classes"):
            if other.schema[key] != chosen.schema[key]:
                raise CommandError(
                    f"the samples have the {key} {chosen.schema[key]} at {chosen_site}, and "
                    f"{other.schema[key]} at {site}; let the reader give them the same form, or set 'task'"
                )
    return chosen
