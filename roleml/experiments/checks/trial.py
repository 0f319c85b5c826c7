"""A trial of the model of a short form, for the mistakes that only the model itself reveals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.description import Description, MethodDescription
from roleml.experiments.short_form.models import trial_findings
from roleml.experiments.short_form.plan import Plan
from roleml.library.algorithms import Algorithm, make_algorithm
from roleml.library.data.data import Data, not_warning
from roleml.library.data.sources import some
from roleml.library.models.elements import build_model
from roleml.library.models.entries import Entries
from roleml.library.models.files import load_params, model_file
from roleml.library.rounds.metrics import plain_name
from roleml.library.rounds.scores import SCORES
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.suggestions import did_you_mean
from roleml.shared.units import some_of

__all__ = ["label_warnings", "loss_warnings", "try_model", "try_model_for_others"]


def try_model(plan: Plan, described: Description, data: Data | None, output: Path | None = None) -> Any:
    """Return a model like that of the server. Raises ValueError if an option does not fit it.

    Args:
        data: samples that show which metrics the model has.
        output: the folder that the user has named for the run.
    """
    assert described.model is not None
    with not_warning(data.warnings if data else ()):
        model, method = build_model(described.model.element), described.method
        if plan.options.start_from is not None:
            file = model_file(plan.located(plan.options.start_from))
            if output is not None and file.parent.resolve() == output.resolve():
                raise option_error("start_from", "is the run that this one would replace; use another output")
            load_params(model, file)
        if plan.options.model is not None:
            algorithm = make_algorithm(method.algorithm)
            Algorithm.entries.put(algorithm, Entries.of(model))
            algorithm.travelling(model.get_params())
            if method.metric is not None and data is not None and data.size("validation"):
                _require_metric(plan, method, model.test(list(islice(data.batches("validation"), 1))))
    return model


def try_model_for_others(plan: Plan, described: Description, data: Data | None) -> None:
    """Try a model that other machines may run: on the processor, and without downloading a pretrained one."""
    if (model := described.model) is None or model.element.get("class") in ("pretrained", "trees"):
        return
    arguments = dict(model.element.get("constructor_args") or {})
    arguments.pop("device", None)
    here = replace(model, element={**model.element, "constructor_args": arguments})
    try_model(plan, replace(described, model=here), data)


def _require_metric(plan: Plan, method: MethodDescription, measured: Mapping[str, Any]) -> None:
    metric, scores = str(method.metric), method.scores or ()
    evaluate, known = plan.options.evaluate, [*measured, *SCORES]
    for name in sorted(measured.keys() & scores) if evaluate else ():
        raise option_error("scores", f"has {name}, which 'evaluate' returns too; remove one of them")
    if (name := plain_name(metric).partition(".")[0]) in ([*measured, *scores] if evaluate else known):
        return
    if evaluate:
        other = f", or add 'scores: [{name}]'" if name in SCORES else ""
        raise option_error("evaluate", f"returns no {name}; name one of its results as 'metric'{other}")
    if plan.options.metric is None:
        raise ValueError(f"the model's outputs give no {name} with this loss; add 'metric: loss'")
    raise option_error("metric", f"is {metric}, which is not measured{did_you_mean(name, known)}")


def loss_warnings(plan: Plan, described: Description, model: Any) -> Iterator[str]:
    """Warn if the user's loss has trainable parameters, since only those of the module are trained."""
    if plan.options.loss is None or plan.options.fit or plan.options.script:
        return
    if described.model is None or described.model.element.get("class") != "torch-module":
        return
    from roleml.library.models.torch.rehearsal import weights_of_loss  # needs torch

    data = plan.data
    classes_last = trial_findings(described.model.element).get("match") == "classes-last"
    with not_warning(data.warnings if data else ()):
        batch = None if data is None else data.sample(min(data.options.batch_size, 5))
    untrained = weights_of_loss(model, batch, as_definition(plan.options.model), classes_last=classes_last)
    if names := untrained.of_original:
        yield (
            f"the loss reads {some_of(names)} of the module that you have passed, but each client trains a "
            "copy, so a penalty on these weights has no effect; compute it in the module's forward and "
            "return it for the loss, or use 'fit', or the optimiser's weight_decay"
        )
    if names := untrained.of_loss:
        yield (
            f"the loss has parameters that are never trained: {some_of(names)}; to train them, move them "
            "into the module, and let its forward apply them or return them for the loss. If they are meant "
            "to be fixed, freeze them with requires_grad_(False)"
        )


def label_warnings(plan: Plan, described: Description, model: Any) -> Iterator[str]:
    """Warn if labels get new numbers, although a module has an output for each of their own."""
    data = plan.data
    if data is None or plan.schema.task != "classification":
        return
    classes = list(plan.schema.classes)
    if described.model is None or described.model.element.get("class") != "torch-module":
        return
    if plan.options.script or plan.earlier or "classes" in plan.given or not model.has_scores:
        return
    if not all(map(str.isdecimal, classes)) or (last := max(map(int, classes))) < len(classes):
        return
    with not_warning(data.warnings):
        outputs = model.scores(data.sample(data.options.batch_size)[0]).shape[1:2]
    if outputs and outputs[0] > last:
        yield (
            f"the model has {outputs[0]} outputs, but learns the labels {some(classes)} as the first "
            f"{len(classes)}; to keep their numbers, list 0 to {outputs[0] - 1} as 'classes'"
        )
