"""The records and the log of a round for each answer. The answers are handed over one by one."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.core.logs import logged_warnings
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.library.algorithms import Algorithm
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.results.evaluation import Measuring
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.masked_sum import ATTEMPTS, MaskedSum
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.library.rounds.sums.secure_sums import Total
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from tests.actors import at

A, B, C = (at(f"{name}/trainer") for name in "abc")
MODEL = {"w": np.zeros(2)}
GOOD = {"update": {"w": np.ones(2)}, "data_size": 3}
EMPTY = {"update": None, "data_size": 0}


class Log(logging.Logger):
    """A logger that keeps its warnings."""

    def __init__(self) -> None:
        super().__init__("test", logging.WARNING)
        self.warnings: list[str] = []

    def handle(self, record: logging.LogRecord) -> None:
        self.warnings.append(record.getMessage())


@pytest.fixture
def log() -> Iterator[Log]:
    logged_warnings.clear()
    yield Log()
    logged_warnings.clear()


def begun(log: Log, *, secure: bool = False, sums: Any = None) -> tuple[PartialSum, Round, Aggregation]:
    """Return the sum of a new round, that round, and its rules. `sums` replaces the rules' secure sums."""
    role: Any = SimpleNamespace(logger=log)
    aggregator: Any = SimpleNamespace(add=lambda client, update, weight: weight)
    updates = Pipeline(["delta", "secure-sum"] if secure else [])
    rules = Aggregation(role, algorithm=Algorithm(), updates=updates)
    this = Round(7, MODEL, MODEL, Cohort(role, 3, 3, 2, 9), 3)
    if secure:
        return MaskedSum(rules, this, aggregator, sums or rules.sums), this, rules
    return PartialSum(rules, this, aggregator), this, rules


def answer(client: Any, value: Any = None, error: Exception | None = None, *, lost: bool = False) -> Answer:
    return Answer(client, Message({}, {"update": MODEL}), value, error, lost, 0)


@pytest.mark.parametrize("secure", [False, True])
@pytest.mark.parametrize(
    ("given", "place"),
    [
        (answer(A, lost=True), "lost"),
        (answer(A, EMPTY), "empty"),
        (answer(A, {"data_size": 1}), "failed"),
        (answer(A, {"update": None, "data_size": 1}), "failed"),
        (answer(A, error=HandlerError("no")), "failed"),
    ],
)
def test_an_answer_that_is_not_merged_has_one_reason(
    log: Log, secure: bool, given: Answer, place: str
) -> None:
    merging, this, rules = begun(log, secure=secure)
    assert merging.add(given) is False
    assert [name for name in ("answers", "lost", "empty", "failed") if A in getattr(this, name)] == [place]
    assert (rules.empty, this.first_error is not None) == (this.empty, place == "failed")


@pytest.mark.parametrize("secure", [False, True])
def test_a_client_without_samples_is_named_once_and_is_no_longer_lost(log: Log, secure: bool) -> None:
    merging, this, _ = begun(log, secure=secure)
    for each in (answer(A, lost=True), answer(A, EMPTY), answer(A, EMPTY)):
        merging.add(each)
    assert (log.warnings, this.lost) == (
        ["a/trainer has no training samples, so it does not take part"],
        set(),
    )


def test_a_client_that_has_got_samples_counts_again_with_its_bytes(log: Log) -> None:
    merging, this, rules = begun(log)
    merging.add(answer(A, EMPTY))
    assert merging.add(answer(A, GOOD | {"state": np.zeros(1)})) is True
    assert (rules.empty, this.answers[A]["weight"]) == (set(), 3)
    assert (this.nbytes, this.update_nbytes) == (16 + 8, 16 + 8)


@pytest.mark.parametrize("secure", [False, True])
def test_two_clients_with_the_same_error_get_a_warning_and_the_first_error_is_kept(
    log: Log, secure: bool
) -> None:
    merging, this, _ = begun(log, secure=secure)
    errors = {client: HandlerError(f"{client} is full") for client in (A, B, C)}
    for client, error in errors.items():
        merging.add(answer(client, error=error))
    assert log.warnings == [
        "round 8 continues without a/trainer: a/trainer is full",
        "round 8 continues without b/trainer, and without any other client that has the same error",
    ]
    assert (this.first_error, this.failed[C]) == (errors[A], "c/trainer is full")


def test_each_invalid_answer_gets_a_warning(log: Log) -> None:
    merging, _, _ = begun(log)
    for client in (A, B, C):
        merging.add(answer(client, 5))
    assert [text.endswith("the answer has no 'update'") for text in log.warnings] == [True] * 3


def summing(log: Log, outcome: Any) -> tuple[PartialSum, Round]:
    """Return a secure round with two receipts, whose sum has the given outcome."""

    def add_up(receipts: Any, at_least: int) -> Any:
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    sums = SimpleNamespace(offline_among=lambda _: [], deadline_s=None, add_up=add_up)
    merging, this, _ = begun(log, secure=True, sums=sums)
    this.answers = {A: {"update": None}, B: {"update": None}}
    return merging, this


def test_a_sum_without_weight_leaves_out_its_clients_and_records_the_others(log: Log) -> None:
    total = Total({"weight": np.array(0)}, [A], {B}, {C: "too slow"}, nbytes=9, received_nbytes=4)
    merging, this = summing(log, total)
    assert merging.complete() is True
    assert (this.answers, this.empty, this.lost, this.failed) == ({}, {A}, {B}, {C: "too slow"})
    assert (merging.complete(), this.nbytes, this.update_nbytes) == (True, 9, 4)


@pytest.mark.parametrize(
    ("lost", "failed", "attempts"), [(set(), {}, 1), ({B}, {}, ATTEMPTS), (set(), {B: "slow"}, ATTEMPTS)]
)
def test_a_sum_begins_again_a_few_times_if_clients_have_dropped_out(
    log: Log, lost: Any, failed: Any, attempts: int
) -> None:
    error = TooFewClientsError("too few")
    error.lost, error.failed, error.nbytes = lost, failed, 10
    merging, this = summing(log, error)
    receipts = dict(this.answers)
    for _ in range(attempts - 1):
        assert (merging.complete(), this.answers) == (False, {})
        this.answers.update(receipts)
    with pytest.raises(TooFewClientsError):
        merging.complete()
    assert (this.lost, this.failed, this.nbytes) == (lost, failed, 10 * attempts)


def test_two_clients_with_different_schemas_are_named_even_in_different_rounds() -> None:
    measuring = Measuring(())
    measuring.compare_schemas({B: {"schema": "x"}, C: {"schema": None}})
    measuring.compare_schemas({C: {"schema": "x"}})
    with pytest.raises(ValueError, match=r"^a/trainer and b/trainer have"):
        measuring.compare_schemas({A: {"schema": "y"}})
