"""A site's rules in words, for a user who has never seen a site's file."""

from __future__ import annotations

import json
import sys

from roleml.shared.units import duration

#: the meanings of the rules that are only on or off
_SWITCHES = {
    "approve": "the owner must approve each run",
    "ask_to_trust": "the owner may choose to trust code from users whose keys the site does not know",
    "signed_only": "the site only accepts signed runs",
    "sandbox": "runs cannot reach the site's other files or its network",
    "report_data_problems": "the site tells the hub of invalid readings and of ended alarms",
}


def describe_rule(key: str, rule: object) -> str:
    """Return the meaning of an entry of `SiteDescription.rules`, or its plain value if it is unknown."""
    match key, rule:
        case _, True if key in _SWITCHES:
            return _SWITCHES[key]
        case "verify_keys", False:
            return "false: the site trusts the hub, and does not check the other sites' identities"
        case "min_count", int(rows):
            return (
                f"the site drops the rows of any label with fewer than {rows} rows, and hides equally rare "
                "categorical values"
            )
        case "max_seconds", int(seconds) | float(seconds) if 0 < seconds < sys.float_info.max:
            return f"a run may take up to {duration(seconds)}"
        case "requires", list(steps):
            return "; ".join(map(_describe_required_step, steps))
        case "epsilon", {"total": total, "delta": delta, "unit": "records" | "site" as unit}:
            level = "record" if unit == "records" else "client"
            return f"a {level}-level DP budget of {total} for all runs together, with delta up to {delta}"
        case "columns", dict(by_data):
            return "; ".join(_describe_columns(name, lists) for name, lists in by_data.items())
    return _plain(rule)


def _describe_required_step(step: object) -> str:
    match step:
        case "secure-sum":
            return "secure aggregation"
        case {"secure-sum": {"sites": sites, "threshold": threshold}}:
            return f"secure aggregation among at least {sites} sites, with {threshold} or more in each sum"
        case {"secure-sum": {"sites": sites}}:
            return f"secure aggregation among at least {sites} sites"
        case {"noise": dict(noise)}:
            origin = " added by the site itself" if noise.get("at") == "clients" else ""
            limit = f", with epsilon up to {noise['epsilon']} per run" if "epsilon" in noise else ""
            return f"DP noise{origin}{limit}"
    return _plain(step)


def _describe_columns(data_set: str, lists: object) -> str:
    """Return the columns of a data set that runs may use."""
    if not isinstance(lists, dict):
        return _plain({data_set: lists})
    uses = {"only": "runs may use only", "group_only": "only for grouping rows:"}
    text = "; ".join(f"{uses.get(key, key)} {_plain(names).strip('[]')}" for key, names in lists.items())
    return text if data_set == "*" else f"in {data_set}, {text}"


def _plain(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, default=str, skipkeys=True).replace('"', "")
