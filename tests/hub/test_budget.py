"""A site's privacy budget, over runs, users and crashes."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from roleml.hub import network
from roleml.hub.budget import LEDGER, Charge, Ledger, Payer
from roleml.messaging.envelope import Answer
from tests.hub.sites import Sites, network_run, write_tables
from tests.programs import ROOT

dp_accounting = pytest.importorskip("dp_accounting")

RULES = {"epsilon": {"total": 3, "unit": "site"}}
NOISE = {"multiplier": 10.6, "epsilon": 1, "at": "clients"}
RUN = network_run(rounds=2, updates=["delta", {"clip": {"norm": 1}}, {"noise": NOISE}])
#: two rounds, in which other data can move an update by two norms
COST = dp_accounting.get_epsilon_gaussian(10.6 / 2 / math.sqrt(2), 1e-5)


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
