"""Each test gets an advice, follows it, and completes the run."""

from __future__ import annotations

import re
import sys
from unittest.mock import Mock

import pytest
import yaml

from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import Draft, read_submission
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import DeviceView, Overview
from roleml.hub.common.signatures import public_key
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library.secure import KEYS
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.reading.reader import Reader
from roleml.shared.usage import CommandError
from tests.hub import test_architectures
from tests.hub.sites import NAMES, Sites, commanded, network_run, schema, write_tables
from tests.hub.world import write

pytestmark = pytest.mark.extra
hub_without_floors = test_architectures.hub_without_floors

OWN_ROLES = """
import roleml.essentials as rml
from roleml.core.role.types import Message
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.secure.role import Summand

class Server(rml.Role):
    def __init__(self, updates=()):
        super().__init__()

    @rml.Task(expand=True)
    def total(self, _):
        clients = list(self.ctx.relationships.get_relationship("client"))
        return {"rows": int(SecureSums(self).ask(clients, "count", Message({}, {})).values["rows"])}

class Client(Summand):
    @rml.Task(expand=True)
    def count(self, caller):
        return self.hold(caller, {"rows": 21})
"""


@pytest.fixture
def sites(tmp_path, monkeypatch):
    write_tables(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield Sites(tmp_path, monkeypatch, *NAMES)
    sys.modules.pop("advised_roles", None)


def completed(seen):
    assert (seen.reasons, seen.error) == ([], "")
    return Reader(seen.folder).read().returned


def test_a_list_of_actors_with_own_roles_comes_to_run_at_invited_sites(sites):
    rules = {**SAFE_RULES, "trusts": {"alice": public_key(sites.folder / "signing", "alice")}}

    def run(config, source=OWN_ROLES):
        sys.modules.pop("advised_roles", None)
        (sites.folder / "advised_roles.py").write_text(source)
        file = write(sites.folder / "own.yaml", config)
        return sites.run(read_submission(file, key_file=sites.folder / "signing/alice.key"), rules)

    server = {"name": "server", "roles": {"adder": {"class": "advised_roles.Server"}}}
    client = {"name": "client", "count": 2, "roles": {"counter": {"class": "advised_roles.Client"}}}
    config = {"profiles": [server, client]}
    with pytest.raises(ConfigError, match=r"list of actors has no 'count'.*'roles: .*'relationship_rules: "):
        run(config)
    config["roles"] = {"server": server.pop("roles"), "client.*": client.pop("roles")}
    config["relationship_rules"] = {"server": {"client": "client.*/counter"}}
    with pytest.raises(CommandError, match=r"when the run ends.*experiment: \{commands: \[call "):
        run(config)
    config["experiment"] = {"commands": ["call server/adder total"]}
    refusal = run(config).reasons[0]
    option = re.search("add '(.*?)' under 'options' of the server's role", refusal)[1]
    config["roles"]["server"]["adder"]["options"] = yaml.safe_load(option)
    honours = re.search(r"honours = \(.*?\)", refusal)[0]
    assert completed(run(config, f"{OWN_ROLES}    {honours}\n")) == {"rows": 42}


@pytest.mark.parametrize("rules", [SAFE_RULES, {"requires": ["noise"]}, {"epsilon": 10}])
def test_a_handwritten_training_learns_where_its_steps_belong(sites, rules):
    config = commanded("epoch", "call server/coordinator run", schema=schema())
    model = config["roles"]["client."]["trainer"]["impl"]["model"]
    model["constructor_args"]["n_classes"] = 2
    options = {"rounds": 1, "clients": 1.0}
    config["roles"]["server"] = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "aggregator", "impl": {"merger": {"class": "average"}}},
        "coordinator": {"class": "coordinator", "options": options, "impl": {"model": model}},
    }
    config["relationship_rules"] = {"server": {"client": "client./trainer"}}
    refusal = sites.run(config, rules).reasons[0]
    advised = re.search(
        r"(updates: \[.*\])'? under 'options' of the role with the class coordinator", refusal
    )
    options |= yaml.safe_load(advised[1])
    completed(sites.run(config, rules))


@pytest.mark.parametrize(
    ("name", "revealed"), [("gossip", "neighbours"), ("local", "individual scores"), ("async", "its answers")]
)
def test_an_architecture_without_sums_runs_if_owners_give_up_the_named_rules(
    sites, monkeypatch, name, revealed
):
    monkeypatch.delenv(KEYS)
    study = network_run(architecture=name, updates=None)
    rules = {**SAFE_RULES, "sites": list(NAMES)}
    refusal = sites.run(study, rules).reasons[0]
    assert "remove secure-sum from 'requires' and the line 'sites'" in refusal
    assert revealed in refusal
    rules["requires"] = []
    assert "remove the line 'sites'," in sites.run(study, rules).reasons[0]
    del rules["sites"]
    completed(sites.run(study, rules))


@pytest.mark.parametrize("smaller", ["server", {"type": "hierarchy", "options": {"aggregators": 1}}])
def test_a_hierarchy_that_lacks_sites_says_so_before_its_study(sites, smaller):
    file = write(
        sites.folder / "big.yaml", network_run(architecture="hierarchy", schema=None, target="readmitted")
    )
    said = []
    hub = Overview("alice", [], [DeviceView(name, "free") for name in NAMES], invited=["west"])
    preparation = Preparation(Draft.read(file, None, {}, {}), ShownNotes(lambda *lines: said.extend(lines)))
    preparation.check()
    with pytest.raises(MsgConnectionError, match="the study cannot begin"):
        preparation.complete(Mock(overview=lambda: hub, get_refusal=lambda _: "", submit=lambda _: None))
    assert said[-2] == "the training run needs 4 sites, but can have only 3"
    assert said[-1].endswith("submit it with fewer 'aggregators' or 'architecture: server'")
    submission = read_submission(write(file, network_run(architecture=smaller)))
    assert submission.study.fleet.at_least <= len(NAMES)
    completed(sites.run(submission, SAFE_RULES))
