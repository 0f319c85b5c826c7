"""The remedies in a site's refusals. Each one fits the run's other options, so that it can be followed."""

from __future__ import annotations

from roleml.hub.site_rules.proposal import Proposal
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.secure import KEYS
from roleml.runs.config_reader import class_of, is_class, steps_of, type_of

#: the library's roles whose option `updates` has the steps of a run
_SERVERS = ("coordinator", "statistics-server", "tree-server")
#: what a site reveals without secure sums, by architecture
_REVEALED = {
    "gossip": "its neighbours and the hub then see each of its models, which can reveal its rows",
    "local": "the hub then sees this site's individual scores",
}
_REVEALED_TO_SERVER = "the hub then sees each of its answers, which can reveal its rows"


def secure_sum_advice(settings: DeviceSettings, run: Proposal) -> str:
    """Return the change that gives a run secure aggregation. If that is a large one, add the alternative."""
    from roleml.experiments.short_form.choices.methods import ROBUST  # needs NumPy, as secure sums do

    advice = "add 'updates: secure-sum'"
    if steps_of([*run.own, *run.at_hub]):
        advice = "add secure-sum at the end of 'updates'"
    elif run.is_handwritten:
        advice = "add 'updates: [secure-sum]'"
    advice += _place_of_updates(run)
    if run.is_handwritten and not _library_server(run):
        return (
            f"{advice}. A class of your own must take that option, and sum with Summand and SecureSums: see "
            f"'Secure sums in your own roles' in the manual. {_waiver_of_sums(settings, run)}"
        )
    algorithm = _stated_name(run, "algorithm")
    if algorithm in (*ROBUST, "bagging"):
        advice = f"remove 'algorithm: {algorithm}', which needs each single update, and {advice}"
    if _stated_name(run, "merger"):
        advice = f"remove 'merger', which needs each single update, and {advice}"
    change = _change_of_architecture(run, "secure-sum")
    if change:
        return f"{change}{advice}. {_waiver_of_sums(settings, run)}"
    return advice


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
    return f"{_change_of_architecture(run, 'noise')}write updates: [{steps}]{_place_of_updates(run)}"


def _waiver_of_sums(settings: DeviceSettings, run: Proposal) -> str:
    """Say which rules the site's owner would have to give up for a run, and what that reveals."""
    rules = []
    if settings.requires and settings.requires.secure_sum:
        rules.append("secure-sum from 'requires'")
    if settings.sites:
        rules.append("the line 'sites'")
    if not settings.verify_keys:
        rules.append("the line 'verify_keys'")
    if settings.key_folder:
        rules.append(f"the variable {KEYS}")
    revealed = _REVEALED.get(_stated_name(run, "architecture"), _REVEALED_TO_SERVER)
    return f"Otherwise, the site's owner would have to remove {' and '.join(rules)}, for all runs: {revealed}"


def _place_of_updates(run: Proposal) -> str:
    """Say where a handwritten run has the option `updates`. Return an empty text for any other run."""
    if not run.is_handwritten:
        return ""
    server = _library_server(run)
    role = f"the role with the class {server}" if server else "the server's role"
    return f" under 'options' of {role}"


def _library_server(run: Proposal) -> str:
    """Return the class of the library's role that leads a run at the hub, or an empty text."""
    return next((class_of(role) for role in run.at_hub for name in _SERVERS if is_class(role, name)), "")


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
    return type_of(run.stated_options.get(option))
