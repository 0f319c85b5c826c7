"""The step that hides single clients in Gaussian noise, and counts what the model still reveals."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, ClassVar, Literal

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError
from roleml.library.floors import spend
from roleml.library.updates.accountant import Accountant, required_multiplier
from roleml.library.updates.clip import Clip
from roleml.library.updates.gaussian import add_noise
from roleml.library.updates.step import Array, Cohort, Stage, Step, Transfer
from roleml.shared.errors import option_error

#: The share of the privacy loss that an adaptive clip costs. The model gets 2.6% more noise for it.
VOTES = 0.05
#: tolerance for rounding errors when the noise is computed from the budget
ROUNDING = 1e-6


class Noise(Step):
    """Add Gaussian noise, so that the models of a run hardly depend on a single client.

    Epsilon compares the run with another one that differs in one client:

    - If the server adds the noise, the updates of the client do not count in the other run.
    - If the server does, and also uses `sampling: poisson`, the client is never selected in the other run.
    - If the clients add the noise, the client has any other data in the other run. Its updates can then be
      twice the norm apart, so the same epsilon needs twice the noise.

    McMahan et al., "Learning Differentially Private Recurrent Language Models", ICLR 2018 (arXiv:1710.06963).
    """

    stage: ClassVar[Stage] = Stage.NOISE
    summable: ClassVar[bool] = True
    _reads_blocks = True
    call_of_merged = "optional"
    private: ClassVar[bool] = True

    def __init__(
        self,
        multiplier: float | None = None,
        epsilon: float | None = None,
        delta: float = 1e-5,
        at: Literal["server", "clients"] = "server",
        together: int = 1,
    ) -> None:
        """
        Args:
            multiplier: the standard deviation of the noise, divided by the norm to which updates are clipped.
                By default, the smallest one with which `epsilon` lasts for all rounds.
            epsilon: the budget. The run ends when another round would exceed it.
            delta: the probability that the guarantee does not hold. It must be much smaller than 1 divided by
                the number of clients.
            at: who adds the noise. The server protects clients from those who see its models, and the
                `clients` also from the server.
            together: if the clients add the noise, the number of clients whose sum has all of it. With 1,
                each update is protected alone. Otherwise, epsilon is for those who see only the models, and
                not for the server, which gets single updates with less noise, unless `secure-sum` follows.
        """
        if at not in ("server", "clients"):
            raise option_error("at", f"is {at!r}; write server or clients")
        if multiplier is None and (epsilon is None or at == "clients"):
            raise option_error("multiplier", "is missing; write how much noise to add, such as 1.0")
        for name, value in (("multiplier", multiplier), ("epsilon", epsilon), ("together", together)):
            if value is not None and not 0 < value < math.inf:
                raise option_error(name, f"is {value!r}; write a positive number")
        if not 0 < delta < 1:
            raise option_error("delta", f"is {delta!r}; write a small number, such as 1.0e-5")
        if together != 1 and at == "server":
            raise option_error("together", "is for noise of the clients; remove it, or add 'at: clients'")
        self.multiplier = multiplier
        self.budget = epsilon
        self.at = at
        self.together = together
        self._accountant = Accountant(delta, distance=2.0 if at == "clients" else 1.0)
        self._explained = False
        #: the last model of `hide_single`, the sum of the noise added for it, and the account before that
        self.__singles: tuple[int, Array, dict[str, Any]] | None = None
        #: True if `end` has allowed a round with Poisson sampling, until its model is replaced
        self.__is_sampled = False

    def connect(self, steps: Sequence[Step]) -> None:
        clip = next((step for step in steps if isinstance(step, Clip)), None)
        if clip is None:
            raise option_error(
                "noise",
                "cannot hide updates of any size; limit them first, as in "
                "[delta, {clip: {norm: 1.0}}, noise]",
            )
        if self._alone and clip.quantile is not None:
            raise option_error(
                "quantile", "needs noise that several clients add 'together'; write only a 'norm'"
            )
        clip.enforced = self.at == "server"
        self._clip, self._clip_position = clip, list(steps).index(clip)
        self._summed = steps[-1].stage == Stage.SUM

    @property
    def _needs_merged(self) -> bool:
        return self.at == "server"

    @property
    def _alone(self) -> bool:
        """True if each update has all of the noise, so that the server may know it."""
        return self.at == "clients" and self.together == 1

    @property
    def partial_deviation(self) -> float:
        """The standard deviation of a client's noise if it protects only `together`, or else 0."""
        return self._deviations()[0] / math.sqrt(self.together) if self.together > 1 else 0.0

    def _deviations(self) -> tuple[float, float]:
        """Return the standard deviations of the noise in the sum of the updates, and in that of the votes."""
        assert self.multiplier is not None, "the server chooses one before the first round"
        if self._clip.quantile is None:
            return self.multiplier * self._clip.norm, 0.0
        # a client changes the sum of the votes by 1/2 at most
        return (
            self.multiplier / math.sqrt(1 - VOTES) * self._clip.norm,
            self.multiplier / math.sqrt(VOTES) / 2,
        )

    # at the clients

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        if self.at == "server":
            return values, None
        self._pay(transfer.role)
        deviation, votes = (each / math.sqrt(self.together) for each in self._deviations())
        if votes:
            transfer.extras[self._clip_position] += _noise(votes)
        return add_noise(values, deviation), None

    def _pay(self, role: Role) -> None:
        """Count an update. Raises CallerError if the budget does not allow it."""
        assert self.multiplier is not None
        if self.budget is not None:
            after = self._accountant.epsilon_after(self.multiplier)
            role.require(
                after <= self.budget * (1 + ROUNDING),
                f"{role.id} has spent its privacy budget: another update would make epsilon {after:.3g}, and "
                f"the limit is {self.budget:g}; train without this client, or with a larger 'epsilon'",
            )
        # only the noise of this client counts for its site, whose updates can be two norms apart
        if not spend(self.multiplier / math.sqrt(self.together) / 2):
            raise CallerError(f"{role.id} has spent the epsilon of this run")
        self._accountant.add(self.multiplier, [role.id])

    # at the server

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        if self.at == "server" and transfer.layout.narrow:
            raise ValueError(
                "noise of the server needs a model with at least 32 bits for each trained number, since "
                "rounding to 16 bits lets a client change the sum by more than 'norm'; use float32, or add "
                "'at: clients'"
            )
        return values

    def hide_single(self, change: Array, sender: RoleInstanceID, model: int) -> Array:
        """Return one client's change with all of the server's noise, for a role that may never call `merged`.

        If the role does call it, `merged` replaces this noise by that of the sum. `model` is a checksum.
        Updates of earlier models keep their noise and their cost, since later models have revealed them.

        Raises:
            ValueError: there is no multiplier, or the client's budget is spent.
        """
        multiplier = self._known_multiplier()
        if self.__singles is not None and self.__singles[0] != model:
            self.__singles, self.__is_sampled = None, False
        _, total, before = self.__singles or (model, np.zeros(len(change)), self._accountant.state_dict())
        if not self.__is_sampled:  # such a round costs less than a single update
            self._require_budget(multiplier, [sender])
        self._accountant.add(multiplier, [sender])
        noisy = add_noise(change, self._deviations()[0])
        self.__singles = model, total + noisy - change, before
        return noisy

    def _known_multiplier(self) -> float:
        if self.multiplier is None:
            raise option_error(
                "noise",
                "has no 'multiplier', and cannot derive one from 'epsilon' without the number of "
                "rounds; write a 'multiplier', or call Pipeline.end before each round",
            )
        return self.multiplier

    def _require_budget(
        self, multiplier: float, clients: Collection[RoleInstanceID], probability: float | None = None
    ) -> None:
        """Raise ValueError if a round would exceed the budget. Only a role that ignores `end` gets there."""
        if self.budget is None:
            return
        after = Accountant(self._accountant.delta, self._accountant.distance)
        after.load_state_dict(self._accountant.state_dict())
        after.add(multiplier, clients, probability)
        if (epsilon := after.epsilon) > self.budget * (1 + ROUNDING):
            raise ValueError(
                f"the budget of 'noise' is spent: this would make epsilon {epsilon:.3g}, and the limit is "
                f"{self.budget:g}; end the training, or begin with a larger 'multiplier'"
            )

    def end(self, cohort: Cohort) -> str | None:
        if self.at == "clients":
            self._check_clients(cohort)
        if self._accountant.delta * cohort.known >= 1:
            raise option_error(
                "delta",
                f"is {self._accountant.delta:g}, which may expose one of {cohort.known} clients; write "
                f"{0.01 / cohort.known:.0e} or less",
            )
        if self.multiplier is None:
            assert self.budget is not None
            self.multiplier = self._required(cohort)
            cohort.role.logger.info("the noise multiplier is %.3g", self.multiplier)
        if not self._explained:
            cohort.role.logger.info("epsilon compares this run with one in which %s", self._other_run(cohort))
            self._explained = True
        if self.budget is None:
            return None
        spent = self._accountant.epsilon
        after = self._accountant.epsilon_after(self.multiplier, cohort.probability)
        if after <= self.budget * (1 + ROUNDING):
            self.__is_sampled = cohort.probability is not None
            return None
        if spent:
            return (
                f"the privacy budget is spent: epsilon is {spent:.3g} of {self.budget:g}, and another round "
                f"would make it {after:.3g}"
            )
        needed = _upwards(self._required(cohort))
        raise ValueError(
            f"the privacy budget is too small: one round costs epsilon {after:.3g}, and 'epsilon' is "
            f"{self.budget:g}. For {cohort.rounds} rounds, write 'multiplier: {needed}'"
        )

    def _required(self, cohort: Cohort) -> float:
        """Return the smallest multiplier with which the budget is enough for all rounds."""
        assert self.budget is not None
        accountant = self._accountant
        alone = required_multiplier(self.budget, accountant.delta, cohort.rounds, cohort.probability)
        return alone * accountant.distance

    def _other_run(self, cohort: Cohort) -> str:
        """Return the difference between the two runs that epsilon compares."""
        if cohort.probability is not None:
            return "a client is never selected"
        if self.at == "server":
            return "the updates of a client do not count"
        if self.together == 1 or self._summed:
            return "a client has other data"
        return "a client has other data, for those who see only the models, and not the single updates"

    def _check_clients(self, cohort: Cohort) -> None:
        if cohort.probability is not None:
            raise ValueError(
                "'sampling: poisson' gives no protection against the server, which knows which clients it "
                "selects; remove it, or let the server add the noise"
            )
        if cohort.at_least < self.together:
            raise ValueError(
                f"{self.together} clients add enough noise 'together', and a round may end with "
                f"{cohort.at_least}; write 'at_least: {self.together}', or 'together: {cohort.at_least}'"
            )

    def merged(self, change: Array, cohort: Cohort) -> Array:
        multiplier = self._known_multiplier()
        if self.at == "server":
            total = change.astype(np.float64) * len(cohort.clients)
            if self.__singles is not None:
                (_, added, before), self.__singles = self.__singles, None
                total -= added
                self._accountant.load_state_dict(before)
            self._require_budget(multiplier, cohort.clients, cohort.probability)
            deviation, votes = self._deviations()
            if votes:
                self._clip.votes.append(_noise(votes))
            # The divisor is fixed: the number of clients in a round may be a secret.
            change = (add_noise(total, deviation) / cohort.wanted).astype(change.dtype)
        elif len(cohort.clients) < self.together:  # a selector can cause this; some noise is missing
            multiplier *= math.sqrt(len(cohort.clients) / self.together)
        # a server that is not trusted may also read updates that arrive too late
        seen = {*cohort.clients, *cohort.asked} if self._alone else cohort.clients
        self._accountant.add(multiplier, seen, cohort.probability)
        cohort.metrics["epsilon"] = self._accountant.epsilon
        return change

    def abandoned(self, cohort: Cohort) -> None:
        if self.at == "clients":  # late shares may still reveal the sum to the server
            assert self.multiplier is not None
            self._accountant.add(self.multiplier, cohort.clients)

    # at both

    def state_dict(self) -> Mapping[str, Any]:
        return {"multiplier": self.multiplier, "spent": self._accountant.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self._accountant.load_state_dict(state_dict["spent"])
        if self.multiplier is None:
            self.multiplier = state_dict["multiplier"]


def _upwards(number: float) -> str:
    """Return a number with three digits, which is not smaller."""
    unit = 10.0 ** (math.floor(math.log10(number)) - 2)
    return f"{math.ceil(number / unit) * unit:.3g}"


def _noise(deviation: float) -> float:
    return float(add_noise(np.zeros(1), deviation)[0])
