"""The parts of a round, for any architecture. docs/write-roles/round-parts.md builds a server from them.

- A `ClientPool` asks clients, and knows which of them are offline.
- A `LocalTrainer`, of `roleml.library.trainers`, turns a request into a client's answer.
- An `Aggregation` begins a `PartialSum`, which checks and adds answers, and becomes the next model.

`runner.py` runs one round, and `coordinating.py` all rounds of a run. `late_answers.py` handles answers that
miss their round. `clients/` tracks the clients, `transfers/` sends them the model, `sums/` makes the next
model, and `results/` evaluates it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.core.actor.meter import counting, restore_caused_bytes
    from roleml.library.rounds.aggregation import Aggregation
    from roleml.library.rounds.clients.answers import Answer, Answers, messages_for
    from roleml.library.rounds.clients.participation import Participation, answers_needed
    from roleml.library.rounds.clients.pool import ClientPool
    from roleml.library.rounds.quorum import AnswerCount
    from roleml.library.rounds.round import Round
    from roleml.library.rounds.runner import RoundRunner
    from roleml.library.rounds.sums.partial_sum import PartialSum
    from roleml.library.rounds.sums.secure_sums import SecureSums
    from roleml.library.secure.messages import ForgeryError, TooFewClientsError
    from roleml.library.secure.role import Summand

__all__ = [
    "Aggregation",
    "Answer",
    "AnswerCount",
    "Answers",
    "ClientPool",
    "ForgeryError",
    "PartialSum",
    "Participation",
    "Round",
    "RoundRunner",
    "SecureSums",
    "Summand",
    "TooFewClientsError",
    "answers_needed",
    "counting",
    "messages_for",
    "restore_caused_bytes",
]

export_lazily(__name__)
