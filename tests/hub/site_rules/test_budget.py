"""A site's privacy budget, over runs, users and crashes."""

from __future__ import annotations

import fcntl
import math
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from roleml.hub.execution import network
from roleml.hub.site_rules.budget import LEDGER, Charge, Ledger, Payer
from roleml.messaging.envelope import Answer
from tests.hub.sites import Sites, network_run, write_tables
from tests.private_steps import PrivateSteps
from tests.programs import ROOT

pytestmark = pytest.mark.check

dp_accounting = pytest.importorskip("dp_accounting")

RULES = {"epsilon": {"total": 3, "unit": "site"}}
NOISE = {"multiplier": 10.6, "epsilon": 1, "at": "clients"}
RUN = network_run(rounds=2, updates=["delta", {"clip": {"norm": 1}}, {"noise": NOISE}])
#: two rounds, in which other data can move an update by two norms
COST = dp_accounting.get_epsilon_gaussian(10.6 / 2 / math.sqrt(2), 1e-5)
ONE_ROUND = dp_accounting.get_epsilon_gaussian(10.6 / 2, 1e-5)


def spent(folder: Path) -> float:
    return Ledger(folder / "north").spent("patients", str(folder / "north.csv"))


def run_until_killed(folder: Path) -> None:
    """Make a run of bob. Its process dies at the moment at which the last update would leave."""
    patch, answers, send = pytest.MonkeyPatch(), [], network._RunTransport.send

    def send_or_die(transport: Any, envelopes: Any, body: Any) -> None:
        answers.extend(
            each
            for each in envelopes
            if (each.channel, each.answer) == ("train2", Answer.VALUE) and each.kind.name == "RESULT"
        )
        if len(answers) == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        send(transport, envelopes, body)

    patch.setattr(network._RunTransport, "send", send_or_die)
    Sites(folder, patch, "north", keys=False).run(RUN, RULES, owner="bob")


def test_three_runs_of_two_users_spend_the_budget_in_spite_of_a_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_tables(tmp_path)
    sites = Sites(tmp_path, monkeypatch, "north", keys=False)
    first = sites.run(RUN, RULES)
    assert (first.reasons, first.error, spent(tmp_path)) == ([], "", pytest.approx(COST))
    code = f"from {__name__} import *; run_until_killed(Path({str(tmp_path)!r}))"
    killed = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, env={**os.environ, "ROLEML_FLOORS": ""}, check=False
    )
    assert (killed.returncode, spent(tmp_path)) == (-signal.SIGKILL, pytest.approx(2 * COST))
    third = sites.run(RUN, RULES)
    assert (third.reasons, third.error, spent(tmp_path)) == ([], "", pytest.approx(3 * COST))
    assert sites.run(RUN, RULES, owner="bob").reasons == [
        "its rule 'epsilon' has about 0 of its budget of 3 left, and the run costs 1"
    ]
    unchecked = sites.run(RUN, RULES, judges=False)
    assert "its rule 'epsilon' allows 3 for all runs, and that is spent" in unchecked.error
    assert spent(tmp_path) == pytest.approx(3 * COST)


def test_training_with_private_records_is_charged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("opacus")
    write_tables(tmp_path)
    model = {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2}}
    run = network_run(**model, updates=None, epsilon=2, of="records", batch_size=64)
    seen = Sites(tmp_path, monkeypatch, "north", keys=False).run(run, {"epsilon": 3})
    assert (seen.reasons, seen.error, spent(tmp_path)) == ([], "", pytest.approx(2))


def run_with_local_steps(local_steps: int, batch_size: int) -> dict[str, Any]:
    """Return two rounds that protect the records, and train on all 60 rows of a site."""
    model = {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2, "bias": False}}
    privacy = {"updates": None, "epsilon": 1, "of": "records", "clip": 0.5}
    return network_run(
        **model, **privacy, rounds=2, test=0, validation=0, local_steps=local_steps, batch_size=batch_size
    )


@pytest.mark.extra
@pytest.mark.parametrize(("local_steps", "batch_size", "rate"), [(2, 16, 1 / 4), (7, 16, 1 / 4), (3, 64, 1)])
def test_the_budget_pays_for_the_true_local_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, local_steps: int, batch_size: int, rate: float
) -> None:
    write_tables(tmp_path)
    steps = PrivateSteps(monkeypatch)
    sites = Sites(tmp_path, monkeypatch, "north", keys=False)
    seen = sites.run(run_with_local_steps(local_steps, batch_size), {"epsilon": 3})
    assert (seen.reasons, seen.error, len(steps.batches)) == ([], "", 2 * local_steps)
    assert spent(tmp_path) == pytest.approx(steps.epsilon(rate, clip=0.5), rel=1e-3)
    assert 0.97 < spent(tmp_path) < 1 + 1e-6


@pytest.mark.extra
def test_a_site_takes_no_step_that_its_ledger_refuses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first round is charged twice, as after a crash. The trainer's own account does not know that."""
    write_tables(tmp_path)
    steps = PrivateSteps(monkeypatch)
    pay = Payer.__call__
    monkeypatch.setattr(Payer, "__call__", lambda *charge: pay(*charge) and pay(*charge))
    seen = Sites(tmp_path, monkeypatch, "north", keys=False).run(run_with_local_steps(2, 16), {"epsilon": 3})
    assert (seen.reasons, seen.error, len(steps.batches)) == ([], "", 2)
    assert 0.97 < spent(tmp_path) < 1 + 1e-6


def test_a_run_that_repeats_a_round_never_costs_more_than_it_has_announced(tmp_path: Path) -> None:
    def pay() -> bool:  # a new process, which remembers nothing
        return Payer(Ledger(tmp_path), "run", {"patients": "/a.csv"}, 1, 1e-5, 100)(10.6 / 2, None, 1)

    assert [pay(), pay(), pay()] == [True, True, False]
    assert Ledger(tmp_path).spent("patients", "/a.csv") == pytest.approx(COST)


@pytest.mark.parametrize(
    ("name", "path", "expected"),
    [
        ("patients", "/new/b.csv", 2),
        ("renamed", "/data/a.csv", 2),
        ("folder", "/data", 2),
        ("sheet", "/data/a.csv/first", 2),
        ("other", "/data/b.csv", 0),
    ],
)
def test_data_keep_their_charges_if_they_are_moved_or_renamed(
    tmp_path: Path, name: str, path: str, expected: int
) -> None:
    Ledger(tmp_path).store("run", Charge({"patients": "/data/a.csv"}, 2))
    assert Ledger(tmp_path).spent(name, path) == expected


def test_a_damaged_ledger_refuses_all_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_tables(tmp_path)
    (tmp_path / "north").mkdir()
    (tmp_path / "north" / LEDGER).write_text("")
    (reason,) = Sites(tmp_path, monkeypatch, "north", keys=False).run(RUN, RULES).reasons
    assert reason.startswith("its rule 'epsilon' cannot be checked, since its file budget.json is damaged")


def pay_for_a_round(folder: Path, data: dict[str, str], total: float, limit: float = 1) -> bool:
    return Payer(Ledger(folder), "run", data, limit, 1e-5, total)(10.6 / 2, None, 1)


@pytest.mark.parametrize("name", ["patients", "visits"])
def test_a_run_pays_only_while_the_most_spent_of_its_data_sets_has_budget(tmp_path: Path, name: str) -> None:
    data = {"patients": "/a.csv", "visits": "/b.csv"}
    Ledger(tmp_path).store("earlier", Charge({name: data[name]}, 2))
    total = 2 + 0.99 * COST  # enough for one round, and not for two
    assert pay_for_a_round(tmp_path, data, total)
    with pytest.raises(ValueError, match="for all runs, and that is spent"):
        pay_for_a_round(tmp_path, data, total)
    charges = {each: Ledger(tmp_path).spent(each, path) for each, path in data.items()}
    assert charges.pop(name) == pytest.approx(2 + ONE_ROUND)
    assert list(charges.values()) == [pytest.approx(ONE_ROUND)]


def test_a_run_may_spend_its_whole_epsilon_and_the_whole_budget(tmp_path: Path) -> None:
    almost = ONE_ROUND * (1 - 1e-7)  # the difference is within the tolerance for rounding
    assert pay_for_a_round(tmp_path, {"patients": "/a.csv"}, total=almost, limit=almost)


def test_a_run_that_ends_early_pays_only_for_what_it_has_sent(tmp_path: Path) -> None:
    assert pay_for_a_round(tmp_path, {"patients": "/a.csv"}, total=3)
    assert Ledger(tmp_path).spent("patients", "/a.csv") == pytest.approx(ONE_ROUND)


def test_no_other_run_changes_the_ledger_between_the_check_and_the_charge(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def store_if_locked(*_: Any) -> None:
        with (tmp_path / "budget.lock").open("ab") as other, pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)
        stored.append(True)

    stored: list[bool] = []
    monkeypatch.setattr(Ledger, "store", store_if_locked)
    assert pay_for_a_round(tmp_path, {"patients": "/a.csv"}, total=3)
    assert stored == [True]


def test_a_device_with_a_budget_sends_no_losses_or_test_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_tables(tmp_path)
    sites = Sites(tmp_path, monkeypatch, "north", keys=False)
    without_noise = repr(sites.run(network_run(updates=None), {"min_count": 5}).sent)
    seen = sites.run(RUN, RULES)
    assert (seen.reasons, seen.error) == ([], "")
    for name in ("loss'", "accuracy'"):
        assert name in without_noise
        assert name not in repr(seen.sent)
