"""The option `stack`: the runs that cannot have it, and those in which it would save time."""

from __future__ import annotations

from typing import Any

from roleml.experiments.short_form.architecture import architecture_of
from roleml.experiments.short_form.methods import method_of
from roleml.experiments.short_form.plan import Plan
from roleml.library.algorithms import make_algorithm
from roleml.library.algorithms.fedprox import mu_of
from roleml.library.architectures.asynchronous import Async
from roleml.library.architectures.gossip import Gossip
from roleml.library.architectures.pooled import Pooled
from roleml.library.compat import declared
from roleml.library.data.data import not_warning
from roleml.library.models.elements import is_a
from roleml.shared.errors import option_error

__all__ = ["check_stack", "suggested_stack"]

#: A stack is suggested for so many clients in a round at each worker, and has at most the second number.
FEWEST_CLIENTS, MOST_CLIENTS = 8, 100
#: Except in a plain sequence, each size of a last batch takes a step, for which the others must make up.
FEWEST_BATCHES = 8
#: The steps of a larger model on the CPU are mostly arithmetic, which a stack does not save.
MOST_PARAMETERS = 100_000


def check_stack(plan: Plan, model: Any, *, has_actors: bool) -> None:
    """Raise ValueError if the options ask for a stack, and the clients would train one after the other."""
    if plan.options.stack == 1:
        return
    if reason := "each client is a separate actor" if has_actors else _obstacle(plan, model):
        raise option_error("stack", f"has no effect, since {reason}; remove it")


def suggested_stack(plan: Plan, model: Any, per_round: int) -> int | None:
    """Return a value for `stack` if it would make a training with so many clients in a round faster."""
    size = min(per_round // plan.options.workers, MOST_CLIENTS)
    if "stack" in plan.given or size < FEWEST_CLIENTS or not declared(model, "trains_in_stacks"):
        return None
    if plan.options.architecture not in ("server", "local"):  # others ask fewer clients at once
        return None
    samples = plan.data.size("train") / plan.clients if plan.data else 0
    if samples < FEWEST_BATCHES * plan.options.batch_size and not is_a(
        model.module, "torch.nn", "Sequential"
    ):
        return None
    weights = list(model.module.parameters())
    has_convolutions = any(each.dim() > 2 for each in weights)
    if has_convolutions or sum(each.numel() for each in weights) > MOST_PARAMETERS:
        return None
    return None if _obstacle(plan, model) else size


def _obstacle(plan: Plan, model: Any) -> str | None:
    options = plan.options
    if options.script or options.fit:
        return f"{'script' if options.script else 'fit'!r} trains in its own way"
    if isinstance(architecture_of(plan), Async | Gossip | Pooled):
        return "this architecture does not ask many clients at once"
    if options.of == "records":
        return "'of: records' needs the gradient of each record"
    if mu_of(algorithm := make_algorithm(method_of(plan).algorithm)) is None:
        return f"the algorithm {algorithm.spec['type']} trains in its own way"
    if not declared(model, "trains_in_stacks"):
        return "only RoleML's training loop for a torch module and pairs of tensors can be stacked"
    from roleml.library.models.torch.stacking import obstacle  # needs torch

    if plan.data is None:
        return obstacle(model)
    with not_warning(plan.data.warnings):
        return obstacle(model, plan.data.sample(2))
