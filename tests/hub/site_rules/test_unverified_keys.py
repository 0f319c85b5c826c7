"""The rule `verify_keys: false` at a site: no keys, but all else that keys imply."""

from __future__ import annotations

import pytest

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment, DeviceView, Overview
from roleml.hub.common.status_text import device_details, device_table
from roleml.hub.site_rules.description import describe_site
from roleml.hub.site_rules.keyring import Keyring, keys_in_use, pending_key_change
from roleml.hub.site_rules.policy import use_of
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.hub_pages import overview_page
from roleml.hub.ui.owner_pages import site_page
from roleml.library.secure import KEYS
from roleml.runs.notes import RunNotes
from roleml.shared.usage import CommandError
from tests.hub.sites import NAMES, Sites, commanded, network_run, statistics, trees, write_tables
from tests.hub.world import write

RULE = {"verify_keys": False}
LIMIT = "can then read each site's updates"
#: each way of asking a site for values outside a secure sum
OUTSIDE_SUMS = {
    "training": network_run(updates=None),
    "statistics": statistics(updates=None),
    "trees": trees(updates=None),
    "an update": commanded("epoch", "call trainer train2", columns=["age"]),
    "a test": commanded("epoch", "call trainer test", columns=["age"]),
    "gradients": commanded("gradients", "call trainer compute-gradients", columns=["age"]),
    "categories": commanded("tree-client", "call trainer name-categories min_count=5", constructor="columns"),
    "scores": commanded("tester", "call trainer answer secure=false", columns=["age"]),
}


@pytest.fixture
def make_sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(KEYS, raising=False)
    write_tables(tmp_path)
    return lambda keys=False: Sites(tmp_path, monkeypatch, *NAMES, keys=keys)


@pytest.mark.one_try("privacy")
@pytest.mark.parametrize("judges", [True, False], ids=["judged", "only in its process"])
@pytest.mark.parametrize("way", OUTSIDE_SUMS)
def test_a_site_refuses_each_answer_outside_a_sum_that_a_site_with_keys_refuses(make_sites, way, judges):
    """With `min_count: 1` and without `requires`, no other rule is left that could refuse."""
    refusals = []
    for keys, rules in [(False, RULE), (True, {})]:
        seen = make_sites(keys).run(OUTSIDE_SUMS[way], {"min_count": 1, **rules}, judges=judges)
        refusals.append(seen.reasons[0] if seen.reasons else seen.error)
    assert all("secure sums" in each or "secure-sum" in each for each in refusals), refusals
    assert "verify_keys" in refusals[0] or "protects its data" in refusals[0]


def test_sites_without_keys_make_secure_sums_and_the_result_says_what_that_means(make_sites, caplog):
    seen = make_sites().run(network_run(), RULE)
    assert (seen.reasons, seen.error) == ([], "")
    assert any(LIMIT in str(each) for each in RunNotes.read(seen.folder).caveats)
    assert "no signing keys" not in caplog.text
    assert not list(seen.folder.parents[1].rglob("*.key"))


def test_the_rule_keeps_the_default_min_count_and_is_shown_with_its_limit(make_sites, tmp_path, capsys):
    settings = make_sites().settings("north", RULE)
    assert settings.least_rows == 5
    views = [DeviceView(name, "free", site=describe_site(settings)) for name in NAMES]
    shown = dict(device_details(views[0]))
    assert shown["requires"] == "secure aggregation"
    assert shown["verify_keys"].startswith("false: the site trusts the hub")
    assert "\n".join(device_table(views, details=True)).count(LIMIT) == 1
    for fleet, count in ((views, 1), (views * 20, 1), ([DeviceView("north", "free")], 0)):
        assert overview_page(Overview("alice", devices=fleet)).count("Whoever controls the hub") == count
    submission = read_submission(write(tmp_path / "study.yaml", network_run()))
    assert LIMIT in dict(use_of(settings, Assignment(1, "alice", "t"), submission).lines())["keys"]
    record = SiteRecord(settings.own_folder)
    settings.own_folder.mkdir()
    record.create()
    assert Keyring().check_in_fields(settings) == {"verifies_keys": False}
    assert not (settings.own_folder / "keys").exists()
    assert main(["runs", str(settings.own_folder)]) == 0
    output = " ".join("".join(capsys.readouterr()).split())
    assert (LIMIT in output, "fingerprint" in output) == (True, False)
    assert "Whoever controls the hub" in site_page(record)


def test_a_key_that_has_changed_under_the_rule_needs_consent_afterwards(make_sites):
    sites = make_sites()
    with_keys = sites.settings("north", {"sites": list(NAMES)})
    folder = with_keys.own_folder
    ring = Keyring()
    own = {"north": ring.check_in_fields(with_keys)["key"]}
    ring.update(with_keys, own | {"south": "a" * 64})
    under_rule = sites.settings("north", RULE)
    assert "key" not in ring.check_in_fields(under_rule)
    ring.update(under_rule, own | {"south": "b" * 64})
    assert (keys_in_use(folder), pending_key_change(folder)) == (None, None)
    ring = Keyring()
    assert ring.check_in_fields(with_keys)["key"] == own["north"]
    ring.update(with_keys, own | {"south": "b" * 64})
    assert pending_key_change(folder).summary == "changed: south"
    assert "has not accepted" in ring.refusal(NAMES)


@pytest.mark.parametrize(
    ("text", "given", "error"),
    [
        ("verify_keys: false\nsites: [north]", {}, "sites: a site with 'verify_keys: false' has no"),
        (f"verify_keys: false\naccept_keys: {'-'.join(['abcd'] * 10)}", {}, "remove one of the two"),
        ("verify_keys: false", {"accept_keys": "-".join(["abcd"] * 10)}, "remove --accept-keys"),
        ("verify_keys: false\nenvironment: {ROLEML_KEYS: keys}", {}, "unset ROLEML_KEYS"),
        ("verify_keys:", {}, "write true or false"),
        ("verify_keys: true\nverify_keys: false", {}, "given twice"),
    ],
)
def test_a_file_in_which_the_rule_is_unclear_is_rejected(tmp_path, text, given, error):
    (tmp_path / "north.yaml").write_text(text)
    with pytest.raises((CommandError, ConfigError), match=error):
        read_settings(DeviceSettings, tmp_path / "north.yaml", **given)
