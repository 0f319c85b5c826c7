"""The tests of a model that a coordinator makes: with its own data, and at the clients."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any

from roleml.core.logs import warn_once
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.data.counting import Passes
from roleml.library.federated.answers import Answer
from roleml.library.federated.evaluation import CLIENTS, as_number, checked_test, of_part, summary
from roleml.library.federated.scores import Tally, check_scores
from roleml.library.federated.stopping import Goal

__all__ = ["Measuring"]


class Measuring:
    """The metrics of a model, with further `scores`: see `Tally`."""

    def __init__(self, scores: Collection[str]) -> None:
        self.scores = [scores] if isinstance(scores, str) else list(scores)
        check_scores(self.scores)
        #: True once a client has measured a model on its part for validation
        self.clients_validate = False
        self._passes = Passes()
        #: a client for each digest of a schema
        self._schemas: dict[str, object] = {}

    def here(self, model: Any, dataset: Any, part: str | None) -> dict[str, Any]:
        """Test a model on the server's data. The names of the metrics tell the `part`, if there is one."""
        with self._passes.over(dataset) if isinstance(dataset, Iterator) else nullcontext(dataset) as data:
            metrics = {name: as_number(value) for name, value in model.test(data).items()}
        if self.scores:
            metrics |= Tally(self.scores).count(model, dataset).scores()
        return of_part(part, metrics)

    def request(self, part: str | None) -> dict[str, Any]:
        """Return the args of the clients' task `evaluate`. Trainers of one's own may accept none."""
        return {name: value for name, value in (("part", part), ("scores", self.scores)) if value}

    def of_clients(self, answers: Iterable[Answer], goal: Goal, logger: logging.Logger) -> dict[str, Any]:
        """Return the means and the spread of the clients' metrics, and the scores of all their samples.

        Raises:
            RuntimeError: the tests of all clients have failed.
        """
        tests, errors = [], []
        tallies: dict[str | None, Tally] = {}
        for answer in sorted((each for each in answers if not each.lost), key=lambda each: each.client):
            try:
                result = answer.result()
                size, metrics = checked_test(result)
                part = result["part"] if str(result.get("part")) in ("validation", "test") else None
                self.clients_validate |= part == "validation"
                if self.scores and size:
                    tallies.setdefault(part, Tally(self.scores)).add(result.get("tally"))
                tests.append((size, of_part(part, metrics)))
            except (ValueError, RoleInteractionError) as error:
                logger.warning("%s has not tested the model: %s", answer.client, error)
                errors.append(error)
        if errors and not tests:
            raise RuntimeError(f"no client could test the model; the first error: {errors[0]}") from errors[0]
        found = summary(tests, goal.mode_of)
        for part, tally in tallies.items():
            found |= of_part(part, {CLIENTS + name: value for name, value in tally.scores().items()})
        return found

    def compare_schemas(self, answers: Mapping[Any, Mapping[str, Any]], logger: logging.Logger) -> None:
        """Warn if the same number means different things to two clients, which makes all metrics wrong."""
        for client, answer in answers.items():
            if isinstance(answer.get("schema"), str) and len(self._schemas) < 2:
                self._schemas.setdefault(answer["schema"], client)
        if len(self._schemas) > 1:
            first, second = sorted(map(str, self._schemas.values()))
            warn_once(
                logger,
                f"{first} and {second} have different classes, columns or scales, so they do not train the "
                "same model; give the data of all clients the same 'classes' or 'schema'",
            )
