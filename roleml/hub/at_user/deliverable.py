"""The checks that a run with `deliver_as` ends with a model for the sites, and can meet `deliver_if`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.hub.common.gate import Gate
from roleml.hub.common.submission import CLIENTS, SITES_STORE_MODELS, Study
from roleml.hub.site_rules.proposal import PEER
from roleml.library.rounds.metrics import mode_of
from roleml.runs.config_reader import class_of, element_of, options_of, role_at, roles_in
from roleml.shared.collections.nested import value_at
from roleml.shared.intervals import SHARES
from roleml.shared.usage import CommandError


def require_deliverable(study: Study, weight_files: Collection[str]) -> None:
    """Raise CommandError if a study asks to deliver a model that it will not have.

    This may import the user's architecture.
    """
    if study.fleet.deliver_as is None:
        if study.fleet.deliver_if is not None:
            raise CommandError("'deliver_if' needs a model to deliver; add 'deliver_as: NAME' to 'fleet'")
        return
    predictor = study.predictor
    if value_at(study.short, "statistics") or value_at(study.short, "federated", "test_only"):
        reason = "this run trains no model"
    elif predictor is None:
        reason = "'roleml predict' cannot use this run's model, which needs 'model' and 'data' in 'federated'"
    elif predictor.get("partial") or SITES_STORE_MODELS in predictor:
        reason = "each site gets a personal model in this run, and stores that anyway"
    elif _trains_alone(study):
        reason = "each site trains alone in this run"
    elif any("/" in name for name in weight_files):
        reason = "this run's adapters need a pretrained model that is only on this machine"
    else:
        _check_conditions(study)
        return
    raise CommandError(f"'deliver_as' needs one final model, but {reason}; remove it from 'fleet'")


def with_limited_scores(options: Mapping[str, Any], gate: Gate) -> dict[str, Any]:
    """Return a training's options, whose `scores` include those for which `deliver_if` has a limit."""
    from roleml.library.scoring.tally import OF_NUMBERS, SCORES  # needs NumPy

    given = options.get("scores")
    defaults = OF_NUMBERS if given is None else given
    missing = {name: None for name, _ in gate.limits if name in SCORES and name not in defaults}
    return {**options, "scores": [*(given or ()), *missing]} if missing else dict(options)


def _check_conditions(study: Study) -> None:
    """Raise CommandError if `deliver_if` has a condition that the run can never meet."""
    gate = Gate.of(study.fleet)
    is_word = isinstance(study.fleet.deliver_if, str)
    if not (is_word or gate.is_manual or gate.needs_test or gate.compares):
        raise CommandError(
            "'deliver_if' is empty; write always, not-worse, manual, or a limit such as {accuracy: 0.9}"
        )
    if gate.needs_test and not _has_final_test(study):
        raise CommandError(
            "'deliver_if' needs a final test at the sites, which a run with differential privacy, a script "
            "or 'test: 0' does not have; write 'deliver_if: manual'"
        )
    for name, limit in gate.limits:
        _check_limit(study, name, limit)
    if gate.all_classes:
        _check_counted_classes(study)
    obstacle = obstacle_to_comparison(study) if gate.not_worse else ""
    if obstacle:
        raise CommandError(
            f"'deliver_if: not-worse' cannot compare {obstacle}; write a limit, or 'deliver_if: manual'"
        )


def _is_trees(study: Study) -> bool:
    return bool(value_at(study.predictor, "model", "class") == "trees")


def _has_final_test(study: Study) -> bool:
    if _is_trees(study):
        return bool(value_at(study.short, "federated", "test") != 0)
    return any(options_of(role).get("test_at_clients") for role in roles_in(study.config))


def _check_counted_classes(study: Study) -> None:
    """Raise CommandError unless a run's final test will tell which classes have no samples."""
    if _is_trees(study):
        advice = "cannot check boosted trees, which learn their classes from the sites; remove it"
    elif not value_at(study.predictor, "schema", "classes"):
        advice = "needs a target with classes; remove it"
    elif not any("confusion" in (options_of(role).get("scores") or ()) for role in roles_in(study.config)):
        advice = "needs the confusion matrix of the final test; add 'confusion' to 'scores'"
    else:
        return
    raise CommandError(f"'deliver_if: all-classes' {advice}")


def _check_limit(study: Study, name: str, limit: float) -> None:
    """Raise CommandError if a run will not have a score, or if the score cannot reach its limit."""
    if value_at(study.predictor, "model", "class") == "mlp":  # other models may report metrics of their own
        scores = ["loss"]
        if value_at(study.predictor, "schema", "task") != "regression":
            scores.append("accuracy")
        scores += [each for role in roles_in(study.config) for each in options_of(role).get("scores") or ()]
        if name not in scores:
            known = ", ".join(each for each in dict.fromkeys(scores) if mode_of(each))
            raise CommandError(f"'deliver_if' has a limit for {name!r}, but this run's test has only {known}")
    if mode_of(name) is None:
        raise CommandError(
            f"'deliver_if' has a limit for {name!r}, and RoleML cannot tell whether high values are better; "
            "use a score whose name ends with a word such as loss, error, accuracy or score"
        )
    if name in SHARES and not 0 <= limit <= 1:
        raise CommandError(f"'deliver_if' has the limit {limit:g} for {name!r}; write a value from 0 to 1")


def obstacle_to_comparison(study: Study) -> str:
    """Return the words for the kind of run whose sites cannot test a second model, or an empty text."""
    from roleml.library.frameworks.table import ModelChoice  # needs NumPy

    trainer = role_at(study.config, CLIENTS, "trainer")
    if _is_trees(study):
        return "boosted trees"
    if not _has_final_test(study):
        return "models without a final test"
    if study.actors or element_of(trainer, "dataset_test", "constructor") != "data":
        return "the models of handwritten roles"
    if PEER in map(class_of, roles_in(study.config)):
        return "the models of gossip"
    model = ModelChoice.of_handwritten(element_of(trainer, "model"))
    task = value_at(study.predictor, "schema", "task")
    has_predictions = model.predicts_labels and model.framework.has_scores
    if not has_predictions or task not in ("classification", "multilabel", "regression"):
        return "models without a prediction for each label"
    return ""


def _trains_alone(study: Study) -> bool:
    """Return True if a study has the architecture `local`."""
    architecture = value_at(study.short, "federated", "architecture")
    if architecture is None:
        return False
    from roleml.library.architectures import Local, make_architecture  # needs NumPy

    return isinstance(make_architecture(architecture), Local)
