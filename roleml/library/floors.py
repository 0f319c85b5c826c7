"""The floors of a site, as the library keeps them in the process of a submitted run.

A site derives them from its rules. They come from a file that the environment names, so they also
hold in a script's process, and no message can change them. The hub derives its own from the rules that
the run's sites have published. Anywhere else, there are none.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

from roleml.library.caveats import CaveatKind
from roleml.shared.output import tell_owner
from roleml.shared.paths import exists

FLOORS = "ROLEML_FLOORS"
#: The variable with the largest number of workers that one loader may start on this machine.
LOADER_WORKERS = "ROLEML_LOADER_WORKERS"
#: The variable with the encoding of a site's text files. It takes the place of a run's option.
SITE_ENCODING = "ROLEML_SITE_ENCODING"
#: The variable that is set in the processes of a submitted run, whose configuration is not their owner's.
SUBMITTED = "ROLEML_SUBMITTED"
#: The start of a line from `warn_owner`.
OWNER_WARNING = "warning, not sent: "
#: The names of the columns that this process has read. Unlike cells, they may leave a site in errors.
headings: set[str] = set()
#: the advice that gives a split more rows. No share does that for the split "all".
_MORE_ROWS = {
    "train": ", or a smaller share for 'test'",
    "validation": ", or a larger share for 'validation'",
    "test": ", or a larger share for 'test'",
}


@dataclass(frozen=True)
class Floors:
    """The limits for the data and the answers of this process."""

    #: false if the site has no rules
    active: bool = False
    #: the fewest rows of a category that is named
    min_count: int = 1
    #: the fewest rows of a part, a class, a batch, or a category or flag that a model gets
    least_rows: int = 1
    #: the fewest samples of a training set, if the run's settings leave only a small share of the table to it
    least_training_set: int = 1
    #: the fewest samples in a round, unless the table itself is too small
    least_round: int = 1
    #: the fewest samples with which a batch of `local_steps` fills its share of a round
    least_step_rows: int = 1
    #: the number of rows that a search for values cannot tell apart
    blur: int = 1
    #: a `path`, with the lists of columns `only`, `never` and `group_only` for the files below it
    columns: list[dict[str, Any]] = field(default_factory=list)
    #: the steps without which no update is sent
    steps: list[Any] = field(default_factory=list)
    #: the fewest clients with which a secure sum begins, or 0 if none is required; and with which it ends
    sites: int = 0
    threshold: int = 2
    #: true if no run gets a column that looks like an identifier; and the columns that the owner exempts
    withholds_identifiers: bool = False
    allowed_identifiers: list[str] = field(default_factory=list)
    #: false at a site with that rule
    verify_keys: bool = True
    #: only at the hub: the fewest rows of a class whose total a result may show
    least_total: int = 1
    is_hub: bool = False
    #: only at the hub: false if the run's sites have `verify_keys: false`
    sites_verify_keys: bool = True
    #: true if outliers at a site fail the run. Sites then report them with each validation too
    stops_at_outliers: bool = False
    #: the splits other than "train" on which a handwritten run trains
    training_splits: list[str] = field(default_factory=list)
    #: only at a site that has made its own signing key: the site of each actor of a handwritten run
    hosts: dict[str, str] | None = None

    def trains_on(self, split: str) -> bool:
        """Return True if the run computes gradients from a split, which then has the floors of training."""
        return split == "train" or split in self.training_splits

    def columns_of(self, file: Path) -> list[dict[str, Any]]:
        """Return the entries of `columns` for a file or folder."""
        found = Path(os.path.realpath(file))
        return [
            each
            for each in self.columns
            if file.is_relative_to(each["path"]) or found.is_relative_to(os.path.realpath(each["path"]))
        ]

    def require_rows(self, rows: int, split: str = "train") -> None:
        """Raise ValueError if a split has too few rows. The error does not tell their number."""
        if rows < self.least_rows:
            raise ValueError(
                f"its rule 'min_count' needs {self.least_rows} rows of each class, and in all; "
                f"choose another 'target'{_MORE_ROWS.get(split, '')}"
            )

    def require_training_set(self, samples: int) -> None:
        """Raise ValueError if the run's settings leave too few samples for a round."""
        if samples < self.least_training_set:
            raise ValueError(
                f"its rule 'min_count' needs {self.least_training_set} samples in a round; let at least half "
                "of the rows train, with a smaller 'test', 'validation' or 'stride', and without 'client'"
            )

    def require_labelled_rows(self, samples: int) -> None:
        """Raise ValueError if too few samples train, given that most rows of the table have no target."""
        if samples < self.least_round:
            raise ValueError(
                f"its rule 'min_count' needs {self.least_round} samples in a round, and most rows have no "
                "usable target; check 'valid', 'missing' and 'classes'"
            )

    def require_round(self, samples: int, available: int) -> None:
        """Raise ValueError if a round's `local_steps` take too few of the `available` training samples."""
        if 0 < samples < min(self.least_round, available):
            raise ValueError(
                f"its rule 'min_count' needs {self.least_round} samples in a round; raise 'local_steps' or "
                "'batch_size'"
            )

    def require_disjoint_windows(self, windows: int) -> None:
        """Raise ValueError if too few training windows share no row.

        A few overlapping windows are shifted copies of the same readings, which an update would reveal.
        """
        if windows < self.least_rows:
            raise ValueError(
                f"its rule 'min_count' needs {self.least_rows} training windows that do not overlap; lower "
                "'window', 'horizon' or 'stride', raise any 'latest', or choose a smaller share for 'test'"
            )

    def require_client_rows(self, rows: int) -> None:
        """Raise ValueError if the client that a run has chosen within the data has too few rows."""
        if rows < self.min_count:
            raise ValueError(
                f"its rule 'min_count' needs {self.min_count} rows of the 'client'; choose another"
            )

    def require_batches(self, size: int) -> None:
        """Raise ValueError if the batches for training are too small."""
        if size < self.least_rows:
            raise ValueError(
                f"its rule 'min_count' needs batches of {self.least_rows} rows, since a gradient reveals "
                f"fewer; write 'batch_size: {self.least_rows}' or more"
            )


def floors() -> Floors:
    """Return the floors of this process."""
    return _read(os.environ.get(FLOORS, ""))


def is_at_site() -> bool:
    """Return True in a process of a submitted run, whether or not its site has rules."""
    return floors().active or bool(os.environ.get(SUBMITTED))


def impose(given: Floors, file: Path) -> None:
    """Make floors hold in this process and its children, with a file that only this process writes."""
    file.write_text(json.dumps(asdict(given)), encoding="utf-8")
    os.environ[FLOORS] = str(file)
    _read.cache_clear()
    warn_owner.cache_clear()


@cache
def warn_owner(text: str) -> None:
    """Write a warning to the site's own log, once. Unlike a logged warning, it never leaves the site."""
    tell_owner(f"{OWNER_WARNING}{text}")


def record_rare_rows() -> None:
    """Tell the owner that rows of rare classes are left out, and remember that for the run's caveats."""
    warn_owner("the rule 'min_count' leaves out the rows of rare classes")
    record_effect(CaveatKind.RARE_ROWS_LEFT_OUT)


def record_effect(kind: CaveatKind) -> None:
    """Remember that a floor has changed the run's scores. A file outlasts restarts, and serves scripts."""
    state_file(kind.value).touch()


def has_effect(kind: CaveatKind) -> bool:
    """Return True if a process of this run has called `record_effect` on this machine."""
    return bool(os.environ.get(FLOORS)) and exists(state_file(kind.value))


def state_file(name: str) -> Path:
    """Return the path of a file that belongs to this run's floors, and that its submitter does not get."""
    return Path(os.environ[FLOORS]).with_name(name)


@cache
def _read(file: str) -> Floors:
    return Floors(**json.loads(Path(file).read_text(encoding="utf-8"))) if file else Floors()


_on_lost_readings: Callable[[list[str]], object] | None = None


def listen_for_lost_readings(listener: Callable[[list[str]], object] | None) -> None:
    """Let a site take the calls of `report_lost_readings` in this process."""
    global _on_lost_readings
    _on_lost_readings = listener


def report_lost_readings(columns: list[str]) -> None:
    """Tell the site which columns of a table lack their latest readings. Its rules say who learns that."""
    if _on_lost_readings is not None:
        _on_lost_readings(columns)


_payer: Callable[[float, float | None, int], bool] | None = None


def pay_with(payer: Callable[[float, float | None, int], bool] | None) -> None:
    """Let the site's ledger answer the calls of `spend` in this process."""
    global _payer
    _payer = payer


def spend(multiplier: float, probability: float | None = None, steps: int = 1) -> bool:
    """Charge Gaussian noise to the site's budget, before it is added: see `Accountant.add`.

    Return False if the run has already cost its whole epsilon. After a crash, its own account may be behind.

    Raises:
        ValueError: the site's budget is spent.
    """
    return _payer is None or _payer(multiplier, probability, steps)
