"""Checks that build the model of a `federated` section, for mistakes that only the model reveals."""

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
from roleml.library.data.strings import some
from roleml.library.models.elements import build_model
from roleml.library.models.entries import Entries
from roleml.library.models.files import load_params, model_file
from roleml.library.models.frameworks import KERAS, TORCH_WRAPPERS
from roleml.library.rounds.metrics import plain_name
from roleml.library.scoring.tally import SCORES
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.suggestions import did_you_mean
from roleml.shared.units import some_of


def try_model(plan: Plan, description: Description, data: Data | None, output: Path | None = None) -> Any:
    """Build and return the server's model, checking that `start_from`, `algorithm` and `metric` fit it.

    Args:
        data: if given, the model is tested on one validation batch, to see which metrics it reports.
        output: the folder that the user has named for the run. It must not be that of `start_from`.

    Raises:
        ValueError: an option does not fit the model.
    """
    assert description.model is not None
    with not_warning(data.warnings if data else ()):
        model = build_model(description.model.element)
        method = description.method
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


def try_model_on_cpu(plan: Plan, description: Description, data: Data | None) -> Any:
    """Build and return a training's model on the CPU. Raise ValueError if the options do not fit it.

    This is for runs that may take place on other machines, so the option `device` is ignored. Trees are
    skipped, and so are pretrained models, which would have to be downloaded.
    """
    model = description.model
    if model is None or model.element.get("class") in ("pretrained", "trees"):
        return None
    arguments = dict(model.element.get("constructor_args") or {})
    arguments.pop("device", None)
    on_cpu = replace(model, element={**model.element, "constructor_args": arguments})
    return try_model(plan, replace(description, model=on_cpu), data)


def _require_metric(plan: Plan, method: MethodDescription, measured: Mapping[str, Any]) -> None:
    """Raise ValueError if the metric that selects the best round will not be measured.

    `measured` is the result of testing the model on one batch. It is also an error if the option `scores`
    repeats a result of the user's function `evaluate`.
    """
    metric = str(method.metric)
    scores = method.scores or ()
    evaluate = plan.options.evaluate
    known = [*measured, *SCORES]
    available = known
    if evaluate:
        available = [*measured, *scores]
        repeated = measured.keys() & scores
        if repeated:
            raise option_error(
                "scores", f"has {min(repeated)}, which 'evaluate' returns too; remove one of them"
            )
    name = plain_name(metric).partition(".")[0]
    if name in available:
        return
    if evaluate:
        other = ""
        if name in SCORES:
            other = f", or add 'scores: [{name}]'"
        raise option_error("evaluate", f"returns no {name}; name one of its results as 'metric'{other}")
    if plan.options.metric is None:
        raise ValueError(f"the model's outputs give no {name} with this loss; add 'metric: loss'")
    raise option_error("metric", f"is {metric}, which is not measured{did_you_mean(name, known)}")


def loss_warnings(plan: Plan, description: Description, model: Any) -> Iterator[str]:
    """Yield warnings if the user's loss uses trainable weights that the clients will not train.

    These are parameters of the loss itself, or of the original module, of which clients only get copies.
    """
    if plan.options.loss is None or plan.options.fit or plan.options.script:
        return
    if description.model is None or description.model.element.get("class") != "torch-module":
        return
    from roleml.library.models.torch.rehearsal import untrained_loss_weights  # needs torch

    data = plan.data
    classes_last = trial_findings(description.model.element).get("match") == "classes-last"
    with not_warning(data.warnings if data else ()):
        batch = None
        if data is not None:
            batch = data.sample(min(data.options.batch_size, 5))
    untrained = untrained_loss_weights(
        model, batch, as_definition(plan.options.model), classes_last=classes_last
    )
    names = untrained.of_original
    if names:
        yield (
            f"the loss reads {some_of(names)} of the module that you have passed, but each client trains a "
            "copy, so a penalty on these weights has no effect; compute it in the module's forward and "
            "return it for the loss, or use 'fit', or the optimiser's weight_decay"
        )
    names = untrained.of_loss
    if names:
        yield (
            f"the loss has parameters that are never trained: {some_of(names)}; to train them, move them "
            "into the module, and let its forward apply them or return them for the loss. If they are meant "
            "to be fixed, freeze them with requires_grad_(False)"
        )


def label_warnings(plan: Plan, description: Description, model: Any) -> Iterator[str]:
    """Yield a warning if integer labels are renumbered although the model has an output for each value.

    For example, the labels 3 and 7 become 0 and 1, which is surprising for a module with 10 outputs.
    """
    data = plan.data
    if data is None or plan.schema.task != "classification":
        return
    classes = list(plan.schema.classes)
    if description.model is None or description.model.element.get("class") not in (*TORCH_WRAPPERS, KERAS):
        return
    if (
        plan.options.script
        or plan.earlier
        or "classes" in plan.given
        or not getattr(model, "has_scores", True)
    ):
        return
    if not all(map(str.isdecimal, classes)):
        return
    largest_label = max(map(int, classes))
    if largest_label < len(classes):
        return
    with not_warning(data.warnings):
        outputs = model.scores(data.sample(data.options.batch_size)[0]).shape[1:2]
    if outputs and outputs[0] > largest_label:
        yield (
            f"the model has {outputs[0]} outputs, but learns the labels {some(classes)} as the first "
            f"{len(classes)}; to keep their numbers, list 0 to {outputs[0] - 1} as 'classes'"
        )
