"""The options that are combined, and the configurations that they make."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from tests.combinations.network import configuration
from tests.combinations.pairs import Pair, Run

MANUAL = Path(__file__).resolve().parents[2] / "docs/reference/accuracy.md"
MERGERS = "roleml.library.mergers"
ROUNDS = 24


def lists_of_the_manual() -> dict[str, list[Any]]:
    """Return the lists of `updates` that the manual compares, without clipping and noise."""
    rows = re.findall(r"^\| `(\[delta.*?\])` \|", MANUAL.read_text(encoding="utf-8"), re.MULTILINE)
    found: dict[str, list[Any]] = {"none": []}
    for row in rows:
        steps = [step for step in yaml.safe_load(row) if not {"clip", "noise"} & set(step)]
        found[" ".join(next(iter(step)) if isinstance(step, dict) else step for step in steps)] = steps
    return found


UPDATES = lists_of_the_manual()
CLIP = {"clip": {"norm": 3.0}}
NOISE: Mapping[str, list[Any]] = {
    "none": [],
    "clip": [CLIP],
    "server": [CLIP, {"noise": {"multiplier": 0.01}}],
    "clients": [CLIP, {"noise": {"multiplier": 0.01, "at": "clients"}}],
}
MERGER: Mapping[str, Any] = {
    "average": "average",
    "weighted-average": "weighted-average",
    "median": "median",
    "trimmed-mean": {"class": "trimmed-mean", "constructor_args": {"beta": 0.2}},
    "krum": {"class": f"{MERGERS}.robust.MultiKrum", "constructor_args": {"f": 1, "m": 3}},
}
OPTIMIZER: Mapping[str, Any] = {
    "none": None,
    "fedavgm": {"type": "fedavgm", "options": {"momentum": 0.5}},
    "fedadagrad": {"type": "fedadagrad", "options": {"lr": 0.05}},
    "fedyogi": {"type": "fedyogi", "options": {"lr": 0.03}},
    "fedadam": {"type": "fedadam", "options": {"lr": 0.03}},
}
SAMPLING: Mapping[str, Any] = {
    "all": {"clients": 1.0},
    "some": {"clients": 0.5},
    "poisson": {"clients": 0.7, "sampling": "poisson"},
}
LATE: Mapping[str, Any] = {"dropped": {}, "counted": {"enough": 0.8, "at_least": 0.8, "late_weight": 0.5}}

OPTIONS: Mapping[str, list[str]] = {
    "algorithm": ["fedavg", "fedprox", "scaffold", "fednova", "fedbn", "ditto"],
    "merger": list(MERGER),
    "optimizer": list(OPTIMIZER),
    "updates": list(UPDATES),
    "noise": list(NOISE),
    "sampling": list(SAMPLING),
    "late": list(LATE),
}
#: pairs that `roleml check` refuses: some values, the values of another option, and a part of the reason
REFUSED = [
    ({"scaffold", "fednova"}, {"server", "clients"}, "which sends more than the noise hides"),
    ({"fedbn"}, {"server", "clients"}, "is fedbn, which needs tests at the clients"),
    ({"median", "trimmed-mean", "krum"}, {"server", "clients"}, "noise protects clients in a mean"),
    ({"median", "trimmed-mean", "krum"}, {"delta random-k"}, "each client sends other numbers"),
    ({"trimmed-mean"}, {"some", "poisson"}, "trims nothing"),
    ({"krum"}, {"some", "poisson"}, "MultiKrum needs 5 models"),
    (
        {"counted"},
        {"server", "clients"},
        "'late_weight' would reveal more about a client than the noise hides",
    ),
    ({"clients"}, {"poisson"}, "'sampling: poisson' gives no protection against the server"),
    ({"counted"}, {"poisson"}, "'enough' is not possible with 'sampling: poisson'"),
]
#: values that go together with all others
USUAL = {name: values[0] for name, values in OPTIONS.items()}


def config_of(run: Run) -> dict[str, Any]:
    """Return the run configuration for these values. The others are the usual ones."""
    run = {**USUAL, **run}
    steps = [*NOISE[run["noise"]], *UPDATES[run["updates"]][1:]]
    options = {
        "algorithm": run["algorithm"],
        "updates": ["delta", *steps] if steps or UPDATES[run["updates"]] else [],
        "at_least": 5 if run["merger"] == "krum" and run["sampling"] == "all" else 0.5,
        **SAMPLING[run["sampling"]],
        **LATE[run["late"]],
        "evaluate_every": 1 if run["algorithm"] == "fedbn" else 0,
    }
    optimizer, rounds = OPTIMIZER[run["optimizer"]], ROUNDS
    has_noise = run["noise"] in ("server", "clients")
    is_sparse = "random-k" in run["updates"] or "top-k" in run["updates"]
    if has_noise and is_sparse and run["sampling"] != "all":  # such a run learns slowly
        rounds = 2 * ROUNDS
    if "random-k" in run["updates"] and run["optimizer"] in ("fedavgm", "fedyogi", "fedadam"):
        # Their momentum diverges with the usual step, so this follows the advice of the check.
        rounds = 3 * ROUNDS if has_noise else ROUNDS
        usual = optimizer["options"]
        optimizer = {**optimizer, "options": {**usual, "lr": usual.get("lr", 1.0) / 3}}
    return configuration(options, MERGER[run["merger"]], optimizer, rounds)


def refusal(pair: Pair) -> str:
    """Return the reason why two values do not fit together, or an empty string."""
    values = {value for _, value in pair}
    return next((why for some, others, why in REFUSED if values & some and values & others), "")
