"""The meaning of a run's files: the step from their stored keys to a `RunResult`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from roleml.library.algorithms.names import WITH_PERSONAL_LAYERS, WITH_PERSONAL_MODELS
from roleml.library.caveats import Caveat, CaveatKind, merge_caveats
from roleml.library.recorder.entries import CHOSEN_STEP, NOT_SCORES
from roleml.library.recorder.progress import Step
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.runs.baselines import baselines_in
from roleml.runs.config_reader import element_of, is_class, options_of, roles_in, roles_named, type_of
from roleml.runs.notes import RunNotes
from roleml.runs.options import OPTIONS
from roleml.runs.place import AT_HUB, FAILED_SITES, FLEET_COUNTS, SITE_CHECKSUMS, SITE_DATA_SETS
from roleml.runs.privacy import guarantee_in
from roleml.runs.reading.digest import Digest
from roleml.runs.reading.result import Cost, FleetSummary, Privacy, RunResult, Site
from roleml.runs.reading.scores import Scores
from roleml.runs.run import BEST_SO_FAR, Run
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.intervals import R2_REFERENCE

#: A loss that has fallen by less than this share is as good as unchanged.
_LEAST_FALL = 0.001


@dataclass(frozen=True)
class Interpretation:
    """The contents of a run's files, from which `result` follows."""

    run: Run
    outcome: Mapping[str, Any]
    digest: Digest
    notes: RunNotes
    #: see `Cost.slowest` and `Cost.advice`
    slowest: str
    advice: str = ""

    def result(self) -> RunResult:
        # `run.json` leaves the tables of a long result out, and a stopped run has no outcome
        returned = {**mapping_at(self.outcome, "result"), **mapping_at(self.run.result)}
        chosen_round = self._chosen_round(returned)
        last = self._last_step()
        testers = self.digest.testers_at(chosen_round)
        worst_clients = {metric: self._name_of(actor) for metric, actor in testers.worst.items()}
        scores = Scores.of(returned, worst_clients, self.notes.caveats)
        classes = self.notes.classes
        by_client = {}
        if self._option("test_only"):
            classes = returned.get("classes") or classes
            for name, own in mapping_at(returned, "by_client").items():
                by_client[name] = None if own is None else Scores.of(own, caveats=self.notes.caveats)
        metrics = [options_of(role).get("metric") for role in self._leading_roles()]
        metric = next(filter(None, metrics), None)
        caveats = self._caveats(scores, classes, testers.missing)
        if chosen_round == (self._option("validate_every") or 1) and self._has_loss_fallen(returned, metric):
            caveats.append(Caveat(CaveatKind.FIRST_ROUND_CHOSEN))
        personal_round = self._round_of_personal_models(returned)
        if personal_round not in (None, chosen_round) and self._has_unlogged(WITH_PERSONAL_LAYERS):
            caveats.append(Caveat(CaveatKind.LAYERS_OF_TWO_ROUNDS))
        return RunResult(
            chosen_round=chosen_round,
            scores=scores,
            logged=Scores.of(
                self._logged_values(returned, chosen_round, last), worst_clients, self.notes.caveats
            ),
            last_step=None if last is None else last.number,
            by_client=by_client,
            classes=classes,
            contributions=self._contributions(),
            starts_from_checkpoint="starts_from" in self.run.details,
            caveats=caveats,
            cost=self._cost(),
            privacy=self._privacy(scores),
            baselines=baselines_in(returned),
            sites=list(self._sites()),
            metric=metric,
            is_from_scripts=any(is_class(role, "script-coordinator") for role in self._leading_roles())
            or bool(self._option("script")),
            server_has_data=any(element_of(role, "dataset") for role in self._leading_roles()),
            personal_round=personal_round,
            fleet=self._fleet(returned),
        )

    def _fleet(self, returned: Mapping[str, Any]) -> FleetSummary | None:
        counts = mapping_at(self.run.details, FLEET_COUNTS)
        if not counts:
            return None
        trained = len(self.digest.contributions)
        testers = [
            int(count)
            for name, count in returned.items()
            if name.startswith(f"{CLIENTS}test_") and name.endswith(".count")
        ]
        return FleetSummary(
            fitting=max(counts["fitting"], trained),  # some may have been removed from the hub
            trained=trained,
            tested=max(testers, default=0),
            sample_size=counts["sample_size"],
            absent=counts["absent"],
            data_sets=counts.get("data_sets", {}),
        )

    def _algorithm(self) -> str | None:
        """Return the name of the run's algorithm, or None for the default."""
        algorithms = [options_of(role).get("algorithm") for role in self._leading_roles()]
        algorithm = next(filter(None, algorithms), None) or self._option("algorithm")
        return type_of(algorithm).rpartition(".")[2] or None

    def _round_of_personal_models(self, returned: Mapping[str, Any]) -> int | None:
        """Return the round of the personal models, if a final test has used them."""
        is_tested = any(name.startswith(f"{CLIENTS}test_") for name in returned)
        if not is_tested or CHOSEN_STEP not in self.digest.tested:
            return None
        if self._has_unlogged(WITH_PERSONAL_MODELS):
            return int(self.digest.progress.done)
        return self.digest.personal_round

    def _has_unlogged(self, algorithms: Sequence[str]) -> bool:
        """Return True if a run has one of these algorithms, and a coordinator of a release before 1.2.0."""
        return self.digest.personal_round is None and self._algorithm() in algorithms

    def _option(self, name: str) -> Any:
        """Return an option of `train` that the run has recorded, or None."""
        return value_at(self.run.details, OPTIONS, name)

    @property
    def _site_by_actor(self) -> Mapping[str, str]:
        return mapping_at(self.run.details, AT_HUB, "devices")

    def _name_of(self, actor: str) -> str:
        """Return the name of an actor's site, or the name that the data give a simulated client."""
        return self._site_by_actor.get(actor) or self.notes.name_of(actor)

    def _leading_roles(self) -> list[Any]:
        """Return the settings of the roles whose steps are those of the run, usually one coordinator."""
        return roles_named(self.run.settings, self.digest.role)

    def _chosen_round(self, returned: Mapping[str, Any]) -> int | None:
        has_metric = any(options_of(role).get("metric") for role in self._leading_roles())
        if FLEET_COUNTS in self.run.details and not has_metric:
            return None
        step = self.digest.tested.get(CHOSEN_STEP)
        if isinstance(step, int):
            return step
        # Only the library's coordinators are known to count from 0.
        counts_from_zero = self.digest.is_federated or self.run.details.keys() & {OPTIONS, BEST_SO_FAR}
        number = returned.get("round")
        return number + 1 if counts_from_zero and isinstance(number, int) else None

    def _last_step(self) -> Step | None:
        """Return the last step that is complete and has metrics, or else the last one of all."""
        progress = self.digest.progress
        complete = [step for step in progress.steps if step.number <= progress.done and step.metrics]
        return next(reversed(complete or progress.steps), None)

    def _logged_values(
        self, returned: Mapping[str, Any], chosen_round: int | None, last: Step | None
    ) -> dict[str, Any]:
        """Return the values of the chosen round and of its test, or else those of the last step."""
        values: dict[str, Any] = {}
        if last is not None and chosen_round in (None, last.number):
            values.update(last.metrics)
        if chosen_round is not None or FLEET_COUNTS in self.run.details:
            values.update(self.digest.tested)
            values.update({name: value for name, value in returned.items() if name in self.digest.names})
        return {name: value for name, value in values.items() if name not in (*NOT_SCORES, CHOSEN_STEP)}

    def _clients(self) -> list[str]:
        """Return the actors of all clients. A handwritten configuration tells only those that were asked."""
        if FLEET_COUNTS in self.run.details:  # most sites of an open run are never drawn
            return sorted(self.digest.contributions)
        if OPTIONS not in self.run.details:
            return sorted({share.source.actor_name for share in self.digest.shares if share.asked})
        if self._site_by_actor:
            return sorted(self._site_by_actor)
        profiles = value_at(self.run.settings, "profiles") or ()
        count = sum(profile.get("count") or 0 for profile in profiles if profile.get("name") == "client")
        return [f"client{number + 1}" for number in range(count)]

    def _contributions(self) -> dict[str, int]:
        counts = self.digest.contributions
        return {self._name_of(actor): counts.get(actor, 0) for actor in self._clients()}

    def _caveats(self, scores: Scores, classes: Sequence[str], untested: Sequence[str]) -> list[Caveat]:
        """Return the stored caveats, and those that the scores show. `untested` are actors of clients."""
        caveats = [*self.notes.caveats, *self.digest.caveats]
        if any(name.endswith(R2_REFERENCE) for name in mapping_at(self.run.result)):
            caveats.append(Caveat(CaveatKind.R2_OF_ALL_PIXELS))
        headline = scores.headline
        absent = tuple(classes[index] for index in headline.classes_without_samples() if index < len(classes))
        if absent:
            caveats.append(Caveat(CaveatKind.CLASSES_NOT_TESTED, absent))
        counts = [score.clients for score in headline.main.values() if score.clients is not None]
        # The record does not name a site whose rules withhold its test, and an earlier release names none.
        lacks_a_site = bool(self._site_by_actor and counts) and max(counts) < len(self._clients())
        if untested or lacks_a_site:
            caveats.append(Caveat(CaveatKind.SITES_NOT_TESTED, sites=tuple(untested)))
        merged = merge_caveats(replace(each, sites=tuple(map(self._name_of, each.sites))) for each in caveats)
        return list(map(self._with_risk_of_forgetting, merged))

    def _with_risk_of_forgetting(self, caveat: Caveat) -> Caveat:
        """Extend the caveat on untested classes if the run has `latest`, which it may have inherited."""
        if caveat.kind is not CaveatKind.CLASSES_NOT_TESTED:
            return caveat
        roles = roles_in(self.run.settings)
        has_latest = any(element_of(role, "dataset", "constructor_args", "latest") for role in roles)
        return replace(caveat, may_be_forgotten=has_latest)

    def _has_loss_fallen(self, returned: Mapping[str, Any], metric: object) -> bool:
        """Tell whether a later round had a lower validation loss than the one that another metric chose."""
        if not isinstance(metric, str) or plain_name(metric) == "loss":
            return False
        name = f"{CLIENTS}val_loss" if metric.startswith(CLIENTS) else "val_loss"
        chosen = returned.get(name)
        if not isinstance(chosen, float):
            return False
        clearly_lower = chosen - _LEAST_FALL * abs(chosen)
        return any(step.metrics.get(name, chosen) < clearly_lower for step in self.digest.progress.steps)

    def _cost(self) -> Cost | None:
        if "seconds" not in self.outcome:
            return None
        return Cost(
            seconds=self.outcome["seconds"],
            real_seconds=self.outcome.get("real_seconds"),
            broker_bytes=self.outcome.get("bytes_sent", 0),
            learning_bytes=self.digest.total_bytes,
            learning_seconds=self.digest.total_seconds,
            is_resumed=bool(self.run.resumed),
            slowest=self.slowest,
            advice=self.advice,
        )

    def _privacy(self, scores: Scores) -> Privacy | None:
        epsilon = scores.numbers.get("epsilon")
        if epsilon is None:
            return None
        return Privacy(epsilon.value, guarantee_in(self.run), bool(self._option("start_from")))

    def _sites(self) -> Iterator[Site]:
        details = self.run.details
        for name in sorted(set(self._site_by_actor.values())):
            yield Site(
                name,
                asked_for=value_at(self.run.settings, "fleet", "data"),
                data_sets=value_at(details, SITE_DATA_SETS, name),
                checksum=value_at(details, SITE_CHECKSUMS, name),
                failure=value_at(details, FAILED_SITES, name),
            )
