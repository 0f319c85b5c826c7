"""Comparable scores for runs in which the clients keep their own models.

The stored `test_accuracy` is that of the mean of all models in gossip, although no peer has that model. In
`local`, it is that of the clients' own models. So a comparison derives two metrics with one meaning each:
`test_own_accuracy` and `test_mean_model_accuracy`. With a server, both are the score of the common model.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from roleml.library.algorithms.names import WITH_PERSONAL_MODELS
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, for_model, plain_name
from roleml.runs.compare.recorded_run import RecordedRun
from roleml.runs.config_reader import type_of
from roleml.runs.settings import settings
from roleml.shared.intervals import ENDS


def names_model(metric: str) -> bool:
    """Return True if a metric's name tells whose model it scores, as `test_own_loss` does."""
    return plain_name(metric).startswith((OWN, MEAN_MODEL))


def title_with_model(metric: str) -> str:
    """Spell out whose model a metric scores: `test_own_loss` becomes "test_loss (local models)"."""
    for model, label in ((OWN, "local models"), (MEAN_MODEL, "mean model")):
        if plain_name(metric).startswith(model):
            return f"{metric.replace(model, '', 1)} ({label})"
    return metric


def is_score(metric: str) -> bool:
    """Return True for a metric that scores a model without naming it, unlike `epsilon`."""
    name = plain_name(metric)
    is_other = name in (DISTANCE, "clip_norm") or "epsilon" in name or name.startswith("train_")
    return not (is_other or names_model(metric) or "." in name)


def with_scores_by_model(runs: Sequence[RecordedRun]) -> list[RecordedRun]:
    """Give each run the curves of its own models and of its mean model, as far as it has measured them."""
    completed = []
    for run in runs:
        curves = dict(run.curves)
        for metric in sorted(filter(is_score, run.main), key=lambda name: name.startswith(CLIENTS)):
            for model in _models_scored_by(run, metric):
                derived = for_model(metric, model)
                if derived in curves:
                    continue
                for suffix in ("", *ENDS):
                    if metric + suffix in run.curves:
                        curves[derived + suffix] = run.curves[metric + suffix]
                curves[f"{run.role}.{derived}"] = run.curves[metric]
        completed.append(replace(run, curves=curves))
    return completed


def keeps_own_models(run: RecordedRun) -> bool:
    """Return True if the clients of a run end with different models."""
    return _is_observed(run) or _has_personal_algorithm(run)


def mean_model_warnings(runs: Sequence[RecordedRun], metric: str) -> list[str]:
    """Return a warning if the metric of a target scores a mean model that no client has, or else none."""
    own_metric = for_model(metric, OWN)
    for run in runs:
        if is_score(metric) and own_metric in run.curves and OWN not in _models_scored_by(run, metric):
            advice = f"for the local models, name {own_metric}"
            return [f"in {run.folder}, the target is for the mean model; {advice}"]
    return []


def _models_scored_by(run: RecordedRun, metric: str) -> list[str]:
    """Return whose score one of a run's stored metrics is: `OWN`, `MEAN_MODEL`, or both with a server."""
    if _is_observed(run):
        has_separate_own_scores = any(plain_name(name).startswith(OWN) for name in run.curves)
        return [MEAN_MODEL if has_separate_own_scores else OWN]
    if _has_personal_algorithm(run):
        return [OWN if metric.startswith(CLIENTS) else MEAN_MODEL]
    return [OWN, MEAN_MODEL]


def _is_observed(run: RecordedRun) -> bool:
    """Return True if an `Observer` has recorded the run, as in gossip and `local`."""
    return run.in_rounds and run.role == "coordinator" and DISTANCE in run.curves


def _has_personal_algorithm(run: RecordedRun) -> bool:
    """Return True if a run's algorithm lets each client keep a model or a part of one."""
    algorithms = (each.value for each in settings(run.config) if each.names[-2:] == ("options", "algorithm"))
    return run.has_personal_models or any(type_of(each) in WITH_PERSONAL_MODELS for each in algorithms)
