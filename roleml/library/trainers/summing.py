"""The part of a trainer that reveals its update, its metrics and its size only in secure sums."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Task
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Args, Payloads
from roleml.library.floors import floors
from roleml.library.rounds.metrics import as_number, checked_test, failed_loss
from roleml.library.scoring.tally import Tally
from roleml.library.secure.means import metric_terms, outlier_terms
from roleml.library.secure.role import KEYS, Summand
from roleml.library.trainers.base import BaseModelMaintainer
from roleml.library.trainers.local_testing import within_sum
from roleml.library.trainers.local_training import LocalTrainer, Request
from roleml.library.updates.sender import Sender


@contextmanager
def for_sum() -> Iterator[None]:
    """Let a trainer call its own handlers, which a subclass may override, for the terms of a sum."""
    token = within_sum.set(True)
    try:
        yield
    finally:
        within_sum.reset(token)


class SummingTrainer(BaseModelMaintainer, Summand):
    """A trainer that can take part in `secure-sum`. With signing keys, it insists on this step."""

    updates: Sender

    def require_public(self) -> None:
        """Refuse the current call if noise or secure sums protect this role's data."""
        super().require_public()
        summed = (self.updates.summed or self.has_keys) and not within_sum.get()
        self.require(not summed, f"{self.id} protects its data, and reveals values only in secure sums")

    @Task(self_contained=True)
    def evaluate_for_sum(self, caller: RoleInstanceID, args: Args, payloads: Payloads) -> dict[str, Any]:
        """Test a model like `evaluate`, but return only the `part`, and a `receipt` if there are samples."""
        with self.lock, for_sum():
            answer = self.evaluate(caller, args, payloads)  # type: ignore[arg-type]  # as a handler
            samples, metrics = checked_test(answer)
            if answer.get("lacks_test_set"):
                return {"part": answer.get("part"), "receipt": None, "lacks_test_set": True}
            receipt = None
            if samples:
                tally = Tally(args.get("scores", ()))
                tally.add(answer.get("tally", {}))
                if answer.get("part") != "validation":  # no client counts the marks of that split
                    tally.count_no_marks()
                terms = metric_terms(samples, metrics) | tally.to_terms()
                terms |= outlier_terms(answer.get("outliers", {}))
                terms |= answer.get("paired", {})
                terms |= answer.get("series", {})
                request = ["evaluate", dict(args), dict(payloads)]
                receipt = self.hold(caller, terms, request=request, threshold=self.updates.threshold)
            return {"part": answer.get("part"), "receipt": receipt}

    def _report_test(self, metrics: dict[str, Any]) -> None:
        super()._report_test({} if within_sum.get() else metrics)

    def _accept_steps(self, caller: RoleInstanceID, steps: Sequence[Mapping[str, Any]] | None) -> None:
        if self.has_keys and not any(step["name"] == "secure-sum" for step in steps or ()):
            cause = f"signing keys ({KEYS})" if floors().verify_keys else "the rule 'verify_keys: false'"
            raise CallerError(
                f"{self.id} has {cause}, so it sends no single updates; add secure-sum to the "
                f"option 'updates' of {caller}"
            )
        self.updates.prepare(caller, steps)


def update_for_sum(
    role: Role,
    training: LocalTrainer,
    request: Request,
    trained: Any,
    samples: float,
    metrics: Mapping[str, Any],
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Convert an update, its number of samples and its metrics to the terms of a secure sum.

    Return the terms, and the keyword arguments for `Summand.hold`.
    """
    role.require(request.update is not None, "'secure-sum' needs the server's model in the payload 'update'")
    pipeline = training.updates.pipeline
    assert pipeline.secure is not None
    terms = pipeline.terms(trained, request.update, role, samples)
    if not training.private:
        if failed_loss({"loss": as_number(metrics.get("loss"))}):
            raise ValueError("its training loss is not finite")
        terms |= metric_terms(samples, metrics)
    settings = [request.num_epochs, request.algorithm, request.updates, request.state, request.options]
    options = {
        "request": ["train", request.update, settings],
        "bits": pipeline.secure.bits,
        "threshold": training.updates.threshold,
    }
    return terms, options
