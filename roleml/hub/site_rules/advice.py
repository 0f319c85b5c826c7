"""The remedies in a site's refusals. Each one fits the run's other options, so that it can be followed."""

from __future__ import annotations

from roleml.hub.site_rules.proposal import Proposal, options_of
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.shared.collections.nested import value_at


def secure_sum_advice(run: Proposal) -> str:
    """Return the change that gives a run secure aggregation."""
    from roleml.experiments.short_form.methods import ROBUST  # needs NumPy, as secure sums do

    advice = "add 'updates: secure-sum'"
    if any(options_of(role).get("updates") for role in (*run.own, *run.at_hub)):
        advice = "add secure-sum at the end of 'updates'"
    algorithm = _stated_name(run, "algorithm")
    if algorithm in (*ROBUST, "bagging"):
        advice = f"remove 'algorithm: {algorithm}', which needs each single update, and {advice}"
    if _stated_name(run, "merger"):
        advice = f"remove 'merger', which needs each single update, and {advice}"
    return _change_of_architecture(run, "secure-sum") + advice


def any_noise_advice(run: Proposal) -> str:
    """Return the change that gives a run differential privacy."""
    if _change_of_architecture(run, "noise"):
        return (
            f"{_change_of_architecture(run, 'records')}train a torch model with 'epsilon' and 'of: records'"
        )
    return "add 'epsilon'"


def site_noise_advice(settings: DeviceSettings, run: Proposal) -> str:
    """Return the change with which the site adds noise for the whole site, in a secure sum if needed."""
    steps = "delta, {clip: {norm: 1}}, {noise: {multiplier: 5, epsilon: 8, at: clients}}"
    if settings.has_keys or (settings.requires and settings.requires.secure_sum):
        steps += ", secure-sum"
    return f"{_change_of_architecture(run, 'noise')}write updates: [{steps}]"


def _change_of_architecture(run: Proposal, feature: str) -> str:
    """Return the first half of an advice if the run's architecture lacks a feature, or else an empty text."""
    name = _stated_name(run, "architecture")
    if not name:
        return ""
    from roleml.library.architectures import ARCHITECTURES  # needs NumPy, as they all do

    if name not in ARCHITECTURES or feature in ARCHITECTURES[name].supports:
        return ""
    others = " or ".join(other for other, cls in ARCHITECTURES.items() if feature in cls.supports)
    return f"{name} does not support that, so change 'architecture' to {others}, and "


def _stated_name(run: Proposal, option: str) -> str:
    """Return the name in an option that is written as `name` or `{type: name}`, or an empty text."""
    value = run.stated_options.get(option)
    return str(value_at(value, "type") or value or "").lower()
