"""The refusals that a training has to expect, according to the rules that the sites have described.

A site names all obstacles of a run in one refusal. But a training that needs a study first only reaches the
sites after their owners have approved that study, which may take days.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from roleml.core.builders.errors import ConfigError
from roleml.experiments.short_form.choices.options import FEDERATED
from roleml.hub.at_user.packing import Draft
from roleml.hub.common.messages import Assignment, DeviceView
from roleml.hub.common.status_text import ALSO
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.enforcement import check_rules
from roleml.hub.site_rules.policy import proposal_of
from roleml.hub.site_rules.rules import ANY
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.shared.usage import CommandError

#: the rules that a study can keep while its training breaks them, and the options that they look at
_RULES = ("min_count", "requires")
_OPTIONS = (
    *"data updates epsilon delta of clip batch_size architecture algorithm merger rounds per_round".split(),
    "local_steps",
)
_ANY_SCHEMA = {
    "task": "classification",
    "classes": ["no", "yes"],
    "class_counts": [1, 1],
    "target": ["y"],
    "inputs": [{"name": "x", "kind": "number", "mean": 0.0, "std": 1.0}],
    "shape": [1],
}


def expected_obstacles(draft: Draft, sites: Sequence[DeviceView]) -> dict[str, list[str]]:
    """Return, by site, a line for each rule that a training will break, whatever its schema turns out to be.

    The result may lack obstacles, since only the sites themselves decide.
    """
    rules_by_site = {
        each.name: {key: each.site.rules.get(key) for key in _RULES}
        for each in sites
        if each.site is not None
    }
    if not any(any(rules.values()) for rules in rules_by_site.values()):
        return {}
    try:
        submission = _with_any_model(draft)
    except ConfigError, CommandError, ModuleNotFoundError:  # the real submission reports its own mistakes
        return {}
    lines = {}
    for name, rules in rules_by_site.items():
        try:
            settings = replace(read_settings(DeviceSettings, None, **rules), name=name, data={ANY: "/data"})
        except ConfigError:  # the rules of a later version
            continue
        try:
            check_rules(settings, proposal_of(settings, Assignment(0, "", "none"), submission), "")
        except ValueError as error:
            lines[name] = str(error).split(ALSO)
    return lines


def _with_any_model(draft: Draft) -> Submission:
    """Return a submission with a draft's protection and batches, but with a tiny model and schema."""
    options = {key: value for key, value in draft.options.items() if key in _OPTIONS}
    options |= {"model": "mlp", "schema": _ANY_SCHEMA}
    if draft.options.get("model") != "mlp":  # only the hidden units of `mlp` need larger batches
        options["model_args"] = {"hidden": []}
    if options.get("of") == "records":  # this needs a model of torch
        options |= {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2}}
    config = {FEDERATED: options, "fleet": draft.fleet_of_first_run}
    unsigned = replace(draft, key_file=None, file_patterns=())
    return replace(unsigned, config=config, marks=None, settings={}).submission()
