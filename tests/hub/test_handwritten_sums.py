"""Handwritten runs with secure sums, at sites that have made their own signing keys."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.site_rules.policy import refusal_reason
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library.secure import KEYS
from roleml.library.secure.identity import write_keys
from roleml.runs.run import Run
from tests.broker.broker import Broker
from tests.hub.handwritten_sums import handwritten, training, weights_of
from tests.hub.sites import NAMES, Sites, rows_of, write_tables
from tests.hub.world import world_on, write

pytestmark = pytest.mark.slow

CLIENTS = ["client1", "client2"]
INVITED = {**SAFE_RULES, "approve": False, "sites": list(NAMES)}
WITHOUT_KEYS = {"min_count": SAFE_RULES["min_count"]}
#: the rounding of a secure sum, and of 32-bit weights
TOLERANCE = 1e-6


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    monkeypatch.chdir(tmp_path)
    write_tables(tmp_path)
    return Sites(tmp_path, monkeypatch, *NAMES, keys=False)


def finished(sites: Sites, study: Any, rules: Any) -> Path:
    seen = sites.run(study, rules)
    assert (seen.reasons, seen.error) == ([], "")
    return seen.folder


def give_keys(sites: Sites, monkeypatch: pytest.MonkeyPatch, names: Any) -> None:
    write_keys(sites.folder / "keys", names)
    monkeypatch.setenv(KEYS, str(sites.folder / "keys"))


@pytest.mark.parametrize(
    ("actors", "keys", "rules"),
    [
        pytest.param(CLIENTS, NAMES, INVITED, id="own names", marks=pytest.mark.check),
        pytest.param(["south", "north"], NAMES, INVITED, id="names of other sites"),
        pytest.param(["north", "client2"], NAMES, INVITED, id="one name of a site"),
        pytest.param(CLIENTS, NAMES, {"sites": list(NAMES), "min_count": 1}, id="no other rule"),
        pytest.param(CLIENTS, CLIENTS, SAFE_RULES, id="provisioned keys"),
        pytest.param(CLIENTS, [], {"verify_keys": False}, id="no keys"),
    ],
)
def test_the_model_is_that_of_the_run_without_a_secure_sum(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, actors: list[str], keys: Any, rules: Any
) -> None:
    plain = finished(sites, training(actors, ["delta"]), {"min_count": rules.get("min_count", 5)})
    if keys:
        give_keys(sites, monkeypatch, keys)
    summed = finished(sites, training(actors), rules)
    np.testing.assert_allclose(weights_of(summed), weights_of(plain), atol=TOLERANCE)


def test_an_evaluation_has_the_scores_of_the_run_without_a_secure_sum(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    tester = training(CLIENTS)["roles"]["|".join(CLIENTS)]["trainer"] | {"class": "tester"}
    server = {"coordinator": "roleml.library.external_validation.roles.ScoreCollector"}
    study = handwritten(CLIENTS, server, tester)
    plain = Run.read(finished(sites, study, WITHOUT_KEYS)).result
    give_keys(sites, monkeypatch, NAMES)
    summed = Run.read(finished(sites, study, INVITED)).result
    assert summed["test_accuracy"] == pytest.approx(plain["test_accuracy"])
    assert summed["by_client"] == dict.fromkeys(CLIENTS)


def on_tables(kind: str, updates: list[str], **reading: Any) -> dict[str, Any]:
    """Return a run of statistics or of trees."""
    dataset = {
        "constructor": "columns",
        "constructor_args": {"source": "patients", "columns": ["age"], **reading},
    }
    server: dict[str, Any] = {"class": f"{kind}-server", "options": {"updates": updates}}
    if kind == "tree":
        saving = {
            "serializer": "roleml.library.trees.forest.write_xgboost",
            "serializer_destination": "$run/model.json",
        }
        server["options"] |= {"rounds": 1, "trees": {"max_depth": 2}}
        server["impl"] = {"model": {"class": "trees", **saving}}
    client = {"class": f"{kind}-client", "impl": {"dataset": dataset}}
    return handwritten(CLIENTS, {"coordinator": server}, client)


def test_statistics_have_the_mean_of_all_rows(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    give_keys(sites, monkeypatch, NAMES)
    study = on_tables("statistics", ["secure-sum"], target=False, test=0, validation=0)
    result = Run.read(finished(sites, study, INVITED)).result["statistics"]
    ages = [row[1] for name in NAMES for row in rows_of(name)]
    assert result["columns"]["age"]["all"]["mean"] == pytest.approx(np.mean(ages))


def test_trees_are_those_of_the_run_without_a_secure_sum(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain = finished(sites, on_tables("tree", [], target="readmitted"), WITHOUT_KEYS)
    give_keys(sites, monkeypatch, NAMES)
    summed = finished(sites, on_tables("tree", ["secure-sum"], target="readmitted"), INVITED)
    assert json.loads((summed / "model.json").read_text()) == json.loads((plain / "model.json").read_text())


@pytest.mark.parametrize("site", NAMES)
def test_a_mapping_that_names_one_site_twice_is_refused(sites: Sites, site: str) -> None:
    submission = read_submission(write(sites.folder / "run.yaml", training([*CLIENTS, "client3"])))
    run = Assignment(1, "alice", "token", {"client1": "north", "client2": "south", "client3": "south"})
    settings = sites.settings(site, INVITED)
    assert refusal_reason(settings, run, submission) == "the hub has placed several actors at south"


def hierarchy(updates: list[str]) -> dict[str, Any]:
    """Return a training with an aggregator between the clients and the server."""
    config = training(CLIENTS, updates)
    module = "roleml.library.architectures.hierarchy"
    root = config["roles"]["server"]["coordinator"] | {"class": f"{module}.Root"}
    del root["options"]["clients"]
    edge = {"class": f"{module}.EdgeAggregator", "options": {"updates": updates}}
    config["profiles"].append({"name": "edge"})
    config["roles"] |= {"server": {"coordinator": root}, "edge": {"aggregator": edge}}
    rules = config["relationship_rules"]
    rules |= {"edge": rules["server"], "server": rules["server"] | {"aggregator": "edge"}}
    return config


@pytest.mark.first_rows(1)
@pytest.mark.broker
@pytest.mark.parametrize("study", [partial(training, CLIENTS), hierarchy], ids=["server", "hierarchy"])
def test_invited_sites_finish_a_handwritten_run(
    broker_node: Broker, broker_vhost: str, sites: Sites, tmp_path: Path, study: Any
) -> None:
    plain = finished(sites, study(["delta"]), WITHOUT_KEYS)
    names = [*NAMES, "west"]
    with world_on(broker_node, broker_vhost, tmp_path, names) as world:
        for name in names:
            table = f"{name}.csv" if name in NAMES else "north.csv"
            world.configure(name, **INVITED | {"sites": names}, data={"patients": table})
        for name in ("hub", *names):
            world.start(name, ROLEML_FLOORS="")
        world.until(lambda: all("south, west have the fingerprint" in world.log(name) for name in names))
        number = world.submit(write(tmp_path / "run.yaml", study(["delta", "secure-sum"])), signed=False)
        summed = world.result(number)
        view = world.client().view(number)
    assert (view.hosts, view.failures, view.refusals) == (dict(zip(CLIENTS, NAMES, strict=True)), {}, {})
    np.testing.assert_allclose(weights_of(summed), weights_of(plain), atol=TOLERANCE)
