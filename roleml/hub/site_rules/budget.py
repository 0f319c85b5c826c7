"""The ledger of a site's privacy budget. It is on the disk before an answer with noise leaves."""

from __future__ import annotations

import json
import math
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import from_mapping
from roleml.shared.file_locks import lock_file
from roleml.shared.forks import close_in_forks
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

LEDGER = "budget.json"
#: the tolerance for sums of epsilons, as a factor
ROUNDING = 1 + 1e-6


@dataclass(frozen=True)
class Charge:
    """The privacy that one run has cost so far."""

    #: the path of each data set, by its name. A data set keeps its charges if only one of the two changes
    data: dict[str, str]
    epsilon: float = 0.0
    #: the state of its `Accountant`
    account: dict[str, Any] = field(default_factory=dict)


class Ledger:
    """The charges in the folder of a site, by the digest of each run's submission.

    Any process may use it. Its methods raise OSError, or ValueError if the file is damaged or has a later
    format.
    """

    def __init__(self, folder: Path) -> None:
        self._file = folder / LEDGER

    def charges(self) -> dict[str, Charge]:
        """Return the charge of each run that has sent something."""
        try:
            stored = checked_content(json.loads(self._file.read_text(encoding="utf-8")), f"its file {LEDGER}")
            return {digest: from_mapping(Charge, each) for digest, each in stored["runs"].items()}
        except FileNotFoundError:
            return {}
        except CommandError as error:
            raise ValueError(str(error)) from error
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"its file {LEDGER} is damaged; its owner has to restore it") from error

    def spent(self, name: str, path: str, without: str = "") -> float:
        """Return the epsilon of all runs on a data set, except for the run with the digest `without`."""
        return sum(
            charge.epsilon
            for digest, charge in self.charges().items()
            if digest != without
            and (name in charge.data or any(_paths_overlap(path, each) for each in charge.data.values()))
        )

    def store(self, digest: str, charge: Charge) -> None:
        """Replace the charge of a run, and return when it is on the disk. Call this within `locked`."""
        runs: Mapping[str, Charge] = {**self.charges(), digest: charge}
        stored = {"format": FORMAT, "runs": {key: asdict(each) for key, each in runs.items()}}
        replace_text(self._file, json.dumps(stored, indent=1))

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep other runs from changing the ledger within the context."""
        with self._file.with_suffix(".lock").open("ab") as file:
            close_in_forks(file)
            lock_file(file.fileno())
            yield


def round_budget_down(left: float, total: float) -> float:
    """Round the rest of a budget down to twentieths of its total. Further digits would reveal row counts."""
    return math.floor(max(left, 0) / total * 20 * ROUNDING) * total / 20


def _paths_overlap(first: str, second: str) -> bool:
    """Return True if two paths are the same, or one is inside the other, after resolving links."""
    one = Path(os.path.realpath(first))
    other = Path(os.path.realpath(second))
    return one.is_relative_to(other) or other.is_relative_to(one)


class Account(ABC):
    """The place that stores the charges of one run.

    Unlike a checkpoint, it never goes back. So a run that repeats a round pays for it twice.
    """

    @abstractmethod
    def state(self) -> dict[str, Any]:
        """Return the state of the run's `Accountant`, which is empty before the first charge."""

    @abstractmethod
    def replace(self, before: dict[str, Any], state: dict[str, Any], epsilon: float) -> bool:
        """Store a new state with its epsilon, and return when it is on the disk.

        Return False, and store nothing, if the run would exceed its announced epsilon, or if the state is no
        longer `before`. Raise ValueError if the run would exceed the site's budget.
        """

    def charge(self, delta: float, multiplier: float, probability: float | None, steps: int) -> bool:
        """Charge `steps` uses of Gaussian noise, with this noise multiplier and sampling probability.

        Return False, and charge nothing, if the run would exceed its announced epsilon. Raise ValueError if
        it would exceed the site's budget.
        """
        from roleml.library.updates.accountant import Accountant

        while True:
            before = self.state()
            accountant = Accountant(delta)
            if before:
                accountant.load_state_dict(before)
            for _ in range(steps):
                accountant.add(multiplier, ["row"], probability)
            if self.replace(before, accountant.state_dict(), accountant.epsilon):
                return True
            if self.state() == before:  # or else another run of the same submission has just paid
                return False


@dataclass(frozen=True)
class Payer(Account):
    """The account of one run in the ledger: see `roleml.library.floors.spend`."""

    ledger: Ledger
    digest: str
    data: dict[str, str]
    #: the epsilon that the run has announced, and its delta
    limit: float
    delta: float
    #: the budget of each data set
    total: float

    def __call__(self, multiplier: float, probability: float | None, steps: int) -> bool:
        """Call `charge` with the run's delta."""
        return self.charge(self.delta, multiplier, probability, steps)

    def state(self) -> dict[str, Any]:
        return self._stored().account

    def replace(self, before: dict[str, Any], state: dict[str, Any], epsilon: float) -> bool:
        with self.ledger.locked():
            stored = self._stored()
            if stored.account != before or not epsilon <= self.limit * ROUNDING:  # or it is NaN
                return False
            epsilon = max(epsilon, stored.epsilon)
            others = (self.ledger.spent(name, path, self.digest) for name, path in self.data.items())
            if max(others, default=0) + epsilon > self.total * ROUNDING:
                raise ValueError(f"its rule 'epsilon' allows {self.total:g} for all runs, and that is spent")
            self.ledger.store(self.digest, Charge(self.data, epsilon, state))
        return True

    def _stored(self) -> Charge:
        return self.ledger.charges().get(self.digest, Charge(self.data))
