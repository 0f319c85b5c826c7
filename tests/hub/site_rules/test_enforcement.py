"""The promises of docs/deploy/site-rules.md, at their limits: the runs that a site refuses, and its floors.

The runs are only described, and never start. `test_rules.py` and `test_planted_values.py` make real ones.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from roleml.hub.at_hub.invitations import invite_device
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.site_rules.budget import LEDGER, Charge, Ledger
from roleml.hub.site_rules.enforcement import (
    can_reveal_rows,
    check_rules,
    describe_rules,
    floors_for,
    require_honoured,
    require_secure_sum,
)
from roleml.hub.site_rules.policy import use_of
from roleml.hub.site_rules.proposal import PEER, Proposal
from roleml.hub.site_rules.readers_and_tests import FORMAT_DESCRIBER
from roleml.hub.site_rules.rules import Columns, RequiredSum, Requirements
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.library.floors import Floors
from roleml.names import SHORT_NAMES
from roleml.shared.importing import load_definition
from tests.hub.sites import network_run, schema, trees

pytest.importorskip("dp_accounting")

PATIENTS, VISITS = "/site/patients.csv", "/site/visits.csv"
SCHEMA = {"task": "classification", "classes": ["no", "yes"]}
ALL_RULES = {"min_count": 5, "columns": ["age"], "requires": ["noise"], "epsilon": 8}


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROLEML_KEYS", raising=False)


def site(**rules: Any) -> DeviceSettings:
    """Return the settings of a site with two data sets and these keys in its file."""
    Path("north.yaml").write_text(yaml.safe_dump({"name": "north", "folder": ".", **rules}))
    settings = read_settings(DeviceSettings, Path("north.yaml"))
    return replace(settings, data={"patients": PATIENTS, "visits": VISITS})


def role(cls: str = "epoch", options: Any = None, constructor: str = "data", **reading: Any) -> Any:
    """Return the configuration of a role of the site that reads its patients."""
    arguments = {"source": PATIENTS, "schema": SCHEMA, **reading}
    dataset = {"constructor": constructor, "constructor_args": arguments}
    return {"class": cls, "options": options or {}, "impl": {"dataset": dataset}}


def with_test_set(trainer: Any, **reading: Any) -> Any:
    test_set = role(part="test", **reading)["impl"]["dataset"]
    return {**trainer, "impl": {**trainer["impl"], "dataset_test": test_set}}


def private_records(epsilon: float = 1, delta: float = 1e-5, **reading: Any) -> Any:
    return role("record-trainer", {"epsilon": epsilon, "delta": delta}, **reading)


def server(*steps: Any, **options: Any) -> Any:
    return {"class": "coordinator", "options": {"updates": list(steps), **options}}


def own_noise(**options: Any) -> Any:
    return {"noise": {"multiplier": 8, "at": "clients", **options}}


def study(**options: Any) -> Any:
    return {"class": "statistics-server", "options": {"statistics": options}}


def run(*own: Any, hub: Any = (), **fields: Any) -> Proposal:
    """Return a run with these roles at the site, and with one role or a list of them at the hub."""
    at_hub = [hub] if isinstance(hub, dict) else list(hub)
    return replace(Proposal(list(own), at_hub, None, None, False), **fields)


def refusal(settings: DeviceSettings, proposal: Proposal) -> str:
    try:
        check_rules(settings, proposal, "this run")
    except ValueError as error:
        return str(error)
    return ""


def assert_verdict(settings: DeviceSettings, proposal: Proposal, reason: str) -> None:
    """Check that the refusal contains the reason, or that the run is accepted if the reason is empty."""
    found = refusal(settings, proposal)
    if reason:
        assert reason in found
    else:
        assert found == ""


# the defaults


def test_an_invitation_has_safe_rules() -> None:
    settings = read_settings(DeviceSettings, invite_device(Path(), "north", {}, [], {}))
    assert (settings.min_count, settings.approve, settings.max_seconds) == (5, True, 86400)
    assert settings.requires == Requirements(RequiredSum(sites=2))


@pytest.mark.parametrize(
    ("rules", "least"), [({}, 1), ({"sites": ["north"]}, 5), ({"sites": ["north"], "min_count": 1}, 1)]
)
def test_signing_keys_bring_a_min_count_that_the_file_can_turn_off(rules: Any, least: int) -> None:
    assert floors_for(site(**rules), run(role())).least_rows == least
    assert bool(refusal(site(**rules), run(role(batch_size=4)))) == (least == 5)


def test_a_device_with_a_budget_names_its_ledger_at_the_start() -> None:
    assert list(describe_rules(site(epsilon=8, columns=["age"]))) == [
        "this site's rules: restricted columns (columns), a privacy budget (epsilon)",
        f"this site tracks its spent epsilon in {Path(LEDGER).absolute()}; never delete that file",
    ]


def test_a_rule_that_a_site_does_not_have_sets_no_floor() -> None:
    proposal = run(role(), hub=server({"noise": {"epsilon": 1}}, "secure-sum"))
    assert floors_for(site(max_seconds=60), proposal) == Floors(active=True)


@pytest.mark.parametrize(("asked", "reason"), [(None, ""), (60, ""), (61, "write 'max_seconds: 60'")])
def test_a_run_may_ask_for_max_seconds_and_no_more(asked: float | None, reason: str) -> None:
    assert_verdict(site(max_seconds=60), run(role(), max_seconds=asked), reason)


# min_count


@pytest.mark.parametrize(
    ("least", "proposal", "reason"),
    [
        (5, run(role(part="train", batch_size=5)), ""),
        (5, run(role(part="train", batch_size=4)), "needs batches of 5 rows"),
        (5, run(role(batch_size=4)), "needs batches of 5 rows"),
        (5, run(role(part="test", batch_size=1)), "needs batches of 5 rows"),
        (5, run(role(part="validation", batch_size=4)), "needs batches of 5 rows"),
        (5, run(role("my_app.Trainer", part="all", batch_size=4)), "needs batches of 5 rows"),
        (33, run(role(part="all")), "needs batches of 33 rows"),
        (5, run(role(part="all", batch_size=5)), ""),
        (5, run(role("tester", part="all", batch_size=1)), ""),
        (5, run(with_test_set(role(), batch_size=1)), ""),
        (33, run(role("tree-client", constructor="columns", part="all")), ""),
        (32, run(role(part="train")), ""),
        (33, run(role(part="train")), "needs batches of 33 rows"),
        (33, run(role("statistics-client", constructor="columns")), ""),
        (5, run(hub=study()), ""),
        (6, run(hub=study()), "is 6, but the run's is 5; write 'min_count: 6'"),
        (5, run(hub=study(min_count=4)), "the run's is 4"),
        (5, run(hub=study(min_count="9")), "the run's is 9"),
        (5, run(study(min_count=4)), "the run's is 4"),
        (6, run(hub={"class": "tree-server", "options": {"trees": {"min_count": 6}}}), ""),
        (6, run(hub={"class": "tree-server"}), "write 'model_args: {min_count: 6}'"),
    ],
)
def test_min_count_refuses_lower_counts_and_smaller_batches(
    least: int, proposal: Proposal, reason: str
) -> None:
    assert_verdict(site(min_count=least), proposal, reason)


@pytest.mark.parametrize(
    ("proposal", "is_waived"),
    [
        (run(private_records(10, 0.001, batch_size=1)), True),
        (run(private_records(10.1, 0.001, batch_size=1)), False),
        (run(private_records(10, 0.0011, batch_size=1)), False),
        (run(private_records(0.1, 0.5, batch_size=1)), False),
        (run(role(batch_size=1), hub=server(own_noise(epsilon=10, delta=0.001))), True),
        (run(role(batch_size=1), hub=server(own_noise(epsilon=1, delta=0.01))), False),
        (run(role(batch_size=1), hub=server(own_noise())), False),  # nothing limits its epsilon
        (run(role(batch_size=1), hub=server({"noise": {"epsilon": 1}})), False),  # the hub adds this noise
        (run(private_records(batch_size=1), role()), False),  # the second role adds no noise
        (run(role(batch_size=1), role("statistics-client"), hub=server(own_noise(epsilon=1))), False),
        (run(private_records(batch_size=1), {"class": PEER}), True),
    ],
)
def test_only_strong_noise_of_the_device_keeps_rare_rows_and_small_batches(
    proposal: Proposal, is_waived: bool
) -> None:
    settings = site(min_count=5)
    assert_verdict(settings, proposal, "" if is_waived else "needs batches of 5 rows")
    floors = floors_for(settings, proposal)
    assert floors.least_rows == (1 if is_waived else 5)
    assert floors.min_count == 5
    assert can_reveal_rows(settings, proposal) != is_waived


def test_any_noise_within_a_budget_keeps_rare_rows_and_small_batches() -> None:
    settings = site(min_count=5, epsilon={"total": 50, "delta": 0.01})
    proposal = run(private_records(50, 0.01, batch_size=1))
    assert refusal(settings, proposal) == ""
    assert floors_for(settings, proposal).least_rows == 1


@pytest.mark.parametrize(
    ("rules", "noise"),
    [({"min_count": 5}, own_noise(epsilon=1)), ({"requires": "noise"}, {"noise": {"epsilon": 20}})],
)
def test_the_noise_for_which_a_run_was_accepted_becomes_a_floor(rules: Any, noise: Any) -> None:
    assert floors_for(site(**rules), run(role(), hub=server(noise))).steps == [noise]
    assert floors_for(site(**rules), run(private_records())).steps == []


@pytest.mark.parametrize(
    ("servers", "blur"),
    [
        ([], 5),
        ([study()], 5),
        ([study(epsilon=1)], 1),
        ([study(epsilon=1), server()], 1),
        ([study(epsilon=1), study()], 5),
        ([study(epsilon=1), {"class": "tree-server"}], 5),
    ],
)
def test_rare_numbers_are_blurred_unless_all_studies_have_noise(servers: list[Any], blur: int) -> None:
    assert floors_for(site(min_count=5), run(role("statistics-client"), hub=servers)).blur == blur


# columns


@pytest.mark.parametrize(
    ("rule", "reading", "reason"),
    [
        ({"never": ["Patient Name"]}, {"columns": ["patient_name"]}, "forbids the column 'patient_name'"),
        ({"never": ["died"]}, {"target": "died"}, "forbids the column 'died'"),
        ({"never": ["died"]}, {"ignore": ["died"]}, ""),
        ({"never": ["died"]}, {"target": "y", "rename": {"Died": "Y"}}, "forbids the column 'y'"),
        (["Blood Sugar"], {"columns": ["blood_sugar"]}, ""),
        (["age"], {"columns": ["age"], "target": "died"}, "the column 'died'; choose from age"),
        (["age"], {"columns": ["years"], "rename": {"age": "years", "other": None}}, ""),
        ([], {"columns": ["age"]}, "choose from none"),
        ({"visits": ["age"]}, {"columns": ["died"]}, ""),
        ({"visits": ["age"]}, {"columns": ["died"], "source": VISITS}, "does not allow the column 'died'"),
        ({"never": ["age"], "patients": ["age"]}, {"columns": ["age"]}, "forbids the column 'age'"),
        ({"other": ["age"]}, {"columns": ["died"]}, ""),
    ],
)
def test_a_run_cannot_name_a_column_that_the_rule_removes(rule: Any, reading: Any, reason: str) -> None:
    assert_verdict(site(columns=rule), run(role(**reading)), reason)


def test_data_for_all_runs_have_the_rules_of_all_names_without_data_of_their_own() -> None:
    settings = site(columns={"patients": {"never": ["name"]}, "visits": ["age"]})
    settings = replace(settings, data={"*": PATIENTS, "visits": VISITS})
    assert floors_for(settings, run(role())).columns == [
        {"path": PATIENTS, "only": None, "never": ["name"], "group_only": []},
        {"path": VISITS, "only": ["age"], "never": [], "group_only": []},
    ]


def test_data_may_have_the_name_never() -> None:
    assert site(data={"never": "."}, columns={"never": ["age"]}).columns == {"never": Columns(["age"])}
    assert site(data=".", columns={"patients": ["age"]}).columns == {"patients": Columns(["age"])}


# requires


def summed(threshold: int | None = None, **fields: Any) -> Proposal:
    options = {} if threshold is None else {"threshold": threshold}
    return run(role(), hub=server({"secure-sum": options}), **fields)


@pytest.mark.parametrize(
    ("required", "proposal", "reason"),
    [
        ({}, run(role()), "needs the step secure-sum; add 'updates: secure-sum'"),
        ({}, summed(), ""),
        ({}, summed(sites=2), ""),
        ({}, summed(sites=1), "needs 2 sites, and the run has 1"),
        ({"sites": 4}, summed(4), ""),
        ({"sites": 4}, summed(3), "'threshold' of 4, not 3"),
        ({"sites": 4, "threshold": 3}, summed(3, sites=4, group=4), ""),
        ({"sites": 4, "threshold": 3}, summed(3, sites=3), "needs 4 sites, and the run has 3"),
        ({"sites": 4, "threshold": 3}, summed(3, sites=8, group=3), "needs 4 sites, and its group has 3"),
        ({"threshold": 3}, summed(sites=2), "needs 3 sites"),
    ],
)
def test_a_required_sum_has_its_sites_and_its_threshold(
    required: Any, proposal: Proposal, reason: str
) -> None:
    assert_verdict(site(requires={"secure-sum": required}), proposal, reason)


@pytest.mark.parametrize(("required", "threshold"), [({"sites": 4}, 4), ({"sites": 4, "threshold": 3}, 3)])
def test_a_run_without_a_threshold_gets_that_of_the_device(required: Any, threshold: int) -> None:
    settings = site(requires={"secure-sum": required})
    floors = floors_for(settings, summed())
    assert (floors.sites, floors.threshold, floors.steps) == (4, threshold, [{"secure-sum": {}}])
    assert floors_for(settings, summed(5)).steps == [{"secure-sum": {"threshold": 5}}]


@pytest.mark.parametrize("cls", ["epoch", "record-trainer", "script", "statistics-client", "tree-client"])
def test_a_device_with_keys_needs_a_secure_sum_of_each_client_of_the_library(cls: str) -> None:
    with pytest.raises(ValueError, match="add secure-sum at the end of 'updates'"):
        require_secure_sum(DeviceSettings(), run(role(cls), hub=server(own_noise(epsilon=1))))
    require_secure_sum(DeviceSettings(), run(role(cls), hub=server(own_noise(epsilon=1), "secure-sum")))
    require_secure_sum(DeviceSettings(), run(role("my_app.Trainer")))


OF_HUB, CLIENT = server({"noise": {"epsilon": 2}}), role("statistics-client")


@pytest.mark.parametrize(
    ("required", "proposal", "reason"),
    [
        ({}, run(role()), "needs noise; add 'epsilon'"),
        ({}, run(role(), hub=OF_HUB), ""),
        ({}, run(role(), hub=server({"noise": {"multiplier": 1e-9}})), ""),
        ({}, run(private_records()), ""),
        ({}, run(private_records(), role()), "needs noise; add 'epsilon'"),
        ({}, run(role("tree-client"), hub=OF_HUB), "needs noise, which trees do not have"),
        ({}, run(CLIENT, hub=study(epsilon=1)), ""),
        ({}, run(CLIENT, hub=study()), "needs noise; add 'epsilon'"),
        ({}, run(CLIENT, role(), hub=[OF_HUB, study()]), "needs noise; add 'epsilon'"),
        ({"at": "clients"}, run(role(), hub=OF_HUB), "needs noise that this site adds"),
        ({"at": "clients"}, run(role(), hub=server(own_noise())), ""),
        ({"at": "clients"}, run(private_records()), ""),
        (
            {"at": "clients"},
            run(CLIENT, hub=[server(own_noise()), study(epsilon=1)]),
            "that this site adds",
        ),
        ({"epsilon": 2}, run(role(), hub=OF_HUB), ""),
        ({"epsilon": 1.9}, run(role(), hub=OF_HUB), "allows an epsilon of 1.9"),
        ({"epsilon": 2}, run(role(), hub=server(own_noise())), "allows an epsilon of 2"),
        ({"epsilon": 2}, run(CLIENT, role(), hub=[OF_HUB, study(epsilon=3)]), "allows an epsilon of 2"),
        ({"epsilon": 2}, run(CLIENT, hub=study(epsilon="1")), "allows an epsilon of 2"),
    ],
)
def test_required_noise_has_its_place_and_its_epsilon(required: Any, proposal: Proposal, reason: str) -> None:
    assert_verdict(site(requires={"noise": required}), proposal, reason)


# epsilon

OF_SITE = run(role(), hub=server(own_noise(epsilon=1)))


@pytest.mark.parametrize(
    ("budget", "proposal", "reason"),
    [
        ({}, run(private_records()), ""),
        ({}, OF_SITE, ""),
        ({"unit": "site"}, OF_SITE, ""),
        ({"unit": "site"}, run(private_records()), "needs noise that this site adds for the whole site"),
        ({"unit": "site"}, run(role(), hub=OF_HUB), "needs noise that this site adds for the whole site"),
        ({}, run(role()), "needs noise that this site adds; train"),
        ({}, run(role(), hub=OF_HUB), "needs noise that this site adds; train"),
        ({}, run(private_records(), role()), "needs noise that this site adds; train"),
        ({}, run(CLIENT, hub=study(epsilon=1)), "needs noise that this site adds; train"),
        ({}, run(role("tree-client")), "needs noise that this site adds; train"),
        ({}, run(role(), hub=server(own_noise())), "needs a limit for the run"),
        ({}, run(role(), hub=server(own_noise(epsilon=1, together=2))), "needs a limit for the run"),
        ({}, run(private_records(8)), ""),
        ({}, run(private_records(8.01)), "has about 8 of its budget of 8 left, and the run costs 8.01"),
        ({}, run(private_records(delta=1.1e-5)), "allows a delta of 1e-05, and the run has 1.1e-05"),
        ({"delta": 0.001}, run(private_records(delta=0.001)), ""),
        ({}, run(private_records(schema=None)), "needs a public 'schema'"),
        ({}, run(private_records(schema={"task": "classification"})), "needs a public 'schema'"),
        ({}, run(private_records(schema={"task": "regression"})), ""),
    ],
)
def test_a_budget_accepts_only_limited_noise_of_the_device(
    budget: Any, proposal: Proposal, reason: str
) -> None:
    assert_verdict(site(epsilon={"total": 8, **budget}), proposal, reason)


def test_with_together_only_the_part_of_this_device_counts() -> None:
    from dp_accounting import get_epsilon_gaussian

    # Each of 4 sites adds half of the deviation 8, in 9 rounds. Other data move an update by two norms.
    cost = get_epsilon_gaussian(8 / 2 / 3 / 2, 1e-5)
    proposal = run(role(), hub=server(own_noise(epsilon=1, together=4), rounds=9))
    assert refusal(site(epsilon=cost * 1.01), proposal) == ""
    assert f"the run costs {cost:.3g}" in refusal(site(epsilon=cost * 0.99), proposal)


@pytest.mark.parametrize("spent", ["patients", "visits"])
def test_a_run_needs_budget_in_each_of_its_data_sets(spent: str) -> None:
    settings = site(epsilon=8)
    for digest, epsilon in (("of alice", 4), ("of bob", 3)):
        Ledger(Path()).store(digest, Charge({spent: settings.data[spent]}, epsilon))
    (unspent,) = (path for name, path in settings.data.items() if name != spent)
    assert refusal(settings, run(private_records(8, source=unspent))) == ""
    assert refusal(settings, run(private_records(1, test=VISITS))) == ""
    assert "has about 0.8 of its budget of 8 left" in refusal(settings, run(private_records(2, test=VISITS)))


@pytest.mark.parametrize(
    ("spent", "text"),
    [
        (4, "has about 4 of its budget of 8 left, and the run costs 5; lower 'epsilon'"),
        (4.01, "has about 3.6 of its budget of 8 left, and the run costs 5; lower 'epsilon'"),
        (7.9, "has about 0 of its budget of 8 left, and the run costs 5"),
        (12, "has about 0 of its budget of 8 left, and the run costs 5"),
    ],
)
def test_a_refusal_tells_the_rest_of_the_budget_only_in_twentieths(spent: float, text: str) -> None:
    Ledger(Path()).store("earlier", Charge({"patients": PATIENTS}, spent))
    assert refusal(site(epsilon=8), run(private_records(5))) == f"its rule 'epsilon' {text}"


def test_a_run_that_continues_is_not_counted_twice() -> None:
    Ledger(Path()).store("this run", Charge({"patients": PATIENTS}, 5))
    assert refusal(site(epsilon=8), run(private_records(8))) == ""


def test_rounding_does_not_refuse_the_last_part_of_a_budget() -> None:
    Ledger(Path()).store("earlier", Charge({"patients": PATIENTS}, 0.1))
    assert refusal(site(epsilon=0.3), run(private_records(0.2))) == ""  # 0.3 - 0.1 < 0.2 in floats


def test_a_ledger_that_cannot_be_used_refuses_all_runs() -> None:
    Path(LEDGER).write_text('{"format": 2, "runs": {}}')
    assert "cannot be checked, since its file budget.json has format 2" in refusal(site(epsilon=8), OF_SITE)
    Path(LEDGER).unlink()
    Path(LEDGER).mkdir()
    assert "cannot be checked, since its file budget.json cannot be read" in refusal(site(epsilon=8), OF_SITE)


# roles and readers of your own


@pytest.mark.parametrize(
    ("name", "honoured"),
    [
        ("epoch", "min_count columns requires epsilon"),
        ("record-trainer", "min_count columns requires epsilon"),
        ("script", "min_count columns requires epsilon"),
        (PEER, "min_count columns requires epsilon"),
        ("roleml.library.trainers.alone.LoneTrainer", "min_count columns"),
        ("statistics-client", "min_count columns requires"),
        ("tree-client", "min_count columns requires"),
        ("gradients", ""),
    ],
)
@pytest.mark.extra
def test_a_role_of_the_library_is_admitted_under_the_rules_that_it_lists(name: str, honoured: str) -> None:
    cls = load_definition(SHORT_NAMES.get(name, name))
    for rule, value in ALL_RULES.items():
        settings = site(**{rule: value})
        if rule in honoured.split():
            require_honoured(settings, {"trainer": cls})
        else:
            with pytest.raises(ValueError, match=f"its rule '{rule}' may not hold in the role 'trainer'"):
                require_honoured(settings, {"trainer": cls})


def test_a_role_without_a_class_lists_no_rule() -> None:
    with pytest.raises(ValueError, match="its rule 'columns' may not hold"):
        require_honoured(site(columns=["age"]), {"trainer": None})


OWN_READER = private_records(constructor="my_app.read")
IN_OPTIONS = {"class": "record-trainer", "options": {"epsilon": 1, "path": PATIENTS}}
KEYS, ALLOW = {"sites": ["north"]}, {"allow": ["my_app.*"]}


@pytest.mark.parametrize("reader", [OWN_READER, IN_OPTIONS])
@pytest.mark.parametrize(
    ("rules", "signed", "reason"),
    [
        ({"min_count": 5}, False, "its rule 'min_count' only holds if"),
        ({"columns": ["age"]}, False, "its rule 'columns' only holds if"),
        ({"epsilon": 8}, False, "its rule 'epsilon' only holds if"),
        ({"requires": "noise", "max_seconds": 60}, False, ""),
        (ALL_RULES, True, ""),
        (KEYS, False, "its rule 'min_count' only holds if"),
        ({**KEYS, **ALLOW, "max_seconds": 60}, False, ""),  # the file itself has no rule for the data
        ({**KEYS, **ALLOW}, False, ""),
        ({**ALLOW, "min_count": 5}, False, "its rule 'min_count' only holds if"),
        ({**ALLOW, "columns": ["age"]}, False, "its rule 'columns' only holds if"),
    ],
)
def test_an_unsigned_run_cannot_read_the_data_in_its_own_way(
    reader: Any, rules: Any, signed: bool, reason: str
) -> None:
    assert_verdict(site(**rules), run(reader, signed=signed), reason)


def script(**reading: Any) -> Any:
    return {"class": "script", "impl": {"script": {"constructor_args": {"data": reading}}}}


@pytest.mark.parametrize(
    ("reader", "reason"),
    [
        (role(test=VISITS, validation=0.1), ""),
        (role(test=PATIENTS), "needs one path each"),
        (role(validation="/site"), "needs one path each"),
        (role(validation=VISITS, test=PATIENTS), "needs one path each"),
        (role(validation=VISITS, test=VISITS), "needs one path each"),
        (role(source=[PATIENTS, PATIENTS]), "needs one path each"),
        (role(source=["public.csv", "public.csv"]), ""),
        (role(constructor="my_app.read", source="public.csv"), ""),
        (script(source=PATIENTS), ""),
        (script(source=PATIENTS, test=PATIENTS), "needs one path each"),
    ],
)
def test_no_run_reads_a_row_twice(reader: Any, reason: str) -> None:
    assert_verdict(site(min_count=5), run(reader), reason)


@pytest.mark.parametrize(
    ("reader", "reason"),
    [
        (role(window=3), ""),
        (role(window=3, part="train"), ""),
        (role(window=3, part="test"), "lets only the windows of the training set train"),
        (role(window=3, part="validation"), "lets only the windows of the training set train"),
        (role("tester", window=3, part="test"), ""),
    ],
)
def test_only_the_set_whose_windows_are_counted_may_train(reader: Any, reason: str) -> None:
    assert_verdict(site(min_count=5), run(reader), reason)


def window_run(**options: Any) -> dict[str, Any]:
    return network_run(window=3, schema={**schema(), "window": 3, "shape": [3, 1]}, **options)


@pytest.mark.parametrize(
    ("study", "expected"),
    [
        (network_run(local_steps=1, batch_size=5), "trains on about 5 rows, in 1 step"),
        (
            network_run(local_steps=3, architecture="gossip", updates=None),
            "trains on about 96 rows, in 3 steps",
        ),
        (
            network_run(local_steps=2, architecture="async", updates=None),
            "trains on about 64 rows, in 2 steps",
        ),
        (network_run(), "trains on all training rows"),
        (network_run(test=0.85), "trains on about 5% of the rows"),
        (window_run(latest=52), "trains on about 36 of the latest 52 rows of each series"),
        (window_run(stride=500), "trains on about 0.42% of the rows"),
        (
            window_run(stride=40, latest=10_000),
            "trains on about 525 of the latest 10,000 rows of each series",
        ),
        (
            window_run(latest=900, test=0.8),
            "trains on about 90 of the latest 900 rows of each series",
        ),
        (
            window_run(latest=52, group="ward"),
            "trains on at most the latest 52 rows of each series",
        ),
        (
            window_run(latest=52, local_steps=2),
            "trains on about 64 windows, in 2 steps, from about 36 of the latest 52 rows of each series",
        ),
        (trees(), ""),
    ],
)
def test_the_owner_reads_how_many_rows_a_round_uses(tmp_path: Path, study: Any, expected: str) -> None:
    (tmp_path / "study.yaml").write_text(json.dumps(study))
    settings = DeviceSettings(name="north", data={"patients": str(tmp_path / "north.csv")})
    use = use_of(settings, Assignment(1, "alice", "token"), read_submission(tmp_path / "study.yaml"))
    assert dict(use.lines())["each round"].removesuffix(" (according to the hub)") == expected


@pytest.mark.parametrize(
    ("reading", "expected"),
    [
        ({"part": "validation", "validation": 0.03}, "about 3% of the rows"),
        ({"part": "test"}, "about 20% of the rows"),
        ({"part": "test", "test": 0.6}, "the test rows"),
        ({"part": "validation", "validation": VISITS}, "the validation rows"),
        ({"part": "all", "test": 0.8}, "all rows"),
        ({"part": "test", "latest": 100}, "about 20 of the latest 100 rows of each series"),
        ({"clients": 30, "client": 0}, "one client's share of all training rows"),
    ],
)
def test_the_owner_reads_which_split_a_handwritten_run_trains_on(reading: Any, expected: str) -> None:
    assert run(role(**reading)).use(site()).rows_per_round == f"trains on {expected}"


@pytest.mark.parametrize("split", ["validation", "test", "all"])
def test_only_a_split_that_trains_gets_the_floors_of_training(split: str) -> None:
    settings = site(min_count=5)
    assert floors_for(settings, run(with_test_set(role(part=split)))).training_splits == [split]
    assert floors_for(settings, run(role("tester", part=split))).training_splits == []


@pytest.mark.parametrize(
    ("study", "risk"),
    [
        (network_run(), "the model can reveal rows"),
        (trees(), "the model can reveal rows"),
        (network_run(local_steps=1, batch_size=5), "HIGH: a round may train on fewer than 50 rows"),
        (network_run(local_steps=7, batch_size=7), "HIGH"),
        (network_run(local_steps=2, batch_size=25), "the model can reveal rows"),
        (window_run(latest=52), "HIGH"),
        (window_run(latest=52, local_steps=9), "HIGH"),
        (window_run(latest=900), "the model can reveal rows"),
    ],
)
def test_the_owner_reads_that_a_model_can_reveal_rows(tmp_path: Path, study: Any, risk: str) -> None:
    (tmp_path / "study.yaml").write_text(json.dumps(study))
    settings = DeviceSettings(name="north", data={"patients": str(tmp_path / "north.csv")})
    use = use_of(settings, Assignment(1, "alice", "token"), read_submission(tmp_path / "study.yaml"))
    assert dict(use.lines())["risk"].startswith(risk)
    assert dict(replace(use, can_reveal_rows=False).lines())["risk"] == ""


@pytest.mark.parametrize(
    ("cls", "trains"),
    [
        ("script", True),
        ("my_app.Trainer", True),
        ("tester", False),
        ("statistics-client", False),
        (FORMAT_DESCRIBER, False),
    ],
)
def test_any_role_may_train_a_model_unless_it_is_known_not_to(cls: str, trains: bool) -> None:
    assert can_reveal_rows(site(), run(role(cls))) == trains
