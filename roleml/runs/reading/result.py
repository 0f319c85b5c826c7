"""The result of a run as one value: its scores, and all that they rest on."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from roleml.library.caveats import Caveat
from roleml.runs.baselines import BaselineTable
from roleml.runs.privacy import Guarantee
from roleml.runs.reading.scores import Scores


@dataclass(frozen=True)
class Cost:
    """The bytes and the time of a run."""

    #: the duration of the last start or continuation, by the run's clock
    seconds: float
    #: the real duration, if that clock is virtual
    real_seconds: float | None
    #: all bytes through the broker
    broker_bytes: int
    #: the bytes and seconds of all rounds, if the run has counted them
    learning_bytes: int | None
    learning_seconds: float | None
    is_resumed: bool
    #: a sentence on the client that has held up the rounds, or "" if none stands out
    slowest: str
    #: a sentence on the link or the validation that the run has mostly waited for, with remedies, or ""
    advice: str = ""


@dataclass(frozen=True)
class Privacy:
    """The privacy budget that a run has spent."""

    epsilon: float
    #: the budget of the model, if it is known to differ from that of this run
    total: Guarantee | None
    starts_from_model: bool


@dataclass(frozen=True)
class Site:
    """A real site of a run, and the data that it has read."""

    name: str
    asked_for: str | None
    #: the names of its data sets, or None if it has not told them
    data_sets: Sequence[str] | None
    checksum: str | None
    #: words such as "left the run: ...", or None
    failure: str | None


@dataclass(frozen=True)
class FleetSummary:
    """The numbers of sites of an open run."""

    #: the sites that fitted the run at its end
    fitting: int
    #: the sites that have an update in the model, and those in its final test
    trained: int
    tested: int
    #: the most sites that the final test or the statistics would have used
    sample_size: int
    #: the fitting sites that could not take part at the end, by reason
    absent: Mapping[str, int]
    #: the number of sites that have read the data set of each name
    data_sets: Mapping[str, int]


@dataclass(frozen=True)
class RunResult:
    """The result of a run. Clients have the names that the user knows."""

    #: the round of the chosen model, which counts from 1; None if the result is the last model
    chosen_round: int | None
    #: the scores that the run has returned. `scores.on(basis)` selects a part and a place.
    scores: Scores
    #: the logged numbers of the chosen round, or else for `last_step`. An unfinished run has only these.
    logged: Scores
    last_step: float | None
    #: in an external validation, each client's scores, or None for a client if a secure sum hides them
    by_client: Mapping[str, Scores | None]
    classes: Sequence[str]
    #: the number of merged updates of each client, including the clients that have none
    contributions: Mapping[str, int]
    #: True if the run began with the checkpoint of another run, whose updates `contributions` lacks
    starts_from_checkpoint: bool
    caveats: Sequence[Caveat]
    #: None until the run has finished
    cost: Cost | None
    privacy: Privacy | None
    #: the comparison with training alone, for the option `baselines`
    baselines: BaselineTable | None
    #: empty for a simulation
    sites: Sequence[Site]
    #: the metric that chooses the model
    metric: str | None
    #: True if the clients' scores are whatever their training scripts have reported
    is_from_scripts: bool
    server_has_data: bool
    #: the round of the clients' personal models, if their final test has used these
    personal_round: int | None = None
    #: only for an open run, which has counts in place of `sites`
    fleet: FleetSummary | None = None

    @property
    def is_of_sites(self) -> bool:
        """True if real sites have made the run, and False for a simulation."""
        return bool(self.sites) or self.fleet is not None
