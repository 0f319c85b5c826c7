"""The options that say which clients a round asks, and how long it waits for them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from roleml.shared.errors import RoleMLError, option_error
from roleml.shared.shares import share_of

#: A round gives up after so many outages of its clients: in all, and on average for each client.
_MOST_OUTAGES = 500
_MOST_OUTAGES_PER_CLIENT = 5


class UnreachableQuorumError(RoleMLError):
    """A round gives up, since fewer than `at_least` clients are online together. This ends the run."""


@dataclass(frozen=True)
class Participation:
    """The cohort, the quorum and the deadline of rounds. An integer counts clients, and a float is a share.

    Without any of these options, a round waits for all clients that are online, and one answer suffices.

    Raises:
        ValueError: an option is out of its range.
    """

    per_round: int | float | None = None
    """The size of the cohort, which is the clients that a round asks. By default all."""
    enough: int | float | None = None
    """The quorum: a round ends as soon as it has so many answers. By default the whole cohort."""
    at_least: int | float | None = None
    """The fewest answers from which a round makes a model. By default half of the cohort."""
    deadline_s: float | None = None
    """The time after which a round goes on without its stragglers."""

    def __post_init__(self) -> None:
        for name, value in self.options().items():
            if name != "deadline_s":
                require_count_or_share(name, value)
            elif not isinstance(value, int | float) or not value > 0:
                raise option_error(name, f"is {value!r}; write a number of seconds")

    @staticmethod
    def from_options(options: Mapping[str, Any]) -> Participation:
        """Pick these four options from those of a run or a role, such as `Setup.options`."""
        return Participation(**{field.name: options.get(field.name) for field in fields(Participation)})

    def options(self) -> dict[str, Any]:
        """Return the options that are set, by name."""
        return {name: value for name, value in vars(self).items() if value is not None}

    def cohort_size(self, members: int, minimum: int = 1) -> int:
        """Return how many of the `members` a round asks. A merger or a secure sum may need a `minimum`."""
        size = self.per_round or members
        if isinstance(size, float):
            size = share_of(members, size)
        return min(max(size, minimum), members)

    def quorum_sizes(self, cohort: int, minimum: int = 1) -> tuple[int, int]:
        """Return `enough` and `at_least` as numbers of answers from a cohort, neither below `minimum`."""
        enough, at_least = _count_quorum(self.enough or 1.0, at_least_in_force(self), cohort)
        return max(enough, minimum), max(at_least, minimum)

    def require_possible(self, members: int, minimum: int = 1, holder: str = "the run") -> None:
        """Raise ValueError if the options need more than the `members`, or allow fewer than `minimum`.

        `holder` names the owner of the members in the message, such as "a group".
        """
        if isinstance(self.per_round, int) and self.per_round > members:
            raise option_error("per_round", f"is {self.per_round}, and {holder} has only {members} clients")
        cohort = self.cohort_size(members)
        enough = self.quorum_sizes(cohort)[0]
        for name, value in (("enough", self.enough), ("at_least", self.at_least)):
            if isinstance(value, int) and value > cohort:
                raise option_error(name, f"is {value}, but {holder} selects only {cohort} per round")
        if self.at_least is not None and answers_needed(self.at_least, cohort) > enough:
            raise option_error(
                "at_least",
                f"is {self.at_least}, and 'enough' ends a round of {holder} with {enough}; lower it",
            )
        for name, allowed in (("per_round", cohort), ("enough", enough)):
            if name in self.options() and allowed < minimum:
                raise option_error(
                    name,
                    f"allows {allowed} in {holder}, and the merger or secure sum needs {minimum} clients",
                )


def at_least_in_force(participation: Participation, shape: str = "own") -> int | float:
    """Return `at_least`, or its default in rounds of a `RoundShape`."""
    if participation.at_least is not None:
        return participation.at_least
    if shape == "neighbours":
        return 0
    return 0.5 if shape == "star" or participation.options() else 1


def sizes(
    clients: int | float, enough: int | float, at_least: int | float, members: int, *, poisson: bool = False
) -> tuple[float, int, int]:
    """Convert a server's `clients`, `enough` and `at_least` to counts, for so many `members`.

    With Poisson sampling, the first is an average. The round ends when all selected clients have answered.

    Raises:
        ValueError: there are not enough clients. The message begins with the name of the option.
    """
    if poisson:
        if not isinstance(clients, float) or not 0 < clients <= 1:
            raise option_error("clients", f"is {clients}; write a share such as 0.1 for 'sampling: poisson'")
        if enough != 1.0:  # here, the integer 1 also stands for all clients
            raise option_error(
                "enough", "is not possible with 'sampling: poisson', since quick clients would win"
            )
        return members * clients, members, 0
    if isinstance(clients, float):
        asked = share_of(members, clients)
    else:
        asked = clients
    if not 0 < asked <= members:
        raise option_error("clients", f"is {clients}, and the relationship 'client' has {members} members")
    for name, wanted in (("enough", enough), ("at_least", at_least)):
        number = answers_needed(wanted, asked)
        if number > asked:
            raise option_error(name, f"is {number}, and only {asked} clients are asked")
    return asked, *_count_quorum(enough, at_least, asked)


def _count_quorum(enough: int | float, at_least: int | float, cohort: int) -> tuple[int, int]:
    """Convert `enough` and `at_least` to numbers of answers from a cohort. The first limits the second."""
    quorum = answers_needed(enough, cohort)
    return quorum, min(answers_needed(at_least, cohort), quorum)


def answers_needed(option: int | float, asked: int) -> int:
    """Convert a number, or a share of the `asked` clients, to a number of answers. A share is rounded up."""
    if isinstance(option, float):
        return share_of(asked, option, up=True)
    return option


def give_up_after_many_outages(shown_round: int, outages: int, clients: int) -> None:
    """Raise UnreachableQuorumError if a round has outlasted so many outages that it will hardly succeed."""
    if outages >= max(_MOST_OUTAGES, _MOST_OUTAGES_PER_CLIENT * clients):
        raise UnreachableQuorumError(
            f"round {shown_round} needs more clients at the same time than are online, and gave up after "
            f"{outages} outages; lower 'at_least', which is half of the cohort by default"
        )


def require_count_or_share(name: str, value: Any) -> None:
    """Raise ValueError unless the option `name` is a positive integer, or a float of at most 1."""
    if isinstance(value, str) or not value > 0 or (isinstance(value, float) and value > 1):
        raise option_error(name, f"is {value}; write a number of clients, or a share such as 0.8")


def why_clients_may_be_late(options: Mapping[str, Any]) -> str:
    """Return a phrase with the option by which a role's rounds may end before all clients answer, or ""."""
    for name, default in (("enough", 1.0), ("deadline_s", None), ("late_weight", 0.0)):
        value = options.get(name)
        if value is not None and repr(value) != repr(default):  # the integer 1 is not the share 1.0
            return f"has the option {name!r}, for which single clients may be late"
    return ""
